//! The cluster of the README on the kinds of servers that people have.
//!
//! Emulation is slow, so two hosts of [`table`] form one cluster, and [`pair`] runs each check on
//! both. The disks contain nothing of swarm, so they can be reused: the machines download the
//! release archive from the hub, the test's own servers in place of the internet. [`tutorial`] runs
//! an application with backups on the first host alone.

mod node;
mod pair;
mod table;
mod tutorial;

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use harness::busybox;
use harness::machine::hub::Hub;
use harness::machine::isolate;
use harness::machine::system::{Server, System};
use harness::playground::images;

use crate::{Results, cluster, exit_on_signal};
use node::Node;
use pair::Pair;
use table::{HOSTS, Host};

/// The environment variable with the path of the release archive for Arm, set by `cargo xtask`.
const ARM_ARCHIVE_VAR: &str = "SWARM_ARM_ARCHIVE";

/// The first host's machine number, which determines its IP address. Other tests use lower ones.
const FIRST_NUMBER: u8 = 5;

struct PreparedHost {
    host: &'static Host,
    number: u8,
    system: System,
}

/// Runs `swarm-vm hosts DIRECTORY RELEASE [--keep] [NAME...]`.
pub(crate) fn run(mut args: impl Iterator<Item = String>) -> Result<()> {
    let mut next_path =
        || args.next().map(PathBuf::from).context("usage: swarm-vm hosts DIRECTORY RELEASE");
    let dir = next_path()?;
    let release = next_path()?;
    let (keep_flags, selected): (Vec<_>, Vec<_>) = args.partition(|word| word == "--keep");
    let keeps_machines = !keep_flags.is_empty();
    let prepare = |(host, number): (&'static Host, u8)| -> Result<PreparedHost> {
        let system = System::of_server(&dir, host.name, &host.server, number)?;
        Ok(PreparedHost { host, number, system })
    };
    let hosts = select(&selected)?.into_iter().map(prepare).collect::<Result<Vec<_>>>()?;
    // Downloads precede `isolate`, which cuts this process off from the network.
    let for_tutorial = if is_named(tutorial::NAME, &selected) {
        Some((prepare((&HOSTS[0], FIRST_NUMBER))?, images::directory()?))
    } else {
        None
    };
    let machines_dir = dir.join("machines");
    isolate(&machines_dir)?;
    exit_on_signal()?;
    let hub = Hub::start(&machines_dir)?;
    publish(&hub, &find_archive(&release)?, "x86_64")?;
    let mut busybox_by_architecture = vec![("amd64", PathBuf::from(busybox::PROGRAM))];
    if let Some(arm) = hosts.iter().find(|prepared| matches!(prepared.host.server, Server::Arm)) {
        let archive = std::env::var_os(ARM_ARCHIVE_VAR).context(ARM_ARCHIVE_VAR)?;
        publish(&hub, Path::new(&archive), "aarch64")?;
        busybox_by_architecture.push(("arm64", arm.system.dir().join("busybox")));
    }
    let mut results = Results::default();
    if let Some((host, images)) = &for_tutorial {
        let node = Node::start(host, &machines_dir)?;
        results.record(tutorial::NAME, || tutorial::test(&node, &hub, images));
        if keeps_machines {
            results.print_failures();
            node.run("ufw allow ssh")?;
            cluster::wait_for_user([&node.machine])?;
        }
    }
    let (host_pairs, _) = hosts.as_chunks(); // `select` returns an even number of hosts.
    for [manager, worker] in host_pairs {
        let nodes = [Node::start(manager, &machines_dir)?, Node::start(worker, &machines_dir)?];
        let pair = Pair { nodes, hub: &hub, busybox_by_architecture: &busybox_by_architecture };
        let name = format!("{} with {}", manager.host.name, worker.host.name);
        results.record(&name, || pair.test());
        if keeps_machines {
            results.print_failures();
            pair.wait_for_user()?;
        }
    }
    results.finish()
}

pub(crate) fn names() -> String {
    format!("{}, {}", HOSTS.each_ref().map(|host| host.name).join(", "), tutorial::NAME)
}

fn is_named(name: &str, name_parts: &[String]) -> bool {
    name_parts.is_empty() || name_parts.iter().any(|part| name.contains(part))
}

/// The hosts whose names contain one of `name_parts`, or all if there are none, each with the
/// number of its machine. One more host is added if that is necessary to form pairs.
fn select(name_parts: &[String]) -> Result<Vec<(&'static Host, u8)>> {
    for word in name_parts {
        let is_known =
            tutorial::NAME.contains(word) || HOSTS.iter().any(|host| host.name.contains(word));
        ensure!(is_known, "unknown host {word:?}: valid are {}", names());
    }
    let (mut hosts, unselected): (Vec<_>, Vec<_>) =
        HOSTS.iter().zip(FIRST_NUMBER..).partition(|(host, _)| is_named(host.name, name_parts));
    if hosts.len() % 2 == 1 {
        // The last host lacks a peer, and gets an unselected one as its manager, but not the Arm
        // machine, which needs a build of its own. If no other is left, the first host runs twice.
        let peer = unselected.into_iter().find(|(host, _)| !matches!(host.server, Server::Arm));
        hosts.insert(hosts.len() - 1, peer.unwrap_or(hosts[0]));
    }
    Ok(hosts)
}

fn find_archive(release: &Path) -> Result<PathBuf> {
    let mut files = std::fs::read_dir(release)?.flatten().map(|entry| entry.path());
    let archive = files.find(|file| file.to_string_lossy().ends_with("-x86_64.tar.gz"));
    archive.context("the release has no archive")
}

/// Offers an archive as `ARCHITECTURE.tar`. Emulated machines would decompress it slowly.
fn publish(hub: &Hub, archive: &Path, architecture: &str) -> Result<()> {
    let file = std::fs::File::create(hub.files.join(format!("{architecture}.tar")))?;
    harness::run(Command::new("gzip").arg("-dc").arg(archive).stdout(file)).map(drop)
}
