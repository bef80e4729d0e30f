//! Containers planned from specs and images.

use std::sync::Arc;

use runtime::spec::{MountSource, Propagation, Relabel, RuntimeMount};
use rustix::process::Signal as OsSignal;
use types::container_spec::{self, MountKind};
use types::network::NetworkAttachmentSpec;
use types::resources::Limits;
use types::{NodeId, Platform, ServiceId, TaskSpec};

use super::mounts::check_sources;
use super::*;

/// A task in slot 4 of the service `web`. The IDs of the task, its service and its node all differ.
pub(crate) fn task() -> Task {
    Task {
        service_id: ServiceId::from_number(2),
        slot: 4,
        node_id: Some(NodeId::from_number(3)),
        ..types::testing::task(1)
    }
}

fn texts(items: &[&str]) -> Vec<String> {
    items.iter().map(|text| (*text).to_owned()).collect()
}

fn image() -> ImageConfig {
    ImageConfig { cmd: texts(&["serve"]), ..ImageConfig::default() }
}

/// The plan of a task whose spec was modified by `change`.
fn planned(image: &ImageConfig, change: impl FnOnce(&mut TaskSpec)) -> Result<Plan, String> {
    let mut task = task();
    change(Arc::make_mut(&mut task.spec));
    let platform = Platform::new("linux", "x86_64");
    let node = TaskNode { hostname: "m1", platform: &platform };
    plan(&task, node, image, vec!["/layer".into()]).map_err(|error| error.to_string())
}

#[test]
fn command_and_arguments_override_the_image() {
    // Entrypoint and command of the image, command and arguments of the spec, and the expected
    // command line (`None` for an error).
    type Words = &'static [&'static str];
    type Case = (Words, Words, Words, Words, Option<Words>);
    let cases: [Case; 14] = [
        // Without settings in the spec, the image provides both parts.
        (&["/e"], &["c"], &[], &[], Some(&["/e", "c"])),
        (&["/e"], &[], &[], &[], Some(&["/e"])),
        (&[], &["c", "d"], &[], &[], Some(&["c", "d"])),
        // Arguments of the spec replace only the command of the image.
        (&["/e"], &["c"], &[], &["a"], Some(&["/e", "a"])),
        (&[], &["c"], &[], &["a"], Some(&["a"])),
        // A command of the spec replaces both parts.
        (&["/e"], &["c"], &["x"], &[], Some(&["x"])),
        (&["/e"], &["c"], &["x", "y"], &["a"], Some(&["x", "y", "a"])),
        (&[], &[], &["x"], &["a"], Some(&["x", "a"])),
        // An entrypoint of one empty text means none. This also holds for the spec's command.
        (&[""], &["c"], &[], &[], Some(&["c"])),
        (&[], &[], &[], &["a"], Some(&["a"])),
        (&[], &[], &[], &[], None),
        (&[], &[], &[], &[""], Some(&[""])),
        (&["/e"], &["c"], &[""], &[], None),
        (&["/e"], &["c"], &[""], &["a"], Some(&["a"])),
    ];
    for (entrypoint, cmd, command, args, expected) in cases {
        let image = ImageConfig {
            entrypoint: texts(entrypoint),
            cmd: texts(cmd),
            ..ImageConfig::default()
        };
        let plan = planned(&image, |spec| {
            spec.container.command = texts(command);
            spec.container.args = texts(args);
        });
        let expected = expected.map(texts).ok_or("no command specified".to_owned());
        let case = (entrypoint, cmd, command, args);
        assert_eq!(plan.map(|plan| plan.spec.args), expected, "{case:?}");
    }
}

