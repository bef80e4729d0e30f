//! Resource limits of containers, with the host's cgroup version.

use runtime::spec::{CpuQuota, Resources};
use runtime::{RuntimeSpec, Step};
use rustix::process::Resource;
use rustix::thread::CapabilitySet;
use test_machine::cgroup::{Controller, has_controllers};
use test_machine::with_timeout;

use crate::harness::{Host, has_cgroup_v1};

/// A limit for the memory in MiB, which swap cannot extend.
pub(crate) fn memory_limit(mib: u64) -> Resources {
    let memory_bytes = Some(mib << 20);
    Resources { memory_bytes, memory_and_swap_bytes: memory_bytes, ..Resources::default() }
}

#[tokio::test]
async fn killed_child_is_reported_as_out_of_memory() {
    if !has_controllers(&[Controller::Memory]) {
        return;
    }
    let Some(host) = Host::new() else { return };
    let limited = |script: &str| RuntimeSpec { resources: memory_limit(16), ..host.sh(script) };
    // The input has no line break, so `grep` must keep it in memory.
    let script = "dd if=/dev/zero bs=1M count=64 2>/dev/null | tr '\\0' x | grep -c y";
    let run = host.run(&limited(script)).await;
    assert!(run.status.oom_killed, "{run:?}");
    let run = host.run(&limited("echo fine")).await;
    assert_eq!((run.status.code, run.status.oom_killed), (0, false));
}

#[tokio::test]
async fn memory_limit_applies_to_the_init_process() {
    if !has_controllers(&[Controller::Memory]) {
        return;
    }
    let Some(host) = Host::new() else { return };
    // Doubles a shell variable until the memory is exhausted.
    let script = "x=0123456789; while :; do x=$x$x; done";
    let run = host.run(&RuntimeSpec { resources: memory_limit(12), ..host.sh(script) }).await;
    assert_eq!(run.status.code, 128 + libc::SIGKILL, "{run:?}");
    assert_eq!(run.status.signal, Some(libc::SIGKILL));
    assert!(run.status.oom_killed);
}

#[tokio::test]
async fn pids_limit_is_enforced() {
    if !has_controllers(&[Controller::Pids]) {
        return;
    }
    let Some(host) = Host::new() else { return };
    let resources = Resources { pids_max: Some(5), ..Resources::default() };
    let script = "i=0; while [ $i -lt 20 ]; do sleep 30 & i=$((i+1)); done; echo unreached";
    let run = host.run(&RuntimeSpec { resources, ..host.sh(script) }).await;
    assert!(
        run.stderr.contains("can't fork") || run.stderr.contains("Resource temporarily"),
        "{run:?}"
    );
    assert!(!run.stdout.contains("unreached"), "{run:?}");
}

#[tokio::test]
async fn container_reads_its_own_limits_but_cannot_change_them() {
    if !has_controllers(&[Controller::Cpu, Controller::Memory, Controller::Pids]) {
        return;
    }
    let Some(host) = Host::new() else { return };
    let resources = Resources {
        cpu: Some(CpuQuota::from_nano_cpus(500_000_000)),
        cpu_shares: Some(512),
        memory_bytes: Some(64 << 20),
        pids_max: Some(50),
        ..Resources::default()
    };
    let (script, expected_cpu) = if has_cgroup_v1() {
        let script = "cd /sys/fs/cgroup; cat cpu/cpu.cfs_quota_us cpu/cpu.cfs_period_us cpu/cpu.shares \
                      memory/memory.limit_in_bytes pids/pids.max; \
                      echo 1 > pids/pids.max";
        (script, "50000\n100000\n512")
    } else {
        let script = "cd /sys/fs/cgroup; cat cpu.max cpu.weight memory.max pids.max; \
                      echo 1 > pids.max";
        // 512 CPU shares correspond to a version 2 weight of 59.
        (script, "50000 100000\n59")
    };
    let run = host.run(&RuntimeSpec { resources, ..host.sh(script) }).await;
    let expected = format!("{expected_cpu}\n{}\n50\n", 64 << 20);
    assert_eq!(run.stdout, expected, "{run:?}");
    assert!(run.stderr.contains("Read-only file system"), "{run:?}");
}

#[tokio::test]
async fn invalid_limit_leaves_no_cgroup_or_state() {
    let Some(host) = Host::new() else { return };
    let resources = Resources { memory_bytes: Some(1), ..Resources::default() };
    let spec = RuntimeSpec { resources, ..host.sh("true") };
    let error = with_timeout(host.runtime.create("c", &spec)).await.unwrap_err();
    assert_eq!(error.fault().map(|fault| fault.step), Some(Step::Cgroup), "{error}");
    assert!(host.cgroups("c").is_empty());
    assert!(!host.options.state_dir.join("c").exists());
}

