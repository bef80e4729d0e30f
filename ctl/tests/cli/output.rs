//! Archives, logs and closed pipes.

use super::*;

#[test]
fn archives_are_uploaded_completely_or_not_at_all() {
    let daemon = Daemon::start();
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("image.tar");
    // The content spans several chunks of 1 MiB, and does not repeat, so that a lost or reordered
    // chunk is noticed.
    let content: Vec<u8> = (0..875_000_u32).flat_map(u32::to_le_bytes).collect();
    std::fs::write(&path, &content).unwrap();
    let file = path.display();
    // The test daemon answers with fixed names, IDs and warnings, and keeps the archive.
    let loaded = run(&daemon, &format!("image load {file}"));
    assert_eq!(stdout_of(&loaded), "Loaded image: web:1\n");
    assert_eq!(stderr_of(&loaded), "warning: skipped db:1\n");
    assert_eq!(daemon.archive(), content);
    assert_eq!(ok(&daemon, &format!("image load -q -i {file}")), "sha256:00\n");
    let line = format!("image import -c WORKDIR=/srv {file} base:1");
    assert_eq!(ok(&daemon, &line), "sha256:11\n");
    assert_eq!(daemon.requests().last().unwrap(), "import base:1 [\"WORKDIR=/srv\"]");
    assert_eq!(daemon.archive(), content);
    // A directory can be opened but not read, so the upload fails after it has started.
    let request_count = daemon.requests().len();
    let error = fails(&daemon, &format!("image load {}", dir.path().display()), FAILURE);
    assert!(error.contains("Is a directory"), "{error}");
    assert_eq!(daemon.requests().len(), request_count, "no load was finished");
}

#[test]
fn logs_have_prefixes_and_report_missing_nodes_and_invalid_arguments() {
    let daemon = Daemon::start();
    ok(&daemon, "service create --name web --update-monitor 0s web:1");
    // The test daemon logs "hello" and "oops" at a fixed time, and reports n2 as unavailable.
    let logs = run(&daemon, "service logs --no-task-ids -t web");
    let errors = stderr_of(&logs);
    assert!(logs.status.success(), "{errors}");
    assert_eq!(stdout_of(&logs), "2023-11-14T22:13:20.500000000Z web.1@n1 | hello\n");
    let warning = "warning: incomplete log stream:\n  node n2 is not available\n";
    assert!(errors.ends_with(warning), "{errors}");
    assert!(errors.contains("web.1@n1 | oops\n"), "{errors}");
    let raw = run(&daemon, "service logs --raw --tail 1 web.1");
    assert_eq!(stdout_of(&raw), "hello\n");
    let error = fails(&daemon, "service logs nope", FAILURE);
    assert!(error.contains("service or task nope not found"), "{error}");
    let error = fails(&daemon, "service logs --since nope web", USAGE_ERROR);
    assert!(error.contains("invalid value \"nope\""), "{error}");
}

#[test]
fn closed_pipe_is_not_an_error() {
    let daemon = Daemon::start();
    ok(&daemon, "service create -d --name web web:1");
    let mut child = spawn_piped(&daemon, "service inspect web");
    drop(child.stdout.take());
    let output = child.wait_with_output().unwrap();
    assert!(output.status.success());
    assert_eq!(stderr_of(&output), "");
}
