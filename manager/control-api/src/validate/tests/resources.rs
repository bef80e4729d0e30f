//! Tests for resources, failure ratios, sysctls, devices, seccomp profiles and SELinux labels.
//! `outcome` and `container_outcome` change a valid spec, and return `ok` or the error message.

use super::*;

#[test]
fn resources_and_ratios() {
    let cpu = |nano_cpus| {
        outcome(|spec| Arc::make_mut(&mut spec.task).resources.limits.nano_cpus = nano_cpus)
    };
    assert_eq!(cpu(0), "ok");
    assert_eq!(cpu(1_000_000), "ok");
    assert_eq!(
        cpu(100_000),
        "Resources.Limits.NanoCPUs: invalid cpu value 0.0001: must be at least 0.001"
    );
    let reservation = |bytes| {
        outcome(|spec| Arc::make_mut(&mut spec.task).resources.reservations.memory_bytes = bytes)
    };
    assert_eq!(reservation(4 << 20), "ok");
    assert_eq!(
        reservation(1024),
        "Resources.Reservations.MemoryBytes: invalid memory value 1024: must be at least 4MiB \
         (4194304 bytes)"
    );
    let limit =
        |bytes| outcome(|spec| Arc::make_mut(&mut spec.task).resources.limits.memory_bytes = bytes);
    assert_eq!(limit(6 << 20), "ok");
    assert_eq!(
        limit(5 << 20),
        "Resources.Limits.MemoryBytes: invalid memory value 5242880: must be at least 6MiB \
         (6291456 bytes)"
    );
    for (ratio, ok) in [(0.0, true), (1.0, true), (-0.1, false), (1.1, false), (f32::NAN, false)] {
        let outcome = outcome(|spec| spec.rollback_config.max_failure_ratio = ratio);
        assert_eq!(outcome == "ok", ok, "{outcome}");
        assert!(
            ok || outcome.starts_with("RollbackConfig.MaxFailureRatio: update-maxfailureratio")
        );
    }
}

#[test]
fn kernel_parameters() {
    let sysctl = |name: &str, value: &str| {
        container_outcome(|c| drop(c.sysctls.insert(name.into(), value.to_owned())))
    };
    assert_eq!(sysctl("net.core.somaxconn", "5"), "ok");
    assert!(sysctl("kernel.core_pattern", "5").contains("is not limited to the container"));
    assert!(sysctl("net.core.somaxconn", "").contains("is not a valid value"));
    let on_host = |name: &str| {
        outcome(|spec| {
            let task = Arc::make_mut(&mut spec.task);
            task.container.sysctls = [(name.into(), "5".to_owned())].into();
            task.networks = vec![NetworkAttachmentSpec {
                target: "host".into(),
                ..NetworkAttachmentSpec::default()
            }];
        })
    };
    assert_eq!(on_host("kernel.shmmax"), "ok");
    assert!(
        on_host("net.core.somaxconn").contains("cannot change parameters of the node's network")
    );
}

#[test]
fn runtime_options() {
    let device = |host_path: &str, container_path: &str, access: &str| {
        let device = Device {
            path_on_host: host_path.to_owned(),
            path_in_container: container_path.to_owned(),
            cgroup_permissions: access.to_owned(),
        };
        container_outcome(|c| c.devices = vec![device])
    };
    for (host_path, container_path, access, expected) in [
        ("/dev/fuse", "", "", "ok"),
        ("/dev/sda", "/dev/xvda", "rw", "ok"),
        ("nvidia.com/gpu=all", "", "", "ok"),
        ("/dev/sda", "xvda", "", "must be an absolute path"),
        ("/dev/sda", "", "rr", "use a combination of r, w and m"),
        ("gpu=1", "", "", "use an absolute path, or the name of a CDI device"),
        ("nvidia.com/gpu=", "", "", "use an absolute path, or the name of a CDI device"),
        ("nvidia.com/gpu=0", "/dev/x", "", "has no path and permissions"),
    ] {
        let outcome = device(host_path, container_path, access);
        assert!(outcome.contains(expected), "{host_path} {container_path} {access}: {outcome}");
    }
    let rule = |rule: &str| container_outcome(|c| c.device_cgroup_rules = vec![rule.into()]);
    assert_eq!(rule("c 42:* rmw"), "ok");
    assert!(rule("c 42 r").contains("use a rule such as"));
    let seccomp = |mode, profile: &str| {
        let profile = profile.to_owned();
        container_outcome(|c| c.privileges.seccomp = SeccompOptions { mode, profile })
    };
    let profile = r#"{"defaultAction": "SCMP_ACT_ALLOW"}"#;
    assert_eq!(seccomp(SeccompMode::Custom, profile), "ok");
    assert!(seccomp(SeccompMode::Custom, "{}").contains("missing field `defaultAction`"));
    assert!(seccomp(SeccompMode::Custom, &" ".repeat(200_000)).contains("exceed the limit"));
    assert!(seccomp(SeccompMode::Default, profile).contains("requires the mode"));
    assert!(container_outcome(|c| c.oom_score_adj = 1001).contains("between -1000 and 1000"));
}

#[test]
fn selinux_labels() {
    // The arguments are the fields `disable`, `kind` (the SELinux type) and `level`.
    let selinux = |disable, kind: &str, level: &str| {
        let kind = kind.to_owned();
        let level = level.to_owned();
        container_outcome(|c| {
            c.privileges.selinux =
                SelinuxContext { disable, kind, level, ..SelinuxContext::default() }
        })
    };
    assert_eq!(selinux(false, "container_t", "s0:c1,c2"), "ok");
    assert!(selinux(false, "a:b", "").contains("Type: \"a:b\" is not a part of an SELinux label"));
    assert!(selinux(false, "", "s0\n").contains("SELinuxContext.Level"));
    assert!(selinux(true, "container_t", "").contains("a disabled label has no parts"));
}
