//! `docker stack` deploys the sample files, and the swarm keeps every setting that it sends.

use std::path::{Path, PathBuf};

use harness::docker::Docker;
use harness::image::ImageRecipe;
use harness::{HostOptions, busybox, wait_ok};
use serde_json::Value;

/// Names of compose files; `+` joins files that are deployed together. The sample `wide` is
/// omitted: its network attachment has an unknown driver option, which the daemon refuses.
const SAMPLES: [&str; 5] = ["shop", "edge", "monitor", "batch", "base+production"];
/// The images that the samples name, each as `example/NAME:1`.
const IMAGES: [&str; 8] =
    ["agent", "app", "cart", "collector", "postgres", "proxy", "redis", "web"];
/// The replicas of `production` share a volume, and it is not that of the earlier samples.
const CONSENT: &str = "version: '3.8'
services: {api: {deploy: {labels: {swarm.accept: 'second-writer,left-data'}}}}";

fn samples_dir() -> PathBuf {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../ctl/compose/tests/samples");
    dir.canonicalize().unwrap()
}

#[test]
fn docker_stack_deploys_the_samples() {
    let Some(lab) = harness::lab_with_busybox(HostOptions::default(), &[]) else { return };
    let Some(docker) = Docker::new(lab.node(0)) else { return };
    let command = [busybox::PROGRAM, "sh", "-c", "trap exit TERM INT; sleep 1000 & wait"];
    for image in IMAGES {
        let name = &format!("example/{image}:1");
        let recipe = ImageRecipe { name, command: &command, ..ImageRecipe::busybox() };
        lab.load_image(&recipe).unwrap();
    }
    // The sample `edge` declares this network and this secret as external.
    let external =
        "docker network create -d overlay edge; echo key | docker secret create edge_tls_key -";
    docker.sh(external).unwrap();
    let dir = samples_dir();
    for sample in SAMPLES {
        let mut file_flags = Vec::from_iter(sample.split('+').map(|name| format!("-c {name}.yml")));
        if sample == "base+production" {
            let consent = lab.dir().join("consent.yml");
            std::fs::write(&consent, CONSENT).unwrap();
            file_flags.push(format!("-c {}", consent.display()));
        }
        let files = file_flags.join(" ");
        // The specs in `expected` were recorded with these variables.
        let variables = "TAG=7 MODE=production";
        let deploy = format!(
            "cd {}; {variables} docker stack deploy -d --resolve-image never {files} demo",
            dir.display()
        );
        docker.sh(&deploy).unwrap();
        // This file records the specs that Docker's CLI sends for the sample.
        let recording = std::fs::read(dir.join(format!("expected/{sample}.json"))).unwrap();
        let sent: Value = serde_json::from_slice(&recording).unwrap();
        for spec in sent["services"].as_array().unwrap() {
            let name = spec["Name"].as_str().unwrap();
            let inspect = format!("docker service inspect -f '{{{{json .Spec}}}}' {name}");
            let stored_spec = docker.json(&inspect).unwrap().remove(0);
            assert_contains(&stored_spec, spec, name);
        }
        // These lists only have to be valid JSON.
        for subcommand in ["ls", "services demo", "ps demo"] {
            wait_ok(subcommand, || {
                docker.json(&format!("docker stack {subcommand} --format json"))
            });
        }
        if sample == "edge" {
            assert_redeployment_keeps_tasks(&docker, &deploy);
        }
        docker.sh("docker stack rm --detach=false demo").unwrap();
        let list_leftovers = "for kind in service network secret config; do
            docker $kind ls -q -f label=com.docker.stack.namespace; done";
        assert_eq!(docker.sh(list_leftovers).unwrap(), "", "{sample}");
    }
}

/// The three tasks of the sample `edge` run, and a second deployment does not replace them.
fn assert_redeployment_keeps_tasks(docker: &Docker, deploy: &str) {
    let deploy_and_wait = deploy.replace(" -d ", " --detach=false --prune ");
    docker.sh(&deploy_and_wait).unwrap();
    let tasks = "docker stack ps -q -f desired-state=running demo | sort";
    let before = docker.sh(tasks).unwrap();
    assert_eq!(before.lines().count(), 3, "{before}");
    docker.sh(&deploy_and_wait).unwrap();
    assert_eq!(docker.sh(tasks).unwrap(), before);
}

/// Asserts that a stored value has all settings that were sent, except for empty ones and those
/// that the daemon or the directory of the files determines.
fn assert_contains(stored: &Value, sent: &Value, path: &str) {
    match sent {
        Value::Object(fields) => {
            for (name, value) in fields {
                assert_contains(&stored[name], value, &format!("{path}.{name}"));
            }
        }
        Value::Array(values) => {
            assert_eq!(stored.as_array().map_or(0, Vec::len), values.len(), "{path}");
            for (index, value) in values.iter().enumerate() {
                assert_contains(&stored[index], value, path);
            }
        }
        // The files in `expected` have placeholders for IDs and for the directory of the samples.
        Value::String(text) if text.starts_with("ID of ") || text.starts_with("DIR") => {}
        // The name of a network is stored as its ID.
        Value::String(_) if path.ends_with("Networks.Target") => {}
        // A null is a setting that was not made.
        Value::Null => {}
        // Empty texts are not compared, and the daemon may omit a zero or `false`.
        _ if *sent == "" || (stored.is_null() && (*sent == 0 || *sent == false)) => {}
        _ => assert_eq!(stored, sent, "{path}"),
    }
}
