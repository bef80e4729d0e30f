//! Tests of the swarmctl program with a daemon in the test process: output and exit codes.

mod access;
mod containers;
mod daemon;
mod deploy;
mod docker;
mod nodes;
mod output;
mod recovery;
mod registry;
mod services;
mod ssh;
mod untrusted;

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::process::{Child, Command, Output, Stdio};

use daemon::Daemon;
use types::TaskState;

/// The exit code of swarmctl if an operation fails.
const FAILURE: i32 = 1;
/// The exit code of swarmctl if the command line is invalid.
const USAGE_ERROR: i32 = 2;
/// The limit for `timeout`: a command that waits forever must fail its test instead of blocking it.
const TIMEOUT_SECONDS: &str = "30";

/// Runs a command line. Arguments are separated by spaces and cannot be quoted.
fn run(daemon: &Daemon, line: &str) -> Output {
    command(daemon, line).stdin(Stdio::null()).output().expect("swarmctl runs")
}

fn command(daemon: &Daemon, line: &str) -> Command {
    let mut command = swarmctl_with_timeout();
    command.env("SWARM_HOST", daemon.host()).args(line.split_whitespace());
    command
}

fn spawn_piped(daemon: &Daemon, line: &str) -> Child {
    let mut command = command(daemon, line);
    command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("swarmctl starts")
}

fn swarmctl_with_timeout() -> Command {
    let mut command = Command::new("timeout");
    command.args([TIMEOUT_SECONDS, env!("CARGO_BIN_EXE_swarmctl")]);
    command
}

fn stdout_of(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn stderr_of(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// Runs a command that must succeed. Returns its standard output.
fn ok(daemon: &Daemon, line: &str) -> String {
    let output = run(daemon, line);
    assert!(output.status.success(), "{line}: {}", stderr_of(&output));
    stdout_of(&output)
}

/// Runs a command that must fail with this code. Returns its error output.
fn fails(daemon: &Daemon, line: &str, code: i32) -> String {
    let output = run(daemon, line);
    assert_eq!(output.status.code(), Some(code), "{line}: {output:?}");
    stderr_of(&output)
}

#[test]
fn paused_update_is_an_error() {
    let daemon = Daemon::start();
    ok(&daemon, "service create --name web --update-monitor 0s web:1");
    let reason = "update paused due to failure or early termination of task x";
    daemon.pause_updates(reason);
    let error = fails(&daemon, "service update --image web:2 web", FAILURE);
    assert!(error.ends_with(&format!("error: service update paused: {reason}\n")), "{error}");
}

#[test]
fn tasks_that_end_are_an_error_only_if_they_fail() {
    let daemon = Daemon::start();
    let create = "service create --restart-condition none --update-monitor 100ms";
    daemon.set_new_task_status(TaskState::Failed, Some("task: non-zero exit (1)"));
    let error = fails(&daemon, &format!("{create} --name job job:1"), FAILURE);
    let summary = "error: 1 of 1 tasks of service job ended and will not be restarted";
    assert!(error.ends_with(&format!("{summary}: task: non-zero exit (1)\n")), "{error}");
    daemon.set_new_task_status(TaskState::Complete, None);
    let created = run(&daemon, &format!("{create} --name done job:1"));
    assert!(created.status.success(), "{}", stderr_of(&created));
    assert!(stderr_of(&created).contains("1 of 1 tasks of service done have completed"));
}

#[test]
fn concurrent_updates_are_all_applied() {
    let daemon = Daemon::start();
    ok(&daemon, "service create -d --name web web:1");
    let update_count = 6;
    let children: Vec<_> = (0..update_count)
        .map(|number| {
            let line = format!("service update -d --label-add l{number}=x web");
            command(&daemon, &line).stdout(Stdio::null()).spawn().unwrap()
        })
        .collect();
    for mut child in children {
        assert!(child.wait().unwrap().success());
    }
    let labels = ok(&daemon, "service inspect --format {{len(.Spec.Labels)}} web");
    assert_eq!(labels, format!("{update_count}\n"));
}

#[test]
fn errors_have_message_and_exit_code() {
    let daemon = Daemon::start();
    ok(&daemon, "service create -d --name web web:1");
    let check = |line: &str, code: i32, message: &str| {
        let error = fails(&daemon, line, code);
        assert!(error.contains(message), "{line}: {error}");
        assert!(!error.contains("panicked"), "{line}: {error}");
    };
    for (line, message) in [
        ("service create -d --name web web:1", "name conflicts with an existing object"),
        ("service create -d --name w!b web:1", "name: \"w!b\" must be valid as a DNS name"),
        ("service create -d --name w Web", "not a valid repository/tag"),
        ("service create -d --constraint a=b web:1", "expected == or !="),
        ("service create -d --limit-memory 1k web:1", "invalid memory value 1024"),
        ("service create -d --replicas 100001 web:1", "too many"),
        ("service scale nope=1 web=2 -d", "error: service nope not found"),
        ("service rollback -d nope", "service nope not found"),
        ("node demote n1", "attempting to demote the last manager of the swarm"),
        ("node rm self", "must be demoted to worker before removal"),
        ("node update --label-rm x n1", "key \"x\" doesn't exist"),
        ("node promote n9", "node n9 not found"),
        ("image load /nope/image.tar", "/nope/image.tar: No such file"),
        ("-H unix:///nope/s info", "socket /nope/s does not exist: start swarmd"),
    ] {
        check(line, FAILURE, message);
    }
    for (line, message) in [
        ("service scale web=-1", "it cannot be negative"),
        ("service ls --filter color=red", "invalid filter \"color\""),
        ("service ls --format {{.Nope}}", "no field .Nope"),
        ("service ls --format {{", "is not closed"),
        ("node update n1", "nothing to change"),
        ("node update --move-volumes n1", "needs --availability"),
        ("join 10.0.0.1", "a token is required"),
        ("service", "Usage:"),
        ("nonsense", "unrecognized subcommand"),
        ("-H tcp://1.2.3.4 info", "invalid host \"tcp://1.2.3.4\""),
    ] {
        check(line, USAGE_ERROR, message);
    }
    let scaled = ok(&daemon, "service ls --format {{.Replicas}}");
    assert!(scaled.ends_with("/2\n"), "`scale nope=1 web=2` has still scaled web: {scaled}");
}

#[test]
fn version_shows_client_and_daemon() {
    let daemon = Daemon::start();
    let version = ok(&daemon, "version");
    assert!(version.contains("Client:\n Version: "), "{version}");
    assert!(version.contains("Server:\n Version: "), "{version}");
    let client_version = ok(&daemon, "version --format {{.Client.Version}}");
    assert_eq!(client_version.trim().split('+').next(), Some(env!("CARGO_PKG_VERSION")));
}
