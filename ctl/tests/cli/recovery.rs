//! Backups, recovery after a loss of quorum, and tokens that replace a node. The lost manager n2,
//! the IDs, the 3 services of a backup and the form of recorded requests come from the test daemon.

use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};

use super::daemon::Daemon;
use super::{FAILURE, USAGE_ERROR, fails, ok};

fn swarmctl() -> Command {
    Command::new(env!("CARGO_BIN_EXE_swarmctl"))
}

#[test]
fn lost_managers_are_replaced_after_confirmation() {
    let daemon = Daemon::start();
    let error = fails(&daemon, "init --force-new-cluster", USAGE_ERROR);
    assert!(error.contains("n2 10.0.0.2:2377 does not respond"), "{error}");
    assert!(error.contains("cannot prompt for confirmation: use --yes"), "{error}");
    let dry_run_request = r#"force new cluster dry_run=true force=false listen="" advertise="""#;
    assert_eq!(daemon.requests(), [dry_run_request]);
    let done = ok(&daemon, "init --force-new-cluster --yes --force --advertise-addr 10.0.0.9");
    assert!(done.starts_with("Swarm recovered: current node (node-id)"), "{done}");
    let recovery_request =
        r#"force new cluster dry_run=false force=true listen="" advertise="10.0.0.9""#;
    assert_eq!(daemon.requests().last().unwrap(), recovery_request);
    // `--yes` and `--force` require `--force-new-cluster`, and settings conflict with it.
    for line in ["init --yes", "init --force", "init --force-new-cluster --autolock"] {
        fails(&daemon, line, USAGE_ERROR);
    }
}

/// A temporary directory with a passphrase in the file `key`.
fn backup_dir() -> tempfile::TempDir {
    let dir = tempfile::tempdir().expect("a directory can be made");
    std::fs::write(dir.path().join("key"), "correct horse\n").expect("a new directory is writable");
    dir
}

#[test]
fn backups_are_written_and_verified_and_damaged_ones_refused() {
    let daemon = Daemon::start();
    let dir = backup_dir();
    let [key, wrong_key, file] =
        ["key", "wrong", "swarm.backup"].map(|name| dir.path().join(name).display().to_string());
    std::fs::write(&wrong_key, "battery staple\n").unwrap();
    let error = fails(&daemon, &format!("backup {file}"), USAGE_ERROR);
    assert!(error.contains("use --key-file FILE"), "{error}");
    let written = ok(&daemon, &format!("backup --key-file {key} {file}"));
    assert!(written.contains("swarm cluster-id with 3 services"), "{written}");
    let verify = format!("backup verify --key-file {key} {file}");
    let verified = ok(&daemon, &verify);
    assert!(verified.contains("valid, created"), "{verified}");
    let error = fails(&daemon, &format!("backup verify --key-file {wrong_key} {file}"), FAILURE);
    assert!(error.contains("wrong passphrase"), "{error}");
    // A restore is refused before any request, because the test daemon is already in a swarm.
    let error = fails(&daemon, &format!("restore --key-file {key} {file}"), FAILURE);
    assert!(error.contains("this node is part of swarm"), "{error}");
    assert!(daemon.requests().is_empty(), "{:?}", daemon.requests());

    // A truncated backup is detected, and a backup does not overwrite another kind of file.
    let complete = std::fs::read(&file).unwrap();
    let missing_bytes = 3;
    std::fs::write(&file, &complete[..complete.len() - missing_bytes]).unwrap();
    let error = fails(&daemon, &verify, FAILURE);
    assert!(error.contains("it is truncated"), "{error}");
    std::fs::write(&file, "notes").unwrap();
    let error = fails(&daemon, &format!("backup --key-file {key} {file}"), FAILURE);
    assert!(error.contains("not a complete backup"), "{error}");
    assert_eq!(std::fs::read(&file).unwrap(), b"notes");

    // Without a daemon, files can still be verified.
    std::fs::write(&file, complete).unwrap();
    drop(daemon);
    let offline =
        swarmctl().args(["-H", "unix:///nowhere"]).args(verify.split(' ')).output().unwrap();
    assert!(offline.status.success(), "{offline:?}");
}

#[test]
fn repeated_backups_replace_the_oldest_ones() {
    let daemon = Daemon::start();
    let dir = backup_dir();
    let [key, series] =
        ["key", "series.backup"].map(|name| dir.path().join(name).display().to_string());
    ok(&daemon, &format!("backup --key-file {key} --keep 1 {series}"));
    let backup_names = || {
        let entries = std::fs::read_dir(dir.path()).unwrap();
        let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
        names.filter(|name| name.starts_with("series-")).collect::<Vec<_>>()
    };
    let first_backups = backup_names();
    assert_eq!(first_backups.len(), 1);
    let mut repeating = swarmctl()
        .args(["-H", &daemon.host(), "backup", "--key-file", &key])
        .args(["--every", "1s", "--keep", "1", &series])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    // Each backup prints one line with its file name, so this waits for three backups.
    let output = BufReader::new(repeating.stdout.take().unwrap());
    let lines: Vec<String> = output.lines().take(3).map(Result::unwrap).collect();
    assert_eq!(lines.iter().filter(|line| line.contains("series-")).count(), 3, "{lines:?}");
    repeating.kill().unwrap();
    repeating.wait().unwrap();
    assert!(!backup_names().contains(&first_backups[0]), "{:?}", backup_names());
}

#[test]
fn machine_that_replaces_a_node_receives_its_own_token() {
    let daemon = Daemon::start();
    let shown = ok(&daemon, "token create --node n2");
    assert!(shown.contains("To replace node "), "{shown}");
    assert!(shown.contains("    swarmctl join --token SWMTKN-1-"), "{shown}");
    // Such a token is valid only once, so `--uses` conflicts with `--node`.
    fails(&daemon, "token create --node n2 --uses 3", USAGE_ERROR);
}
