//! Commands for containers without a service, against the fake in `daemon/containers.rs`. It has
//! the running container `web` and the exited `old`, and lacks the container `nope` and the image
//! `missing`. Creating a container warns "no swap". Starting one with a number as its name fails
//! with that exit code.

use std::process::{Command, Stdio};

use crate::daemon::Daemon;
use crate::{FAILURE, TIMEOUT_SECONDS, USAGE_ERROR, fails, ok, run, stderr_of, stdout_of};

/// The exit code of `run` if it fails before the container starts, as in Docker.
const RUN_FAILED: i32 = 125;

#[test]
fn containers_are_managed_by_name() {
    let daemon = Daemon::start();
    // A recorded request has the operation, its arguments and the container: `stop` has the signal
    // and the grace period in nanoseconds, `remove` has `force` and `with_volumes`, `pause` has the
    // new state, and `update` the memory limit in bytes.
    for (line, printed, request) in [
        ("create --name a busybox:1 sh -c x", "a\n", "create a [\"sh\", \"-c\", \"x\"]"),
        ("start web", "web\n", "start web"),
        ("stop web", "web\n", "stop \"\" None web"),
        ("stop -t 3 -s SIGINT web", "web\n", "stop \"SIGINT\" Some(3000000000) web"),
        ("restart web", "web\n", "restart web"),
        ("kill -s HUP web", "web\n", "kill HUP web"),
        ("pause web", "web\n", "pause true web"),
        ("unpause web", "web\n", "pause false web"),
        ("rm -fv web", "web\n", "remove true true web"),
        ("rename web new", "", "rename new web"),
        ("container update -m 64m web", "web\n", "update Some(67108864) web"),
        (
            "container prune -f --filter until=1h",
            "Deleted Containers:\nold\n\nTotal reclaimed space: 1kB\n",
            "prune [\"until=1h\"]",
        ),
    ] {
        assert_eq!(ok(&daemon, line), printed, "{line}");
        assert_eq!(daemon.requests().last().unwrap(), request, "{line}");
    }
    let stopped = run(&daemon, "stop nope web");
    assert_eq!(stopped.status.code(), Some(FAILURE));
    assert_eq!(stdout_of(&stopped), "web\n");
    assert_eq!(stderr_of(&stopped), "error: No such container: nope\n");
}

#[test]
fn lists_show_running_containers_by_default() {
    let daemon = Daemon::start();
    for (line, names) in [
        ("ps", vec!["web"]),
        ("ps -a", vec!["old", "web"]),
        ("container ls -l", vec!["old"]),
        ("container ps -n 5", vec!["old", "web"]),
        ("ps --filter status=exited", vec!["old"]),
        ("ps --filter name=we", vec!["web"]),
    ] {
        let listed = ok(&daemon, &[line, "--format {{.Names}}"].join(" "));
        let mut found: Vec<&str> = listed.lines().collect();
        found.sort_unstable();
        assert_eq!(found, names, "{line}");
    }
}

#[test]
fn list_of_one_node_names_the_command_for_the_swarm_only_on_a_terminal() {
    if let Err(error) = Command::new("script").arg("--version").output() {
        return test_machine::missing(&format!("needs the script program: {error}"));
    }
    let daemon = Daemon::start();
    let on_terminal = |line: &str| {
        let program = env!("CARGO_BIN_EXE_swarmctl");
        let command = format!("timeout {TIMEOUT_SECONDS} {program} {line}");
        let mut script = Command::new("script");
        script.args(["-qec", &command, "/dev/null"]).env("SWARM_HOST", daemon.host());
        let output = script.stdin(Stdio::null()).output().unwrap();
        assert!(output.status.success(), "{line}: {output:?}");
        stdout_of(&output)
    };
    // The command omits the note if the daemon is slow, as it can be on a busy machine.
    let note =
        "Note: this shows only one node. For the whole swarm, run `swarmctl ps -a --all-nodes`.";
    assert!((0..20).any(|_| on_terminal("ps -a").contains(note)));
    for line in ["ps | cat", "ps 2> /dev/null"] {
        let shown = on_terminal(line);
        assert!(shown.contains("web") && !shown.contains("Note"), "{line}: {shown}");
    }
    assert_eq!(stderr_of(&run(&daemon, "ps")), "");
    ok(&daemon, "node rm --force n2");
    assert!(!on_terminal("ps").contains("Note"));
}

#[test]
fn run_has_the_exit_codes_and_the_cidfile_of_docker() {
    let daemon = Daemon::start();
    let created = run(&daemon, "run -d --name web busybox:1");
    assert!(created.status.success());
    assert_eq!(stdout_of(&created), "web\n");
    assert_eq!(stderr_of(&created), "warning: no swap\n");
    for (line, code, expected_error) in [
        ("run -d --name nope busybox:1", RUN_FAILED, "No such container"),
        ("run -d --name 126 busybox:1", 126, "cannot be executed"),
        ("run -d --name 127 busybox:1", 127, "cannot be executed"),
        ("run -d -a stdin busybox:1", RUN_FAILED, "--attach cannot be"),
        ("run -d missing", RUN_FAILED, "Unable to find image 'missing' locally"),
        ("run -d --pull never missing", RUN_FAILED, "error: No such image: missing"),
        ("run -d --nope busybox:1", RUN_FAILED, "unexpected argument '--nope'"),
        ("run --rm --restart always busybox:1", RUN_FAILED, "--rm cannot be combined"),
        ("run -it busybox:1", RUN_FAILED, "standard input is not a terminal"),
        ("run", RUN_FAILED, "required"),
        ("create --nope busybox:1", USAGE_ERROR, "unexpected argument '--nope'"),
        ("container update web", USAGE_ERROR, "nothing to change"),
    ] {
        let error = fails(&daemon, line, code);
        assert!(error.contains(expected_error), "{line}: {error}");
    }
    // `--cidfile` is only written on success, and never overwritten. The fake uses names as IDs.
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("id");
    let line = format!("run -d --cidfile {} --name web", path.display());
    fails(&daemon, &format!("{line} missing"), RUN_FAILED);
    assert!(!path.exists());
    ok(&daemon, &format!("{line} busybox:1"));
    assert_eq!(std::fs::read_to_string(&path).unwrap(), "web");
    let error = fails(&daemon, &format!("{line} busybox:1"), RUN_FAILED);
    assert!(error.contains("exists: remove it"), "{error}");
}