#[test]
fn environment_of_spec_overrides_image() {
    for (from_image, from_spec, expected) in [
        (&["A=1", "B=2"][..], &[][..], Ok(&["A=1", "B=2"][..])),
        (&["A=1", "B=2"], &["B=3", "C=4"], Ok(&["A=1", "B=3", "C=4"])),
        // A name without a value stays in the list, so that the runtime removes the variable.
        (&["A=1", "B=2"], &["A"], Ok(&["A", "B=2"])),
        // Of two variables with the same name, the last counts, so only that one is replaced.
        (&["A=1", "A=2"], &["A=3"], Ok(&["A=1", "A=3"])),
        (&["AB=1"], &["A=2"], Ok(&["AB=1", "A=2"])),
        (&[], &["A=1", "A=2"], Ok(&["A=2"])),
        (&[], &["A=x=y", "B="], Ok(&["A=x=y", "B="])),
        (&[], &["N={{.Service.Name}}.{{.Task.Slot}}"], Ok(&["N=web.4"])),
        // Only values of the spec contain placeholders.
        (
            &["I={{.Task.Slot}}"],
            &["{{.Task.Slot}}=1"],
            Ok(&["I={{.Task.Slot}}", "{{.Task.Slot}}=1"]),
        ),
        (&[], &["A={{.Foo}}"], Err("expanding env failed: unknown placeholder {{.Foo}}")),
        (
            &[],
            &["=x"],
            Err("Env: \"=x\" is not a valid environment variable: it must be \
                 NAME=value, or NAME to remove a variable of the image"),
        ),
        (&[], &["A=\0"], Err("Env: must not contain a NUL character")),
    ] {
        let image = ImageConfig { env: texts(from_image), ..image() };
        let plan = planned(&image, |spec| spec.container.env = texts(from_spec));
        let expected = expected.map(texts).map_err(str::to_owned);
        assert_eq!(plan.map(|plan| plan.spec.env), expected, "{from_image:?} {from_spec:?}");
    }
}

#[test]
fn spec_overrides_the_settings_of_the_image() {
    let image = ImageConfig {
        user: "www".to_owned(),
        working_dir: "/srv".to_owned(),
        stop_signal: "SIGQUIT".to_owned(),
        ..image()
    };
    let plan = planned(&image, |_| {}).unwrap();
    assert_eq!(plan.spec.layers, [PathBuf::from("/layer")]);
    assert_eq!((plan.spec.user.as_str(), plan.spec.cwd.as_str()), ("www", "/srv"));
    assert_eq!(plan.stop_signal, OsSignal::QUIT.as_raw());
    let plan = planned(&image, |spec| {
        spec.container.user = "7:8".to_owned();
        spec.container.groups = texts(&["9", "adm"]);
        spec.container.dir = "/tmp".into();
        spec.container.stop_signal = "USR1".into();
        spec.container.hostname = "h{{.Task.Slot}}".to_owned();
        spec.container.read_only = true;
        spec.container.privileges.no_new_privileges = true;
        spec.container.capability_add = ["CAP_NET_ADMIN".into()].into();
        spec.container.capability_drop = ["ALL".into()].into();
    })
    .unwrap();
    assert_eq!((plan.spec.user.as_str(), plan.spec.cwd.as_str()), ("7:8", "/tmp"));
    assert_eq!(plan.spec.additional_groups, ["9", "adm"]);
    assert_eq!(plan.stop_signal, OsSignal::USR1.as_raw());
    assert_eq!(plan.spec.hostname, "h4");
    assert!(plan.spec.readonly_rootfs);
    assert!(plan.spec.no_new_privileges);
    assert_eq!(plan.spec.capabilities.add, ["CAP_NET_ADMIN"]);
    assert_eq!(plan.spec.capabilities.drop, ["ALL"]);
}

#[test]
fn defaults_apply_without_settings() {
    let plan = planned(&image(), |_| {}).unwrap();
    let default = RuntimeSpec {
        layers: vec!["/layer".into()],
        args: texts(&["serve"]),
        docker_id: crate::container_id(task().id),
        sysctls: [
            ("net.ipv4.ip_unprivileged_port_start", "0"),
            ("net.ipv4.ping_group_range", "0 2147483647"),
        ]
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .into(),
        ..RuntimeSpec::default()
    };
    assert_eq!(plan.spec, default);
    assert_eq!(plan.stop_signal, OsSignal::TERM.as_raw());
    // The default also replaces an invalid signal of the image.
    let image = ImageConfig { stop_signal: "NONSENSE".to_owned(), ..image() };
    assert_eq!(planned(&image, |_| {}).unwrap().stop_signal, OsSignal::TERM.as_raw());
}

