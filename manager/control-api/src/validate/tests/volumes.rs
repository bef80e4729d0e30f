//! Tests for the ulimits, mounts and networks of containers.
//! `outcome` and `container_outcome` change a valid spec, and return `ok` or the error message.

use super::*;

#[test]
fn ulimits() {
    let limits = |limits: &[(&str, i64, i64)]| {
        container_outcome(|c| {
            let ulimit = |(name, soft, hard): &(&str, i64, i64)| Ulimit {
                name: (*name).into(),
                soft: *soft,
                hard: *hard,
            };
            c.ulimits = limits.iter().map(ulimit).collect();
        })
    };
    // Each entry has a name, a soft limit and a hard limit. -1 means unlimited.
    assert_eq!(limits(&[("nofile", 1, 2), ("nproc", -1, -1), ("core", 5, -1)]), "ok");
    assert!(
        limits(&[("files", 1, 2)])
            .contains("\"files\" is not a valid ulimit: valid values are core, cpu")
    );
    assert!(limits(&[("nofile", 3, 2)]).ends_with("must not exceed the hard limit"));
    assert!(limits(&[("nofile", 1, 2), ("nofile", 1, 2)]).ends_with("nofile is specified twice"));
}

#[test]
fn mounts() {
    let bind = |source: &str, target: &str| Mount {
        source: source.into(),
        target: target.into(),
        ..Mount::default()
    };
    let tmpfs =
        |target: &str| Mount { kind: MountKind::Tmpfs, target: target.into(), ..Mount::default() };
    for (mounts, expected) in [
        (vec![bind("/a", "/b"), tmpfs("/c")], "ok"),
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
            "ContainerSpec.Mounts[0].TmpfsOptions.Options: \"uid=5\" is not supported for services: \
             use exec or noexec",
        ),
        (
            vec![Mount { tmpfs_size_bytes: 1, ..bind("/a", "/b") }],
            "ContainerSpec.Mounts[0].TmpfsOptions: is not valid for a mount of type bind",
        ),
    ] {
        assert_eq!(container_outcome(|c| c.mounts = mounts), expected);
    }
}

#[test]
fn networks() {
    let with_networks = |targets: &[&str]| {
        outcome(|spec| {
            let network = |target: &&str| NetworkAttachmentSpec {
                target: (*target).into(),
                aliases: vec![],
                driver_options: Default::default(),
            };
            Arc::make_mut(&mut spec.task).networks = targets.iter().map(network).collect();
        })
    };
    assert_eq!(with_networks(&[]), "ok");
    assert_eq!(with_networks(&["host"]), "ok");
    assert_eq!(with_networks(&["none"]), "ok");
    assert_eq!(with_networks(&["web", "db"]), "ok", "existence is checked later");
    assert_eq!(with_networks(&["web", "web"]), "Networks[1].Target: network web is listed twice");
    assert_eq!(with_networks(&[""]), "Networks[0].Target: a network name or ID is required");
    assert!(with_networks(&["host", "none"]).contains("cannot use another network"));
}
