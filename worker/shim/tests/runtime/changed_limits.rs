//! Limits that change while a container runs, and those that a node does not support, which
//! `try_limits` finds with a temporary cgroup.

use std::os::unix::fs::MetadataExt as _;

use runtime::spec::{CpuQuota, IoKind, IoLimit, Resources};
use runtime::{RuntimeSpec, Unsupported};
use test_machine::cgroup::{Controller, has_controllers};
use test_machine::{skip, with_timeout};

use crate::harness::{Host, has_cgroup_v1};

/// The ID of the container in each test.
const ID: &str = "c";

/// Reads a control file of the container, given by its names in cgroup version 1 and version 2.
fn read_cgroup_file(host: &Host, [v1, v2]: [&str; 2]) -> String {
    let name = if has_cgroup_v1() { v1 } else { v2 };
    let mut files = host.cgroups(ID).into_iter().map(|dir| dir.join(name));
    let text = files.find_map(|file| std::fs::read_to_string(file).ok());
    text.expect(name).trim().to_owned()
}

fn reserving(bytes: u64) -> Resources {
    Resources { memory_reservation_bytes: Some(bytes), ..Resources::default() }
}

#[tokio::test]
async fn update_removes_limits() {
    if !has_controllers(&[Controller::Cpu, Controller::Io, Controller::Memory, Controller::Pids]) {
        return;
    }
    const FILES: [[&str; 2]; 6] = [
        ["cpu.cfs_quota_us", "cpu.max"],
        ["cpu.shares", "cpu.weight"],
        ["pids.max", "pids.max"],
        ["memory.limit_in_bytes", "memory.max"],
        ["memory.soft_limit_in_bytes", "memory.low"],
        ["blkio.throttle.read_bps_device", "io.max"],
    ];
    let Some(host) = Host::new() else { return };
    // An I/O limit needs a block device.
    let Ok(disk) = std::fs::metadata("/dev/loop0") else { return skip("no loop device") };
    let container = host.start(ID, &host.command(&["sleep", "1000"])).await;
    let defaults = FILES.map(|file| read_cgroup_file(&host, file));
    let limits = Resources {
        cpu: Some(CpuQuota::from_nano_cpus(500_000_000)),
        cpu_shares: Some(512),
        pids_max: Some(20),
        memory_bytes: Some(64 << 20),
        io_limits: vec![IoLimit {
            major: rustix::fs::major(disk.rdev()),
            minor: rustix::fs::minor(disk.rdev()),
            kind: IoKind::ReadBytes,
            rate: 1 << 20,
        }],
        ..reserving(20 << 20)
    };
    with_timeout(container.update(limits)).await.unwrap();
    for (file, default) in FILES.into_iter().zip(&defaults) {
        // Recent kernels ignore the soft limit of version 1.
        let is_optional = has_cgroup_v1() && file[0].contains("soft_limit");
        assert!(read_cgroup_file(&host, file) != *default || is_optional, "{file:?}");
    }
    with_timeout(container.update(Resources::default())).await.unwrap();
    assert_eq!(FILES.map(|file| read_cgroup_file(&host, file)), defaults);
}

/// No container has started with a cpuset, so the update must enable that controller itself.
#[tokio::test]
async fn update_adds_and_removes_a_cpuset() {
    if !has_controllers(&[Controller::Cpuset]) {
        return;
    }
    let Some(host) = Host::new() else { return };
    let container = host.start(ID, &host.command(&["sleep", "1000"])).await;
    let first_cpu = Resources { cpuset_cpus: "0".to_owned(), ..Resources::default() };
    with_timeout(container.update(first_cpu)).await.unwrap();
    assert_eq!(read_cgroup_file(&host, ["cpuset.cpus", "cpuset.cpus"]), "0");
    with_timeout(container.update(Resources::default())).await.unwrap();
    let online_cpus = std::fs::read_to_string("/sys/devices/system/cpu/online").unwrap();
    let usable_cpus = read_cgroup_file(&host, ["cpuset.cpus", "cpuset.cpus.effective"]);
    assert_eq!(usable_cpus, online_cpus.trim());
}

#[tokio::test]
async fn memory_is_reserved() {
    if !has_controllers(&[Controller::Memory]) {
        return;
    }
    let Some(host) = Host::new() else { return };
    let bytes = 20 << 20;
    let spec = RuntimeSpec { resources: reserving(bytes), ..host.command(&["sleep", "1000"]) };
    let _container = host.start(ID, &spec).await;
    let reserved = read_cgroup_file(&host, ["memory.soft_limit_in_bytes", "memory.low"]);
    let unsupported = host.runtime.try_limits(ID, &spec).unwrap();
    let is_reported = unsupported.contains(&Unsupported::Reservation);
    // The reservation either applies or is reported as unsupported, which only version 1 may do.
    assert_ne!(reserved == bytes.to_string(), is_reported);
    assert!(has_cgroup_v1() || !is_reported);
}

#[tokio::test]
async fn unsupported_limits_do_not_prevent_the_start() {
    if !has_controllers(&[Controller::Memory]) {
        return;
    }
    let Some(host) = Host::new() else { return };
    let spec = RuntimeSpec {
        resources: Resources {
            memory_bytes: Some(64 << 20),
            memory_and_swap_bytes: Some(64 << 20),
            memory_swappiness: Some(0),
            io_weight: Some(500),
            ..Resources::default()
        },
        ..host.sh("echo started")
    };
    assert_eq!(host.run(&spec).await.stdout, "started\n");
    let unsupported = host.runtime.try_limits(ID, &spec).unwrap();
    assert_eq!(unsupported.contains(&Unsupported::Swappiness), !has_cgroup_v1(), "only v1 has it");
}

#[tokio::test]
async fn absent_processors_are_detected_before_the_start() {
    if !has_controllers(&[Controller::Cpuset]) {
        return;
    }
    let Some(host) = Host::new() else { return };
    let mut spec = host.sh("true");
    spec.resources.cpuset_cpus = "0".to_owned();
    assert!(host.runtime.try_limits(ID, &spec).unwrap().is_empty());
    spec.resources.cpuset_cpus = "0,9999".to_owned();
    let refused = host.runtime.try_limits(ID, &spec).unwrap_err();
    let reason = refused.fault().unwrap().to_string();
    // The message ends with the list of processors, such as `0` or `0-3`.
    assert!(reason.contains("is not available: this node has 0"), "{reason}");
}
