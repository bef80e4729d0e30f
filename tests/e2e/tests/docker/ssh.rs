//! A node whose only `docker` is a link to `swarmctl`, as a user of SSH sees it.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};

use harness::HostOptions;
use harness::docker::Docker;

use crate::docker::containers::check_transcript;

/// A fake `ssh`, which skips the options and the host, and runs the command on the node. The test
/// replaces `NODE_PID` and `NODE_VARIABLES`. That process is the parent of the node's PID 1, so
/// only its children are in the PID namespace of the node.
const SSH: &str = r#"#!/bin/sh
while [ "$1" != -- ]; do shift; done
shift 2
exec nsenter --target NODE_PID --mount --net --pid=/proc/NODE_PID/ns/pid_for_children \
    env -i NODE_VARIABLES /bin/sh -c "$*"
"#;

#[test]
fn link_to_swarmctl_serves_ssh_and_scripts() {
    let Some(lab) = harness::lab_with_busybox(HostOptions::default(), &[]) else { return };
    let node = lab.node(0);
    let Some(docker) = Docker::new(node) else { return };
    let node_bin_dir = docker.dir().join("programs");
    fs::create_dir(&node_bin_dir).unwrap();
    symlink(&lab.programs().swarmctl, node_bin_dir.join("docker")).unwrap();
    let pid = node.pid().unwrap().to_string();
    let socket = node.socket();
    let variables =
        format!("PATH={} SWARM_HOST=unix://{}", node_bin_dir.display(), socket.display());
    let script = SSH.replace("NODE_PID", &pid).replace("NODE_VARIABLES", &variables);
    // The transcript puts this directory first in its `PATH`, and runs `docker -H ssh://…`.
    let ssh = docker.dir().join("ssh");
    fs::write(&ssh, script).unwrap();
    fs::set_permissions(&ssh, fs::Permissions::from_mode(0o755)).unwrap();
    check_transcript(&docker, include_str!("containers/ssh.txt"));
}
