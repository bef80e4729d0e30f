//! Join tokens, clients and contexts, and how `doctor` explains a failed access.

use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Output};

use crate::daemon::{Daemon, MANAGER_ADDRESS};
use crate::{FAILURE, USAGE_ERROR, fails, ok, stderr_of, stdout_of, swarmctl_with_timeout};

/// A command that only finds a daemon through the contexts in this home directory, or its flags.
pub(crate) fn command_with_home(home: &Path) -> Command {
    let mut command = swarmctl_with_timeout();
    command.env_remove("SWARM_HOST").env_remove("SWARM_CONTEXT");
    command.env("HOME", home).current_dir(home);
    command
}

pub(crate) fn run_with_home(home: &Path, line: &str) -> Output {
    command_with_home(home).args(line.split_whitespace()).output().expect("swarmctl runs")
}

/// Like [`run_with_home`], for a command that must succeed. Returns its standard output.
pub(crate) fn ok_with_home(home: &Path, line: &str) -> String {
    let output = run_with_home(home, line);
    assert!(output.status.success(), "{line}: {}", stderr_of(&output));
    stdout_of(&output)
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
    let file = home.join("ci.context");
    let line = format!("client create ci --role operator --output {}", file.display());
    ok(&daemon, &line);
    let mode = std::fs::metadata(&file).unwrap().permissions().mode() & 0o777;
    assert_eq!(mode, 0o600);
    let listed = ok(&daemon, "client ls --format {{.Name}},{{.Role}}");
    assert_eq!(listed, "ci,operator\n");
    // The same client cannot be created twice.
    fails(&daemon, &line, FAILURE);

    assert_eq!(ok_with_home(home, "context import prod ci.context"), "prod\n");
    assert_eq!(ok_with_home(home, "context use prod"), "prod\n");
    let list_contexts = "context ls --format {{.Name}}|{{.Current}}|{{.Role}}|{{.Endpoint}}";
    let default_row = "default|false||unix:///run/swarm/swarmd.sock";
    let expected = format!("{default_row}\nprod|true|operator|{MANAGER_ADDRESS}\n");
    assert_eq!(ok_with_home(home, list_contexts), expected);
    let table = ok_with_home(home, "context ls");
    assert!(table.contains("\nprod *    operator"), "{table}");
    let inspected = ok_with_home(home, "context inspect");
    assert!(inspected.contains("\"Role\": \"operator\""), "{inspected}");
    assert!(!inspected.contains("PRIVATE KEY"), "{inspected}");
    assert_eq!(ok_with_home(home, "-c default context show"), "default\n");
    ok_with_home(home, "context export prod copy.context");
    assert_eq!(ok_with_home(home, "context import copy copy.context"), "copy\n");
    let in_use = run_with_home(home, "context rm prod");
    assert_eq!(in_use.status.code(), Some(FAILURE));
    let removed = ok_with_home(home, "context rm --force prod copy");
    assert_eq!(removed, "prod\ncopy\n");
    assert_eq!(ok_with_home(home, "context show"), "default\n");
    assert_eq!(ok(&daemon, "client rm ci"), "ci\n");
    assert_eq!(ok(&daemon, "client ls -q"), "");
}

#[test]
fn renewed_key_is_one_word_that_survives_wrapping() {
    let daemon = Daemon::start();
    let dir = tempfile::tempdir().unwrap();
    let home = dir.path();
    ok(&daemon, "client create ci --role operator --expiry 24h --output -");
    let line = format!("client renew ci --output {}/missing/ci.context", home.display());
    fails(&daemon, &line, FAILURE);
    assert!(ok(&daemon, "client ls").contains("hours"), "a failed renewal extends nothing");

    let mut key = ok(&daemon, "client renew ci --one-line --output -");
    assert_eq!(key.split_whitespace().count(), 1);
    key.insert(80, '\n');
    std::fs::write(home.join("ci.context"), key).unwrap();
    ok_with_home(home, "context import prod ci.context");
    assert!(ok_with_home(home, "context inspect prod").contains("operator"));
}

