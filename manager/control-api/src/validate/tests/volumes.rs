//! Tests for the ulimits, mounts and networks of containers.
//! `outcome` and `container_outcome` change a valid spec, and return `VALID` or the error message.

use types::container_spec::{Mount, MountKind, Ulimit};
use types::network::NetworkAttachmentSpec;

use super::*;

#[test]
fn ulimits_need_valid_names_and_ranges() {
    // Each entry has a name, a soft limit and a hard limit. -1 means unlimited.
    let ulimit = |&(name, soft, hard): &(&str, i64, i64)| Ulimit { name: name.into(), soft, hard };
    let with_ulimits = |entries: &[(&str, i64, i64)]| {
        container_outcome(|container| container.ulimits = entries.iter().map(ulimit).collect())
    };
    assert_eq!(with_ulimits(&[("nofile", 1, 2), ("nproc", -1, -1), ("core", 5, -1)]), VALID);
    let unknown = with_ulimits(&[("files", 1, 2)]);
    assert!(unknown.contains("\"files\" is not a valid ulimit: valid values are core, cpu"));
    assert!(with_ulimits(&[("nofile", 3, 2)]).ends_with("must not exceed the hard limit"));
    assert!(with_ulimits(&[("nofile", 1, 2); 2]).ends_with("nofile is specified twice"));
}

#[test]
fn invalid_mounts_are_refused() {
    let bind = |source: &str, target: &str| Mount {
        source: source.into(),
        target: target.into(),
        ..Mount::default()
    };
    let tmpfs =
        |target: &str| Mount { kind: MountKind::Tmpfs, target: target.into(), ..Mount::default() };
    for (mounts, expected) in [
        (vec![bind("/a", "/b"), tmpfs("/c")], VALID),
        (
            vec![bind("/a", "/b"), tmpfs("/b/./")],
            "ContainerSpec.Mounts[1].Target: duplicate mount point \"/b\": each target can have \
             one mount",
        ),
        (vec![tmpfs("b")], "ContainerSpec.Mounts[0].Target: \"b\" must be an absolute path"),
        (vec![bind("a", "/b")], "ContainerSpec.Mounts[0].Source: \"a\" must be an absolute path"),
        (
            vec![bind("", "/b")],
            "ContainerSpec.Mounts[0].Source: a bind mount requires a source path on the node",
        ),
        (
            vec![Mount { source: "x".into(), ..tmpfs("/b") }],
            "ContainerSpec.Mounts[0].Source: \"x\" must be empty: a tmpfs has no source",
        ),
        (
            vec![Mount { tmpfs_mode: 0o10000, ..tmpfs("/b") }],
            "ContainerSpec.Mounts[0].TmpfsOptions.Mode: 0o10000 is not a valid file mode: the \
             maximum is 0o7777",
        ),
        (
            vec![Mount { tmpfs_options: vec!["uid=5".to_owned()], ..tmpfs("/b") }],
            "ContainerSpec.Mounts[0].TmpfsOptions.Options: \"uid=5\" is not supported for \
             services: use exec or noexec",
        ),
        (
            vec![Mount { tmpfs_size_bytes: 1, ..bind("/a", "/b") }],
            "ContainerSpec.Mounts[0].TmpfsOptions: is not valid for a mount of type bind",
        ),
    ] {
        assert_eq!(container_outcome(|container| container.mounts = mounts), expected);
    }
}

#[test]
fn compose_rules_allow_the_options_of_a_tmpfs() {
    let result = outcome(|spec| {
        let task = std::sync::Arc::make_mut(&mut spec.task);
        task.compose = Some(types::stack::ComposeOptions::default());
        task.container.mounts = vec![Mount {
            kind: MountKind::Tmpfs,
            target: "/a".into(),
            tmpfs_options: vec!["uid=5".to_owned()],
            ..Mount::default()
        }];
    });
    assert_eq!(result, VALID);
}

#[test]
fn networks_are_listed_once_and_host_or_none_alone() {
    let with_networks = |targets: &[&str]| {
        outcome(|spec| {
            let network = |target: &&str| NetworkAttachmentSpec {
                target: (*target).into(),
                ..NetworkAttachmentSpec::default()
            };
            Arc::make_mut(&mut spec.task).networks = targets.iter().map(network).collect();
        })
    };
    assert_eq!(with_networks(&[]), VALID);
    assert_eq!(with_networks(&["host"]), VALID);
    assert_eq!(with_networks(&["none"]), VALID);
    assert_eq!(with_networks(&["web", "db"]), VALID, "existence is checked later");
    assert_eq!(with_networks(&["web", "web"]), "Networks[1].Target: network web is listed twice");
    assert_eq!(with_networks(&[""]), "Networks[0].Target: a network name or ID is required");
    assert!(with_networks(&["host", "none"]).contains("cannot use another network"));
}
