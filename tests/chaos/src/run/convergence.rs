//! Compares the store with what runs on the nodes: tasks, DNS, images, rules and routes.

use std::collections::BTreeSet;
use std::net::IpAddr;

use anyhow::{Context, Result, ensure};
use harness::{Probe, TIMEOUT};
use serde_json::Value;

use super::application::{self, WORK_TIMEOUT};
use super::clients;
use super::cluster::{Cluster, ListedNode, Membership, items, text};
use crate::history::{Role, Subject, node_name};

/// A running task as Docker's API shows it, with the name of its service.
struct Task<'a> {
    service: &'a str,
    json: &'a Value,
}

/// Waits until the swarm has converged, and records what still differs.
pub(super) fn wait(cluster: &Cluster) {
    let converged = cluster.retry(TIMEOUT, || check(cluster));
    if converged.is_ok() {
        cluster.print("the swarm has converged");
    }
    cluster.record_error("no convergence", converged);
    let copied = cluster.retry(WORK_TIMEOUT, || check_image_copies(cluster));
    cluster.record_error("copies of images", copied);
    // `network verify` also repairs what it finds, so only the search for a manager is retried.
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
    let running = running_tasks(&services, &tasks)?;
    check_containers(cluster, &nodes, &running)?;
    check_dns(cluster, &running)?;
    for node in cluster.nodes() {
        // Clients write numbered rows to the database, but never row 0, which the checkers ignore.
        clients::request(cluster, node, "write 0")
            .with_context(|| format!("a write through {}", node_name(node)))?;
        let page = cluster.site.get(cluster.addresses[node], "/", &[]);
        page.with_context(|| format!("the route through {}", node_name(node)))?;
        super::passwords::check(cluster, node)
            .with_context(|| format!("the protected route through {}", node_name(node)))?;
    }
    // No fault may make the swarm order a second certificate for its route from the ACME server.
    let issued = cluster.authority()?.issued();
    ensure!(issued == 1, "the authority has issued {issued} certificates");
    Ok(())
}

/// Fails unless exactly the desired tasks of each replicated service run.
fn running_tasks<'a>(services: &'a Value, tasks: &'a Value) -> Result<Vec<Task<'a>>> {
    let mut running = Vec::new();
    for service in items(services) {
        let spec = &service["Spec"];
        // A job has no fixed number of replicas, because its tasks come and go.
        let Some(replicas) = spec["Mode"]["Replicated"]["Replicas"].as_u64() else { continue };
        let name = text(&spec["Name"]);
        let service_tasks = items(tasks).iter().filter(|task| task["ServiceID"] == service["ID"]);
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
                running.push(Task { service: name, json: task });
            }
        }
        ensure!(count == replicas, "{name} has {count} of {replicas} tasks");
    }
    Ok(running)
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

pub(super) fn check_nodes(cluster: &Cluster, nodes: &[ListedNode]) -> Result<()> {
    let count = nodes.len();
    let expected = cluster.addresses.len();
    ensure!(count == expected, "{count} of {expected} nodes are listed");
    for node in nodes {
        let name = node_name(node.index);
        ensure!(node.is_ready, "{name} is not ready");
        let expected_raft =
            if node.is_manager { Membership::Reachable } else { Membership::NotMember };
        ensure!(
            node.raft == expected_raft,
            "the membership of {name} in the Raft group differs from its role"
        );
    }
    Ok(())
}

/// Exactly the running tasks and one local container for each node have a process.
fn check_containers(cluster: &Cluster, nodes: &[ListedNode], tasks: &[Task<'_>]) -> Result<()> {
    // Each process is identified by the number in its node's name, and by its own name.
    let local_container =
        |node: &ListedNode| (node.index + 1, format!("local-{}", node_name(node.index)));
    let mut expected: Vec<(usize, String)> = nodes.iter().map(local_container).collect();
    for Task { json: task, .. } in tasks.iter().filter(|task| !has_no_witness(task.service)) {
        let listed = nodes.iter().find(|node| node.id == text(&task["NodeID"]));
        let node = listed.context("a task runs on a node that is not listed")?;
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

fn has_no_witness(service: &str) -> bool {
    service.starts_with("wiki_")
        || service.starts_with("books_")
        || service.starts_with("diary_")
        || service == Subject::Kiosk.service()
}

/// Each task resolves the addresses of exactly the running tasks of the web service.
fn check_dns(cluster: &Cluster, tasks: &[Task<'_>]) -> Result<()> {
    let mut expected: BTreeSet<IpAddr> = BTreeSet::new();
    for running in tasks.iter().filter(|running| running.service == "shop_web") {
        for attachment in items(&running.json["NetworksAttachments"]) {
            if attachment["Network"]["Spec"]["Name"] == "shop_back" {
                for cidr in items(&attachment["Addresses"]) {
                    expected.insert(text(cidr).split('/').next().unwrap_or_default().parse()?);
                }
            }
        }
    }
    for process in cluster.witness.running() {
        let container = process.container;
        if matches!(container.role, Role::Local | Role::Member) {
            continue;
        }
        let description = container.to_string();
        let probe = Probe::of_task(&cluster.lab(), container.node, &container.name, &description)?;
        let found = BTreeSet::from_iter(probe.addresses_of("tasks.shop_web")?);
        ensure!(
            found == expected,
            "{description} resolves the web service to {found:?}, but its tasks have {expected:?}"
        );
    }
    Ok(())
}
