//! Counts the resources of each node before the application and after it.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::{Node, TIMEOUT};

use super::application::PROGRAM;
use super::cluster::Cluster;
use super::machine::{cgroups, path_in, tree};
use crate::history::Resource;

/// Each resource, and the growth that is no leak. A worker that became a manager or the leader has
/// more descriptors, and a daemon creates a few state files only when it needs them.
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

/// The counts of each node once only its local container runs, and two samples in a row agree.
pub(super) fn baseline(cluster: &Cluster) -> Result<Vec<Counts>> {
    let mut last = Vec::new();
    cluster.retry(TIMEOUT, || {
        let lab = cluster.lab();
        let mut counts = Vec::new();
        for node in lab.nodes() {
            let pids = node.pids_of(PROGRAM)?;
            ensure!(pids.len() == 1, "{} runs {pids:?}", node.name());
            counts.push(count_resources(node)?);
        }
        let previous = std::mem::replace(&mut last, counts.clone());
        ensure!(previous == counts, "{previous:?} have become {counts:?}");
        Ok(counts)
    })
}

/// Waits until the counts are back within their tolerances of the baseline, and records them.
pub(super) fn compare(cluster: &Cluster, before: &[Counts]) {
    let mut counted = Ok(Vec::new());
    // A checker reports the numbers that remain too high.
    drop(cluster.retry(REMOVAL_TIMEOUT, || {
        counted = count_again(cluster, before);
        let has_returned = counted.as_ref().is_ok_and(|resources| {
            let mut resources = resources.iter();
            resources.all(|resource| resource.after <= resource.before + resource.tolerance)
        });
        ensure!(has_returned, "resources remain");
        Ok(())
    }));
    let resources = cluster.record_error("resources", counted).unwrap_or_default();
    cluster.history().end.resources = resources;
}

fn count_again(cluster: &Cluster, before: &[Counts]) -> Result<Vec<Resource>> {
    let mut resources = Vec::new();
    for (node, before) in before.iter().enumerate() {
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
    let proc = path_in(node, "/proc")?;
    let read = |file: &str| std::fs::read_to_string(proc.join(file));
    // A node also inherits the mounts of the host, which other tests change.
    let dir = node.dir().to_string_lossy();
    let node_dirs: [&str; 2] = [&dir, RUN_DIR];
    let mount_table = read("1/mountinfo")?;
    let mounts = mount_table.lines().filter(|line| node_dirs.iter().any(|dir| line.contains(dir)));
    let entries = std::fs::read_dir(&proc)?.flatten();
    let processes = entries.filter(|entry| {
        let name = entry.file_name();
        name.to_string_lossy().parse::<u32>().is_ok()
    });
    let lowest_pid = node.pids_of("swarmd")?.into_iter().min();
    let daemon = lowest_pid.with_context(|| format!("{} has no daemon", node.name()))?;
    let descriptors = std::fs::read_dir(proc.join(format!("{daemon}/fd")))?;
    // Images and the cache of builds stay by design.
    let state = node.state_dir();
    let builds = state.join("worker/builds");
    let files = |dir: &Path| tree(dir).iter().filter(|path| !path.starts_with(&builds)).count();
    let run_dir = path_in(node, RUN_DIR)?;
    Ok([
        processes.count(),
        mounts.count(),
        read("1/net/dev")?.lines().count(),
        cgroups(node).len(),
        descriptors.count(),
        files(&state.join("worker")) + files(&state.join("volumes")) + files(&run_dir),
    ])
}
