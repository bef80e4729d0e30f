//! The docker CLI reaches a manager over TCP, with the permissions of its certificate.

use std::io::{BufRead as _, BufReader};
use std::process::Stdio;

use harness::docker::Docker;
use harness::image::ImageRecipe;
use harness::{Node, TIMEOUT, wait_until};

use crate::docker::containers::lab_for_containers;
use crate::docker::images::refuses;

const TLS_PORT: u16 = 2376;

/// The start of a shell line that runs `docker` over TLS, with the directory `certificates`. It
/// replaces the shell, so that killing the process ends the client.
fn remote_cli(node: &Node, certificates: &str) -> String {
    let host = format!("DOCKER_HOST=tcp://{}:{TLS_PORT}", node.address());
    format!("{host} DOCKER_TLS_VERIFY=1 DOCKER_CERT_PATH={certificates} exec docker")
}

/// Registers a client, and writes its certificates to the directory `name`.
fn create_client(node: &Node, docker: &Docker, name: &str, role: &str) -> anyhow::Result<String> {
    let dir = docker.dir().join(name);
    let options = ["--role", role, "--docker-certs", dir.to_str().unwrap()];
    node.ctl(&[&["client", "create", name], &options[..]].concat())
}

#[test]
fn docker_clients_on_tcp_have_the_role_of_their_certificate() {
    let listen = format!("--docker-listen=0.0.0.0:{TLS_PORT}");
    let Some(mut lab) = lab_for_containers(&[&listen, "--docker-name=swarm.test"]) else { return };
    lab.form_swarm(1, 1).unwrap();
    lab.load_image(&ImageRecipe::busybox()).unwrap();
    let manager = lab.node(0);
    let worker = lab.node(1);
    let Some(docker) = Docker::new(manager) else { return };
    create_client(manager, &docker, "operator", "operator").unwrap();
    create_client(manager, &docker, "reader", "reader").unwrap();
    let again = create_client(manager, &docker, "reader", "reader").unwrap_err();
    assert!(again.to_string().contains("ca.pem already exists"), "{again}");
    let mode = docker.sh("stat -c %a operator operator/key.pem").unwrap();
    assert_eq!(mode, "700\n600\n");

    let operator = remote_cli(manager, "operator");
    let create = "service create -d --name web busybox:1 /bin/busybox sh -c 'echo up; sleep 1000'";
    docker.sh(&format!("{operator} {create}")).unwrap();
    let token = docker.sh(&format!("{operator} swarm join-token -q worker"));
    assert!(token.unwrap().starts_with("SWMTKN"), "an operator sees the join token");
    check_permissions(manager, &docker);
    check_server_names(manager, &docker);
    check_local_containers(manager, &docker);
    check_hidden_values(manager, &docker);
    check_removal_ends_streams(manager, &docker);

    // Only managers know the registered clients, so a worker refuses them until it is promoted.
    let on_worker = format!("{} node ls", remote_cli(worker, "reader"));
    docker.fails(&on_worker).unwrap();
    docker.sh("docker node promote n2").unwrap();
    wait_until("the new manager", || Ok(docker.sh(&on_worker).is_ok()));
}

/// The removal of a client also ends its open streams.
fn check_removal_ends_streams(manager: &Node, docker: &Docker) {
    let operator = remote_cli(manager, "operator");
    let logs = format!("{operator} service logs --raw --follow web");
    let mut follow = docker
        .program("sh")
        .args(["-c", &logs])
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(follow.stdout.take().unwrap()).lines();
    assert_eq!(lines.next().unwrap().unwrap(), "up");
    manager.ctl(&["client", "rm", "operator"]).unwrap();
    let start = std::time::Instant::now();
    let has_succeeded = harness::finish(follow, TIMEOUT);
    assert!(!has_succeeded, "the client must fail");
    assert!(start.elapsed() < TIMEOUT, "the client must end by itself");
    refuses(docker, &format!("{operator} node ls"), "is not registered");
}

