//! Containers on a host with systemd and cgroup v2.

use std::time::Duration;

use anyhow::{Result, ensure};
use harness::developer_day;
use harness::image::WEB_PORT;

use crate::cluster::{CHANGE_TIMEOUT, Cluster};
use crate::installer::TEST_ADDRESS;

/// Timeout of each of the two scripts that run a developer's typical commands.
const DEVELOPER_SCRIPT_TIMEOUT: Duration = Duration::from_mins(10);

pub(crate) fn published_port_is_reachable_from_outside(cluster: &mut Cluster) -> Result<()> {
    for machine in &cluster.machines {
        let page = machine.fetch(WEB_PORT, "/whoami")?;
        // The routing mesh preserves the address of the client, which is this test program.
        ensure!(page.contains(&format!("client={TEST_ADDRESS}")), "{}: {page}", machine.name());
    }
    Ok(())
}

pub(crate) fn limits_are_enforced(cluster: &mut Cluster) -> Result<()> {
    let machine = &cluster.machines[0];
    // `yes` reaches the CPU limit. An inner shell reaches the PID limit, because a shell exits when
    // it cannot fork. The last line makes the main process `sleep 2000`, by which `pgrep` finds it.
    machine.run(
        "swarmctl service create --quiet --name limited --constraint node.hostname==n1 \
         --limit-memory 64m --limit-cpu 0.2 --limit-pids 20 busybox:1 /bin/busybox sh -c \
         'busybox yes > /dev/null & busybox sh -c \"while :; do busybox sleep 1000 & done\"
          exec busybox sleep 2000'",
    )?;
    let cd_to_cgroup = "pid=$(pgrep -xf 'busybox sleep 2000') && \
                        cd /sys/fs/cgroup$(cut -d : -f 3 /proc/$pid/cgroup)";
    let limits = machine.run(&format!("{cd_to_cgroup} && cat memory.max cpu.max pids.max"))?;
    // 64 MiB, 20 ms of CPU time in each 100 ms, and 20 processes.
    ensure!(limits == "67108864\n20000 100000\n20\n", "{limits}");
    // The counters of throttled periods and of refused forks must both rise above zero.
    let reached = "grep 'nr_throttled [1-9]' cpu.stat && grep 'max [1-9]' pids.events";
    machine.wait_until(&format!("{cd_to_cgroup} && {reached}"), CHANGE_TIMEOUT)?;

    // `tail /dev/zero` allocates memory without end.
    machine.run(
        "swarmctl service create --detach --name greedy --restart-condition none \
         --limit-memory 32m busybox:1 /bin/busybox tail /dev/zero",
    )?;
    let killed =
        "swarmctl service ps greedy --no-trunc --format '{{.Error}}' | grep 'out of memory'";
    machine.wait_until(killed, CHANGE_TIMEOUT)
}

/// Containers without a service run again after a reboot if their restart policy wants it.
pub(crate) fn local_containers_survive_a_reboot(cluster: &mut Cluster) -> Result<()> {
    let machine = &cluster.machines[0];
    // The arguments of the function `run` are the container's name and its restart policy.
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
         swarmctl run -d --name slow --stop-signal USR1 --stop-timeout 60 busybox:1 /bin/busybox \\
             sh -c 'trap \"busybox sleep 15; exit 7\" USR1; busybox sleep 1000000 & wait'
         swarmctl stop -t 1 stopped",
    )?;
    machine.reboot()?;
    cluster.restore_and_wait()?;
    let machine = &cluster.machines[0];
    let code = machine.run("swarmctl wait slow && swarmctl rm slow > /dev/null")?;
    ensure!(code.trim() == "7", "the shutdown has ignored a stop signal or a grace period: {code}");
    let states =
        "swarmctl ps --all --filter is-task=false --format '{{.Names}}={{.State}}' | sort | xargs";
    let expected = "always=running once=exited stopped=exited unless-stopped=running";
    machine.wait_until(&format!("test \"$({states})\" = '{expected}'"), CHANGE_TIMEOUT)?;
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
    let show_pid = "systemctl show --property MainPID swarmd";
    let list_web_pids = "pgrep -x web";
    let old_daemon = machine.run(show_pid)?;
    let old_containers = machine.run(list_web_pids)?;
    machine.run("dpkg --install /root/swarmd_*.deb")?;
    // The service must answer at once, even before the new daemon is ready.
    machine.fetch(WEB_PORT, "/whoami")?;
    machine.wait_until("swarmctl node ls", CHANGE_TIMEOUT)?;
    ensure!(machine.run(show_pid)? != old_daemon, "the daemon must be replaced: {old_daemon}");
    let new_containers = machine.run(list_web_pids)?;
    ensure!(old_containers == new_containers, "{old_containers:?} became {new_containers:?}");
    Ok(())
}

pub(crate) fn developer_works_for_a_day_without_a_swarm(cluster: &mut Cluster) -> Result<()> {
    let machine = &cluster.machines[0];
    // Loading is repeated, because the daemon may still be starting.
    machine.wait_until("swarmctl image load /root/busybox.tar", CHANGE_TIMEOUT)?;
    machine.run_within(developer_day::BEFORE_REBOOT, DEVELOPER_SCRIPT_TIMEOUT)?;
    machine.reboot()?;
    machine.run_within(developer_day::AFTER_REBOOT, DEVELOPER_SCRIPT_TIMEOUT).map(drop)
}
