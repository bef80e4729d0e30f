//! Secrets and configs in containers: content, permissions and mounts.

use std::sync::Arc;

use executor::{Content, Contents, Data, Error, Executor as _};
use seal::Plain;
use types::secret::{
    ConfigReference, ContentId, ContentKey, FileTarget, ReferenceTarget, SecretReference,
};
use types::{ConfigId, SecretBytes, SecretId, Task};

use crate::machine::{Machine, output, sh, with_spec};

/// A file with the owner `uid` and the group 33.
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
    let key = |id| ContentKey { id, version: 1, task: None };
    let secret_key = key(ContentId::Secret(SecretId::from_number(1)));
    let plain = Plain::new(b"hunter2".to_vec());
    let sealed = contents.seal_key().seal(&secret_key.context(), plain).unwrap();
    let data = Data::Sealed(SecretBytes::new(sealed));
    contents.put(secret_key, Content { data, is_template: false });
    let template = "{{.Service.Name}}:{{secret \"db\"}}:{{config \"plain\"}}";
    for (number, text, is_template) in [(1, "port=80", false), (2, template, true)] {
        let config_key = key(ContentId::Config(ConfigId::from_number(number)));
        let data = Data::Clear(SecretBytes::new(text.as_bytes().to_vec()));
        contents.put(config_key, Content { data, is_template });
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
            config(1, file("plain", "0", 0o444)),
            config(2, file("/etc/app/app.conf", "0", 0o440)),
        ];
    })
}

#[tokio::test]
async fn secrets_and_configs_are_files_in_memory() {
    let Some(mut machine) = Machine::new() else { return };
    let contents = Contents::new();
    send_contents(&contents);
    machine.executor().set_contents(contents.clone());
    // The script prints the contents, their modes and owners, two refused writes, the numbers of
    // read-only mounts for the directory (1) and for single files (3), and the directory.
    let script = "cat /run/secrets/db; echo; cat /etc/app/pw; echo; cat /plain; echo
        cat /etc/app/app.conf; echo; echo $DB_PASSWORD
        stat -c '%a %u %g' /run/secrets/db /etc/app/pw /plain /etc/app/app.conf
        touch /run/secrets/x 2>/dev/null || echo refused; (echo >/plain) 2>/dev/null || echo refused
        grep -c ' /run/secrets ro,nosuid,nodev,noexec' /proc/self/mountinfo
        grep -E ' /(etc/app/(pw|app.conf)|plain) ro,nosuid,nodev,noexec' /proc/self/mountinfo | grep -c .
        ls /run/secrets";
    let expected = "hunter2\nhunter2\nport=80\nweb:hunter2:port=80\nhunter2\n\
                    444 0 33\n400 1000 33\n444 0 33\n440 0 33\n\
                    refused\nrefused\n1\n3\ndb";
    assert_eq!(output(&machine, task_with_contents(script)).await, expected);
    // This restarts the daemon with user namespaces, so the contents must be sent again.
    machine.remap_users();
    machine.executor().set_contents(contents);
    let with_user_namespace = output(&machine, task_with_contents(script)).await;
    assert_eq!(with_user_namespace, expected);
    let mut found = vec![];
    find_in_files(machine.dir.path(), b"hunter2", &mut found);
    // The secret is nowhere on disk, except in the logs, to which the script has printed it.
    found.retain(|path| !path.to_string_lossy().contains("/log/"));
    assert_eq!(found, Vec::<std::path::PathBuf>::new());
}

#[tokio::test]
async fn task_waits_for_secrets_and_invalid_template_is_reported() {
    let Some(machine) = Machine::new() else { return };
    let contents = Contents::new();
    machine.executor().set_contents(contents.clone());
    let controller = machine.executor().controller(Arc::new(task_with_contents("true")));
    let waiting = controller.prepare().await.unwrap_err();
    let text = "waiting for secret db version 1 from the managers".to_owned();
    assert_eq!(waiting, Error::Temporary(text));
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

/// Adds all files below `dir` that contain `needle` to `found`.
fn find_in_files(dir: &std::path::Path, needle: &[u8], found: &mut Vec<std::path::PathBuf>) {
    let Ok(entries) = std::fs::read_dir(dir) else { return };
    for entry in entries.filter_map(Result::ok) {
        let path = entry.path();
        match entry.file_type() {
            Ok(kind) if kind.is_dir() => find_in_files(&path, needle, found),
            Ok(kind) if kind.is_file() => {
                let bytes = std::fs::read(&path).unwrap_or_default();
                if bytes.windows(needle.len()).any(|window| window == needle) {
                    found.push(path);
                }
            }
            Ok(_) | Err(_) => {}
        }
    }
}
