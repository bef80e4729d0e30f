//! Join tokens, clients and contexts.

use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Output};

use crate::daemon::Daemon;
use crate::{FAILURE, USAGE_ERROR, err, fails, ok, out};

/// Runs a command line with this home directory.
pub(crate) fn run_with_home(home: &Path, line: &str) -> Output {
    Command::new("timeout")
        .args(["30", env!("CARGO_BIN_EXE_swarmctl")])
        .env_remove("SWARM_HOST")
        .env_remove("SWARMCTL_HOST")
        .env_remove("SWARM_CONTEXT")
        .env("HOME", home)
        .current_dir(home)
        .args(line.split_whitespace())
        .output()
        .expect("swarmctl runs")
}

/// Like [`run_with_home`], for a command that must succeed. Returns its output.
pub(crate) fn home_ok(home: &Path, line: &str) -> String {
    let output = run_with_home(home, line);
    assert!(output.status.success(), "{line}: {}", err(&output));
    out(&output)
}

#[test]
fn tokens_are_created_listed_shown_and_revoked() {
    let daemon = Daemon::start();
    let line = "token create rack7 --role manager --expires 24h --uses 3";
    let created = ok(&daemon, line);
    let expected_start = "Join token rack7 created.\n\nTo add a manager";
    assert!(created.starts_with(expected_start), "{created}");
    assert!(created.contains("swarmctl join --token SWMTKN-1-"), "{created}");
    let listed = ok(&daemon, "token ls");
    assert!(listed.contains("rack7     manager"), "{listed}");
    assert!(listed.contains("in 24 hours"), "{listed}");
    assert!(listed.contains("0 of 3"), "{listed}");
    assert!(!listed.contains("SWMTKN"), "a list shows no token");
    let shown = ok(&daemon, "token show -q rack7");
    assert!(created.contains(shown.trim()), "{shown}");
    assert_eq!(ok(&daemon, "token ls -q"), "rack7\n");
    let twice = fails(&daemon, line, FAILURE);
    assert_eq!(twice, "error: join token rack7 already exists\n");
    assert_eq!(ok(&daemon, "token rm rack7"), "rack7\n");
    fails(&daemon, "token show rack7", FAILURE);
    fails(&daemon, "token rm rack7", FAILURE);
    assert_eq!(
        fails(&daemon, "token create x --uses 0", FAILURE),
        "error: Uses: 0 is not a valid limit: it must be 1 or more\n"
    );
}

#[test]
fn client_context_is_imported_on_another_host() {
    let daemon = Daemon::start();
    let dir = tempfile::tempdir().unwrap();
    let home = dir.path();
    let file = dir.path().join("ci.context");
    let line = format!("client create ci --role operator --output {}", file.display());
    ok(&daemon, &line);
    let mode = std::fs::metadata(&file).unwrap().permissions().mode() & 0o777;
    assert_eq!(mode, 0o600);
    let listed = ok(&daemon, "client ls --format {{.Name}},{{.Role}}");
    assert_eq!(listed, "ci,operator\n");
    // The same client cannot be created twice.
    fails(&daemon, &line, FAILURE);

    assert_eq!(home_ok(home, "context import prod ci.context"), "prod\n");
    assert_eq!(home_ok(home, "context use prod"), "prod\n");
    let list_contexts = "context ls --format {{.Name}}|{{.Current}}|{{.Role}}|{{.Endpoint}}";
    assert_eq!(
        home_ok(home, list_contexts),
        "default|false||unix:///run/swarm/swarmd.sock\nprod|true|operator|10.0.0.1:2377\n"
    );
    let table = home_ok(home, "context ls");
    assert!(table.contains("\nprod *    operator"), "{table}");
    let inspected = home_ok(home, "context inspect");
    assert!(inspected.contains("\"Role\": \"operator\""), "{inspected}");
    assert!(!inspected.contains("PRIVATE KEY"), "{inspected}");
    assert_eq!(home_ok(home, "-c default context show"), "default\n");
    home_ok(home, "context export prod copy.context");
    assert_eq!(home_ok(home, "context import copy copy.context"), "copy\n");
    let in_use = run_with_home(home, "context rm prod");
    assert_eq!(in_use.status.code(), Some(FAILURE));
    let removed = home_ok(home, "context rm --force prod copy");
    assert_eq!(removed, "prod\ncopy\n");
    assert_eq!(home_ok(home, "context show"), "default\n");
    assert_eq!(ok(&daemon, "client rm ci"), "ci\n");
    assert_eq!(ok(&daemon, "client ls -q"), "");
}

