//! Properties of a task inside its container.
//!
//! `sh(id, script)` makes a task in slot 4 of the service `web`, on the node `m1`. `run` returns
//! the final status and the logs of a task, and `output` the text of one that must succeed.

use std::os::unix::fs::MetadataExt as _;

use test_machine::cgroup::{Controller, has_controllers};
use test_machine::skip;
use types::TaskState;
use types::container_spec::{BindOptions, Device, Mount, MountKind, SeccompMode, Ulimit};
use types::id::short_id;
use types::network::{NetworkAttachmentSpec, NetworkTarget};
use types::resources::{BlockIoKind, BlockIoLimit, GenericResources};
use types::stack::ComposeOptions;

use crate::machine::{Machine, bind, output, run, sh, with_spec};

/// The major number of loop devices.
const LOOP_MAJOR: u32 = 7;

#[tokio::test]
async fn environment_user_and_directory_match_the_spec() {
    let Some(machine) = Machine::new() else { return };
    let task = with_spec(
        sh(1, "echo $FROM_IMAGE $GREETING $NAME; hostname; id -u; id -G; pwd; echo $PATH"),
        |spec| {
            let container = &mut spec.container;
            container.env = vec![
                "GREETING=hello".to_owned(),
                "NAME={{.Service.Name}}/{{.Task.Slot}}@{{.Node.Hostname}}".to_owned(),
            ];
            container.hostname = "web{{.Task.Slot}}".to_owned();
            container.user = "web".to_owned();
            container.groups = vec!["www".to_owned()];
            container.dir = "/srv/app".into();
        },
    );
    // The test image sets `FROM_IMAGE=1`. Its user `web` is 1000:1001, and its group `www` is 33.
    let expected = "1 hello web/4@m1\nweb4\n1000\n1001 33\n/srv/app\n\
                    /usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
    assert_eq!(output(&machine, task).await, expected);
}

#[tokio::test]
async fn hostname_defaults_to_container_id() {
    let Some(machine) = Machine::new() else { return };
    let task = sh(1, "hostname; echo $HOSTNAME");
    let short = short_id(&swarm_containers::container_id(task.id)).to_owned();
    assert_eq!(output(&machine, task).await, format!("{short}\n{short}"));
}

#[tokio::test]
async fn container_has_the_marks_of_docker() {
    let Some(machine) = Machine::new() else { return };
    // Programs detect Docker by these files, and read the container ID from the source of a mount.
    let script = "grep /etc/hostname /proc/self/mountinfo
        [ -f /.dockerenv -a -L /etc/mtab ] && echo marked";
    let task = sh(1, script);
    let path = format!("/containers/{}/hostname", swarm_containers::container_id(task.id));
    let found = output(&machine, task).await;
    assert!(found.contains(&path) && found.ends_with("marked"), "{found}");
}

#[tokio::test]
async fn mounts_are_available_in_container() {
    let Some(machine) = Machine::new() else { return };
    let shared = machine.dir.path().join("shared");
    std::fs::create_dir(&shared).unwrap();
    std::fs::write(shared.join("in"), "from the machine\n").unwrap();
    let script = "cat /data/in; echo hi > /data/out; touch /fixed/x 2>/dev/null || echo refused
        touch /x 2>/dev/null || echo read-only; echo y > /scratch/y; cat /scratch/y
        stat -f -c %T /scratch; stat -c %a /scratch";
    let task = with_spec(sh(1, script), |spec| {
        spec.container.read_only = true;
        spec.container.mounts = vec![
            bind(&shared, "/data"),
            Mount { read_only: true, ..bind(&shared, "/fixed") },
            Mount {
                kind: MountKind::Tmpfs,
                target: "/scratch".into(),
                tmpfs_size_bytes: 1 << 20,
                tmpfs_mode: 0o750,
                ..Mount::default()
            },
        ];
    });
    let expected = "from the machine\nrefused\nread-only\ny\ntmpfs\n750";
    assert_eq!(output(&machine, task).await, expected);
    assert_eq!(std::fs::read_to_string(shared.join("out")).unwrap(), "hi\n");
}

#[tokio::test]
async fn network_mode_is_none_or_host() {
    let Some(machine) = Machine::new() else { return };
    let host_namespace = std::fs::read_link("/proc/self/ns/net").unwrap();
    let script = "ls -l /proc/self/ns/net | grep -o 'net:.*'; ls /sys/class/net";
    let host = with_spec(sh(1, script), |spec| {
        let target = NetworkTarget::Host;
        spec.networks = vec![NetworkAttachmentSpec { target, ..NetworkAttachmentSpec::default() }];
    });
    let seen = output(&machine, host).await;
    assert_eq!(seen.lines().next(), host_namespace.to_str());
    // By default, a test task is on the network `none`.
    let seen = output(&machine, sh(2, script)).await;
    assert_ne!(seen.lines().next(), host_namespace.to_str());
    assert_eq!(seen.lines().skip(1).collect::<Vec<_>>(), ["lo"]);
}

