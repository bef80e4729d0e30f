//! Volumes move between nodes and into archives while a task writes to them.

mod slow;

use std::path::PathBuf;

use anyhow::{Context as _, ensure};
use harness::{Lab, Node, Signal, wait_ok, wait_until, words};

use super::node_of;

/// Appends the name of its container to two volumes. After its stop signal, it writes once more,
/// and waits while the file `hold` exists.
const SCRIPT: &str = "write() { echo $HOSTNAME >>/rows/log; echo $HOSTNAME >>/wal/log; }
stop() { : >/rows/stopping; while [ -e /rows/hold ]; do /bin/busybox sleep 0.1; done; write; exit; }
trap stop TERM
while :; do write; /bin/busybox sleep 0.1; done";

const VOLUMES: [&str; 2] = ["rows", "wal"];

/// The service `writer`, which runs on one of two workers.
pub(super) struct Writer<'a> {
    lab: &'a Lab,
}

impl<'a> Writer<'a> {
    pub(super) fn create(lab: &'a Lab) -> Self {
        let create = "service create --name writer --restart-delay 0s --stop-grace-period 10m \
                      --constraint node.role==worker --volume rows:/rows --volume wal:/wal \
                      busybox:1 /bin/busybox sh -c";
        lab.node(0).ctl(&[words(create), vec![SCRIPT]].concat()).unwrap();
        let writer = Self { lab };
        for volume in VOLUMES {
            wait_for_holder(lab, volume, writer.task_node());
        }
        writer
    }

    fn task_node(&self) -> &'a Node {
        self.lab.node(node_of(self.lab, "writer"))
    }

    /// The node of the task, and the other worker.
    fn source_and_target(&self) -> (&'a Node, &'a Node) {
        let lab = self.lab;
        let home = node_of(self.lab, "writer");
        let last = lab.nodes().len() - 1;
        (lab.node(home), lab.node(if home == last { last - 1 } else { last }))
    }

    /// Checks that the task continues on the target exactly what it has written on the source.
    /// Removes the old copies.
    fn assert_moved(&self, source: &Node, target: &Node) {
        for volume in VOLUMES {
            let old = wait_ok("the old copy", || {
                let names = source.try_run("volume ls --quiet")?;
                let old = names.lines().find(|name| name.starts_with(&format!("{volume}.moved-")));
                old.map(str::to_owned).with_context(|| names.clone())
            });
            let before = std::fs::read_to_string(file(source, &old, "log")).unwrap();
            let now = wait_ok("a write on the target", || {
                let now = std::fs::read_to_string(file(target, volume, "log"))?;
                let progress = format!("{} bytes after {}", now.len(), before.len());
                ensure!(now.len() > before.len(), progress);
                Ok(now)
            });
            assert!(now.starts_with(&before), "{volume}: {before:?} became {now:?}");
            assert!(!file(source, volume, "log").exists(), "{volume}");
            wait_ok("the removal of the old copy", || source.try_run(&format!("volume rm {old}")));
        }
        assert_eq!(self.task_node().name(), target.name());
    }
}

/// Waits until the managers know that only this node has a volume, and that no move of it is
/// unfinished.
fn wait_for_holder(lab: &Lab, volume: &str, node: &Node) {
    // Only then is a move to this node refused as needless.
    let line = format!("volume move {volume} --to {}", node.name());
    wait_ok("the report of the volume", || {
        let errors = lab.node(0).finish(&line, "").errors;
        ensure!(errors.contains("is already on node"), errors);
        Ok(())
    });
}

fn file(node: &Node, volume: &str, name: &str) -> PathBuf {
    node.state_dir().join(format!("volumes/{volume}/data/{name}"))
}

pub(super) fn task_follows_both_of_its_volumes(writer: &Writer<'_>) {
    let (source, target) = writer.source_and_target();
    let manager = writer.lab.node(0);
    let move_to = |node: &Node| format!("volume move rows --to {}", node.name());
    manager.refuses(&move_to(source), "is already on node");
    manager.refuses(&move_to(manager), "service writer cannot run on node");
    assert_eq!(manager.run(&move_to(target)).lines().collect::<Vec<_>>(), VOLUMES);
    writer.assert_moved(source, target);
}

/// Checks the state of the writer in the list and in its description.
fn assert_state(node: &Node, expected: &str) {
    let listed = node.run("container ls --filter name=writer --format {{.State}}");
    assert_eq!(listed.trim(), expected);
    let described = node.run("container inspect --format {{.State.Status}} writer.1");
    assert_eq!(described.trim(), expected);
}

/// Starts an export of `rows`, and reads only its first bytes. Returns the client and these bytes.
fn stalled_export(node: &Node) -> (std::process::Child, Vec<u8>) {
    let mut command = node.ctl_command(&words("volume export rows --output -"));
    let mut client = command.stdout(std::process::Stdio::piped()).spawn().unwrap();
    let mut start = vec![0; 512];
    std::io::Read::read_exact(client.stdout.as_mut().unwrap(), &mut start).unwrap();
    (client, start)
}

/// Puts a file in place of the directory in which an export copies a volume, so that, as on a full
/// disk, the task stays paused for the whole export. Removing the returned file undoes this.
fn prevent_copies(node: &Node) -> PathBuf {
    let path = node.state_dir().join("volumes/.imports");
    drop(std::fs::remove_dir(&path)); // It may not exist yet.
    std::fs::write(&path, "").unwrap();
    path
}

