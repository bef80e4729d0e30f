//! Docker's engine on a node of a lab, in place of swarmd. Tests record its behavior as the
//! reference for their scenarios, and the benchmarks compare swarmd with it.
//!
//! It is unpacked from Debian unstable, and not installed on this host. It has the socket and state
//! directory that swarmd would have, so [`crate::docker`] reaches both in the same way.

use std::path::Path;

use anyhow::{Context, Result, ensure};

use crate::clients::Client;
use crate::docker::http;
use crate::node::LOG_LINES_IN_ERRORS;
use crate::{Node, eventually};

/// Runs the engine in a root file system. Its arguments are that root, the node's directory, the
/// other directories that it shares with the node, and the options of the engine.
pub(crate) const SCRIPT: &str = include_str!("dockerd.sh");

/// Starts the engine with further options, and waits until it responds. Downloads it on first use.
pub fn start(node: &Node, options: &[&str]) -> Result<()> {
    let rootfs = Client::Dockerd
        .install()
        .context("failed to download Docker's engine from Debian unstable")?;
    let script = node.dir().join("dockerd.sh");
    std::fs::write(&script, SCRIPT)?;
    let path_text = |path: &Path| path.display().to_string();
    // `unshare --mount` runs the script in a mount namespace of its own.
    let mut arguments = vec![
        "--mount".to_owned(),
        "sh".to_owned(),
        path_text(&script),
        path_text(&rootfs),
        path_text(node.dir()),
        "/run/swarm".to_owned(),
        "--host=unix:///run/swarm/docker.sock".to_owned(),
        format!("--data-root={}/state", node.dir().display()),
        format!("--cgroup-parent=/{}", node.cgroup_parent()),
    ];
    arguments.extend(options.iter().map(|option| (*option).to_owned()));
    node.launch("unshare".as_ref(), &arguments)?;
    eventually("Docker's engine", || {
        let responds = http::request(node, "GET /_ping", "").is_ok();
        ensure!(responds, "{}", node.log_tail(LOG_LINES_IN_ERRORS));
        Ok(true)
    })
}

/// Creates an image from an archive of files and Dockerfile instructions, on dockerd or swarmd.
pub fn import(node: &Node, name: &str, files: &[u8], instructions: &[&str]) -> Result<()> {
    let mut call = format!("POST /images/create?fromSrc=-&repo={name}");
    for instruction in instructions {
        call += "&changes=";
        call += &http::escape(instruction);
    }
    let response = http::request(node, &call, files)?;
    let text = response.text();
    // The status is sent before the import ends, so a later failure only appears in the body.
    let is_imported = response.status == 200 && !text.contains("errorDetail");
    ensure!(is_imported, "failed to import {name}: {text}");
    Ok(())
}