#[tokio::test]
async fn capabilities_privileges_and_ulimits_match_the_spec() {
    let Some(machine) = Machine::new() else { return };
    let script = "grep -E 'CapEff|NoNewPrivs' /proc/self/status; ulimit -n; ulimit -Hn";
    let task = with_spec(sh(1, script), |spec| {
        spec.container.capability_drop = ["ALL".into()].into();
        spec.container.capability_add = ["CAP_CHOWN".into()].into();
        spec.container.privileges.no_new_privileges = true;
        spec.container.ulimits = vec![Ulimit { name: "nofile".into(), soft: 64, hard: 128 }];
    });
    // `CAP_CHOWN` is bit 0 of the capability mask.
    assert_eq!(output(&machine, task).await, "CapEff:\t0000000000000001\nNoNewPrivs:\t1\n64\n128");
}

#[tokio::test]
async fn init_terminal_sysctls_and_devices_match_the_spec() {
    let Some(machine) = Machine::new() else { return };
    let checks = [
        // The init process has PID 1.
        ("echo $$", "2"),
        // As in Docker, all users may bind low ports and send pings by default.
        ("cat /proc/sys/net/ipv4/ip_unprivileged_port_start", "0"),
        ("cat /proc/sys/net/ipv4/ping_group_range", "0 2147483647"),
        ("cat /proc/sys/net/core/somaxconn", "99"),
        ("cat /proc/self/oom_score_adj", "77"),
        ("[ -t 1 ] && echo terminal", "terminal"),
        // The numbers of `/dev/null`, and 1 MiB in blocks.
        ("stat -c %t:%T /dev/extra", "1:3"),
        ("stat -f -c %b:%s /dev/shm", "256:4096"),
        ("grep Seccomp: /proc/self/status", "Seccomp: 0"),
        ("echo $DOCKER_RESOURCE_SSD", "2"),
    ];
    let task = with_spec(sh(1, &checks.map(|(command, _)| command).join("\n")), |spec| {
        let container = &mut spec.container;
        container.init = true;
        container.tty = true;
        container.oom_score_adj = 77;
        container.shm_size_bytes = 1 << 20;
        container.sysctls = [("net.core.somaxconn".into(), "99".to_owned())].into();
        container.privileges.seccomp.mode = SeccompMode::Unconfined;
        container.devices = vec![Device {
            path_on_host: "/dev/null".to_owned(),
            path_in_container: "/dev/extra".to_owned(),
            cgroup_permissions: "rw".to_owned(),
        }];
        spec.resources.reservations.generic = GenericResources([("ssd".to_owned(), 2)].into());
    });
    let expected = checks.map(|(_, printed)| printed).join(" ");
    let seen = output(&machine, task).await;
    assert_eq!(seen.split_whitespace().collect::<Vec<_>>().join(" "), expected);
}

#[tokio::test]
async fn bind_source_is_created_and_tmpfs_is_executable() {
    let Some(machine) = Machine::new() else { return };
    let source = machine.dir.path().join("new/deep");
    let script = "cp /bin/busybox /run/echo && /run/echo executed; [ -d /data ] && echo created";
    let task = with_spec(sh(1, script), |spec| {
        spec.container.mounts = vec![
            Mount {
                bind: BindOptions { create_mountpoint: true, ..BindOptions::default() },
                ..bind(&source, "/data")
            },
            Mount {
                kind: MountKind::Tmpfs,
                target: "/run".into(),
                tmpfs_exec: true,
                ..Mount::default()
            },
        ];
    });
    assert_eq!(output(&machine, task).await, "executed\ncreated");
    assert!(source.is_dir());
}

/// Installs a description in the format of the Container Device Interface (CDI), until the drop.
fn install_cdi_description(json: &str) -> tempfile::TempPath {
    std::fs::create_dir_all("/var/run/cdi").unwrap();
    // The file is renamed into place, so that a parallel test never reads half of it.
    let unfinished = tempfile::NamedTempFile::new_in("/var/run/cdi").unwrap();
    std::fs::write(unfinished.path(), json).unwrap();
    let path = unfinished.path().with_extension("json");
    unfinished.persist(&path).unwrap();
    tempfile::TempPath::try_from_path(path).unwrap()
}

