//! The machine of a node: its power, disk and firewall.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use harness::{Node, Signal};
use rustix::fs::{FallocateFlags, fallocate};
use rustix::ioctl::{Opcode, Setter, ioctl, opcode};

use super::cluster::Cluster;

const EXT4_IOC_SHUTDOWN: Opcode = opcode::read::<u32>(b'X', 125);
const FIFREEZE: Opcode = opcode::read_write::<u32>(b'X', 119);
const FITHAW: Opcode = opcode::read_write::<u32>(b'X', 120);
/// Makes the shutdown write neither data nor the journal.
const NO_LOG_FLUSH: u32 = 2;
const FILLER_FILE: &str = "filler";

/// A directory and everything below it on the same file system, parents first. Entries that cannot
/// be read are omitted, because they can disappear during the walk.
pub(super) fn tree(root: &Path) -> Vec<PathBuf> {
    let directory_device = |path: &Path| {
        path.symlink_metadata().ok().filter(|metadata| metadata.is_dir()).map(|dir| dir.dev())
    };
    let Some(root_device) = directory_device(root) else { return Vec::new() };
    let mut paths = vec![root.to_owned()];
    let mut next = 0;
    while let Some(path) = paths.get(next).cloned() {
        next += 1;
        if directory_device(&path) == Some(root_device) {
            let entries = std::fs::read_dir(path).into_iter().flatten();
            paths.extend(entries.filter_map(Result::ok).map(|entry| entry.path()));
        }
    }
    paths
}

/// A path in the file system of a running node.
pub(super) fn path_in(node: &Node, path: &str) -> Result<PathBuf> {
    let pid = node.pid().context("the node has no power")?;
    Ok(PathBuf::from(format!("/proc/{pid}/root{path}")))
}

/// The name of a node's interface on the hub, the bridge that connects the nodes.
pub(super) fn hub_port(node: usize) -> String {
    format!("v{}", node + 1)
}

/// Cuts the power of these nodes at once: each phase runs for all of them before the next starts.
/// An error does not stop it, so the nodes end up off, but may have kept unsynchronized data.
pub(super) fn cut_power(cluster: &Cluster, nodes: &[usize]) -> Result<()> {
    let mut lab = cluster.lab_mut();
    let powered: Vec<usize> =
        nodes.iter().copied().filter(|node| lab.node(*node).is_on()).collect();
    let mut result = Ok(());
    for &node in &powered {
        // Unplugs the node, so that other nodes do not see the kernel close its connections.
        let unplugged = cluster.hub.ip(&format!("link set {} down", hub_port(node)));
        result = result.and(unplugged.map(drop));
        // Pauses the daemon, if it still runs, so that it does not see its disk fail.
        for pid in lab.node(node).pids_of("swarmd").unwrap_or_default() {
            drop(lab.node(node).signal(pid, Signal::STOP));
        }
    }
    for &node in &powered {
        let shut_down =
            own_disk(cluster, lab.node(node)).and_then(|dir| shut_down_file_system(&dir));
        result = result.and(shut_down.context("unsynchronized data is not dropped"));
    }
    for &node in &powered {
        switch_off(lab.node_mut(node));
    }
    drop(lab);
    for &node in &powered {
        result = result.and(clear_kernel(cluster.lab().node(node)));
    }
    result
}

/// The mount point of a node's own disk. Fails without one, so that no fault hits the host's disk.
pub(super) fn own_disk(cluster: &Cluster, node: &Node) -> Result<PathBuf> {
    if let Some(reason) = &cluster.why_no_own_disks {
        bail!("{reason}");
    }
    let dir = node.state_dir();
    let is_mounted = dir.metadata()?.dev() != node.dir().metadata()?.dev();
    ensure!(is_mounted, "{} has not mounted its disk", node.name());
    Ok(dir)
}

/// Stops a file system without writing anything. The next mount replays its journal.
fn shut_down_file_system(dir: &Path) -> Result<()> {
    request::<EXT4_IOC_SHUTDOWN>(&File::open(dir)?, NO_LOG_FLUSH)
}

