//! Prometheus and Traefik find the services of a swarm through Docker's API.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::ensure;
use harness::clients::Client;
use harness::docker::Docker;
use harness::image::ImageRecipe;
use harness::{Lab, http, wait_for, wait_ok};
use serde_json::{Value, json};

use crate::docker::containers::lab_for_containers;

/// The port at which Traefik or Prometheus is published.
const CLIENT_PORT: u16 = 8000;

/// A manager and a worker with a service `web`, and a service `name` that runs `client` with
/// Docker's socket. That service has no replicas until the test has added its arguments.
fn swarm_with_client(client: Client, name: &str) -> Option<(Lab, Docker)> {
    let mut lab = lab_for_containers(&[])?;
    let program = client.install()?;
    lab.form_swarm(1, 1).unwrap();
    lab.load_example("1").unwrap();
    lab.load_image(&ImageRecipe::busybox()).unwrap();
    let docker = Docker::new(lab.node(0))?;
    let create_web = "docker network create -d overlay front
        docker service create -d --name web --replicas 2 --network front -p 8001:8080 \
            --label 'traefik.http.routers.web.rule=Path(`/`)' --label traefik.swarm.network=front \
            --label traefik.http.services.web.loadbalancer.server.port=8080 web:1";
    docker.sh(create_web).unwrap();
    // The program is too large for an image, so it is bind-mounted with the host's libraries.
    let libraries = ["/lib", "/lib64"]
        .into_iter()
        .filter(|dir| Path::new(dir).exists())
        .map(|dir| format!("--mount type=bind,src={dir},dst={dir},ro"))
        .collect::<Vec<_>>()
        .join(" ");
    let create_client = format!(
        "docker service create -d --name {name} --replicas 0 --constraint node.role==manager \
            --network front -p {CLIENT_PORT}:80 {libraries} \
            --mount type=bind,src={},dst=/{name},ro \
            --mount type=bind,src=/run/swarm/docker.sock,dst=/var/run/docker.sock \
            --entrypoint /{name} busybox:1",
        program.display()
    );
    docker.sh(&create_client).unwrap();
    Some((lab, docker))
}

#[test]
fn traefik_routes_to_services_by_their_labels() {
    let Some((lab, docker)) = swarm_with_client(Client::Traefik, "traefik") else { return };
    let start = "docker service update -d --replicas 1 --args '--entrypoints.web.address=:80 \
        --global.checknewversion=false --providers.swarm.refreshseconds=1' traefik";
    docker.sh(start).unwrap();
    // Each task serves another page, so the distinct pages count the tasks that Traefik reaches.
    let wait_for_tasks = |count: usize| {
        let mut pages = BTreeSet::new();
        let answered = wait_for("answers of all tasks", || {
            pages.insert(lab.fetch(lab.node(1).address(), CLIENT_PORT, "/")?);
            let progress = if pages.len() == count { Ok(()) } else { Err(format!("{pages:?}")) };
            Ok(progress)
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
    let Some((lab, docker)) = swarm_with_client(Client::Prometheus, "prometheus") else { return };
    let host = "unix:///var/run/docker.sock";
    let jobs = ["nodes", "services", "tasks"].map(|role| {
        let discovery = json!({"host": host, "role": role, "refresh_interval": "1s"});
        // Prometheus drops every target, so it lists them without scraping them.
        let relabel = json!({"action": "drop", "source_labels": ["job"], "regex": ".*"});
        json!({
            "job_name": role, "dockerswarm_sd_configs": [discovery], "relabel_configs": [relabel],
        })
    });
    // Prometheus reads YAML, which is a superset of JSON.
    let config = json!({"scrape_configs": jobs}).to_string();
    std::fs::write(docker.dir().join("jobs.yml"), config).unwrap();
    let start = "docker config create jobs jobs.yml
        docker service update -d --replicas 1 --config-add jobs \
            --args '--config.file=/jobs --web.listen-address=:80' prometheus";
    docker.sh(start).unwrap();
    let worker = lab.node(1);
    let worker_address = worker.address().to_string();
    // Each row is a job, and two labels with their values that one of its targets must have.
    let expected = [
        ("nodes", [("node_address", worker_address.as_str()), ("node_role", "worker")]),
        ("services", [("service_name", "web"), ("network_name", "front")]),
        ("tasks", [("service_name", "web"), ("node_hostname", worker.name())]),
        ("tasks", [("task_state", "running"), ("network_name", "front")]),
    ];
    wait_ok("the targets", || {
        let address = (lab.node(0).address(), CLIENT_PORT).into();
        let page = lab.outside(|| http::get(address, "/api/v1/targets", harness::TIMEOUT))?;
        let answer: Value = serde_json::from_str(&page)?;
        let targets = answer["data"]["droppedTargets"].as_array().cloned().unwrap_or_default();
        for (job, labels) in &expected {
            ensure!(targets.iter().any(|target| is_target_of(target, job, labels)), "{page}");
        }
        Ok(())
    });
}

fn is_target_of(target: &Value, job: &str, labels: &[(&str, &str)]) -> bool {
    let discovered = &target["discoveredLabels"];
    let value_of = |name: &str| &discovered[format!("__meta_dockerswarm_{name}")];
    discovered["job"] == job && labels.iter().all(|&(name, value)| *value_of(name) == value)
}
