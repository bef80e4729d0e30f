//! Prometheus and Traefik find the services of a swarm through Docker's API.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::ensure;
use harness::clients::Client;
use harness::docker::Docker;
use harness::image::ImageRecipe;
use harness::{Lab, has_containers, http, wait_for, wait_ok};
use serde_json::{Value, json};

/// A swarm of two nodes with a service `web`, and a service `name` without replicas that runs
/// `client` with Docker's socket.
fn swarm(client: Client, name: &str) -> Option<(Lab, Docker)> {
    let mut lab = has_containers().then(harness::lab)??;
    let program = client.install()?;
    lab.form_swarm(1, 1).unwrap();
    lab.load_example("1").unwrap();
    lab.load_image(&ImageRecipe::busybox()).unwrap();
    let docker = Docker::new(lab.node(0))?;
    let create = "docker network create -d overlay front
        docker service create -d --name web --replicas 2 --network front -p 8001:8080 \
            --label 'traefik.http.routers.web.rule=Path(`/`)' --label traefik.swarm.network=front \
            --label traefik.http.services.web.loadbalancer.server.port=8080 web:1";
    docker.sh(create).unwrap();
    // The program is too large for an image, so it is bind-mounted with the host's libraries.
    let libraries = ["/lib", "/lib64"]
        .into_iter()
        .filter(|dir| Path::new(dir).exists())
        .map(|dir| format!("--mount type=bind,src={dir},dst={dir},ro"))
        .collect::<Vec<_>>()
        .join(" ");
    let create = format!(
        "docker service create -d --name {name} --replicas 0 --constraint node.role==manager \
            --network front -p 8000:80 {libraries} --mount type=bind,src={},dst=/{name},ro \
            --mount type=bind,src=/run/swarm/docker.sock,dst=/var/run/docker.sock \
            --entrypoint /{name} busybox:1",
        program.display()
    );
    docker.sh(&create).unwrap();
    Some((lab, docker))
}

#[test]
fn traefik_routes_to_services_by_their_labels() {
    let Some((lab, docker)) = swarm(Client::Traefik, "traefik") else { return };
    let start = "docker service update -d --replicas 1 --args '--entrypoints.web.address=:80 \
        --global.checknewversion=false --providers.swarm.refreshseconds=1' traefik";
    docker.sh(start).unwrap();
    // Each task has its own page. Traefik is published at port 8000.
    let wait_for_tasks = |count: usize| {
        let mut pages = BTreeSet::new();
        let answered = wait_for("answers of all tasks", || {
            pages.insert(lab.fetch(lab.node(1).address(), 8000, "/")?);
            Ok(if pages.len() == count { Ok(()) } else { Err(format!("{pages:?}")) })
        });
        let logs =
            || docker.sh("docker service logs traefik; docker service ps --no-trunc traefik");
        answered.unwrap_or_else(|error| panic!("{error}: {:?}", logs()));
    };
    wait_for_tasks(2);
    docker.sh("docker service scale -d web=3").unwrap();
    wait_for_tasks(3);
}

#[test]
fn prometheus_discovers_nodes_services_and_tasks() {
    let Some((lab, docker)) = swarm(Client::Prometheus, "prometheus") else { return };
    let jobs = ["nodes", "services", "tasks"].map(|role| {
        let discovery = json!({"host": "unix:///var/run/docker.sock", "role": role, "refresh_interval": "1s"});
        // Prometheus drops every target, so it lists them without scraping them.
        let relabel = json!({"action": "drop", "source_labels": ["job"], "regex": ".*"});
        json!({"job_name": role, "dockerswarm_sd_configs": [discovery], "relabel_configs": [relabel]})
    });
    // Prometheus reads YAML, which is a superset of JSON.
    let config = json!({"scrape_configs": jobs}).to_string();
    std::fs::write(docker.dir().join("config"), config).unwrap();
    let start = "docker config create config config
        docker service update -d --replicas 1 --config-add config \
            --args '--config.file=/config --web.listen-address=:80' prometheus";
    docker.sh(start).unwrap();
    let node = lab.node(1).address().to_string();
    // Each job must have a target with two labels: `(job, label, value, label, value)`.
    let expected = [
        ("nodes", "node_address", node.as_str(), "node_role", "worker"),
        ("services", "service_name", "web", "network_name", "front"),
        ("tasks", "service_name", "web", "node_hostname", "n2"),
        ("tasks", "task_state", "running", "network_name", "front"),
    ];
    wait_ok("the targets", || {
        let address = (lab.node(0).address(), 8000).into();
        let page = lab.outside(|| http::get(address, "/api/v1/targets", harness::TIMEOUT))?;
        let answer: Value = serde_json::from_str(&page)?;
        let targets = answer["data"]["droppedTargets"].as_array().cloned().unwrap_or_default();
        let is_found = expected.iter().all(|(job, label, value, other_label, other_value)| {
            targets.iter().any(|target| {
                let labels = &target["discoveredLabels"];
                let has =
                    |name: &str, value: &str| labels[format!("__meta_dockerswarm_{name}")] == value;
                labels["job"] == *job && has(label, value) && has(other_label, other_value)
            })
        });
        ensure!(is_found, page);
        Ok(())
    });
}
