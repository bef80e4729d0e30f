//! Machines that reboot, lose their power or their network.

use anyhow::Result;
use harness::image::WEB_PORT;
use harness::{Machine, wait_for};

use crate::cluster::{CHANGE_MAX, Cluster};

/// Waits until the service `web` responds through this machine.
fn wait_served(machine: &Machine) -> Result<()> {
    wait_for("the service", || Ok(Ok(machine.fetch(WEB_PORT, "/whoami")?))).map(drop)
}

/// Waits until the cluster, as this machine sees it, lists a node with this status.
fn wait_status(observer: &Machine, node: &str, status: &str) -> Result<()> {
    let list = "swarmctl node ls --format '{{.Hostname}} {{.Status}}'";
    observer.wait_until(&format!("{list} | grep -x '{node} {status}'"), CHANGE_MAX)
}

pub(crate) fn disconnected_node_returns(cluster: &mut Cluster) -> Result<()> {
    let last_index = cluster.machines.len() - 1;
    let name = cluster.machines[last_index].name().to_owned();
    cluster.machines[last_index].unplug()?;
    cluster.measure("detection of a disconnected node", |cluster| {
        wait_status(&cluster.machines[0], &name, "Down")
    })?;
    wait_served(&cluster.machines[0])?;
    cluster.machines[last_index].plug()?;
    cluster.measure("return of a disconnected node", |cluster| {
        wait_status(&cluster.machines[0], &name, "Ready")?;
        wait_served(&cluster.machines[last_index])
    })
}

pub(crate) fn leader_loses_power(cluster: &mut Cluster) -> Result<()> {
    let leader = cluster.leader()?;
    let survivor = (leader + 1) % cluster.machines.len();
    cluster.machines[leader].power_off();
    cluster.measure("failover to a new leader", |cluster| {
        let write = "swarmctl service update --detach --label-add leader=new web";
        cluster.machines[survivor].wait_until(write, CHANGE_MAX)
    })?;
    wait_served(&cluster.machines[survivor])?;
    cluster.measure("return of a machine that lost its power", |cluster| {
        cluster.restore()?; // Powers it on, and waits until all nodes are ready.
        wait_served(&cluster.machines[leader])
    })
}

pub(crate) fn each_node_reboots(cluster: &mut Cluster) -> Result<()> {
    for index in 0..cluster.machines.len() {
        cluster.measure("reboot of a node, until it serves requests", |cluster| {
            cluster.machines[index].reboot()?;
            cluster.restore()?;
            wait_served(&cluster.machines[index])
        })?;
    }
    Ok(())
}
