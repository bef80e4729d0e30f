//! Tests for resources, failure ratios, sysctls, devices, the OOM score, seccomp and SELinux.
//! `outcome` and `container_outcome` change a valid spec, and return `VALID` or the error message.

use types::container_spec::{Device, SeccompMode, SeccompOptions, SelinuxContext};
use types::network::NetworkAttachmentSpec;

use super::*;

#[test]
fn cpus_and_memory_have_a_minimum() {
    let cpu = |nano_cpus| {
        outcome(|spec| Arc::make_mut(&mut spec.task).resources.limits.nano_cpus = nano_cpus)
    };
    assert_eq!(cpu(0), VALID);
    assert_eq!(cpu(1_000_000), VALID);
    assert_eq!(
        cpu(100_000),
        "Resources.Limits.NanoCPUs: invalid cpu value 0.0001: must be at least 0.001"
    );
    let reservation = |bytes| {
        outcome(|spec| Arc::make_mut(&mut spec.task).resources.reservations.memory_bytes = bytes)
    };
    assert_eq!(reservation(4 << 20), VALID);
    assert_eq!(
        reservation(1024),
        "Resources.Reservations.MemoryBytes: invalid memory value 1024: must be at least 4MiB \
         (4194304 bytes)"
    );
    let limit =
        |bytes| outcome(|spec| Arc::make_mut(&mut spec.task).resources.limits.memory_bytes = bytes);
    assert_eq!(limit(6 << 20), VALID);
    assert_eq!(
        limit(5 << 20),
        "Resources.Limits.MemoryBytes: invalid memory value 5242880: must be at least 6MiB \
         (6291456 bytes)"
    );
}

#[test]
fn failure_ratio_is_between_0_and_1() {
    let with_ratio = |ratio| outcome(|spec| spec.rollback_config.max_failure_ratio = ratio);
    assert_eq!([0.0, 1.0].map(with_ratio), [VALID; 2]);
    for error in [-0.1, 1.1, f32::NAN].map(with_ratio) {
        assert!(error.starts_with("RollbackConfig.MaxFailureRatio: update-maxfailureratio"));
    }
}

#[test]
fn kernel_parameters_must_not_affect_the_node() {
    let sysctl = |name: &str, value: &str| {
        container_outcome(|container| container.sysctls = [(name.into(), value.to_owned())].into())
    };
    assert_eq!(sysctl("net.core.somaxconn", "5"), VALID);
    assert!(sysctl("kernel.core_pattern", "5").contains("is not limited to the container"));
    assert!(sysctl("net.core.somaxconn", "").contains("is not a valid value"));
    let on_host = |name: &str| {
        outcome(|spec| {
            let task = Arc::make_mut(&mut spec.task);
            task.container.sysctls = [(name.into(), "5".to_owned())].into();
            task.networks =
                vec![NetworkAttachmentSpec { target: "host".into(), ..Default::default() }];
        })
    };
    assert_eq!(on_host("kernel.shmmax"), VALID);
    let error = on_host("net.core.somaxconn");
    assert!(error.contains("cannot change parameters of the node's network"), "{error}");
}

#[test]
fn devices_and_their_rules_must_be_well_formed() {
    let device = |host_path: &str, container_path: &str, access: &str| {
        let device = Device {
            path_on_host: host_path.to_owned(),
            path_in_container: container_path.to_owned(),
            cgroup_permissions: access.to_owned(),
        };
        container_outcome(|container| container.devices = vec![device])
    };
    for (host_path, container_path, access, expected) in [
        ("/dev/fuse", "", "", VALID),
        ("/dev/sda", "/dev/xvda", "rw", VALID),
        ("nvidia.com/gpu=all", "", "", VALID),
        ("/dev/sda", "xvda", "", "must be an absolute path"),
        ("/dev/sda", "", "rr", "use a combination of r, w and m"),
        ("gpu=1", "", "", "use an absolute path, or the name of a CDI device"),
        ("nvidia.com/gpu=", "", "", "use an absolute path, or the name of a CDI device"),
        ("nvidia.com/gpu=0", "/dev/x", "", "has no path and permissions"),
    ] {
        let message = device(host_path, container_path, access);
        assert!(message.contains(expected), "{host_path} {container_path} {access}: {message}");
    }
    let rule = |rule: &str| {
        container_outcome(|container| container.device_cgroup_rules = vec![rule.into()])
    };
    assert_eq!(rule("c 42:* rmw"), VALID);
    assert!(rule("c 42 r").contains("use a rule such as"));
}

#[test]
fn seccomp_profile_and_oom_score_are_limited() {
    let seccomp = |mode, profile: &str| {
        let profile = profile.to_owned();
        container_outcome(|container| {
            container.privileges.seccomp = SeccompOptions { mode, profile };
        })
    };
    let profile = r#"{"defaultAction": "SCMP_ACT_ALLOW"}"#;
    assert_eq!(seccomp(SeccompMode::Custom, profile), VALID);
    assert!(seccomp(SeccompMode::Custom, "{}").contains("missing field `defaultAction`"));
    // A profile can have at most 128 KiB.
    let oversized = " ".repeat(200_000);
    assert!(seccomp(SeccompMode::Custom, &oversized).contains("exceed the limit"));
    assert!(seccomp(SeccompMode::Default, profile).contains("requires the mode"));
    assert!(
        container_outcome(|container| container.oom_score_adj = 1001)
            .contains("between -1000 and 1000")
    );
}

#[test]
fn selinux_labels_have_valid_parts_unless_disabled() {
    let label = |kind: &str, level: &str| SelinuxContext {
        kind: kind.to_owned(),
        level: level.to_owned(),
        ..SelinuxContext::default()
    };
    let selinux = |context| container_outcome(|container| container.privileges.selinux = context);
    assert_eq!(selinux(label("container_t", "s0:c1,c2")), VALID);
    assert!(selinux(label("a:b", "")).contains("Type: \"a:b\" is not a part of an SELinux label"));
    assert!(selinux(label("", "s0\n")).contains("SELinuxContext.Level"));
    let disabled = SelinuxContext { disable: true, ..label("container_t", "") };
    assert!(selinux(disabled).contains("a disabled label has no parts"));
}
