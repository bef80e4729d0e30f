//! `docker stack` deploys the sample files, and the swarm keeps every setting that it sends.

use std::path::{Path, PathBuf};

use harness::docker::Docker;
use harness::image::ImageRecipe;
use harness::{HostOptions, busybox, wait_ok};
use serde_json::Value;

/// Names of compose files; `+` joins files that are deployed together. The sample `wide` is
/// omitted: its network attachment has an unknown driver option, which the daemon refuses.
const SAMPLES: [&str; 5] = ["shop", "edge", "monitor", "batch", "base+production"];
const IMAGES: [&str; 8] =
    ["agent", "app", "cart", "collector", "postgres", "proxy", "redis", "web"];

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
    let external =
        "docker network create -d overlay edge; echo key | docker secret create edge_tls_key -";
    docker.sh(external).unwrap();
    for sample in SAMPLES {
        let files =
            sample.split('+').map(|name| format!("-c {name}.yml")).collect::<Vec<_>>().join(" ");
        let dir = samples_dir();
        let deploy = format!(
            "cd {}; TAG=7 MODE=production docker stack deploy -d --resolve-image never {files} demo",
            dir.display()
        );
        docker.sh(&deploy).unwrap();
        // This file records the specs that Docker's CLI sends for the sample.
        let sent = std::fs::read_to_string(dir.join(format!("expected/{sample}.json"))).unwrap();
        let sent: Value = serde_json::from_str(&sent).unwrap();
        for spec in sent["services"].as_array().unwrap() {
            let name = spec["Name"].as_str().unwrap();
            let stored =
                docker.json(&format!("docker service inspect -f '{{{{json .Spec}}}}' {name}"));
            assert_contains(&stored.unwrap()[0], spec, name);
        }
        for list in ["ls", "services demo", "ps demo"] {
            wait_ok(list, || docker.json(&format!("docker stack {list} --format json")));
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

/// The tasks of the stack run, and a second deployment does not replace them.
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
        Value::Null => {}
        // Empty texts are not compared, and the daemon may omit a zero or `false`.
        _ if *sent == "" || (stored.is_null() && (*sent == 0 || *sent == false)) => {}
        _ => assert_eq!(stored, sent, "{path}"),
    }
}
