//! Resource usage of running containers, with their limits and network traffic.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use types::bandwidth::{RECEIVE_QUEUE, SEND_QUEUE};

use super::shared::Shared;
use crate::cgroup::{Limits, Usage};
use crate::error::Result;
use crate::state::{self, ContainerProcesses, STATE_FILE};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ContainerStatistics {
    pub usage: Usage,
    pub limits: Limits,
    pub traffic: Traffic,
}

/// Counters of the network interfaces of a container. Zero if it uses the host's network.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    pub received_bytes: u64,
    pub received_packets: u64,
    pub received_errors: u64,
    pub received_dropped: u64,
    pub sent_bytes: u64,
    pub sent_packets: u64,
    pub sent_errors: u64,
    pub sent_dropped: u64,
}

/// Reads the statistics of all running containers, by ID.
pub(super) fn read(shared: &Shared) -> Result<BTreeMap<String, ContainerStatistics>> {
    let mut limits_by_id =
        shared.read_cgroup_parents(|parent| shared.hierarchies.limits(parent))?;
    let usages = shared.read_cgroup_parents(|parent| shared.hierarchies.usage(parent))?;
    let host_namespace = network_namespace(Path::new("/proc/self"));
    let mut all = BTreeMap::new();
    for (id, usage) in usages {
        // A container can start or end at any time, so each of the following parts can be missing.
        let state = state::read::<ContainerProcesses>(&shared.dir(&id), STATE_FILE);
        let Ok(Some(ContainerProcesses { init, .. })) = state else { continue };
        let proc_dir = PathBuf::from(format!("/proc/{}", init.pid));
        let Some(namespace) = network_namespace(&proc_dir) else { continue };
        let traffic = if Some(namespace) == host_namespace {
            Traffic::default()
        } else {
            parse_traffic(&std::fs::read_to_string(proc_dir.join("net/dev")).unwrap_or_default())
        };
        let limits = limits_by_id.remove(&id).unwrap_or_default();
        all.insert(id, ContainerStatistics { usage, limits, traffic });
    }
    Ok(all)
}

/// The inode number that identifies the network namespace of a process.
fn network_namespace(proc_dir: &Path) -> Option<u64> {
    let namespace = std::fs::metadata(proc_dir.join("ns/net"));
    namespace.ok().map(|file| file.ino())
}

/// Sums up the interfaces in `/proc/PID/net/dev`, except the loopback interface and the interfaces
/// that implement bandwidth limits, whose traffic would be counted twice.
fn parse_traffic(interfaces: &str) -> Traffic {
    let mut sum = Traffic::default();
    for line in interfaces.lines() {
        // The first two lines are titles without a colon.
        let Some((name, columns)) = line.split_once(':') else { continue };
        if ["lo", RECEIVE_QUEUE, SEND_QUEUE].contains(&name.trim()) {
            continue;
        }
        let counters: Vec<&str> = columns.split_ascii_whitespace().collect();
        // Eight columns for receiving precede those for sending. A malformed one counts as zero.
        for (column, total) in [
            (0, &mut sum.received_bytes),
            (1, &mut sum.received_packets),
            (2, &mut sum.received_errors),
            (3, &mut sum.received_dropped),
            (8, &mut sum.sent_bytes),
            (9, &mut sum.sent_packets),
            (10, &mut sum.sent_errors),
            (11, &mut sum.sent_dropped),
        ] {
            let counter = counters.get(column).and_then(|text| text.parse::<u64>().ok());
            *total += counter.unwrap_or(0);
        }
    }
    sum
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn traffic_is_summed_without_loopback() {
        let interfaces = "\
Inter-|   Receive                                                |  Transmit
 face |bytes    packets errs drop fifo frame compressed multicast|bytes    packets errs drop fifo colls
    lo:     900       9    0    0    0     0          0         0      900       9    0    0    0     0
  eth0:    1000      10    0    0    0     0          0         0      200       2    0    0    0     0
  eth1:1        1    0    0    0     0          0         0 2 2 0 0 0 0
broken: x
";
        let expected = Traffic {
            received_bytes: 1001,
            received_packets: 11,
            sent_bytes: 202,
            sent_packets: 4,
            ..Traffic::default()
        };
        assert_eq!(parse_traffic(interfaces), expected);
        assert_eq!(parse_traffic(""), Traffic::default());
    }
}