#[test]
fn key_that_expires_soon_warns_its_user() {
    let daemon = Daemon::start();
    let dir = tempfile::tempdir().unwrap();
    let home = dir.path();
    // Nothing listens at this address, but the warning precedes the connection.
    let create = "client create ci --role operator --expiry 100h --manager 127.0.0.1:1 --output -";
    std::fs::write(home.join("ci.context"), ok(&daemon, create)).unwrap();
    ok_with_home(home, "context import prod ci.context");
    let errors = stderr_of(&run_with_home(home, "-c prod node ls"));
    assert!(errors.starts_with("warning: the key of context prod expires in 4 days"), "{errors}");
}

#[test]
fn context_flag_overrides_environment_and_current_context() {
    let daemon = Daemon::start();
    let dir = tempfile::tempdir().unwrap();
    let home = dir.path();
    let host = daemon.host();
    // A copy of a context works without its original.
    ok_with_home(home, &format!("context create first --host {host}"));
    ok_with_home(home, "context create here --from first");
    ok_with_home(home, "context rm first");
    ok_with_home(home, "context create nowhere --host unix:///nowhere.sock");
    // The current context does not work, so a command only succeeds if something overrides it.
    ok_with_home(home, "context use nowhere");
    let error = stderr_of(&run_with_home(home, "node ls -q"));
    assert!(error.contains("/nowhere.sock"), "{error}");
    let lists_nodes =
        |flags: &str| ok_with_home(home, &format!("{flags} node ls -q")).contains('\n');
    assert!(lists_nodes("-c here"));
    assert!(lists_nodes(&format!("-H {host}")));
    let mut command = command_with_home(home);
    let from_environment =
        command.env("SWARM_CONTEXT", "here").args(["node", "ls", "-q"]).output().unwrap();
    assert!(from_environment.status.success(), "{}", stderr_of(&from_environment));
    ok_with_home(home, &format!("context update nowhere --docker host={host}"));
    assert!(lists_nodes(""), "the updated current context works");
    let both = run_with_home(home, "-c here -H unix:///x node ls");
    assert_eq!(both.status.code(), Some(USAGE_ERROR));
    let missing = stderr_of(&run_with_home(home, "-c gone node ls"));
    assert!(missing.contains("\"gone\" does not exist"), "{missing}");
}

#[test]
fn doctor_reports_an_unreachable_manager_and_a_denied_socket() {
    let daemon = Daemon::start();
    let dir = tempfile::tempdir().unwrap();
    let home = dir.path();
    // A remote swarm whose manager is unreachable: port 1 replaces its address in the context.
    let file = home.join("ci.context");
    ok(&daemon, &format!("client create ci --output {}", file.display()));
    let context = std::fs::read_to_string(&file).unwrap();
    std::fs::write(&file, context.replace(MANAGER_ADDRESS, "127.0.0.1:1")).unwrap();
    ok_with_home(home, "context import prod ci.context");
    let remote = run_with_home(home, "-c prod doctor");
    assert_eq!((remote.status.code(), stdout_of(&remote)), (Some(FAILURE), String::new()));
    assert!(stderr_of(&remote).contains("manager of context prod"), "{}", stderr_of(&remote));

    // A user without access to the socket of the daemon. Switching users needs root.
    if !rustix::process::geteuid().is_root() {
        println!("skipped: needs root");
        return;
    }
    let program = home.join("swarmctl");
    // The user needs a copy that it may execute. With `fs::copy` instead of `cp`, children of other
    // tests would inherit the open file, and executing it would fail with ETXTBSY.
    let copy = Command::new("cp").arg(env!("CARGO_BIN_EXE_swarmctl")).arg(&program).status();
    assert!(copy.unwrap().success());
    std::fs::set_permissions(home, PermissionsExt::from_mode(0o755)).unwrap();
    let unprivileged_uid = 65534; // The conventional ID of the user without any rights.
    let mut doctor = Command::new(program);
    doctor.args(["-H", &daemon.host(), "doctor"]).uid(unprivileged_uid);
    let denied = doctor.output().unwrap();
    assert_eq!((denied.status.code(), stdout_of(&denied)), (Some(FAILURE), String::new()));
    assert!(stderr_of(&denied).contains("run swarmctl as root"), "{}", stderr_of(&denied));
}
