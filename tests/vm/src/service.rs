//! The systemd unit of the daemon, and how the install script reads its options. Containers are
//! descendants of this unit, so each of its settings could restrict them.

use std::path::PathBuf;

use anyhow::{Result, ensure};

use crate::cluster::{CHANGE_TIMEOUT, Cluster};

/// A program for 32-bit processors in hexadecimal, which exits with 42: two lines of ELF header,
/// one with the program header, and one with the instructions.
const PROGRAM_32_BIT: &str = "\
    7f454c4601010100000000000000000002000300010000005480\
    0408340000000000000000000000340020000100000000000000\
    0100000000000000008004080080040860000000600000000500000000100000\
    b801000000bb2a000000cd80";

pub(crate) fn service_unit_does_not_restrict_containers(cluster: &mut Cluster) -> Result<()> {
    let machine = &cluster.machines[0];
    machine.run("mkdir -p /mnt/inside")?;
    // The container prints what a unit could take away: capabilities, privileges, system calls, its
    // OOM score and umask, access to the clock, and 32-bit programs. Then it mounts a tmpfs.
    machine.run(&format!(
        "swarmctl service create --quiet --name inside --cap-add ALL --security-opt apparmor=unconfined \
         --mount type=bind,source=/mnt,target=/mnt,bind-propagation=rshared busybox:1 /bin/busybox sh -c '
            busybox grep -E \"CapBnd|NoNewPrivs|Seccomp_filters\" /proc/self/status
            echo oom $(busybox cat /proc/self/oom_score_adj) umask $(umask)
            busybox adjtimex > /dev/null && echo clock
            echo {PROGRAM_32_BIT} | busybox xxd -r -p > /program; busybox chmod 755 /program
            /program; echo exit code $?
            busybox mount -t tmpfs none /mnt/inside
            echo done; exec busybox sleep 1000'"
    ))?;
    let logs = "swarmctl service logs --raw inside";
    machine.wait_until(&format!("{logs} | grep -x done"), CHANGE_TIMEOUT)?;
    let printed = machine.run(logs)?;
    let all_capabilities = machine.run("grep CapBnd /proc/1/status")?; // PID 1 has all of them.
    // `Seccomp_filters` is 1: the container has its own seccomp profile, and none from the unit.
    let expected = format!(
        "{all_capabilities}NoNewPrivs:\t0\nSeccomp_filters:\t1\noom 0 umask 0022\nclock\nexit code 42\ndone\n"
    );
    ensure!(printed == expected, "{printed}");

    // The daemon shares the mount namespace of the host, where `umount` removes the container's
    // mount. Then the shell moves into the unit's cgroup, to check that it can open devices there.
    machine.run(
        "umount /mnt/inside
         set -e
         test $(readlink /proc/$(pidof swarmd)/ns/mnt) = $(readlink /proc/1/ns/mnt)
         modprobe tun
         echo $$ > /sys/fs/cgroup/system.slice/swarmd.service/cgroup.procs
         head -c 1 /dev/vda > /dev/null
         : <> /dev/net/tun",
    )?;
    // The unit must not open the state and the socket to other users either.
    let modes = machine.run("stat -c %a /var/lib/swarmd /run/swarm/swarmd.sock")?;
    ensure!(modes == "700\n600\n", "{modes}");
    Ok(())
}

/// The unit disables the start limit, with which systemd gives up after five attempts. Here the
/// daemon fails until the host has the address at which it must listen.
pub(crate) fn daemon_starts_when_its_problem_is_solved(cluster: &mut Cluster) -> Result<()> {
    let machine = &cluster.machines[0];
    // `sed` adds an option before the closing quote of the others, after which the restart fails.
    machine.run(
        "cp /etc/default/swarmd /root/options
         sed -i 's/\"$/ --metrics-addr 192.0.2.1:9323\"/' /etc/default/swarmd
         ! systemctl restart swarmd",
    )?;
    let exceeds_start_limit = "test $(systemctl show --value --property NRestarts swarmd) -gt 6";
    machine.wait_until(exceeds_start_limit, CHANGE_TIMEOUT)?;
    machine.run("ip address add 192.0.2.1/32 dev lo")?;
    machine.wait_until("systemctl is-active swarmd", CHANGE_TIMEOUT)?;
    // Later tests need the original options.
    machine.run(
        "mv /root/options /etc/default/swarmd
        ip address delete 192.0.2.1/32 dev lo
        systemctl restart swarmd",
    )?;
    Ok(())
}

/// The script that installs swarm on other distributions.
pub(crate) fn install_script() -> PathBuf {
    PathBuf::from(concat!(env!("CARGO_MANIFEST_DIR"), "/../../deploy/install.sh"))
}

pub(crate) fn install_script_reads_drop_ins(cluster: &mut Cluster) -> Result<()> {
    let machine = &cluster.machines[0];
    let options = "--state-dir /data/swarm --socket=/data/s.sock";
    // Three ways in which a drop-in file of systemd can set the options of the daemon. An empty
    // assignment removes the value that the unit itself has.
    for drop_in in [
        format!("Environment=\"SWARMD_OPTIONS={options}\"\nEnvironmentFile="),
        "EnvironmentFile=/root/options".to_owned(),
        format!("ExecStart=\nExecStart=/usr/bin/swarmd {options}"),
    ] {
        // Extracts the function `daemon_option NAME DEFAULT` from the script, and calls it.
        let found = machine.run(&format!(
            "directory=/run/systemd/system/swarmd.service.d
             mkdir -p $directory
             printf '%s\\n' '[Service]' '{drop_in}' > $directory/test.conf
             echo 'SWARMD_OPTIONS=\"{options}\"' > /root/options
             systemctl daemon-reload
             sed -n '/^daemon_option() {{/,/^}}/p' /root/install.sh > /root/function
             . /root/function
             daemon_option state-dir none
             daemon_option socket none
             rm -r $directory /root/options
             systemctl daemon-reload"
        ))?;
        ensure!(found == "/data/swarm\n/data/s.sock\n", "{drop_in}: {found}");
    }
    Ok(())
}
