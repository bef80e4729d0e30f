//! Finds the directories in which dockerd keeps its containers and volumes.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

const DEFAULTS: [&str; 2] = ["/var/lib/docker", "/var/snap/docker/common/var-lib-docker"];
const CONFIGS: [&str; 2] =
    ["/etc/docker/daemon.json", "/var/snap/docker/current/config/daemon.json"];
/// The files of service managers that can have options for dockerd.
const OPTION_FILES: [&str; 5] = [
    "/etc/systemd/system/docker.service",
    "/lib/systemd/system/docker.service",
    "/etc/default/docker",
    "/etc/sysconfig/docker",
    "/etc/conf.d/docker",
];
const PODMAN: &str = "containers/storage";
const DROP_INS: &str = "/etc/systemd/system/docker.service.d";

/// The data roots that are configured, or else the default ones. They need not exist. After a
/// change of `data-root`, the default directory often still has an outdated copy.
pub(super) fn find() -> BTreeSet<PathBuf> {
    let mut words = running_arguments();
    if words.is_empty() {
        let files = OPTION_FILES.map(PathBuf::from).into_iter().chain(entries(DROP_INS));
        words.extend(files.filter_map(|file| fs::read_to_string(file).ok()).flat_map(words_of));
    }
    let roots = configured(&words, &CONFIGS);
    if roots.is_empty() { DEFAULTS.map(PathBuf::from).into() } else { roots }
}

/// The directories in which Podman keeps the volumes of root, and those of other users.
pub(super) fn of_podman() -> impl Iterator<Item = PathBuf> {
    let of_users = entries("/home").map(|home| home.join(".local/share").join(PODMAN));
    let all = [Path::new("/var/lib").join(PODMAN)].into_iter().chain(of_users);
    all.filter(|root| root.join("volumes").is_dir())
}

pub(super) fn is_of_podman(volume: &Path) -> bool {
    volume.ancestors().any(|root| root.ends_with(PODMAN))
}

/// Whether a process has mounted a volume of Podman, whose database of containers is not read.
pub(super) fn is_mounted(volume: &str) -> bool {
    let root = format!("/volumes/{volume}/_data ");
    let mut tables =
        entries("/proc").filter_map(|process| fs::read(process.join("mountinfo")).ok());
    tables.any(|table| String::from_utf8_lossy(&table).contains(&root))
}

fn entries(dir: &str) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path())
}

/// The arguments of root's dockerd. Any user and any container can give a process that name.
fn running_arguments() -> Vec<String> {
    let namespace = |process: &Path| fs::read_link(process.join("ns/pid")).ok();
    let own = namespace(Path::new("/proc/self"));
    let daemons = entries("/proc").filter(|process| {
        fs::read(process.join("comm")).is_ok_and(|name| name == b"dockerd\n")
            && process.metadata().is_ok_and(|metadata| metadata.uid() == 0)
            && namespace(process) == own
    });
    let lines = daemons.filter_map(|process| fs::read_to_string(process.join("cmdline")).ok());
    lines.flat_map(|line| Vec::from_iter(line.split(['\0', '=']).map(str::to_owned))).collect()
}

fn words_of(text: String) -> Vec<String> {
    let lines = text.lines().filter(|line| !line.trim_start().starts_with(['#', ';']));
    let words = lines.flat_map(|line| line.split([' ', '\t', '=', '"', '\'', '\\']));
    words.filter(|word| !word.is_empty()).map(str::to_owned).collect()
}

/// The roots that the options in `words` name, directly or through a file of settings.
fn configured(words: &[String], default_configs: &[&str]) -> BTreeSet<PathBuf> {
    let values = |options: &[&str]| {
        let pairs = words.windows(2).filter(|pair| options.contains(&pair[0].as_str()));
        Vec::from_iter(pairs.map(|pair| PathBuf::from(&pair[1])))
    };
    let mut configs = values(&["--config-file"]);
    if configs.is_empty() {
        configs.extend(default_configs.iter().map(PathBuf::from));
    }
    let in_configs = configs.into_iter().filter_map(|file| {
        let settings: serde_json::Value = serde_json::from_slice(&fs::read(file).ok()?).ok()?;
        Some(PathBuf::from(settings.get("data-root").or(settings.get("graph"))?.as_str()?))
    });
    let roots = values(&["--data-root", "--graph", "-g"]).into_iter().chain(in_configs);
    roots.filter(|root| root.is_absolute()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_root_comes_from_options_or_settings() {
        let dir = tempfile::tempdir().unwrap();
        let config = dir.path().join("daemon.json");
        fs::write(&config, r#"{"data-root": "/from/json"}"#).unwrap();
        let config = config.to_str().unwrap();
        for (text, defaults, expected) in [
            ("ExecStart=/usr/bin/dockerd -H fd:// \\\n --data-root=/a", &[][..], Some("/a")),
            ("DOCKER_OPTS=\"--data-root /b\"", &[], Some("/b")),
            ("# DOCKER_OPTS=\"--data-root /b\"\n--data-root $DIR --data-root", &[], None),
            ("dockerd", &[config], Some("/from/json")),
            (&format!("dockerd --config-file {config}"), &[], Some("/from/json")),
            ("dockerd --config-file /missing/file", &[config], None),
        ] {
            let roots = configured(&words_of(text.to_owned()), defaults);
            assert_eq!(roots, BTreeSet::from_iter(expected.map(PathBuf::from)), "{text}");
        }
    }
}
