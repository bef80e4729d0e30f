//! Injects a fault of a year, and ends it.

use std::time::Duration;

use anyhow::{Context, Result};
use harness::TIMEOUT;

use super::machines::Machines;
use crate::history::node_name;
use crate::run::application::FIRST_MANAGER;
use crate::run::cluster::Cluster;
use crate::run::machine::{hub_port, stall_disk};
use crate::year::{Incident, IncidentKind, NODES, Target};

pub(super) fn inject(machines: &Machines<'_>, incident: &Incident, day: usize) -> Result<()> {
    let cluster = machines.cluster;
    let Incident { kind, target, length, clock_error_hours } = *incident;
    let node = cluster.retry(TIMEOUT, || find(cluster, target))?;
    let name = node_name(node);
    let clock = match clock_error_hours {
        0 => String::new(),
        hours => format!(", by {} hours", hours.abs()),
    };
    cluster.print(&format!("day {day}: {kind:?} of {name} ({target:?}) for {length:?}{clock}"));
    cluster.lab().nodes().iter().try_for_each(|log| log.remark(&format!("{kind:?} of {name}")))?;
    let all: Vec<usize> = cluster.nodes().collect();
    let wait = || {
        std::thread::sleep(length);
        anyhow::Ok(())
    };
    // A fault of a disk only shows if something writes.
    let write = || try_for(cluster, length, &format!("node update --label-add day={day} {name}"));
    match kind {
        IncidentKind::Stall => unplugged(cluster, &[node], || machines.freeze_for(node, length)),
        IncidentKind::Unplug => unplugged(cluster, &[node], wait),
        IncidentKind::SwitchRestart => unplugged(cluster, &all, wait),
        IncidentKind::DiskStall => stall_disk(cluster, node, write),
        IncidentKind::ReadOnlyDisk => {
            machines.make_read_only(node)?;
            write();
            machines.cut_power(&[node])?;
            machines.boot(node, 0)
        }
        IncidentKind::PowerCut => {
            machines.cut_power(&[node])?;
            wait()?;
            machines.boot(node, 0)
        }
        IncidentKind::Blackout => {
            machines.cut_power(&all)?;
            machines.boot(node, 0)?;
            wait()?;
            cluster
                .nodes()
                .filter(|other| *other != node)
                .try_for_each(|late| machines.boot(late, 0))
        }
        IncidentKind::ClockAhead | IncidentKind::ClockBehind => {
            machines.set_clock(node, clock_error_hours)?;
            // No later restore may prefer the snapshot with the wrong date.
            try_for(cluster, length, "backup run shop_db");
            machines.set_clock(node, 0)
        }
        IncidentKind::BootAhead | IncidentKind::BootBehind => {
            machines.cut_power(&[node])?;
            machines.boot(node, clock_error_hours)?;
            wait()?;
            machines.set_clock(node, 0)
        }
    }
}

fn find(cluster: &Cluster, target: Target) -> Result<usize> {
    let (_, nodes) = cluster.list_nodes(FIRST_MANAGER)?;
    let leader = nodes.iter().find(|node| node.is_leader).context("no node leads")?.index;
    let database = cluster.witness.database_node().filter(|node| *node != leader);
    Ok(match target {
        Target::Leader => leader,
        Target::Other => database.unwrap_or((leader + 1) % NODES),
    })
}

/// Lets `length` pass, and meanwhile runs a command that the fault may defeat.
fn try_for(cluster: &Cluster, length: Duration, line: &str) {
    std::thread::scope(|scope| {
        scope.spawn(|| drop(cluster.ctl_within(length, FIRST_MANAGER, line)));
        std::thread::sleep(length);
    });
}

/// Drops the packets of these nodes while `work` runs. Their own interfaces stay up.
fn unplugged(cluster: &Cluster, nodes: &[usize], work: impl FnOnce() -> Result<()>) -> Result<()> {
    let set_ports = |setting: &str| {
        let mut ports = nodes.iter().copied().map(hub_port);
        ports.try_for_each(|port| cluster.hub.ip(&format!("link set {port} {setting}")).map(drop))
    };
    set_ports("nomaster")?;
    work()?;
    set_ports("master br0")
}
