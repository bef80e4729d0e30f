//! Secrets and configs in containers: content, permissions and mounts.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use executor::{Content, Contents, Data, Error, Executor as _};
use seal::Plain;
use types::container_spec::{Mount, MountKind};
use types::secret::{
    ConfigReference, ContentId, ContentKey, FileTarget, ReferenceTarget, SecretReference,
};
use types::{ConfigId, SecretBytes, SecretId, Task};

use crate::machine::{Machine, output, sh, with_spec};

/// The numbers of the IDs of the two configs.
const PLAIN_CONFIG: u128 = 1;
const TEMPLATE_CONFIG: u128 = 2;

/// A file with the owner `uid`. Its group is 33, an arbitrary one that differs from all owners.
fn file(name: &str, uid: &str, mode: u32) -> ReferenceTarget {
    ReferenceTarget::File(FileTarget {
        name: name.to_owned(),
        uid: uid.to_owned(),
        gid: "33".to_owned(),
        mode,
    })
}

fn secret(target: ReferenceTarget) -> SecretReference {
    SecretReference {
        secret_id: SecretId::from_number(1),
        secret_name: "db".to_owned(),
        version: 1,
        target,
    }
}

fn config(number: u128, target: ReferenceTarget) -> ConfigReference {
    ConfigReference {
        config_id: ConfigId::from_number(number),
        config_name: "app".to_owned(),
        version: 1,
        target,
    }
}

/// Sends a secret, a config, and a template that reads both, as managers would.
fn send_contents(contents: &Contents) {
    // Without a task in their keys, the contents are for all tasks.
    let key = |id| ContentKey { id, version: 1, task: None };
    let secret_key = key(ContentId::Secret(SecretId::from_number(1)));
    let plaintext = Plain::new(b"hunter2".to_vec());
    let sealed = contents.seal_key().seal(&secret_key.context(), plaintext).unwrap();
    let data = Data::Sealed(SecretBytes::new(sealed));
    contents.put(secret_key, Content { data, is_template: false });
    let template = "{{.Service.Name}}:{{secret \"db\"}}:{{config \"plain\"}}";
    for (number, text) in [(PLAIN_CONFIG, "port=80"), (TEMPLATE_CONFIG, template)] {
        let config_key = key(ContentId::Config(ConfigId::from_number(number)));
        let data = Data::Clear(SecretBytes::new(text.as_bytes().to_vec()));
        contents.put(config_key, Content { data, is_template: number == TEMPLATE_CONFIG });
    }
}

fn task_with_contents(script: &str) -> Task {
    with_spec(sh(1, script), |spec| {
        let container = &mut spec.container;
        container.secrets = vec![
            secret(file("db", "0", 0o444)),
            secret(file("/etc/app/pw", "1000", 0o400)),
            secret(ReferenceTarget::Env("DB_PASSWORD".to_owned())),
        ];
        container.configs = vec![
            config(PLAIN_CONFIG, file("plain", "0", 0o444)),
            config(TEMPLATE_CONFIG, file("/etc/app/app.conf", "0", 0o440)),
        ];
    })
}

#[tokio::test]
async fn secrets_and_configs_reach_the_container_but_not_the_disk() {
    let Some(mut machine) = Machine::new() else { return };
    let contents = Contents::new();
    send_contents(&contents);
    machine.executor().set_contents(contents.clone());
    let checks = [
        ("cat /run/secrets/db; echo", "hunter2"),
        ("cat /etc/app/pw; echo", "hunter2"),
        ("cat /plain; echo", "port=80"),
        ("cat /etc/app/app.conf; echo", "web:hunter2:port=80"),
        ("echo $DB_PASSWORD", "hunter2"),
        ("stat -c '%a %u %g' /run/secrets/db /etc/app/pw", "444 0 33\n400 1000 33"),
        ("stat -c '%a %u %g' /plain /etc/app/app.conf", "444 0 33\n440 0 33"),
        ("touch /run/secrets/x 2>/dev/null || echo refused", "refused"),
        ("(echo >/plain) 2>/dev/null || echo refused", "refused"),
        ("grep -c ' /run/secrets ro,nosuid,nodev,noexec' /proc/self/mountinfo", "1"),
        ("grep -cE ' /etc/app/(pw|app.conf) ro,nosuid,nodev,noexec' /proc/self/mountinfo", "2"),
        ("grep -c ' /plain ro,nosuid,nodev,noexec' /proc/self/mountinfo", "1"),
        ("ls /run/secrets", "db"),
    ];
    let script = checks.map(|(command, _)| command).join("\n");
    let expected = checks.map(|(_, printed)| printed).join("\n");
    assert_eq!(output(&machine, task_with_contents(&script)).await, expected);
    // User namespaces must not change the owners. The restarted daemon needs the contents again.
    machine.remap_users();
    machine.executor().set_contents(contents);
    assert_eq!(output(&machine, task_with_contents(&script)).await, expected);
    let mut found = files_containing(machine.dir.path(), b"hunter2");
    // The secret is nowhere on disk, except in the logs, to which the script has printed it.
    found.retain(|path| !path.iter().any(|part| part == "log" || part == "kept-logs"));
    assert_eq!(found, Vec::<PathBuf>::new());
}

#[tokio::test]
async fn secrets_hide_no_mount_in_their_directory() {
    let Some(machine) = Machine::new() else { return };
    let contents = Contents::new();
    send_contents(&contents);
    machine.executor().set_contents(contents);
    let task =
        with_spec(task_with_contents("ls /run/secrets; cat /run/secrets/db; echo"), |spec| {
            let target = "/run/secrets/other".into();
            spec.container.mounts.push(Mount {
                kind: MountKind::Tmpfs,
                target,
                ..Mount::default()
            });
        });
    assert_eq!(output(&machine, task).await, "db\nother\nhunter2");
}

#[tokio::test]
async fn task_waits_for_secrets_and_invalid_template_is_reported() {
    let Some(machine) = Machine::new() else { return };
    let contents = Contents::new();
    machine.executor().set_contents(contents.clone());
    let controller = machine.executor().controller(Arc::new(task_with_contents("true")));
    let waiting = controller.prepare().await.unwrap_err();
    let reason = "waiting for secret db version 1 from the managers".to_owned();
    assert_eq!(waiting, Error::Temporary(reason));
    send_contents(&contents);
    let without_config = with_spec(task_with_contents("true"), |spec| {
        // Removes the config `plain`, which the template reads.
        spec.container.configs.remove(0);
    });
    let controller = machine.executor().controller(Arc::new(without_config));
    let refused = controller.prepare().await.unwrap_err().to_string();
    let expected = "expanding config \"app\" failed: the task has no config with target \"plain\"";
    assert_eq!(refused, expected);
}

/// All files below `dir` that contain `needle`. Errors are ignored, because files can disappear
/// while the daemon removes containers in the background.
fn files_containing(dir: &Path, needle: &[u8]) -> Vec<PathBuf> {
    let mut found = vec![];
    let Ok(entries) = std::fs::read_dir(dir) else { return found };
    for entry in entries.filter_map(Result::ok) {
        let path = entry.path();
        match entry.file_type() {
            Ok(kind) if kind.is_dir() => found.extend(files_containing(&path, needle)),
            Ok(kind) if kind.is_file() => {
                let bytes = std::fs::read(&path).unwrap_or_default();
                if bytes.windows(needle.len()).any(|window| window == needle) {
                    found.push(path);
                }
            }
            Ok(_) | Err(_) => {}
        }
    }
    found
}
