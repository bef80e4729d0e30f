//! The docker CLI creates a swarm, and runs a service in it.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use harness::image::ImageRecipe;
use harness::{eventually, has_containers};
use swarm_e2e::docker::{Docker, http};

#[test]
fn docker_cli_creates_a_swarm_and_runs_a_service() {
    let Some(mut lab) = has_containers().then(swarm_e2e::lab).flatten() else {
        return;
    };
    lab.add_node().unwrap();
    let node = lab.node(0);
    node.start_daemon().unwrap();
    let Some(docker) = Docker::new(node) else {
        return;
    };
    lab.load_image(&ImageRecipe::busybox()).unwrap();
    assert_eq!(http::request(node, "GET /_ping", "").unwrap().text(), "OK");
    let (_, error) = docker.fails("docker node ls").unwrap();
    assert!(error.contains("not a swarm manager"), "{error}");

    let init = format!("docker swarm init --advertise-addr {}", node.address());
    assert!(docker.sh(&init).unwrap().contains("docker swarm join"));
    let create = "printf hidden | docker secret create word -
        docker service create -d --no-resolve-image --name web --secret word busybox:1 \
            /bin/busybox sh -c 'cat /run/secrets/word; echo; sleep 1000'";
    docker.sh(create).unwrap();
    eventually("the output of the service", || {
        Ok(docker.sh("docker service logs --raw web")? == "hidden\n")
    })
    .unwrap();
    let nodes = docker.json("docker node ls --format json").unwrap();
    assert_eq!(nodes[0]["ManagerStatus"], "Leader");
    docker.sh("docker service scale -d web=0").unwrap();
    docker.sh("docker service rm web").unwrap();
    docker.sh("docker swarm leave --force").unwrap();
}
