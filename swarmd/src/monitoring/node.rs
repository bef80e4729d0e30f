//! Metrics of this node: health, certificate, disk, containers, networks and the daemon itself.

use std::sync::atomic::Ordering;

use types::NodeRole;
use worker::ContainerStatistics;

use super::family::{Family, Group, Samples, Value, counter, gauge};
use super::scrape::Scrape;

pub(super) static GROUP: Group = Group {
    title: "Node",
    // The line break wraps the generated reference page.
    about: "On every node. Containers are identified by service and slot, so that updates and \
            restarts create no new time\nseries. The slot of a global service is 0.",
    families: FAMILIES,
};

/// The labels of the metrics of containers. A slot is the number of a replica of a service.
const SLOT: &[&str] = &["service", "slot"];

/// Each entry has a name, a help text, label names, and a function that reads its samples: `set`
/// gives the only sample of a metric without labels, and `add` one with labels.
const FAMILIES: &[Family] = &[
    gauge("swarm_build_info", "1, with the version of the daemon", &["version"], |_, out| {
        out.add([this_process::version()], 1_u64);
    }),
    gauge("swarm_node_ready", "1 if `/readyz` reports no problem", &[], |scrape, out| {
        out.set(scrape.is_ready);
    }),
    gauge(
        "swarm_node_connected",
        "1 while the node is connected to the leader",
        &[],
        |scrape, out| out.set(scrape.is_connected),
    ),
    gauge("swarm_node_manager", "1 if this node is a manager", &[], |scrape, out| {
        let role = scrape.node.member.as_ref().map(|member| member.role);
        out.set(role == Some(NodeRole::Manager));
    }),
    gauge(
        "swarm_certificate_expiry_timestamp_seconds",
        "Time at which the certificate of the node expires",
        &[],
        |scrape, out| {
            out.set_some(scrape.node.member.as_ref().map(|member| member.certificate_expiry));
        },
    ),
    gauge(
        "swarm_certificate_renewal_timestamp_seconds",
        "Latest time at which the certificate should have been renewed",
        &[],
        |scrape, out| {
            out.set_some(scrape.node.member.as_ref().map(|member| member.certificate_renewal));
        },
    ),
    gauge(
        "swarm_disk_size_bytes",
        "Size of the file system with the state directory",
        &[],
        |scrape, out| out.set_some(scrape.disk.as_ref().map(|disk| disk.f_blocks * disk.f_frsize)),
    ),
    gauge("swarm_disk_free_bytes", "Free space of this file system", &[], |scrape, out| {
        out.set_some(scrape.disk.as_ref().map(|disk| disk.f_bavail * disk.f_frsize));
    }),
    gauge(
        "swarm_disk_files",
        "Maximum number of files on this file system, if it has one",
        &[],
        |scrape, out| out.set_some(disk_with_inode_limit(scrape).map(|disk| disk.f_files)),
    ),
    gauge(
        "swarm_disk_free_files",
        "Number of files that can still be created",
        &[],
        |scrape, out| out.set_some(disk_with_inode_limit(scrape).map(|disk| disk.f_ffree)),
    ),
    gauge(
        "swarm_disk_full",
        "1 if the disk is nearly full, so that the node accepts no new tasks",
        &[],
        |scrape, out| out.set(scrape.is_disk_full),
    ),
    gauge("swarm_containers", "Number of containers", SLOT, |scrape, out| {
        add_per_slot(scrape, out, |slot| slot.containers);
    }),
    counter("swarm_container_cpu_seconds", "CPU time", SLOT, |scrape, out| {
        add_per_slot(scrape, out, |slot| slot.cpu);
    }),
    gauge(
        "swarm_container_memory_bytes",
        "Memory, without cached files that the kernel can drop",
        SLOT,
        |scrape, out| add_per_slot(scrape, out, |slot| slot.memory_bytes),
    ),
    gauge("swarm_container_processes", "Number of processes and threads", SLOT, |scrape, out| {
        add_per_slot(scrape, out, |slot| slot.processes);
    }),
    counter("swarm_container_read_bytes", "Bytes read from disks", SLOT, |scrape, out| {
        add_per_slot(scrape, out, |slot| slot.read_bytes);
    }),
    counter("swarm_container_written_bytes", "Bytes written to disks", SLOT, |scrape, out| {
        add_per_slot(scrape, out, |slot| slot.written_bytes);
    }),
    gauge("swarm_node_networks", "Number of networks on this node", &[], |scrape, out| {
        out.set(scrape.networks.networks);
    }),
    counter(
        "swarm_network_checks",
        "Comparisons of the kernel's networks with the desired state",
        &[],
        |scrape, out| out.set(scrape.networks.passes),
    ),
    counter(
        "swarm_network_repairs",
        "Unexpected differences that were repaired",
        &["kind"],
        |scrape, out| {
            for (kind, count) in &scrape.networks.repairs {
                out.add([kind], *count);
            }
        },
    ),
    counter(
        "swarm_network_failed_changes",
        "Changes that the kernel rejected",
        &[],
        |scrape, out| out.set(scrape.networks.failed_changes),
    ),
    counter("process_cpu_seconds", "CPU time of the daemon", &[], |scrape, out| {
        out.set_some(scrape.process.as_ref().map(|process| process.cpu_secs));
    }),
    gauge("process_resident_memory_bytes", "Memory of the daemon", &[], |scrape, out| {
        out.set_some(scrape.process.as_ref().map(|process| process.memory_bytes));
    }),
    gauge("process_threads", "Threads of the daemon", &[], |scrape, out| {
        out.set_some(scrape.process.as_ref().map(|process| process.threads));
    }),
    gauge("swarm_time_seconds", "Clock of the node, in seconds since 1970", &[], |scrape, out| {
        out.set(scrape.now);
    }),
    gauge("process_open_fds", "Open file descriptors of the daemon", &[], |scrape, out| {
        out.set_some(scrape.process.as_ref().map(|process| process.open_files));
    }),
    gauge("process_max_fds", "Maximum number of open file descriptors", &[], |scrape, out| {
        out.set_some(scrape.process.as_ref().and_then(|process| process.open_files_max));
    }),
    gauge("process_start_time_seconds", "Start time of the daemon", &[], |scrape, out| {
        out.set_some(scrape.process.as_ref().map(|process| process.started_at_secs));
    }),
    gauge(
        "swarm_dropped_series",
        "Number of time series above the limit, which are missing here",
        &[],
        |scrape, out| out.set(scrape.dropped_series.load(Ordering::Relaxed)),
    ),
];

/// Some file systems have no limit on the number of files, and report it as 0.
fn disk_with_inode_limit(scrape: &Scrape) -> Option<&rustix::fs::StatVfs> {
    scrape.disk.as_ref().filter(|disk| disk.f_files > 0)
}

/// Adds a sample for each slot, whose statistics are the sum of its containers.
fn add_per_slot<V: Value>(
    scrape: &Scrape,
    out: &mut Samples<'_>,
    value: impl Fn(&ContainerStatistics) -> V,
) {
    for sum in &scrape.containers {
        out.add([&sum.service, &sum.slot.to_string()], value(sum));
    }
}
