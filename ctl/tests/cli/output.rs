//! Archives, logs and closed pipes.

use super::*;

#[test]
fn partial_archives_are_never_accepted() {
    let daemon = Daemon::start();
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("image.tar");
    // The content spans several chunks, and varies, so that a lost or reordered chunk is noticed.
    let content: Vec<u8> = (0..3_500_000_u32).map(|n| n.to_le_bytes()[n as usize % 3]).collect();
    std::fs::write(&file, &content).unwrap();
    let file = file.display();
    // The test daemon answers with fixed names, IDs and warnings, and keeps the archive.
    let loaded = run(&daemon, &format!("image load {file}"));
    assert_eq!(out(&loaded), "Loaded image: web:1\n");
    assert_eq!(err(&loaded), "warning: skipped db:1\n");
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
fn logs_have_prefixes_and_report_missing_nodes() {
    let daemon = Daemon::start();
    ok(&daemon, "service create --name web --update-monitor 0s web:1");
    // The fake logs have a fixed time, "hello" on stdout, "oops" on stderr, and lack node n2.
    let logs = run(&daemon, "service logs --no-task-ids -t web");
    assert!(logs.status.success(), "{}", err(&logs));
    assert_eq!(out(&logs), "2023-11-14T22:13:20.500000000Z web.1@n1 | hello\n");
    assert!(
        err(&logs).ends_with("warning: incomplete log stream:\n  node n2 is not available\n"),
        "{}",
        err(&logs)
    );
    assert!(err(&logs).contains("web.1@n1 | oops\n"), "{}", err(&logs));
    let raw = run(&daemon, "service logs --raw --tail 1 web.1");
    assert_eq!(out(&raw), "hello\n");
    let error = fails(&daemon, "service logs nope", FAILURE);
    assert!(error.contains("service or task nope not found"), "{error}");
    let error = fails(&daemon, "service logs --since nope web", USAGE_ERROR);
    assert!(error.contains("invalid value \"nope\""), "{error}");
}

#[test]
fn closed_pipe_is_not_an_error() {
    let daemon = Daemon::start();
    ok(&daemon, "service create -d --name web web:1");
    let mut child = command(&daemon, "service inspect web")
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    drop(child.stdout.take());
    let output = child.wait_with_output().unwrap();
    assert!(output.status.success());
    assert_eq!(err(&output), "");
}