#[test]
fn limits_are_converted_to_cgroup_resources() {
    let plan = planned(&image(), |spec| {
        spec.resources.limits = Limits { nano_cpus: 500_000_000, memory_bytes: 64 << 20, pids: 32 };
        // Reservations only affect the scheduler.
        spec.resources.reservations.memory_bytes = 128 << 20;
    });
    let expected = Resources {
        cpu: Some(CpuQuota { quota_us: 50_000, period_us: 100_000 }),
        memory_bytes: Some(64 << 20),
        pids_max: Some(32),
        ..Resources::default()
    };
    assert_eq!(plan.unwrap().spec.resources, expected);
}

#[test]
fn network_mode_is_none_or_host() {
    // Unless it is on the host network, a container has its own namespace, even an empty one.
    for (targets, expected) in [
        (&[][..], Ok(Namespace::Own)),
        (&["none"], Ok(Namespace::Own)),
        (&["host"], Ok(Namespace::Host)),
        (&["host", "host"], Ok(Namespace::Host)),
        (&["none", "host"], Err("network \"host\" cannot be combined with other networks")),
        (&["back"], Err("network back not found")),
    ] {
        let plan = planned(&image(), |spec| {
            let attachment = |target: &&str| NetworkAttachmentSpec {
                target: (*target).into(),
                ..NetworkAttachmentSpec::default()
            };
            spec.networks = targets.iter().map(attachment).collect();
        });
        let expected = expected.map_err(str::to_owned);
        assert_eq!(plan.map(|plan| plan.spec.network), expected, "{targets:?}");
    }
}

fn mount(kind: MountKind, source: &str, target: &str) -> container_spec::Mount {
    container_spec::Mount {
        kind,
        source: source.to_owned(),
        target: target.into(),
        ..container_spec::Mount::default()
    }
}

/// The source that is planned for a bind mount with default options.
fn default_bind(path: PathBuf) -> MountSource {
    MountSource::Bind {
        path,
        propagation: Propagation::Private,
        recursive: true,
        writable_below: false,
        relabel: Relabel::None,
    }
}

#[test]
fn mounts_are_planned_in_order() {
    let plan = planned(&image(), |spec| {
        spec.container.mounts = vec![
            mount(MountKind::Bind, "/srv/{{.Task.Slot}}", "/data"),
            container_spec::Mount {
                read_only: true,
                tmpfs_size_bytes: 4096,
                tmpfs_mode: 0o700,
                ..mount(MountKind::Tmpfs, "", "/run/{{.Service.Name}}")
            },
            mount(MountKind::Tmpfs, "", "/tmp"),
        ];
    });
    let expected = [
        RuntimeMount {
            target: "/data".to_owned(),
            source: default_bind("/srv/4".into()),
            readonly: false,
        },
        RuntimeMount {
            target: "/run/web".to_owned(),
            source: MountSource::Tmpfs { size_bytes: Some(4096), mode: Some(0o700) },
            readonly: true,
        },
        RuntimeMount {
            target: "/tmp".to_owned(),
            source: MountSource::Tmpfs { size_bytes: None, mode: None },
            readonly: false,
        },
    ];
    assert_eq!(plan.unwrap().spec.mounts, expected);
}

