//! Machines that reboot, lose power, or lose their network.

use anyhow::Result;
use harness::image::WEB_PORT;
use harness::{Machine, wait_for};

use crate::cluster::{CHANGE_TIMEOUT, Cluster};

/// Waits until the service `web` responds through this machine.
fn wait_served(machine: &Machine) -> Result<()> {
    // `wait_for` repeats after an error at either level. The inner level is not needed here.
    wait_for("the service", || machine.fetch(WEB_PORT, "/whoami").map(Ok)).map(drop)
}

/// Waits until the cluster, as this machine sees it, lists a node with this status.
fn wait_status(observer: &Machine, node: &str, status: &str) -> Result<()> {
    let list = "swarmctl node ls --format '{{.Hostname}} {{.Status}}'";
    observer.wait_until(&format!("{list} | grep -x '{node} {status}'"), CHANGE_TIMEOUT)
}

pub(crate) fn disconnected_node_returns(cluster: &mut Cluster) -> Result<()> {
    let observer = 0;
    let disconnected = cluster.machines.len() - 1;
    let name = cluster.machines[disconnected].name().to_owned();
    cluster.machines[disconnected].unplug()?;
    cluster.measure("detection of a disconnected node", |cluster| {
        wait_status(&cluster.machines[observer], &name, "Down")
    })?;
    wait_served(&cluster.machines[observer])?;
    cluster.machines[disconnected].plug()?;
    cluster.measure("return of a disconnected node", |cluster| {
        wait_status(&cluster.machines[observer], &name, "Ready")?;
        wait_served(&cluster.machines[disconnected])
    })
}

pub(crate) fn leader_loses_power(cluster: &mut Cluster) -> Result<()> {
    let leader = cluster.leader()?;
    let survivor = (leader + 1) % cluster.machines.len();
    cluster.machines[leader].power_off();
    cluster.measure("failover to a new leader", |cluster| {
        let write = "swarmctl service update --detach --label-add leader=new web";
        cluster.machines[survivor].wait_until(write, CHANGE_TIMEOUT)
    })?;
    wait_served(&cluster.machines[survivor])?;
    cluster.measure("return of a machine that lost its power", |cluster| {
        cluster.restore_and_wait()?;
        wait_served(&cluster.machines[leader])
    })
}

pub(crate) fn each_node_reboots(cluster: &mut Cluster) -> Result<()> {
    for index in 0..cluster.machines.len() {
        cluster.measure("reboot of a node, until it serves requests", |cluster| {
            cluster.machines[index].reboot()?;
            cluster.restore_and_wait()?;
            wait_served(&cluster.machines[index])
        })?;
    }
    Ok(())
}