/// Neither a client that reads nothing nor a daemon that hangs keeps the task paused.
pub(super) fn pause_ends_by_itself(writer: &Writer<'_>) {
    let node = writer.task_node();
    std::fs::write(file(node, "rows", "ballast"), vec![1_u8; 32 << 20]).unwrap();
    prevent_copies(node);
    let daemon = node.pids_of("swarmd").unwrap()[0];
    for signal in [Signal::CONT, Signal::STOP] {
        // CONT has no effect, so only the client stalls. STOP also makes the daemon hang.
        let (client, _) = stalled_export(node);
        let report = writer.lab.node(0).finish("doctor", "").text();
        assert!(report.contains("paused for its export"), "{report}");
        let paused = std::fs::read(file(node, "rows", "log")).unwrap();
        node.signal(daemon, signal).unwrap();
        wait_until("the next write", || Ok(std::fs::read(file(node, "rows", "log"))? != paused));
        node.signal(daemon, Signal::CONT).unwrap();
        assert!(!client.wait_with_output().unwrap().status.success());
    }
}

pub(super) fn export_has_the_files_of_one_moment(writer: &Writer<'_>) {
    let node = writer.task_node();
    let count = "while :; do i=$((i + 1)); echo $i >>/d/first; echo $i >>/d/last; done";
    let run = words("run -d --name counter -v counts:/d busybox:1 /bin/busybox sh -c");
    node.ctl(&[run, vec![count]].concat()).unwrap();
    // This file sorts between the other two, so that time passes between their exports.
    std::fs::write(file(node, "counts", "in-between"), vec![1_u8; 1 << 20]).unwrap();
    wait_until("a count", || Ok(file(node, "counts", "last").exists()));
    let archive = writer.lab.dir().join("counts.tar");
    let lines = |name| {
        let mut tar = std::process::Command::new("tar");
        tar.arg("-xOf").arg(&archive).args(["--wildcards", name]);
        harness::run(&mut tar).unwrap().lines().count()
    };
    // An export reads either a temporary copy of the volume, or the volume of the paused container.
    for can_copy in [true, false].repeat(3) {
        let obstacle = if can_copy { None } else { Some(prevent_copies(node)) };
        node.run(&format!("volume export counts --output {}", archive.display()));
        let first = lines("*first");
        let last = lines("*last");
        // The counter writes `first` before `last`, so at any moment it leads by at most one line.
        assert!((last..=last + 1).contains(&first), "{first} and {last}");
        if let Some(obstacle) = obstacle {
            std::fs::remove_file(obstacle).unwrap();
        }
    }
    node.run("rm -f counter");
    node.run("volume rm counts");
}

pub(super) fn export_pauses_the_task_and_import_restores_its_files(writer: &Writer<'_>) {
    let node = writer.task_node();
    let manager = writer.lab.node(0);
    // The export sends this file before the log, and stalls there because it exceeds all buffers.
    let ballast = file(node, "rows", "ballast");
    std::fs::write(&ballast, vec![1_u8; 32 << 20]).unwrap();
    let (mut client, _) = stalled_export(node);
    let before = std::fs::read(file(node, "rows", "log")).unwrap();
    wait_until("a write beside a stalled export", || {
        Ok(std::fs::read(file(node, "rows", "log"))? != before)
    });
    assert_state(node, "running");
    node.refuses("volume export --pause=false rows", "it is being exported");
    node.refuses("volume export absent", "volume ls --all-nodes");
    std::io::copy(client.stdout.as_mut().unwrap(), &mut std::io::sink()).unwrap();
    assert!(client.wait().unwrap().success());

    let obstacle = prevent_copies(node);
    let (mut client, mut archive) = stalled_export(node);
    let paused = std::fs::read(file(node, "rows", "log")).unwrap();
    assert_state(node, "paused");
    node.refuses("exec writer.1 /bin/busybox true", "is paused for the export");
    std::io::copy(client.stdout.as_mut().unwrap(), &mut archive).unwrap();
    assert!(client.wait().unwrap().success());
    assert_state(node, "running");
    std::fs::remove_file(obstacle).unwrap();
    std::fs::remove_file(ballast).unwrap();
    wait_until("the next write", || {
        Ok(std::fs::read(file(node, "rows", "log"))?.len() > paused.len())
    });

    let path = writer.lab.dir().join("rows.tar");
    std::fs::write(&path, archive).unwrap();
    let import = |name: &str| format!("volume import {name} {}", path.display());
    node.refuses(&import("--replace rows"), "is in use by task writer.1");
    manager.run(&import("saved"));
    manager.refuses(&import("saved"), "use --replace");
    let gzip = std::process::Command::new("gzip").arg("-1").arg(&path).status();
    assert!(gzip.unwrap().success());
    manager.run(&format!("{}.gz", import("unzipped")));
    for name in ["saved", "unzipped"] {
        let log = std::fs::read(file(manager, name, "log")).unwrap();
        assert_eq!(log, paused, "{name}");
    }
}

pub(super) fn drain_moves_volumes(writer: &Writer<'_>) {
    let (source, target) = writer.source_and_target();
    let manager = writer.lab.node(0);
    let name = source.name();
    manager.run(&format!("node update --availability drain --move-volumes --wait {name}"));
    writer.assert_moved(source, target);
    manager.run(&format!("node update --availability active {name}"));
}
