//! Finds leaks: counts the resources of each node before the test application is deployed, and
//! after its removal.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::{Node, TIMEOUT};

use super::application::PROGRAM;
use super::cluster::Cluster;
use super::machine::{path_in, tree};
use super::wiki::WAITING;
use crate::history::Resource;

/// The name of each resource, and its tolerated growth. A worker that became a manager or the
/// leader has more descriptors, and a daemon creates a few state files only when it needs them.
const RESOURCES: [(&str, usize); 6] = [
    ("processes", 0),
    ("mounts", 0),
    ("links", 0),
    ("cgroups", 0),
    ("descriptors", 40),
    ("files", 4),
];

const RUN_DIR: &str = "/run/swarm";
/// Time in which nodes have to remove the remains of their tasks.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(90);

/// The numbers of one node, in the order of [`RESOURCES`].
pub(super) type Counts = [usize; RESOURCES.len()];

/// The counts of each node once two samples in a row agree, and the only [`PROGRAM`] on it is the
/// local container that it keeps for the whole run.
pub(super) fn baseline(cluster: &Cluster) -> Result<Vec<Counts>> {
    let mut last_sample = Vec::new();
    cluster.retry(TIMEOUT, || {
        let lab = cluster.lab();
        let mut counts = Vec::new();
        for node in lab.nodes() {
            let pids = node.pids_of(PROGRAM)?;
            ensure!(pids.len() == 1, "{} runs {pids:?}", node.name());
            counts.push(count_resources(node)?);
        }
        let previous = std::mem::replace(&mut last_sample, counts.clone());
        ensure!(previous == counts, "{previous:?} have become {counts:?}");
        Ok(counts)
    })
}

/// Waits until the counts are back within their tolerances of the baseline, and records them.
pub(super) fn record_final_counts(cluster: &Cluster, baseline: &[Counts]) {
    let mut counted = Ok(Vec::new());
    // A timeout is ignored, because the checker `leaks` reports the numbers that remain too high.
    drop(cluster.retry(REMOVAL_TIMEOUT, || {
        counted = count_again(cluster, baseline);
        let has_returned =
            counted.as_ref().is_ok_and(|resources| !resources.iter().any(Resource::is_leaked));
        ensure!(has_returned, "resources remain");
        Ok(())
    }));
    let resources = cluster.record_error("resources", counted).unwrap_or_default();
    cluster.history().end.resources = resources;
}

fn count_again(cluster: &Cluster, baseline: &[Counts]) -> Result<Vec<Resource>> {
    let mut resources = Vec::new();
    for (node, before) in baseline.iter().enumerate() {
        let after = count_resources(cluster.lab().node(node))?;
        for (index, (name, tolerance)) in RESOURCES.into_iter().enumerate() {
            resources.push(Resource {
                node,
                name: name.to_owned(),
                before: before[index],
                after: after[index],
                tolerance,
            });
        }
    }
    Ok(resources)
}

fn count_resources(node: &Node) -> Result<Counts> {
    let proc = path_in(node, "/proc")?; // The /proc of the node's own PID namespace.
    let read = |file: &str| std::fs::read_to_string(proc.join(file));
    // A node also inherits the mounts of the host, which other tests change.
    let own_dir = node.dir().to_string_lossy();
    let node_dirs: [&str; 2] = [&own_dir, RUN_DIR];
    let mount_table = read("1/mountinfo")?;
    let mounts = mount_table.lines().filter(|line| node_dirs.iter().any(|dir| line.contains(dir)));
    let entries = std::fs::read_dir(&proc)?.flatten(); // Processes can end meanwhile.
    let processes =
        entries.filter(|entry| entry.file_name().to_string_lossy().parse::<u32>().is_ok());
    // Children of the daemon can have its name, but they started later.
    let lowest_pid = node.pids_of("swarmd")?.into_iter().min();
    let daemon = lowest_pid.with_context(|| format!("{} has no daemon", node.name()))?;
    let descriptors = std::fs::read_dir(proc.join(format!("{daemon}/fd")))?;
    // The cache of builds, the logs of removed tasks and the one file that lists removed volumes stay
    // by design.
    let state = node.state_dir();
    let kept = ["worker/builds", "worker/kept-logs", "volumes/.removed.json"];
    let kept = Vec::from_iter(kept.iter().chain(&WAITING).map(|path| state.join(path)));
    // A node creates these directories when it first needs them. Only their content can leak.
    let fixed =
        [".kept", ".tasks", ".trash", ".waiting"].map(|name| state.join("volumes").join(name));
    let is_kept =
        |path: &PathBuf| fixed.contains(path) || kept.iter().any(|dir| path.starts_with(dir));
    let roots = [state.join("worker"), state.join("volumes"), path_in(node, RUN_DIR)?];
    let files = roots.iter().flat_map(|root| tree(root)).filter(|path| !is_kept(path));
    Ok([
        processes.count(),
        mounts.count(),
        read("1/net/dev")?.lines().count(), // The two header lines cancel out in the comparison.
        node.containers_cgroup().directories().len(),
        descriptors.count(),
        files.count(),
    ])
}