/// Blocks all writes to the disk of a node while `work` runs.
pub(super) fn stall_disk(cluster: &Cluster, node: usize, work: impl FnOnce()) -> Result<()> {
    let dir = File::open(own_disk(cluster, cluster.lab().node(node))?)?;
    request::<FIFREEZE>(&dir, 0)?;
    work();
    request::<FITHAW>(&dir, 0)
}

#[expect(unsafe_code, reason = "rustix has no functions for these requests")]
fn request<const OPCODE: Opcode>(dir: &File, argument: u32) -> Result<()> {
    // SAFETY: the requests of this module read at most one u32, which the setter owns.
    unsafe { ioctl(dir, Setter::<OPCODE, u32>::new(argument)) }?;
    Ok(())
}

/// Ends all processes of a node, including frozen ones. Unlike [`cut_power`], it loses no data.
pub(super) fn switch_off(node: &mut Node) {
    node.cgroup().make_killable();
    node.power_off();
}

/// Removes what a real machine would forget: interfaces, rules and cgroups.
fn clear_kernel(node: &Node) -> Result<()> {
    node.cgroup().remove()?;
    for line in node.net().ip("-brief link")?.lines() {
        let name = line.split([' ', '@']).next().unwrap_or_default(); // Such as `veth0@if3 UP`.
        if !matches!(name, "lo" | "eth0") {
            // It may have disappeared with its container.
            drop(node.net().ip(&format!("link del dev {name}")));
        }
    }
    node.net().run("nft", "flush ruleset").map(drop)
}

/// Waits until the kernel has unmounted the disk of a node that is off. Mounting it earlier would
/// return the old instance of the file system.
pub(super) fn wait_for_disk(cluster: &Cluster, node: usize) -> Result<()> {
    if cluster.why_no_own_disks.is_some() {
        return Ok(());
    }
    let image = cluster.lab().node(node).dir().join("state.ext4");
    harness::eventually("the release of a disk", || {
        let devices = harness::run(Command::new("losetup").arg("--associated").arg(&image))?;
        Ok(devices.is_empty())
    })
}

/// Every second node drops forwarded packets by default, as it would beside Docker or ufw.
pub(super) fn start_firewall(lab: &harness::Lab, node: usize) -> Result<()> {
    if node % 2 == 1 {
        lab.node(node).net().run("iptables", "-w -P FORWARD DROP")?;
    }
    Ok(())
}

pub(super) fn restore_power(cluster: &Cluster, node: usize) -> Result<()> {
    wait_for_disk(cluster, node)?;
    cluster.lab_mut().node_mut(node).power_on()?;
    super::installation::boot(&cluster.lab(), node)?;
    start_firewall(&cluster.lab(), node)?;
    cluster.hub.ip(&format!("link set {} up", hub_port(node))).map(drop)
}

/// Allocates all free blocks of a node's disk in ever smaller pieces, and records it as full.
pub(super) fn fill_disk(cluster: &Cluster, node: usize) -> Result<()> {
    let path = own_disk(cluster, cluster.lab().node(node))?.join(FILLER_FILE);
    let file = OpenOptions::new().create(true).append(true).open(path)?;
    let disk_bytes = cluster.lab().node(node).dir().join("state.ext4").metadata()?.len();
    let mut length = 0;
    for size in [16_u64 << 20, 1 << 20, 64 << 10, 4 << 10] {
        while length < disk_bytes && fallocate(&file, FallocateFlags::empty(), length, size).is_ok()
        {
            length += size;
        }
    }
    cluster.roles().full_disks.insert(node);
    Ok(())
}

pub(super) fn free_disk(cluster: &Cluster, node: usize) -> Result<()> {
    let dir = cluster.lab().node(node).state_dir();
    let path = dir.join(FILLER_FILE);
    // A power loss may have dropped the file.
    if path.exists() {
        std::fs::remove_file(path)?;
        File::open(dir)?.sync_all()?; // Otherwise the next power loss brings it back.
    }
    cluster.roles().full_disks.remove(&node);
    Ok(())
}