/// A reader may list services, but each role is refused the calls that exceed it.
fn check_permissions(node: &Node, docker: &Docker) {
    let operator = remote_cli(node, "operator");
    let reader = remote_cli(node, "reader");
    let names = docker.sh(&format!("{reader} service ls --format {{{{.Name}}}}"));
    assert_eq!(names.unwrap(), "web\n");
    let token = docker.sh(&format!("{reader} swarm join-token -q manager"));
    assert!(!token.unwrap().contains("SWMTKN"), "a reader sees no join token");
    // The directory `node` gets the manager's own certificate, and `ca-only` that of the CA. Both
    // lie in the working directory, which is also `~`.
    let certificates = node.state_dir().join("certificates");
    let copy = format!(
        "mkdir node ca-only; cp reader/ca.pem node; cp reader/ca.pem ca-only; cd {}
         cp swarm-node.crt ~/node/cert.pem; cp swarm-node.key ~/node/key.pem",
        certificates.display()
    );
    docker.sh(&copy).unwrap();
    let plain = format!("docker -H tcp://{}:{TLS_PORT}", node.address());
    for (client, command, expected) in [
        (&reader, "service rm web", "a remote reader may not call"),
        (&reader, "swarm unlock-key", "a remote reader may not call"),
        (&operator, "swarm leave -f", "a remote operator may not call"),
        (&remote_cli(node, "node"), "node ls", "a manager may not call"),
        // Without a certificate or TLS, any error is accepted: a TLS alert or a closed connection.
        (&remote_cli(node, "ca-only"), "node ls", ""),
        (&plain, "node ls", ""),
    ] {
        refuses(docker, &format!("{client} {command}"), expected);
    }
    wait_until("the refusal in the audit log", || {
        let events = node.ctl(&["events", "-f", "type=audit", "--since=1h", "--until=0s"])?;
        Ok(events.contains("DELETE /services/{id}"))
    });
}

/// A reader gets the names of variables from both APIs, but neither their values nor arguments.
fn check_hidden_values(node: &Node, docker: &Docker) {
    let create = "service create -q --name db --update-monitor 0s --stop-signal KILL";
    node.run(&format!("{create} -e PASSWORD=hunter2 busybox:1 /bin/busybox sleep 4711"));
    let task = node.run("service ps -q --no-trunc db").trim().to_owned();
    let container = format!("db.1.{task}");
    for (role, sees_values) in [("operator", true), ("reader", false)] {
        let client = remote_cli(node, role);
        for object in ["db", &task, &container] {
            let shown = docker.sh(&format!("{client} inspect {object}")).unwrap();
            for part in ["PASSWORD=hunter2", "\"4711\""] {
                assert_eq!(shown.contains(part), sees_values, "{shown}");
            }
            assert!(shown.contains("PASSWORD="), "{shown}");
        }
        let processes = docker.sh(&format!("{client} top {container}")).unwrap();
        assert_eq!(processes.contains("sleep 4711"), sees_values, "{processes}");
        assert!(processes.contains("/bin/busybox"), "{processes}");
    }
    node.run("service rm db");
}

/// Only operators reach containers without a service.
fn check_local_containers(node: &Node, docker: &Docker) {
    let operator = remote_cli(node, "operator");
    let reader = remote_cli(node, "reader");
    let run = format!("echo in | {operator} run -i --name local busybox:1 /bin/busybox cat");
    assert_eq!(docker.sh(&run).unwrap(), "in\n");
    assert_eq!(docker.sh(&format!("{operator} logs local")).unwrap(), "in\n");
    refuses(docker, &format!("{reader} logs local"), "No such container");
    let events_of = |client: &str| {
        docker.sh(&format!("{client} events --since 1h --until $(date +%s.%N)")).unwrap()
    };
    assert!(events_of(&operator).contains("name=local"));
    let events = events_of(&reader);
    assert!(events.contains("name=web") && !events.contains("name=local"), "{events}");
}

/// The certificate of the server has the names of the machine, and no others. In particular, it
/// lacks `swarm-manager`, by which nodes recognize a manager.
fn check_server_names(node: &Node, docker: &Docker) {
    if !harness::has_program("openssl") {
        return;
    }
    for (name, is_valid) in [("n1", true), ("swarm.test", true), ("swarm-manager", false)] {
        let connect = format!(
            "cd reader; openssl s_client -connect {}:{TLS_PORT} -CAfile ca.pem -cert cert.pem \
             -key key.pem -x509_strict -verify_hostname {name} -verify_return_error",
            node.address()
        );
        let result = docker.sh(&connect);
        assert_eq!(result.is_ok(), is_valid, "{name}: {result:?}");
    }
}
