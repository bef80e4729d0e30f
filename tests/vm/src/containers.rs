//! Containers on a host with systemd and cgroup v2.

use std::time::Duration;

use anyhow::{Result, ensure};
use harness::developer_day;
use harness::image::WEB_PORT;

use crate::cluster::{CHANGE_MAX, Cluster};

/// Timeout of each of the two scripts that run a developer's typical commands.
const HALF_DAY_MAX: Duration = Duration::from_mins(10);

pub(crate) fn published_port_is_reachable_from_outside(cluster: &mut Cluster) -> Result<()> {
    for machine in &cluster.machines {
        let page = machine.fetch(WEB_PORT, "/whoami")?;
        // The routing mesh preserves the address of the client, which is this test program.
        ensure!(page.contains("client=10.0.0.254"), "{}: {page}", machine.name());
    }
    Ok(())
}

pub(crate) fn limits_are_enforced(cluster: &mut Cluster) -> Result<()> {
    let machine = &cluster.machines[0];
    // `yes` reaches the CPU limit. An inner shell reaches the PID limit, because a shell exits when
    // it cannot fork, and the container must keep running.
    machine.run(
        "swarmctl service create --quiet --name limited --constraint node.hostname==n1 \
         --limit-memory 64m --limit-cpu 0.2 --limit-pids 20 busybox:1 /bin/busybox sh -c \
         'busybox yes > /dev/null & busybox sh -c \"while :; do busybox sleep 1000 & done\"
          exec busybox sleep 2000'",
    )?;
    let enter_cgroup = "pid=$(pgrep -xf 'busybox sleep 2000') && \
                  cd /sys/fs/cgroup$(cut -d : -f 3 /proc/$pid/cgroup)";
    let limits = machine.run(&format!("{enter_cgroup} && cat memory.max cpu.max pids.max"))?;
    // 64 MiB, 20 ms of CPU time in each 100 ms, and 20 processes.
    ensure!(limits == "67108864\n20000 100000\n20\n", "{limits}");
    let reached = "grep 'nr_throttled [1-9]' cpu.stat && grep 'max [1-9]' pids.events";
    machine.wait_until(&format!("{enter_cgroup} && {reached}"), CHANGE_MAX)?;

    machine.run(
        "swarmctl service create --detach --name greedy --restart-condition none \
         --limit-memory 32m busybox:1 /bin/busybox tail /dev/zero",
    )?;
    let killed =
        "swarmctl service ps greedy --no-trunc --format '{{.Error}}' | grep 'out of memory'";
    machine.wait_until(killed, CHANGE_MAX)
}

/// Containers without a service run again after a reboot if their restart policy wants it.
pub(crate) fn local_containers_survive_a_reboot(cluster: &mut Cluster) -> Result<()> {
    let machine = &cluster.machines[0];
    machine.run(
        "set -e
         run() {
             swarmctl run -d --name $1 --restart $2 busybox:1 \\
                 /bin/busybox sh -c 'echo run >> /runs; exec busybox sleep 1000000'
         }
         run always always
         run unless-stopped unless-stopped
         run once no
         run stopped unless-stopped
         swarmctl stop -t 1 stopped",
    )?;
    machine.reboot()?;
    cluster.restore()?; // Waits until the node is ready.
    let machine = &cluster.machines[0];
    let states =
        "swarmctl ps --all --filter is-task=false --format '{{.Names}}={{.State}}' | sort | xargs";
    let expected = "always=running once=exited stopped=exited unless-stopped=running";
    machine.wait_until(&format!("test \"$({states})\" = '{expected}'"), CHANGE_MAX)?;
    // Each container appends a line per start, so two lines prove that its files survived.
    let runs = machine.run(
        "set -e
         swarmctl start once stopped > /dev/null
         for name in always once stopped unless-stopped; do
             swarmctl exec $name /bin/busybox wc -l /runs
         done
         swarmctl rm -f always once stopped unless-stopped > /dev/null",
    )?;
    ensure!(runs == "2 /runs\n".repeat(4), "{runs}");
    Ok(())
}

pub(crate) fn containers_survive_package_upgrade(cluster: &mut Cluster) -> Result<()> {
    let machine = &cluster.machines[1];
    let daemon = "systemctl show --property MainPID swarmd";
    let containers = "pgrep -x web";
    let old_daemon = machine.run(daemon)?;
    let old_containers = machine.run(containers)?;
    machine.run("dpkg --install /root/swarmd_*.deb")?;
    // The service must answer at once, even before the new daemon is ready.
    machine.fetch(WEB_PORT, "/whoami")?;
    machine.wait_until("swarmctl node ls", CHANGE_MAX)?;
    ensure!(machine.run(daemon)? != old_daemon, "the daemon must be replaced: {old_daemon}");
    let new_containers = machine.run(containers)?;
    ensure!(old_containers == new_containers, "{old_containers:?} became {new_containers:?}");
    Ok(())
}

pub(crate) fn developer_works_for_a_day_without_a_swarm(cluster: &mut Cluster) -> Result<()> {
    let machine = &cluster.machines[0];
    machine.wait_until("swarmctl image load /root/busybox.tar", CHANGE_MAX)?;
    machine.run_within(developer_day::BEFORE_REBOOT, HALF_DAY_MAX)?;
    machine.reboot()?;
    machine.run_within(developer_day::AFTER_REBOOT, HALF_DAY_MAX).map(drop)
}