#[test]
fn context_flag_overrides_environment_and_current_context() {
    let daemon = Daemon::start();
    let dir = tempfile::tempdir().unwrap();
    let home = dir.path();
    let host = daemon.host();
    // A copy of a context works without its original.
    home_ok(home, &format!("context create first --host {host}"));
    home_ok(home, "context create here --from first");
    home_ok(home, "context rm first");
    home_ok(home, "context create nowhere --host unix:///nowhere.sock");
    // The current context does not work, so a command only succeeds if something overrides it.
    home_ok(home, "context use nowhere");
    let selected = err(&run_with_home(home, "node ls -q"));
    assert!(selected.contains("/nowhere.sock"), "{selected}");
    let lists_nodes = |flags: &str| home_ok(home, &format!("{flags} node ls -q")).contains('\n');
    assert!(lists_nodes("-c here"));
    assert!(lists_nodes(&format!("-H {host}")));
    let from_environment = Command::new(env!("CARGO_BIN_EXE_swarmctl"))
        .env("HOME", home)
        .env_remove("SWARM_HOST")
        .env_remove("SWARMCTL_HOST")
        .env("SWARM_CONTEXT", "here")
        .args(["node", "ls", "-q"])
        .output()
        .unwrap();
    assert!(from_environment.status.success(), "{}", err(&from_environment));
    home_ok(home, &format!("context update nowhere --docker host={host}"));
    assert!(lists_nodes(""), "the updated current context works");
    let both = run_with_home(home, "-c here -H unix:///x node ls");
    assert_eq!(both.status.code(), Some(USAGE_ERROR));
    let missing = err(&run_with_home(home, "-c gone node ls"));
    assert!(missing.contains("\"gone\" does not exist"), "{missing}");
}

#[test]
fn doctor_checks_this_machine_only_if_its_daemon_is_missing() {
    let daemon = Daemon::start();
    let dir = tempfile::tempdir().unwrap();
    let home = dir.path();
    // A remote swarm whose manager is unreachable: port 1 replaces its address in the context.
    let file = home.join("ci.context");
    ok(&daemon, &format!("client create ci --output {}", file.display()));
    let context = std::fs::read_to_string(&file).unwrap();
    std::fs::write(&file, context.replace("10.0.0.1:2377", "127.0.0.1:1")).unwrap();
    home_ok(home, "context import prod ci.context");
    let remote = run_with_home(home, "-c prod doctor");
    assert_eq!((remote.status.code(), out(&remote)), (Some(FAILURE), String::new()));
    assert!(err(&remote).contains("manager of context prod"), "{}", err(&remote));

    // A user without access to the socket of the daemon. Switching users needs root.
    if !rustix::process::geteuid().is_root() {
        println!("skipped: needs root");
        return;
    }
    let program = home.join("swarmctl");
    // The user needs a copy that it may execute. If this process wrote it, children of other tests
    // would inherit the open file, and executing it would fail with ETXTBSY.
    let copy = Command::new("cp").arg(env!("CARGO_BIN_EXE_swarmctl")).arg(&program).status();
    assert!(copy.unwrap().success());
    std::fs::set_permissions(home, PermissionsExt::from_mode(0o755)).unwrap();
    let mut unprivileged = Command::new(program);
    let unprivileged_uid = 65534;
    let denied =
        unprivileged.args(["-H", &daemon.host(), "doctor"]).uid(unprivileged_uid).output().unwrap();
    assert_eq!((denied.status.code(), out(&denied)), (Some(FAILURE), String::new()));
    assert!(err(&denied).contains("run swarmctl as root"), "{}", err(&denied));
}
