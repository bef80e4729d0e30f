//! Encrypted networks with WireGuard in the kernel and in user space.

use std::net::Ipv4Addr;

use anyhow::{Context as _, Result, ensure};
use harness::Machine;
use harness::capture::{Capture, VXLAN_PORT, WIREGUARD_PORT};

use crate::cluster::{CHANGE_TIMEOUT, Cluster};

/// The page that the tasks serve, on port 7000.
const TEXT: &str = "this text is never visible between nodes";

/// A shell command that sets `$pid` to the PID of the task on a machine.
const SET_PID: &str = "pid=$(pgrep -xf 'busybox httpd -f -p 7000 -h /')";

/// Tasks on all nodes reach each other, although one node has WireGuard in user space. Nothing is
/// sent in plaintext, even without the packet filter and the WireGuard device.
pub(crate) fn encrypted_network_uses_wireguard_of_the_kernel(cluster: &mut Cluster) -> Result<()> {
    // Two machines switch to the kernel: `sed` adds the option before the closing quote of the
    // others. They keep it, so later tests also run with both implementations of WireGuard.
    for index in [0, 2] {
        cluster.machines[index].run(
            "grep -q wireguard /etc/default/swarmd ||
             sed -i 's/\"$/ --kernel-wireguard\"/' /etc/default/swarmd && systemctl restart swarmd",
        )?;
        cluster.restore_and_wait()?;
    }
    for (machine, expected) in cluster.machines.iter().zip(["kernel", "user space", "kernel"]) {
        let used = machine.run("swarmctl info --format '{{.WireGuard}}'")?;
        ensure!(used.trim() == expected, "{}: {used}", machine.name());
    }
    let capture = Capture::start()?;
    let first = &cluster.machines[0];
    first.run(&format!(
        "swarmctl network create --opt encrypted sealed &&
         swarmctl service create --quiet --name sealed --mode global --network sealed busybox:1 \
         /bin/busybox sh -c 'echo {TEXT} > /index.html; exec busybox httpd -f -p 7000 -h /'"
    ))?;
    let addresses = cluster.machines.iter().map(task_address).collect::<Result<Vec<_>>>()?;
    let script = fetch_all_script(&addresses);
    let wait_until_all_connect = || {
        cluster.machines.iter().try_for_each(|machine| machine.wait_until(&script, CHANGE_TIMEOUT))
    };
    wait_until_all_connect()?;

    // Without firewall rules and WireGuard device, requests may fail until the daemon has restored
    // both, but must not leave in plaintext.
    let remove = "nft flush ruleset; ip link delete swarm-wg";
    first.run(&format!("{remove}; {script} || true"))?;
    wait_until_all_connect()?;

    let wireguard_senders = capture.senders(WIREGUARD_PORT, |_datagram| true);
    let is_used_by_all = wireguard_senders.len() == cluster.machines.len();
    ensure!(is_used_by_all, "WireGuard is used by {wireguard_senders:?}");
    let plaintext_frames = capture.holding(TEXT);
    ensure!(plaintext_frames == 0, "{plaintext_frames} frames contain the page");
    // Nor may a packet with the VXLAN identifier (VNI) of this network appear outside of WireGuard.
    let vni_line = first.run("swarmctl network inspect sealed | grep VNI")?;
    let digits = vni_line.trim_matches(|character: char| !character.is_ascii_digit());
    let vni: u32 = digits.parse().with_context(|| vni_line.clone())?;
    let vxlan = capture.senders(VXLAN_PORT, |datagram| datagram.vni() == Some(vni));
    ensure!(vxlan.is_empty(), "{vxlan:?} sent packets in plaintext");
    Ok(())
}

/// The address of a machine's task on the encrypted network.
fn task_address(machine: &Machine) -> Result<Ipv4Addr> {
    let show = "ip -4 -o address show eth0 | sed 's|.*inet \\([0-9.]*\\)/.*|\\1|'";
    let output = machine.run(&format!("{SET_PID}; nsenter --net --target $pid {show}"))?;
    output.trim().parse().with_context(|| output.clone())
}

/// A script that requests the page of each task from the task on the machine.
fn fetch_all_script(addresses: &[Ipv4Addr]) -> String {
    let fetches = addresses.iter().map(|address| {
        format!(
            "nsenter --net --target $pid timeout 5 bash -c 'exec 3<>/dev/tcp/{address}/7000
             printf \"GET / HTTP/1.0\\r\\n\\r\\n\" >&3; cat <&3' | grep '{TEXT}'"
        )
    });
    format!("{SET_PID} && {}", fetches.collect::<Vec<_>>().join(" && "))
}
