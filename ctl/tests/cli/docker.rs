//! Compatibility with Docker's command line: flags, missing objects, and invocation as `docker`.

use std::process::Command;

use crate::daemon::Daemon;
use crate::{FAILURE, TIMEOUT_SECONDS, command, fails, ok, run, stderr_of, stdout_of};

/// Runs a command line whose last argument can contain spaces, and returns its output.
fn ok_with_argument(daemon: &Daemon, line: &str, last_argument: &str) -> String {
    let output = command(daemon, line).arg(last_argument).output().expect("swarmctl runs");
    assert!(output.status.success(), "{line} {last_argument}: {}", stderr_of(&output));
    stdout_of(&output)
}

#[test]
fn flags_are_read_as_by_docker() {
    let daemon = Daemon::start();
    // Published ports need the ingress network.
    ok(&daemon, "network create --ingress ingress");
    let create = "service create -d --name web --label zone=a";
    for (flags, field, expected) in [
        ("-t=false", ".TTY", "false"),
        ("-t=1", ".TTY", "true"),
        ("-it", ".OpenStdin", "true"),
        // These flags are not part of the spec, so the row only shows that they are accepted.
        ("-d=true --detach=TRUE --quiet=0", ".Image", "web:1"),
        ("-eA=1 -e B=2", ".Env", "[A=1 B=2]"),
        ("-e SWARM_UNSET", ".Env", "[SWARM_UNSET]"),
        // Each entry of `Hosts` is `ADDRESS NAME`.
        ("--host db=10.0.0.5 --host n:host-gateway", ".Hosts", "[10.0.0.5 db host-gateway n]"),
        ("--hostname my_db", ".Hostname", "my_db"),
    ] {
        ok(&daemon, &format!("{create} {flags} web:1"));
        let format = format!("{{{{.Spec.TaskTemplate.ContainerSpec{field}}}}}");
        let found = ok_with_argument(&daemon, "service inspect web --format", &format);
        assert_eq!(found, format!("{expected}\n"), "{flags}");
        ok(&daemon, "service rm web");
    }
    for (flags, ports) in [
        ("-p8080:80", "*:8080->80/tcp"),
        ("-p 9100-9101:80", "*:9100->80/tcp, *:9101->80/tcp"),
        ("-p 127.0.0.1:8080:80", "127.0.0.1:8080->80/tcp"),
    ] {
        ok(&daemon, &format!("{create} {flags} web:1"));
        assert_eq!(ok(&daemon, "service ls --format {{.Ports}}"), format!("{ports}\n"));
        ok(&daemon, "service rm web");
    }
    let created = run(&daemon, &format!("{create} -e SWARM_UNSET web:1"));
    assert!(stderr_of(&created).contains("warning: variable SWARM_UNSET is not set"));
    // As in Docker, `index` yields an empty text for a missing label.
    let label = |name: &str| {
        let format = format!("<{{{{index .Spec.Labels {name:?}}}}}>");
        ok_with_argument(&daemon, "service inspect web --format", &format)
    };
    assert_eq!(label("zone"), "<a>\n");
    assert_eq!(label("x"), "<>\n");
    // Only `--force=true` increments `ForceUpdate`, the counter of forced updates.
    ok(&daemon, "service update -d --force=true web");
    ok(&daemon, "service update -d --force=false web");
    let forced = "service inspect web --format {{.Spec.TaskTemplate.ForceUpdate}}";
    assert_eq!(ok(&daemon, forced), "1\n");
    let line = "service create -d --name other --hostname {{.Nope}} web:1";
    let error = fails(&daemon, line, FAILURE);
    assert!(error.contains("unknown placeholder {{.Nope}}"), "{error}");
}

#[test]
fn unknown_nodes_in_arguments_and_filters_are_errors() {
    let daemon = Daemon::start();
    // The test daemon is the node n1 (`self`), and runs all tasks. Its second node, n2, has none.
    ok(&daemon, "service create --name web --update-monitor 0s web:1");
    let listed = run(&daemon, "node ps self nosuch --format {{.Name}}");
    assert_eq!(listed.status.code(), Some(FAILURE));
    assert_eq!(stdout_of(&listed), "web.1\n");
    assert_eq!(stderr_of(&listed), "error: node nosuch not found\n");
    let filter = |node: &str| format!("service ps web -q --filter node={node}");
    assert_eq!(ok(&daemon, &filter("n2")), "");
    assert_eq!(fails(&daemon, &filter("nosuch"), FAILURE), "error: node nosuch not found\n");
}

#[test]
fn link_named_docker_accepts_dockers_commands() {
    let daemon = Daemon::start();
    let dir = tempfile::tempdir().unwrap();
    let link = dir.path().join("docker");
    std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_swarmctl"), &link).unwrap();
    let docker = |line: &str| {
        let mut process = Command::new("timeout");
        process.arg(TIMEOUT_SECONDS).arg(&link).args(line.split(' '));
        // Both variables point to the test daemon, so that those of the user have no effect.
        process.env("DOCKER_HOST", daemon.host()).env("SWARM_HOST", daemon.host());
        let output = process.output().unwrap();
        assert!(output.status.success(), "{line}: {}", stderr_of(&output));
        stdout_of(&output)
    };
    // 28 is the major version of Docker that is emulated.
    assert!(docker("-v").starts_with("Docker version 29."));
    assert!(docker("version -f {{.Server.Version}}").starts_with("29."));
    assert_eq!(docker("-l error node ls -q"), ok(&daemon, "node ls -q"));
    // Scripts for CI set up a builder first, so these commands are accepted.
    let create =
        "buildx create --use --bootstrap --name ci --driver docker-container --driver-opt a=b";
    assert_eq!(docker(create), "ci\n");
    assert!(docker("buildx inspect --bootstrap").contains("running"));
    assert_eq!(docker("buildx rm ci"), "");
}
