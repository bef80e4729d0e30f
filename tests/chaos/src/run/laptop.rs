//! A user outside of the swarm, whose only context must work while any one manager is off.
//!
//! This ends a run, because a rotation of the CA would end the key of the context. Like that of
//! `init ssh://`, the context only names one manager, and has to learn the others. That manager gets
//! another address, and then each is off in turn. The user never changes the context.

use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use harness::TIMEOUT;

use super::addresses::{self, manager_addr};
use super::application::WORK_TIMEOUT;
use super::cluster::Cluster;
use super::faults::Injector;
use super::{convergence, machine};
use crate::history::{LaptopCommand, Outcome, node_name};
use crate::schedule::FaultKind;

/// `outage` is the fault that switches a manager off.
pub(super) fn work_without_each_manager(cluster: &Cluster, outage: FaultKind) -> Result<()> {
    let leader = cluster.retry(TIMEOUT, || leader_of(cluster, cluster.manager()?))?;
    let home = cluster.dir.join("laptop");
    import_context(cluster, leader, &home)?;
    cluster.print(&format!("the leader {} gets another address", node_name(leader)));
    addresses::change(cluster, leader)?;
    wait_until_complete(cluster, leader)?;
    cluster.retry(TIMEOUT, || check_address_is_known(cluster, leader))?;

    let managers = cluster.roles().managers.clone();
    cluster.history().laptop.managers.clone_from(&managers);
    let mut injector = Injector::new(cluster)?;
    for &off in &managers {
        // The other checkers have no observations of this time, so they must not see the fault.
        let fault_count = cluster.history().faults.len();
        let worked = injector.with_fault(outage, off, || {
            // A command may fail during an election, whose length the checker `leader` limits.
            for &other in managers.iter().filter(|other| **other != off) {
                cluster.retry(TIMEOUT, || {
                    ensure!(leader_of(cluster, other)? != off, "{} still leads", node_name(off));
                    Ok(())
                })?;
            }
            run_commands(cluster, &home, off);
            Ok(())
        });
        cluster.history().faults.truncate(fault_count);
        worked?;
        wait_until_complete(cluster, off)?;
    }
    Ok(())
}

fn import_context(cluster: &Cluster, manager: usize, home: &Path) -> Result<()> {
    std::fs::create_dir_all(home)?;
    std::fs::write(home.join("note"), "from the laptop")?;
    let file = format!("{}/laptop.context", home.display());
    let flags = format!("--role operator --manager {}", manager_addr(cluster, manager));
    cluster.ctl(manager, &format!("client create {flags} --output {file} laptop"))?;
    cluster.ctl_in(WORK_TIMEOUT, home, &format!("context import swarm {file}"))?;
    cluster.ctl_in(WORK_TIMEOUT, home, "context use swarm")?;
    // A command hardly waits for the list of managers, so on a busy machine a later one stores it.
    let managers = cluster.roles().managers.clone();
    cluster.retry(TIMEOUT, || {
        cluster.ctl_in(WORK_TIMEOUT, home, "node ls")?;
        let paths = machine::tree(home);
        let stored: String =
            paths.iter().filter_map(|path| std::fs::read_to_string(path).ok()).collect();
        let is_stored = |other: &usize| stored.contains(&manager_addr(cluster, *other));
        ensure!(managers.iter().all(is_stored), "the context does not learn the managers");
        Ok(())
    })
}

fn run_commands(cluster: &Cluster, home: &Path, off: usize) {
    let config = format!("without-{}", node_name(off));
    for line in [format!("config create {config} note"), format!("config inspect {config}")] {
        let at = cluster.clock.now();
        let outcome = match cluster.ctl_in(WORK_TIMEOUT, home, &line) {
            Ok(()) => Outcome::Done,
            Err(error) => Outcome::Unknown(format!("{error:#}")),
        };
        let length = cluster.clock.now() - at;
        cluster.print(&format!("`{line}` on the laptop in {length:.1?}: {outcome}"));
        cluster.history().laptop.commands.push(LaptopCommand { at, off, outcome });
    }
}

/// The leader, according to this manager. Fails unless it is part of a quorum.
fn leader_of(cluster: &Cluster, manager: usize) -> Result<usize> {
    let (responder, nodes) = cluster.list_nodes(manager)?;
    ensure!(responder == manager, "{} is no part of a quorum", node_name(manager));
    Ok(nodes.iter().find(|node| node.is_leader).context("no node leads")?.index)
}

/// Waits until a restarted manager is back in the quorum, and all nodes are ready.
fn wait_until_complete(cluster: &Cluster, restarted: usize) -> Result<()> {
    cluster.retry(TIMEOUT, || {
        leader_of(cluster, restarted)?;
        convergence::check_nodes(cluster, &cluster.list_nodes(restarted)?.1)
    })
}

/// A worker that kept the old address would go unnoticed as long as it reaches another manager.
fn check_address_is_known(cluster: &Cluster, manager: usize) -> Result<()> {
    let expected = manager_addr(cluster, manager);
    for node in cluster.nodes() {
        let known = cluster.ctl(node, "info")?;
        ensure!(known.contains(&expected), "{} lacks {expected}: {known}", node_name(node));
    }
    Ok(())
}
