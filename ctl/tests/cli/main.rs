//! Tests of the swarmctl program with a daemon in the test process: output and exit codes.

mod access;
mod containers;
mod daemon;
mod docker;
mod nodes;
mod output;
mod recovery;
mod registry;
mod services;
mod ssh;
mod untrusted;

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::process::{Command, Output, Stdio};

use daemon::Daemon;
use types::TaskState;

/// The exit code of swarmctl if an operation fails.
const FAILURE: i32 = 1;
/// The exit code of swarmctl if the command line is invalid.
const USAGE_ERROR: i32 = 2;

/// Runs a command line. Arguments are separated by spaces and cannot be quoted.
fn run(daemon: &Daemon, line: &str) -> Output {
    command(daemon, line).stdin(Stdio::null()).output().expect("swarmctl runs")
}

fn command(daemon: &Daemon, line: &str) -> Command {
    // A command that waits forever must fail the test instead of blocking it.
    let mut command = Command::new("timeout");
    command
        .args(["30", env!("CARGO_BIN_EXE_swarmctl")])
        .env("SWARMCTL_HOST", daemon.host())
        .args(line.split_whitespace());
    command
}

fn out(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn err(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// Runs a command that must succeed. Returns its output.
fn ok(daemon: &Daemon, line: &str) -> String {
    let output = run(daemon, line);
    assert!(output.status.success(), "{line}: {}", err(&output));
    out(&output)
}

/// Runs a command that must fail with this code. Returns its error output.
fn fails(daemon: &Daemon, line: &str, code: i32) -> String {
    let output = run(daemon, line);
    assert_eq!(output.status.code(), Some(code), "{line}: {}{}", out(&output), err(&output));
    err(&output)
}

#[test]
fn paused_updates_and_failed_tasks_are_errors() {
    let daemon = Daemon::start();
    ok(&daemon, "service create --name web --update-monitor 0s web:1");
    daemon.pause_updates("update paused due to failure or early termination of task x");
    let error = fails(&daemon, "service update --image web:2 web", FAILURE);
    assert!(
        error.ends_with(
            "error: service update paused: update paused due to failure or early termination of \
             task x\n"
        ),
        "{error}"
    );

    let daemon = Daemon::start();
    daemon.set_tasks(TaskState::Failed, "task: non-zero exit (1)");
    let line = "service create --name job --restart-condition none --update-monitor 100ms job:1";
    let error = fails(&daemon, line, FAILURE);
    assert!(
        error.ends_with(
            "error: 1 of 1 tasks of service job ended and will not be restarted: task: non-zero \
             exit (1)\n"
        ),
        "{error}"
    );
    daemon.set_tasks(TaskState::Complete, "");
    let line = "service create --name done --restart-condition none --update-monitor 100ms job:1";
    let created = run(&daemon, line);
    assert!(created.status.success(), "{}", err(&created));
    assert!(err(&created).contains("1 of 1 tasks of service done have completed"));
}

#[test]
fn concurrent_updates_are_all_applied() {
    let daemon = Daemon::start();
    ok(&daemon, "service create -d --name web web:1");
    let children: Vec<_> = (0..6)
        .map(|number| {
            let line = format!("service update -d --label-add l{number}=x web");
            command(&daemon, &line).stdout(Stdio::null()).spawn().unwrap()
        })
        .collect();
    for mut child in children {
        assert!(child.wait().unwrap().success());
    }
    let labels = ok(&daemon, "service inspect --format {{len(.Spec.Labels)}} web");
    assert_eq!(labels, "6\n");
}

#[test]
fn errors_have_message_and_exit_code() {
    let daemon = Daemon::start();
    ok(&daemon, "service create -d --name web web:1");
    // The second column is the exit code: 1 for a failed operation, 2 for a usage error.
    for (line, code, words) in [
        ("service create -d --name web web:1", 1, "name conflicts with an existing object"),
        ("service create -d --name w!b web:1", 1, "Name: \"w!b\" must be valid as a DNS name"),
        ("service create -d --name w Web", 1, "not a valid repository/tag"),
        ("service create -d --constraint a=b web:1", 1, "expected == or !="),
        ("service create -d --limit-memory 1k web:1", 1, "invalid memory value 1024"),
        ("service create -d --replicas 100001 web:1", 1, "too many"),
        ("service scale web=-1", 2, "it cannot be negative"),
        ("service scale nope=1 web=2 -d", 1, "error: service nope not found"),
        ("service rollback -d nope", 1, "service nope not found"),
        ("service ls --filter color=red", 2, "invalid filter \"color\""),
        ("service ls --format {{.Nope}}", 2, "no field .Nope"),
        ("service ls --format {{", 2, "is not closed"),
        ("node demote n1", 1, "attempting to demote the last manager of the swarm"),
        ("node rm self", 1, "must be demoted to worker before removal"),
        ("node update n1", 2, "nothing to change"),
        ("node update --move-volumes n1", 2, "needs --availability"),
        ("node update --label-rm x n1", 1, "key \"x\" doesn't exist"),
        ("node promote n9", 1, "node n9 not found"),
        ("join 10.0.0.1", 2, "a token is required"),
        ("service", 2, "Usage:"),
        ("nonsense", 2, "unrecognized subcommand"),
        ("image load /nope/image.tar", 1, "/nope/image.tar: No such file"),
        ("-H tcp://1.2.3.4 info", 2, "invalid host \"tcp://1.2.3.4\""),
        ("-H unix:///nope/s info", 1, "socket /nope/s does not exist: start swarmd"),
    ] {
        let error = fails(&daemon, line, code);
        assert!(error.contains(words), "{line}: {error}");
        assert!(!error.contains("panicked"), "{line}: {error}");
    }
    let scaled = ok(&daemon, "service ls --format {{.Replicas}}");
    assert!(scaled.ends_with("/2\n"), "`scale nope=1 web=2` has still scaled web: {scaled}");
}
