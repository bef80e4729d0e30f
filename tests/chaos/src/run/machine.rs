//! The machine of a node: its power, disk, firewall and installed programs.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use harness::{Node, Signal, leftovers};
use rustix::fs::{FallocateFlags, fallocate};
use rustix::ioctl::{Opcode, Setter, ioctl, opcode};

use super::cluster::{Cluster, DISK_MIB};

/// `EXT4_IOC_SHUTDOWN`, and its flag that writes neither data nor the journal.
const SHUTDOWN: Opcode = opcode::read::<u32>(b'X', 125);
const NO_LOG_FLUSH: u32 = 2;

/// The file that fills a disk.
const FILLER: &str = "filler";

/// A directory and everything below it on the same file system, parents first.
pub(super) fn tree(root: &Path) -> Vec<PathBuf> {
    let device = |path: &Path| {
        let metadata = path.symlink_metadata().ok();
        metadata.filter(|found| found.is_dir()).map(|dir| dir.dev())
    };
    let Some(root_device) = device(root) else { return Vec::new() };
    let mut paths = vec![root.to_owned()];
    let mut next = 0;
    while let Some(path) = paths.get(next).cloned() {
        next += 1;
        if device(&path) == Some(root_device) {
            let entries = std::fs::read_dir(path).into_iter().flatten();
            paths.extend(entries.filter_map(Result::ok).map(|entry| entry.path()));
        }
    }
    paths
}

/// The cgroups of a node in all hierarchies, parents first.
pub(super) fn cgroups(node: &Node) -> Vec<PathBuf> {
    let roots = leftovers::cgroups(node.cgroup_parent());
    let paths = roots.iter().flat_map(|root| tree(root));
    paths.filter(|path| path.is_dir()).collect()
}

/// A path in the file system of a running node.
pub(super) fn path_in(node: &Node, path: &str) -> Result<PathBuf> {
    let pid = node.pid().context("the node has no power")?;
    Ok(PathBuf::from(format!("/proc/{pid}/root{path}")))
}

/// Cuts the power of these nodes at the same time. Even after an error they are off, but their
/// unsynchronized data may have reached the disk.
pub(super) fn cut_power(cluster: &Cluster, nodes: &[usize]) -> Result<()> {
    let mut lab = cluster.lab_mut();
    let mut nodes = nodes.to_vec();
    nodes.retain(|node| lab.node(*node).is_on());
    let mut result = Ok(());
    for &node in &nodes {
        // Unplugs the node, so that other nodes do not see the kernel close its connections.
        let unplugged = cluster.hub.ip(&format!("link set v{} down", node + 1));
        result = result.and(unplugged.map(drop));
        // Pauses the daemon, so that it does not see its disk fail.
        for pid in lab.node(node).pids_of("swarmd").unwrap_or_default() {
            drop(lab.node(node).signal(pid, Signal::STOP));
        }
    }
    for &node in &nodes {
        let dropped = own_disk(cluster, lab.node(node)).and_then(|dir| shut_down_file_system(&dir));
        result = result.and(dropped.context("unsynchronized data is not dropped"));
    }
    for &node in &nodes {
        switch_off(lab.node_mut(node));
    }
    drop(lab);
    for &node in &nodes {
        result = result.and(clear_kernel(cluster.lab().node(node)));
    }
    result
}

/// The mount point of a node's own disk. Fails without one, so that no fault hits the host's disk.
fn own_disk(cluster: &Cluster, node: &Node) -> Result<PathBuf> {
    if let Some(obstacle) = &cluster.disk_obstacle {
        bail!("{obstacle}");
    }
    let dir = node.state_dir();
    let is_mounted = dir.metadata()?.dev() != node.dir().metadata()?.dev();
    ensure!(is_mounted, "{} has not mounted its disk", node.name());
    Ok(dir)
}

/// Stops a file system without writing anything. The next mount replays its journal.
#[expect(unsafe_code, reason = "rustix has no function for this request")]
fn shut_down_file_system(dir: &Path) -> Result<()> {
    let dir = File::open(dir)?;
    // SAFETY: the request only reads one u32, which the setter owns.
    unsafe { ioctl(&dir, Setter::<SHUTDOWN, u32>::new(NO_LOG_FLUSH)) }?;
    Ok(())
}

pub(super) fn switch_off(node: &mut Node) {
    for cgroup in cgroups(node) {
        // Processes that cgroup version 1 has frozen cannot be killed. Other cgroups lack the file.
        drop(std::fs::write(cgroup.join("freezer.state"), "THAWED"));
    }
    node.power_off();
}

/// Removes what a real machine would forget: interfaces, rules and cgroups.
fn clear_kernel(node: &Node) -> Result<()> {
    for cgroup in cgroups(node).iter().rev() {
        // An empty cgroup that remains does no harm.
        drop(std::fs::remove_dir(cgroup));
    }
    for line in node.net().ip("-brief link")?.lines() {
        let name = line.split([' ', '@']).next().unwrap_or_default();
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
    if cluster.disk_obstacle.is_some() {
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
    start_firewall(&cluster.lab(), node)?;
    let plug = format!("link set v{} up", node + 1);
    cluster.hub.ip(&plug).map(drop)
}

/// Gives nodes programs that differ from all earlier ones, for the next start of their daemons.
pub(super) fn install_next_release(cluster: &Cluster, nodes: &[usize], step: usize) -> Result<()> {
    let mut programs = cluster.lab().programs().clone();
    let dir = cluster.dir.join(format!("release-{step}"));
    std::fs::create_dir_all(&dir)?;
    for name in ["swarmd", "swarm-datapath", "swarm-proxy"] {
        // A child copies the file: if this process had it open for writing while another thread
        // forks, executing it would fail with ETXTBSY. The appended path makes each copy unique.
        let mut copy = Command::new("sh");
        copy.args(["-c", r#"cp "$0" "$1" && echo "$1" >>"$1""#]);
        harness::run(copy.arg(programs.swarmd.with_file_name(name)).arg(dir.join(name)))?;
    }
    programs.swarmd = dir.join("swarmd");
    for node in nodes {
        cluster.lab_mut().node_mut(*node).install(programs.clone());
    }
    Ok(())
}

/// Allocates all free blocks of a node's disk.
pub(super) fn fill_disk(cluster: &Cluster, node: usize) -> Result<()> {
    let path = own_disk(cluster, cluster.lab().node(node))?.join(FILLER);
    let file = OpenOptions::new().create(true).append(true).open(path)?;
    let mut length = 0;
    for size in [1_u64 << 24, 1 << 20, 1 << 16, 1 << 12] {
        while length < (u64::from(DISK_MIB) << 20)
            && fallocate(&file, FallocateFlags::empty(), length, size).is_ok()
        {
            length += size;
        }
    }
    cluster.roles().full_disks.insert(node);
    Ok(())
}

pub(super) fn free_disk(cluster: &Cluster, node: usize) -> Result<()> {
    let dir = cluster.lab().node(node).state_dir();
    let path = dir.join(FILLER);
    // A power loss may have dropped the file.
    if path.exists() {
        std::fs::remove_file(path)?;
        // Otherwise the next power loss brings it back.
        std::fs::File::open(dir)?.sync_all()?;
    }
    cluster.roles().full_disks.remove(&node);
    Ok(())
}
