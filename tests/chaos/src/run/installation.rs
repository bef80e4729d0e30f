//! The programs in `/usr/local` of each node, which faults and `swarmctl upgrade` replace.
//!
//! The client, the daemon and `deploy/upgrade.sh` are the real ones. A short script stands in for
//! the installer, and the injector of faults for the service manager.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use harness::{Lab, Node, Programs};

use super::cluster::Cluster;
use crate::schedule::FaultKind;

const UPGRADE_SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../deploy/upgrade.sh");
/// The directory in the lab whose files each node gets at first.
const TEMPLATE: &str = "installation";

/// Mounts the node's own directories, which are in `$0`, and continues an interrupted upgrade.
const BOOT: &str = r#"
    [ -d "$0/local" ] || cp -al "$1" "$0/local"
    mkdir -p "$0/lib"
    mount --bind "$0/local" /usr/local
    mount --bind "$0/lib" /var/lib
    cat /proc/sys/kernel/random/uuid > "$0/boot_id"
    mount --bind "$0/boot_id" /proc/sys/kernel/random/boot_id
    sh /usr/local/lib/swarmd/upgrade resume"#;

/// Copies three programs from `$0`, each with the name of this directory appended. A child copies
/// them: if this process had one open for writing while a thread forks, executing it would fail.
const COPY_PROGRAMS: &str = r#"
    for name in swarmd swarm-datapath swarm-proxy; do
        cp "$0/$name" . && pwd >> $name
    done"#;

/// Packs the programs of this directory as a release, with the commit `$1` in its version. The
/// archive only has a link to them, so that the nodes need not decompress them.
const PACK_RELEASE: &str = r#"
    old=$(./swarmd --version | cut -d ' ' -f 2)
    new=${old%+*}+$1
    [ ${#old} = ${#new} ] || { echo "the version $old has no commit" >&2 && exit 1; }
    LC_ALL=C sed -i "s/$old/$new/g" swarmd
    mkdir "$PWD-packed" && cd "$PWD-packed"
    cp -r "$0/skeleton" .
    ln -s "$OLDPWD" skeleton/root/usr/local/bin
    name=swarmd-next-$(uname -m).tar.gz
    tar -czf "$name" skeleton
    sha256sum "$name" > "$name.sha256"
    echo "$new" > "VERSION-$(uname -m)""#;

fn run_script(script: &str, dir: &Path, arguments: &[&Path]) -> Result<()> {
    std::fs::create_dir_all(dir)?;
    harness::run(Command::new("sh").args(["-ec", script]).args(arguments).current_dir(dir))
        .map(drop)
}

/// Adds a node whose daemon runs from its installation, and returns its index.
pub(super) fn add_node(lab: &mut Lab) -> Result<usize> {
    let programs = lab.programs().clone();
    let template = lab.dir().join(TEMPLATE);
    if !template.exists() {
        let built = programs.swarmd.parent().context("a program has a directory")?;
        let arguments = ["installation".as_ref(), built, UPGRADE_SCRIPT.as_ref()];
        run_script(include_str!("installation.sh"), &template, &arguments)?;
    }
    let index = lab.add_node()?;
    let [swarmd, shim] =
        ["swarmd", "swarm-shim"].map(|name| Path::new("/usr/local/bin").join(name));
    lab.node_mut(index).install(Programs { swarmd, shim, ..programs });
    boot(lab, index)?;
    Ok(index)
}

/// Must follow each start of a machine.
pub(super) fn boot(lab: &Lab, node: usize) -> Result<()> {
    let node = lab.node(node);
    let mut shell = node.command("sh")?;
    harness::run(shell.args(["-ec", BOOT]).arg(node.dir()).arg(lab.dir().join(TEMPLATE))).map(drop)
}

/// The fault that stands for a restart or a reboot, if the node has asked for one.
pub(super) fn take_request(node: &Node) -> Option<FaultKind> {
    let requests = [("restart", FaultKind::StopDaemon), ("reboot", FaultKind::PowerLoss)];
    let is_taken = |name: &str| std::fs::remove_file(node.dir().join("lib").join(name)).is_ok();
    requests.into_iter().find_map(|(name, kind)| is_taken(name).then_some(kind))
}

/// Returns a directory with programs that differ from all earlier ones.
fn copy_programs(cluster: &Cluster, step: usize) -> Result<PathBuf> {
    let dir = cluster.dir.join(format!("release-{step}"));
    run_script(COPY_PROGRAMS, &dir, &[&cluster.dir.join(TEMPLATE).join("bin")])?;
    Ok(dir)
}

/// Gives nodes new programs for the next start of their daemons, as a package manager would.
pub(super) fn replace_programs(cluster: &Cluster, nodes: &[usize], step: usize) -> Result<()> {
    let dir = copy_programs(cluster, step)?;
    for node in nodes {
        let installed = cluster.lab().node(*node).dir().join("local/bin");
        run_script(r#"ln -f ./* "$0""#, &dir, &[&installed])?;
    }
    Ok(())
}

/// Returns a directory for `swarmctl upgrade --release`. Each step has its own version.
pub(super) fn release(cluster: &Cluster, step: usize) -> Result<PathBuf> {
    let packed = cluster.dir.join(format!("release-{step}-packed"));
    if !packed.exists() {
        let commit = format!("{step:08}");
        let arguments = [&cluster.dir.join(TEMPLATE), Path::new(&commit)];
        run_script(PACK_RELEASE, &copy_programs(cluster, step)?, &arguments)?;
    }
    Ok(packed)
}
