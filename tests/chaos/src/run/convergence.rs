//! Compares the store with what runs on the nodes: tasks, DNS, images, rules and routes.

use std::collections::BTreeSet;
use std::net::IpAddr;

use anyhow::{Context, Result, ensure};
use harness::{Probe, TIMEOUT};
use serde_json::Value;

use super::application::{self, WORK_TIMEOUT};
use super::clients;
use super::cluster::{Cluster, ListedNode, Membership, items, text};
use crate::history::Role;

/// Waits until the swarm has converged, and records what still differs.
pub(super) fn wait(cluster: &Cluster) {
    let converged = cluster.retry(TIMEOUT, || check(cluster));
    if cluster.record_error("no convergence", converged).is_some() {
        cluster.print("the swarm has converged");
    }
    let copied = cluster.retry(WORK_TIMEOUT, || check_image_copies(cluster));
    cluster.record_error("copies of images", copied);
    // `network verify` also repairs what it finds, so a second attempt would hide differences.
    let verified = cluster.retry(WORK_TIMEOUT, || cluster.manager()).and_then(|manager| {
        cluster.ctl_within(WORK_TIMEOUT, manager, "network verify --format json")
    });
    cluster.record_error("rules and routes", verified);
}

/// Fails with the first difference.
pub(super) fn check(cluster: &Cluster) -> Result<()> {
    let (manager, nodes) = cluster.list_nodes(0)?;
    check_nodes(cluster, &nodes)?;
    let swarm = cluster.get(manager, "swarm")?;
    let is_rotating = swarm["RootRotationInProgress"] == true;
    ensure!(!is_rotating, "the rotation of the CA has not ended");
    application::expect_good_web(cluster)?;
    let services = cluster.get(manager, "services")?;
    let tasks = cluster.get(manager, "tasks")?;
    let mut running: Vec<(&str, &Value)> = Vec::new();
    for service in items(&services) {
        let spec = &service["Spec"];
        // The tasks of the job come and go.
        let Some(replicas) = spec["Mode"]["Replicated"]["Replicas"].as_u64() else { continue };
        let name = text(&spec["Name"]);
        let service_tasks = items(&tasks).iter().filter(|task| task["ServiceID"] == service["ID"]);
        let mut count = 0;
        for task in service_tasks {
            let desired = &task["DesiredState"];
            let status = &task["Status"];
            let is_running = status["State"] == "running";
            ensure!(
                is_running == (desired == "running"),
                "a task of {name} should be {desired}, but has the status {status}"
            );
            if is_running {
                count += 1;
                running.push((name, task));
            }
        }
        ensure!(count == replicas, "{name} has {count} of {replicas} tasks");
    }
    check_containers(cluster, &nodes, &running)?;
    check_dns(cluster, &running)?;
    for node in cluster.nodes() {
        // No client writes row 0, so the checker of rows can ignore this write.
        let written = clients::request(cluster, node, "write 0");
        written.with_context(|| format!("a write through n{}", node + 1))?;
        let page = cluster.site.get(cluster.addresses[node], "/", &[]);
        page.with_context(|| format!("the route through n{}", node + 1))?;
    }
    // No fault may make the swarm order a second certificate for its only route.
    let issued = cluster.authority.issued();
    ensure!(issued == 1, "the authority has issued {issued} certificates");
    Ok(())
}

/// Every manager must keep a copy of the image of each service, because no registry has it.
fn check_image_copies(cluster: &Cluster) -> Result<()> {
    let (manager, nodes) = cluster.list_nodes(0)?;
    let services = cluster.get(manager, "services")?;
    for node in nodes.iter().filter(|node| node.is_manager) {
        for service in items(&services) {
            let image = text(&service["Spec"]["TaskTemplate"]["ContainerSpec"]["Image"]);
            ensure!(image.contains('@'), "{image} is not pinned");
            cluster.get(node.index, &format!("images/{image}/json"))?;
        }
    }
    Ok(())
}

fn check_nodes(cluster: &Cluster, nodes: &[ListedNode]) -> Result<()> {
    let count = nodes.len();
    let expected = cluster.addresses.len();
    ensure!(count == expected, "{count} of {expected} nodes are listed");
    for node in nodes {
        let name = node.index + 1;
        ensure!(node.is_ready, "n{name} is not ready");
        let expected_raft =
            if node.is_manager { Membership::Reachable } else { Membership::NotMember };
        ensure!(
            node.raft == expected_raft,
            "the membership of n{name} in the Raft group differs from its role"
        );
    }
    Ok(())
}

/// Exactly the running tasks and one local container for each node have a process.
fn check_containers(
    cluster: &Cluster,
    nodes: &[ListedNode],
    tasks: &[(&str, &Value)],
) -> Result<()> {
    let mut expected: Vec<(usize, String)> = Vec::new();
    for node in nodes {
        expected.push((node.index + 1, format!("local-n{}", node.index + 1)));
    }
    for (_, task) in tasks {
        let node = nodes
            .iter()
            .find(|node| node.id == text(&task["NodeID"]))
            .context("a task runs on a node that is not listed")?;
        expected.push((node.index + 1, text(&task["ID"]).to_owned()));
    }
    let processes = cluster.witness.running().into_iter();
    let mut found: Vec<(usize, String)> =
        processes.map(|process| (process.container.node + 1, process.container.name)).collect();
    expected.sort();
    found.sort();
    ensure!(found == expected, "the nodes run {found:?}, but should run {expected:?}");
    Ok(())
}

/// Each task resolves the addresses of exactly the running tasks of the web service.
fn check_dns(cluster: &Cluster, tasks: &[(&str, &Value)]) -> Result<()> {
    let mut expected: BTreeSet<IpAddr> = BTreeSet::new();
    for (_, task) in tasks.iter().filter(|(name, _)| *name == "shop_web") {
        for attachment in items(&task["NetworksAttachments"]) {
            if attachment["Network"]["Spec"]["Name"] == "shop_back" {
                for address in items(&attachment["Addresses"]) {
                    let address = text(address).split('/').next().unwrap_or_default();
                    expected.insert(address.parse()?);
                }
            }
        }
    }
    for process in cluster.witness.running() {
        let container = process.container;
        if container.role == Role::Local {
            continue;
        }
        let name = container.to_string();
        let probe = Probe::of_task(&cluster.lab(), container.node, &container.name, &name)?;
        let found = BTreeSet::from_iter(probe.addresses_of("tasks.shop_web")?);
        ensure!(
            found == expected,
            "{name} resolves the web service to {found:?}, but its tasks have {expected:?}"
        );
    }
    Ok(())
}
