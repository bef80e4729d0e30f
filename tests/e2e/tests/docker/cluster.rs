//! The docker CLI creates a swarm, runs and updates a service in it, and gets its images pinned.

use harness::docker::{Docker, http};
use harness::image::ImageRecipe;
use harness::wait_until;

use crate::docker::containers::lab_for_containers;

#[test]
fn docker_cli_creates_a_swarm_and_runs_a_service() {
    let Some(mut lab) = lab_for_containers(&[]) else { return };
    lab.add_node().unwrap();
    let node = lab.node(0);
    node.start_daemon().unwrap();
    let Some(docker) = Docker::new(node) else { return };
    lab.load_image(&ImageRecipe::busybox()).unwrap();
    assert_eq!(http::request(node, "GET /_ping", "").unwrap().text(), "OK");
    let (_exit_code, error) = docker.fails("docker node ls").unwrap();
    assert!(error.contains("not a swarm manager"), "{error}");

    let init = format!("docker swarm init --advertise-addr {}", node.address());
    assert!(docker.sh(&init).unwrap().contains("docker swarm join"));
    assert!(node.run("info").contains("Encrypt All Networks: true"));
    let create_web = "printf hidden | docker secret create word -
        docker service create -d --no-resolve-image --name web --secret word busybox:1 \
            /bin/busybox sh -c 'cat /run/secrets/word; echo; sleep 1000'";
    docker.sh(create_web).unwrap();
    wait_until("the output of the service", || {
        Ok(docker.sh("docker service logs --raw web")? == "hidden\n")
    });
    let nodes = docker.json("docker node ls --format json").unwrap();
    assert_eq!(nodes[0]["ManagerStatus"], "Leader");
    // This update replaces no task, because the node already satisfies the constraint. The CLI must
    // still see it complete, instead of waiting forever.
    let update_in_place = "timeout 100 docker service update -q --update-monitor 1s \
        --label-add a=b --constraint-add node.role==manager web";
    docker.sh(update_in_place).unwrap();
    docker.sh("docker service scale -d web=0").unwrap();
    // The manager pins a tag to its digest, so that every node runs the same image. A pinned
    // service stays pinned, even if the CLI does not resolve the new tag.
    let create_and_retag =
        "docker service create -d --name pinned --replicas 0 busybox:1 >/dev/null
        docker tag busybox:1 busybox:2
        docker service update -d --no-resolve-image --image busybox:2 pinned >/dev/null
        docker service inspect -f {{.Spec.TaskTemplate.ContainerSpec.Image}} pinned";
    let retagged_image = docker.sh(create_and_retag).unwrap();
    assert!(retagged_image.starts_with("busybox:2@sha256:"), "{retagged_image}");
    // An image ID is also pinned to a digest, which other nodes need to download the image.
    let create_by_id = "docker service create -d --name by-id --replicas 0 \
            $(docker images -q --no-trunc busybox:1) >/dev/null
        docker service inspect -f {{.Spec.TaskTemplate.ContainerSpec.Image}} by-id";
    let image = docker.sh(create_by_id).unwrap();
    assert!(image.contains("@sha256:"), "{image}");
    docker.sh("docker service rm web pinned by-id").unwrap();
    docker.sh("docker swarm leave --force").unwrap();
}