#[tokio::test]
async fn cdi_devices_device_rules_input_and_io_limits_apply() {
    if !has_controllers(&[Controller::Io]) {
        return;
    }
    let Some(machine) = Machine::new() else { return };
    if !std::fs::metadata("/dev/loop0")
        .is_ok_and(|disk| rustix::fs::major(disk.rdev()) == LOOP_MAJOR)
    {
        return skip("no /dev/loop0");
    }
    let kind = format!("swarm.test/unit-{}", std::process::id());
    let description = serde_json::json!({
        "cdiVersion": "0.6.0",
        "kind": kind,
        "devices": [{
            "name": "a",
            "containerEdits": {
                "env": ["DESCRIBED=yes"],
                "deviceNodes": [{ "path": "/dev/described", "hostPath": "/dev/null" }],
            },
        }],
    });
    let _removed_on_drop = install_cdi_description(&description.to_string());
    assert!(swarm_containers::cdi::names().contains(&format!("{kind}=a")));
    let rate = 1 << 20;
    let script = format!(
        "echo $DESCRIBED; stat -c %t:%T /dev/described
        mknod /dev/disk b {LOOP_MAJOR} 0; (: < /dev/disk) && echo read
        (: >> /dev/disk) 2> /dev/null || echo protected
        case $(readlink /proc/self/fd/0) in pipe*) echo open;; esac
        cd /sys/fs/cgroup; cat blkio/blkio.throttle.read_bps_device io.max 2> /dev/null |
            grep -c '^{LOOP_MAJOR}:0 .*{rate}'"
    );
    let task = with_spec(sh(1, &script), |spec| {
        spec.container.devices =
            vec![Device { path_on_host: format!("{kind}=a"), ..Device::default() }];
        // Permits reading (r) and mknod (m) for all loop devices.
        spec.container.device_cgroup_rules = vec![format!("b {LOOP_MAJOR}:* rm").as_str().into()];
        spec.container.open_stdin = true;
        spec.resources.block_io.limits = vec![BlockIoLimit {
            path: "/dev/loop0".to_owned(),
            kind: BlockIoKind::ReadBytes,
            rate,
        }];
    });
    // The variable and the device from CDI, the disk that the rule lets it read but not write, the
    // open standard input, and one read limit for device 7:0 (/dev/loop0).
    let expected = "yes\n1:3\nread\nprotected\nopen\n1";
    assert_eq!(output(&machine, task).await, expected);
}

#[tokio::test]
async fn invalid_devices_are_rejected() {
    let Some(machine) = Machine::new() else { return };
    for (number, path, expected_error) in [
        (1, "/dev/nonexistent", "device /dev/nonexistent: No such file"),
        (2, "/bin/busybox", "device /bin/busybox: it is not a device"),
        (3, "example.com/gpu=0", "describes this CDI device"),
    ] {
        let task = with_spec(sh(number, "true"), |spec| {
            spec.container.devices =
                vec![Device { path_on_host: path.to_owned(), ..Device::default() }];
        });
        let (status, _) = run(&machine, task).await;
        assert_eq!(status.state, TaskState::Rejected, "{status:?}");
        assert!(status.err.contains(expected_error), "{}", status.err);
    }
}

#[tokio::test]
async fn memory_is_limited() {
    if !has_controllers(&[Controller::Memory]) {
        return;
    }
    let Some(machine) = Machine::new() else { return };
    let task = with_spec(sh(1, "exec tail /dev/zero"), |spec| {
        spec.resources.limits.memory_bytes = 16 << 20;
    });
    let (status, _) = run(&machine, task).await;
    assert_eq!(status.state, TaskState::Failed);
    assert_eq!(status.err, "task: non-zero exit (137): out of memory");
    let container = status.container_status.unwrap();
    assert_eq!((container.exit_code, container.oom_killed), (Some(137), true));
}

#[tokio::test]
async fn processes_are_limited() {
    if !has_controllers(&[Controller::Pids]) {
        return;
    }
    let Some(machine) = Machine::new() else { return };
    let script = "for i in $(seq 20); do sleep 1000 & done; echo all";
    let task = with_spec(sh(1, script), |spec| spec.resources.limits.pids = 8);
    let (status, lines) = run(&machine, task).await;
    assert_eq!(status.state, TaskState::Failed, "{lines:?}");
    let unlimited = sh(2, &format!("{script}; kill %1"));
    assert_eq!(output(&machine, unlimited).await, "all");
}

#[tokio::test]
async fn options_of_compose_lift_only_their_own_restriction() {
    let Some(machine) = Machine::new() else { return };
    let script = "echo $(grep -c ' /sys sysfs rw' /proc/mounts) $(($$ != 1))";
    for (number, privileged, host_pid, expected) in
        [(1, true, false, "1 0"), (2, false, true, "0 1")]
    {
        let task = with_spec(sh(number, script), |spec| {
            spec.compose = Some(ComposeOptions { privileged, host_pid, ..Default::default() });
        });
        assert_eq!(output(&machine, task).await.trim(), expected);
    }
}
