//! The docker CLI creates a swarm, and runs a service in it.

use harness::docker::{Docker, http};
use harness::image::ImageRecipe;
use harness::{has_containers, wait_until};

#[test]
fn docker_cli_creates_a_swarm_and_runs_a_service() {
    let Some(mut lab) = has_containers().then(harness::lab).flatten() else { return };
    lab.add_node().unwrap();
    let node = lab.node(0);
    node.start_daemon().unwrap();
    let Some(docker) = Docker::new(node) else { return };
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
    wait_until("the output of the service", || {
        Ok(docker.sh("docker service logs --raw web")? == "hidden\n")
    });
    let nodes = docker.json("docker node ls --format json").unwrap();
    assert_eq!(nodes[0]["ManagerStatus"], "Leader");
    // This update replaces no task. The CLI must still see it complete, instead of waiting forever.
    let update_in_place = "timeout 100 docker service update -q --update-monitor 1s --label-add a=b \
                --constraint-add node.role==manager web";
    docker.sh(update_in_place).unwrap();
    docker.sh("docker service scale -d web=0").unwrap();
    // The manager pins a tag to its digest, so that every node runs the same image.
    let create_and_retag =
        "docker service create -d --name pinned --replicas 0 busybox:1 >/dev/null
        docker tag busybox:1 busybox:2
        docker service update -d --no-resolve-image --image busybox:2 pinned >/dev/null
        docker service inspect -f {{.Spec.TaskTemplate.ContainerSpec.Image}} pinned";
    let image = docker.sh(create_and_retag).unwrap();
    assert!(image.starts_with("busybox:2@sha256:"), "{image}");
    // An image ID is also pinned to a digest, which other nodes need to download the image.
    let create = "docker service create -d --name by-id --replicas 0 \
            $(docker images -q --no-trunc busybox:1) >/dev/null
        docker service inspect -f {{.Spec.TaskTemplate.ContainerSpec.Image}} by-id";
    let image = docker.sh(create).unwrap();
    assert!(image.contains("@sha256:"), "{image}");
    docker.sh("docker service rm web pinned by-id").unwrap();
    docker.sh("docker swarm leave --force").unwrap();
}