#[test]
fn invalid_specs_are_rejected_with_reason() {
    use MountKind::{Bind, Tmpfs};
    type Change = fn(&mut TaskSpec);
    let cases: [(Change, &str); 10] = [
        (
            |spec| spec.container.mounts = vec![mount(Bind, "", "/a")],
            "invalid mount config for type \"bind\": a bind mount requires a source path on the node",
        ),
        (
            |spec| spec.container.mounts = vec![mount(Bind, "a", "/a")],
            "invalid mount config for type \"bind\": \"a\" must be an absolute path",
        ),
        (
            |spec| spec.container.mounts = vec![mount(Tmpfs, "", "{{.Service.Name}}")],
            "invalid mount config for type \"tmpfs\": \"web\" must be an absolute path",
        ),
        (
            |spec| {
                spec.container.mounts = vec![mount(Tmpfs, "", "/a"), mount(Bind, "/b", "/a/")];
            },
            "duplicate mount point: /a/",
        ),
        (
            |spec| spec.container.mounts = vec![mount(Bind, "/{{.Nope}}", "/a")],
            "expanding mounts failed: unknown placeholder {{.Nope}}",
        ),
        (
            |spec| spec.container.hostname = "{{.Task".to_owned(),
            "expanding hostname failed: template: \"{{\" is not closed by \"}}\" (at character 1)",
        ),
        (
            |spec| spec.container.dir = "srv".into(),
            "Dir: the working directory \"srv\" is invalid: it must be an absolute \
             path",
        ),
        (
            |spec| spec.container.capability_add = ["CAP_FLY".into()].into(),
            "Capability: \"CAP_FLY\" is not a valid capability: use a name such as \
             CAP_NET_ADMIN, or ALL",
        ),
        (
            |spec| spec.container.sysctls = [("vm.swappiness".into(), "1".to_owned())].into(),
            "Sysctls[\"vm.swappiness\"]: is not limited to the container: use net.*, \
             fs.mqueue.*, or kernel.* for IPC",
        ),
        (
            |spec| spec.container.stop_signal = "SIGNOPE".into(),
            "StopSignal: \"SIGNOPE\" is not a valid signal: use a name such as SIGTERM, or a \
             number from 1 to 64",
        ),
    ];
    for (change, expected) in cases {
        assert_eq!(planned(&image(), change), Err(expected.to_owned()));
    }
}

#[test]
fn bind_sources_must_exist() {
    let dir = tempfile::tempdir().unwrap();
    let bind_mount = |path: PathBuf| RuntimeMount {
        target: "/a".to_owned(),
        source: default_bind(path),
        readonly: false,
    };
    assert_eq!(check_sources(&[bind_mount(dir.path().to_owned())]), Ok(()));
    let error = check_sources(&[bind_mount("/nonexistent/a".into())]).unwrap_err();
    assert_eq!(
        error.to_string(),
        "invalid mount config for type \"bind\": bind source path does not exist: /nonexistent/a"
    );
}

#[test]
fn labels_identify_service_and_task() {
    let plan = planned(&image(), |spec| {
        let labels = [("tier", "back"), ("com.docker.swarm.service.name", "forged")];
        spec.container.labels =
            labels.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    });
    let labels = plan.unwrap().labels;
    let Task { id, service_id, node_id, .. } = task();
    for (name, value) in [
        ("tier", "back".to_owned()),
        ("com.docker.swarm.task", String::new()),
        ("com.docker.swarm.task.id", id.to_string()),
        ("com.docker.swarm.task.name", format!("web.4.{id}")),
        ("com.docker.swarm.node.id", node_id.unwrap().to_string()),
        ("com.docker.swarm.service.id", service_id.to_string()),
        ("com.docker.swarm.service.name", "web".to_owned()),
    ] {
        assert_eq!(labels.get(name), Some(&value), "{name}");
    }
}

#[test]
fn volumes_of_spec_replace_those_of_image() {
    let image = ImageConfig { volumes: texts(&["/data/", "cache", "/tmp"]), ..image() };
    let plan = planned(&image, |spec| {
        spec.container.mounts = vec![
            mount(MountKind::Volume, "db-{{.Task.Slot}}", "/data"),
            mount(MountKind::Tmpfs, "", "/tmp"),
        ];
    });
    let request = |target: &str, name: &str| VolumeRequest {
        target: target.to_owned(),
        name: name.to_owned(),
        ..VolumeRequest::default()
    };
    // `/data` and `/tmp` have mounts, so only `cache` gets an anonymous volume.
    let expected = [request("/data", "db-4"), request("/cache", "")];
    assert_eq!(plan.unwrap().volumes, expected);
}

#[test]
fn image_cannot_declare_the_root_as_a_volume() {
    for volume in ["/..", "/", ""] {
        let image = ImageConfig { volumes: texts(&[volume]), ..image() };
        let error = planned(&image, |_| {}).unwrap_err();
        assert!(error.contains("cannot be the root"), "{error}");
    }
}
