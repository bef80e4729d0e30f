//! Five nodes become a swarm, run services and leave it, with the docker CLI alone.

use anyhow::ensure;
use harness::clients::Client;
use harness::docker::Docker;
use harness::image::write_example_image;
use harness::{Lab, Signal, wait_ok};

use crate::docker::containers::lab_for_containers;
use crate::docker::images::refuses;

const NODES: usize = 5;
const MANAGERS: usize = 3;
const SECRET_VALUE: &str = "hidden";
const SHOW_NODE_STATE: &str = "docker info -f {{.Swarm.LocalNodeState}}";

#[test]
fn docker_28_builds_uses_and_removes_a_swarm() {
    life_of_a_swarm(Client::Cli28);
}

#[test]
fn docker_29_builds_uses_and_removes_a_swarm() {
    life_of_a_swarm(Client::Cli29);
}

fn life_of_a_swarm(version: Client) {
    // Docker's clients do not repeat requests, so a busy machine must not cause elections.
    let timeouts = ["--raft-election-min=10000", "--raft-election-max=15000"];
    let Some(mut lab) = lab_for_containers(&timeouts) else { return };
    for index in 0..NODES {
        lab.add_node().unwrap();
        lab.node(index).start_daemon().unwrap();
    }
    // One CLI for each node: `n1` to `n3` become managers, `n4` and `n5` workers.
    let plugins = [];
    let installed: Option<Vec<_>> =
        lab.nodes().iter().map(|node| Docker::with(node, version, &plugins)).collect();
    let Some(clis) = installed else { return };
    form_swarm(&lab, &clis);
    // The second manager is a follower, so it forwards changes to the leader.
    let manager = &clis[1];
    create_services(&lab, &clis, manager);
    pretty_output_is_complete_and_has_no_secret(manager);
    every_format_is_json(manager);
    change_services(&lab, manager);
    change_nodes(manager, &clis[MANAGERS]);
    change_keys(&lab, &clis);
    dissolve_swarm(&clis);
}

/// Repeats a shell line until it succeeds, and its sorted output has exactly these lines.
#[track_caller]
fn wait_lines(docker: &Docker, command: &str, expected: &[&str]) {
    wait_ok(command, || {
        let text = docker.sh(command)?;
        let mut lines: Vec<&str> = text.lines().map(str::trim).collect();
        lines.sort_unstable();
        ensure!(lines == expected, text);
        Ok(())
    });
}

fn form_swarm(lab: &Lab, clis: &[Docker]) {
    refuses(&clis[0], "docker service ls", "docker swarm init");
    let init = "docker swarm init --advertise-addr eth0 --dispatcher-heartbeat 20s";
    clis[0].sh(init).unwrap();
    refuses(&clis[0], init, "already part of a swarm");
    for (index, docker) in clis.iter().enumerate().skip(1) {
        let role = if index < MANAGERS { "manager" } else { "worker" };
        let print_join_command = format!("docker swarm join-token {role} | grep -e --token");
        let join = clis[0].sh(&print_join_command).unwrap();
        assert!(join.contains(&format!(" {}:2377", lab.node(0).address())));
        let joined = docker.sh(&join).unwrap();
        assert_eq!(joined, format!("This node joined a swarm as a {role}.\n"));
    }
    // Any manager may lead, so `sed` hides which one does.
    let list = "docker node ls \
        --format '{{.Hostname}} {{.Status}} {{.TLSStatus}} {{.ManagerStatus}}' \
        | sed s/Leader/Reachable/";
    let expected = [
        "n1 Ready Ready Reachable",
        "n2 Ready Ready Reachable",
        "n3 Ready Ready Reachable",
        "n4 Ready Ready",
        "n5 Ready Ready",
    ];
    wait_lines(&clis[2], list, &expected);
    refuses(&clis[4], "docker node ls", "Worker nodes can't be used");
    let info = "docker info -f '{{.Swarm.LocalNodeState}} {{.Swarm.Managers}} {{.Swarm.Nodes}}'";
    wait_lines(&clis[1], info, &["active 3 5"]);
    wait_lines(&clis[4], info, &["active 0 0"]);
}

