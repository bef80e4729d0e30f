//! The stack `votes`, a set of three members. Drains move them, and reboots interrupt them.

use anyhow::Result;
use harness::TIMEOUT;

use super::application::{FIRST_MANAGER, LOCAL_IMAGE, WAIT_FLAG, witness_dir};
use super::cluster::Cluster;
use crate::history::Role;

const STACK: &str = r#"services:
  member:
    image: $IMAGE
    environment: { ROLE: Member, NODE: "{{.Node.Hostname}}", TASK: "{{.Task.ID}}" }
    volumes: ["data:/data", "$WITNESS:/witness:ro"]
    deploy:
      replicas: 3
      restart_policy: { delay: 1s }
      update_config: { monitor: 0s }
volumes:
  data: { name: "votes-{{.Task.Slot}}" }
"#;

pub(super) fn install(cluster: &Cluster) -> Result<()> {
    let file = cluster.dir.join("votes.yaml");
    let text = STACK.replace("$IMAGE", LOCAL_IMAGE).replace("$WITNESS", &witness_dir(cluster));
    std::fs::write(&file, text)?;
    let deploy = format!("stack deploy votes --quiet --wait {WAIT_FLAG} -c {}", file.display());
    cluster.retry(TIMEOUT, || cluster.ctl_within(TIMEOUT, FIRST_MANAGER, &deploy)).map(drop)
}

pub(super) fn remove(cluster: &Cluster) -> Result<()> {
    let manager = cluster.retry(TIMEOUT, || cluster.manager())?;
    cluster.ctl_within(TIMEOUT, manager, "stack rm --wait votes").map(drop)
}

/// Whether a node has two members, so that the managers refuse its reboot.
pub(super) fn has_majority(cluster: &Cluster, node: usize) -> bool {
    let running = cluster.witness.running().into_iter().map(|process| process.container);
    running.filter(|container| container.role == Role::Member && container.node == node).count() > 1
}