#[tokio::test]
async fn oom_score_and_shm_size_are_set() {
    let Some(host) = Host::new() else { return };
    let spec = RuntimeSpec {
        oom_score_adj: 321,
        shm_size_bytes: 1 << 20,
        ..host.sh("cat /proc/self/oom_score_adj
            dd if=/dev/zero of=/dev/shm/x bs=1k count=2000 2>/dev/null; stat -c %s /dev/shm/x")
    };
    assert_eq!(host.run(&spec).await.stdout, "321\n1048576\n");
}

/// The default limits stop a fork bomb but no normal program.
#[tokio::test]
async fn container_without_limits_has_defaults() {
    if !has_controllers(&[Controller::Pids]) {
        return;
    }
    let Some(host) = Host::new() else { return };
    let script = "ulimit -n; ulimit -Hn; ulimit -u
        df -k /dev/shm | tail -n 1 | tr -s ' ' | sed 's/[^ ]* //; s/ .*//' # keeps the size";
    let run = host.run(&host.sh(script)).await;
    // Without permission to raise limits, the container has those of this process.
    let can_raise = rustix::thread::capabilities(None)
        .is_ok_and(|sets| sets.effective.contains(CapabilitySet::SYS_RESOURCE));
    let inherited = |resource| rustix::process::getrlimit(resource).maximum.filter(|_| !can_raise);
    let files_hard = inherited(Resource::Nofile).unwrap_or(1 << 20);
    let files_soft = files_hard.min(65_536);
    let processes =
        inherited(Resource::Nproc).map_or("unlimited".to_owned(), |limit| limit.to_string());
    let shm_kib = 64 << 10;
    let expected = format!("{files_soft}\n{files_hard}\n{processes}\n{shm_kib}\n");
    assert_eq!(run.stdout, expected, "{run:?}");
    let script = "cat /sys/fs/cgroup/pids/pids.max || cat /sys/fs/cgroup/pids.max";
    let run = host.run(&host.sh(script)).await;
    let limit: u64 = run.stdout.trim().parse().expect("a number");
    assert!((1000..=16_384).contains(&limit), "small hosts lower the default of 16,384: {limit}");
}

/// All containers together get at least half of the memory, but leave 128 MiB and some processes.
#[tokio::test]
async fn containers_leave_resources_for_the_host() {
    if !has_controllers(&[Controller::Memory, Controller::Pids]) {
        return;
    }
    let Some(host) = Host::new() else { return };
    let container = host.start("c", &host.sh("sleep 100")).await;
    let parents = host.parent_cgroups();
    let read = |file: &str| -> Option<u64> {
        let mut files = parents.iter().map(|dir| dir.join(file));
        let text = files.find_map(|path| std::fs::read_to_string(path).ok())?;
        text.trim().parse().ok()
    };
    let meminfo = std::fs::read_to_string("/proc/meminfo").unwrap();
    let total_kib = meminfo.split_ascii_whitespace().nth(1).expect("MemTotal");
    let total_bytes = total_kib.parse::<u64>().unwrap() * 1024;
    let memory_max = read("memory.limit_in_bytes").or_else(|| read("memory.max"));
    let permitted = total_bytes / 2..=total_bytes - (128 << 20);
    assert!(permitted.contains(&memory_max.unwrap()), "{memory_max:?} of {total_bytes}");
    let pids = read("pids.max").unwrap();
    let threads_max = std::fs::read_to_string("/proc/sys/kernel/threads-max").unwrap();
    assert!(pids < threads_max.trim().parse().unwrap(), "{pids} of {threads_max}");
    with_timeout(container.remove()).await.unwrap();
}

/// With cgroup version 1, Java before 25 ignores all limits unless the container has each hierarchy
/// that the script lists. With version 2, it only needs the mount on `/sys/fs/cgroup`.
#[tokio::test]
async fn cgroups_are_mounted_as_java_expects() {
    let Some(host) = Host::new() else { return };
    if !has_cgroup_v1() {
        let script = "grep -c ' / /sys/fs/cgroup .* - cgroup2 ' /proc/self/mountinfo";
        assert_eq!(host.run(&host.sh(script)).await.stdout, "1\n");
        return;
    }
    let script = "for name in memory cpu cpuacct cpuset pids blkio; do
            grep -q \" /sys/fs/cgroup/[a-z,]*$name[a-z,]* .* - cgroup \" /proc/self/mountinfo ||
                echo no $name; done; cat /sys/fs/cgroup/cpuset/cpuset.cpus";
    let run = host.run(&host.sh(script)).await;
    let host_cpus = std::fs::read_to_string("/sys/fs/cgroup/cpuset/cpuset.cpus").unwrap();
    assert_eq!(run.stdout, host_cpus, "{run:?}");
}