/// Only one node gets `web:1`, so the others must download it from that node. All get `web:2`.
fn create_services(lab: &Lab, clis: &[Docker], manager: &Docker) {
    for (version, receivers) in [("1", &clis[..1]), ("2", clis)] {
        let archive = lab.dir().join("web.tar");
        write_example_image(&lab.programs().web, version, &archive).unwrap();
        for docker in receivers {
            docker.sh(&format!("docker load -i {}", archive.display())).unwrap();
        }
    }
    manager
        .sh(&format!("echo {SECRET_VALUE} | docker secret create --label a=b password -"))
        .unwrap();
    // The job runs the health check of the example program, which exits at once.
    let create = "docker network create -d overlay --attachable --label a=b front
        echo shown | docker config create site -
        docker service create -q --name web --replicas 5 --network front -p 8000:8080 \
            --secret password --config src=site,target=/site --update-monitor 1s --update-parallelism 0 \
            --rollback-monitor 1s --rollback-parallelism 0 --limit-memory 64M --stop-grace-period 1s \
            --placement-pref spread=node.labels.zone web:1
        docker service create -d --name agent --mode global --constraint node.role==worker web:1
        docker service create -q --name job --mode replicated-job --replicas 2 --entrypoint /bin/web \
            -d --restart-condition none web:1 check";
    manager.sh(create).unwrap();
    let list =
        "docker service ls -f name=web -f name=agent --format '{{.Name}} {{.Replicas}} {{.Ports}}'";
    wait_lines(manager, list, &["agent 2/2", "web 5/5 *:8000->8080/tcp"]);
    wait_version(lab, "1");
    wait_ok("the request in the log", || {
        let logs = manager.sh("docker service logs -t web")?;
        ensure!(logs.contains(" web.") && logs.contains("GET / "), logs);
        Ok(())
    });
    // `grep` drops the empty line that follows the content.
    let show_config = "docker config inspect -f '{{printf \"%s\" .Spec.Data}}' site | grep .";
    wait_lines(manager, show_config, &["shown"]);
    refuses(manager, "docker secret rm password", "in use");
    refuses(manager, "docker network rm front", "in use");
    refuses(manager, "docker service create -d --name web web:1", "already exists");
    // The first letter is omitted, so that both `No` and `no` match.
    refuses(manager, "docker service inspect missing", "o such service");
}

/// Waits until this version answers on the last worker, at the port that `web` publishes.
fn wait_version(lab: &Lab, version: &str) {
    wait_ok("the published port", || {
        let page = lab.fetch(lab.node(NODES - 1).address(), 8000, "/")?;
        ensure!(page.ends_with(&format!("version {version}\n")), page);
        Ok(())
    });
}

fn every_format_is_json(docker: &Docker) {
    let task_ids = docker.sh("docker service ps -q web").unwrap();
    let inspect_task = format!("inspect --type task {}", task_ids.lines().next().unwrap());
    for command in [
        "version",
        "info",
        "node ls",
        "node ps n4",
        "node inspect self n4",
        "service ls",
        "service ps web agent job",
        "service inspect web agent job",
        "secret ls",
        "secret inspect password",
        "config ls",
        "config inspect site",
        "network ls",
        "network inspect -v front ingress bridge host none",
        "image ls",
        "image inspect web:1",
        "system df",
        &inspect_task,
    ] {
        let objects = docker.json(&format!("docker {command} --format '{{{{json .}}}}'")).unwrap();
        let is_valid = !objects.is_empty() && objects.iter().all(|object| object.is_object());
        assert!(is_valid, "{command}: {objects:?}");
    }
}

fn pretty_output_is_complete_and_has_no_secret(docker: &Docker) {
    let script = "docker service inspect --pretty web agent job; docker node inspect --pretty n1 n4
        docker secret inspect --pretty password; docker config inspect --pretty site
        docker info; docker version; docker plugin ls; docker volume ls";
    let output = docker.sh(script).unwrap();
    assert!(!output.contains(SECRET_VALUE), "{output}");
    assert!(!output.contains("<no value>"), "{output}");
}

fn change_services(lab: &Lab, docker: &Docker) {
    docker.sh("docker service update -q --image web:2 --env-add A=1 web").unwrap();
    wait_version(lab, "2");
    docker.sh("docker service rollback -q web").unwrap();
    wait_version(lab, "1");
    let list_tasks = "docker service ps -q -f desired-state=running web";
    let before = docker.sh(list_tasks).unwrap();
    docker.sh("docker service update -q --label-add a=b web").unwrap();
    assert_eq!(docker.sh(list_tasks).unwrap(), before, "a label restarts nothing");
    docker.sh("docker service scale web=3").unwrap();
    let list = "docker service ls -f label=a=b --format '{{.Name}} {{.Replicas}}'";
    wait_lines(docker, list, &["web 3/3"]);
}

fn change_nodes(manager: &Docker, worker: &Docker) {
    let drain = "docker node update --availability drain --label-add zone=a n4";
    manager.sh(drain).unwrap();
    wait_lines(manager, "docker node ps -q -f desired-state=running n4", &[]);
    let list = "docker node ls -f node.label=zone=a --format '{{.Hostname}} {{.Availability}}'";
    wait_lines(manager, list, &["n4 Drain"]);
    let show_control = "docker info -f {{.Swarm.ControlAvailable}}";
    manager.sh("docker node promote n4").unwrap();
    // Only a manager can list nodes, so this waits for the promotion.
    wait_lines(worker, list, &["n4 Drain"]);
    manager.sh("docker node demote n4").unwrap();
    wait_lines(worker, show_control, &["false"]);
}

fn change_keys(lab: &Lab, clis: &[Docker]) {
    let docker = &clis[0];
    let assert_changes = |show: &str, rotate: &str| {
        let shown = || docker.sh(&format!("docker {show}")).unwrap();
        let before = shown();
        docker.sh(&format!("docker {rotate}")).unwrap();
        assert_ne!(shown(), before, "{rotate}");
    };
    for (show, rotate) in [
        ("swarm join-token -q worker", "swarm join-token --rotate worker"),
        ("swarm ca", "swarm ca --rotate -q"),
        // Without autolock the command fails, and its error serves as the previous value.
        ("swarm unlock-key -q 2>&1 || true", "swarm update --autolock"),
    ] {
        assert_changes(show, rotate);
    }
    let key = docker.sh("docker swarm unlock-key -q").unwrap();
    // A manager encrypts its files shortly after `--autolock`. Until then, a restart does not lock
    // it, so `unlock` fails and causes another attempt.
    wait_ok("a locked manager", || {
        lab.node(2).stop_daemon(Signal::TERM)?;
        lab.node(2).start_daemon()?;
        // This waits until the daemon has started.
        lab.node(2).ctl(&["info"])?;
        let unlock = format!("echo {} | docker swarm unlock", key.trim());
        if clis[2].sh(SHOW_NODE_STATE)? == "locked\n" {
            refuses(&clis[2], "docker node ls", "needs to be unlocked");
        }
        clis[2].sh(&unlock)
    });
    wait_lines(&clis[2], "docker config ls --format {{.Name}}", &["site"]);
    // This rotation comes last: a manager that stops right after it still needs the previous key.
    assert_changes("swarm unlock-key -q", "swarm unlock-key --rotate");
}

fn dissolve_swarm(clis: &[Docker]) {
    let first = &clis[0];
    let remove = "docker service rm web agent job; docker network rm front
        docker secret rm password; docker config rm site; docker node demote n2 n3";
    first.sh(remove).unwrap();
    for (docker, name) in clis[1..].iter().zip(["n2", "n3", "n4", "n5"]) {
        wait_lines(docker, "docker swarm leave", &["Node left the swarm."]);
        wait_lines(first, &format!("docker node rm {name}"), &[name]);
    }
    refuses(first, "docker swarm leave", "--force");
    first.sh("docker swarm leave --force").unwrap();
    for docker in clis {
        wait_lines(docker, SHOW_NODE_STATE, &["inactive"]);
    }
}
