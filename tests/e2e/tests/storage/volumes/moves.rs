//! Volumes move between nodes and into archives while a task writes to them.

mod slow;

use std::io::Read as _;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, ensure};
use harness::{Lab, Node, Signal, wait_ok, wait_until, words};

use super::node_of;

/// Appends the name of its container to two volumes. On its stop signal, it creates `stopping`,
/// waits while `hold` exists, and writes once more. Slow tests interrupt moves with these files.
const SCRIPT: &str = "write() { echo $HOSTNAME >>/rows/log; echo $HOSTNAME >>/wal/log; }
stop() { : >/rows/stopping; while [ -e /rows/hold ]; do /bin/busybox sleep 0.1; done; write; exit; }
trap stop TERM
while :; do write; /bin/busybox sleep 0.1; done";

const VOLUMES: [&str; 2] = ["rows", "wal"];
/// The size of the file `ballast`. It exceeds all buffers, so an export stalls before the log.
const BALLAST_BYTES: usize = 32 << 20;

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
            wait_until_settled_on(lab, volume, writer.task_node());
        }
        writer
    }

    fn task_node(&self) -> &'a Node {
        self.lab.node(node_of(self.lab, "writer"))
    }

    /// The node of the task, and the other worker.
    fn source_and_target(&self) -> (&'a Node, &'a Node) {
        let home = node_of(self.lab, "writer");
        // The last two nodes are the workers.
        let last = self.lab.nodes().len() - 1;
        (self.lab.node(home), self.lab.node(if home == last { last - 1 } else { last }))
    }

    /// Checks that the log on the target starts with the whole log of the source, and grows.
    /// Removes the old copies, which the source has renamed to `NAME.moved-*`.
    fn assert_moved(&self, source: &Node, target: &Node) {
        for volume in VOLUMES {
            let old = wait_ok("the old copy", || {
                let names = source.try_run("volume ls --quiet")?;
                let is_old_copy = |name: &&str| name.starts_with(&format!("{volume}.moved-"));
                names.lines().find(is_old_copy).map(str::to_owned).with_context(|| names.clone())
            });
            let before = std::fs::read_to_string(volume_file(source, &old, "log")).unwrap();
            let after = wait_ok("a write on the target", || {
                let log = std::fs::read_to_string(volume_file(target, volume, "log"))?;
                ensure!(log.len() > before.len(), "{} bytes after {}", log.len(), before.len());
                Ok(log)
            });
            assert!(after.starts_with(&before), "{volume}: {before:?} became {after:?}");
            assert!(!volume_file(source, volume, "log").exists(), "{volume}");
            wait_ok("the removal of the old copy", || source.try_run(&format!("volume rm {old}")));
        }
        assert_eq!(self.task_node().name(), target.name());
    }
}

/// Waits until the managers know that only this node has a volume, and that no move of it is
/// unfinished. In that state, they refuse a move to this node as needless.
fn wait_until_settled_on(lab: &Lab, volume: &str, node: &Node) {
    let move_command = format!("volume move {volume} --to {}", node.name());
    lab.node(0).wait_printed(&move_command, "is already on node");
}

fn volume_file(node: &Node, volume: &str, name: &str) -> PathBuf {
    node.state_dir().join(format!("volumes/{volume}/data/{name}"))
}

fn read_log(node: &Node) -> std::io::Result<Vec<u8>> {
    std::fs::read(volume_file(node, "rows", "log"))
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
fn stalled_export(node: &Node) -> (Child, Vec<u8>) {
    let mut command = node.ctl_command(&words("volume export rows --output -"));
    let mut client = command.stdout(Stdio::piped()).spawn().unwrap();
    let mut start = vec![0; 512];
    client.stdout.as_mut().unwrap().read_exact(&mut start).unwrap();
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
    std::fs::write(volume_file(node, "rows", "ballast"), vec![1_u8; BALLAST_BYTES]).unwrap();
    prevent_copies(node);
    let daemon = node.pids_of("swarmd").unwrap()[0];
    for signal in [Signal::CONT, Signal::STOP] {
        // CONT has no effect, so only the client stalls. STOP also makes the daemon hang.
        let (client, _) = stalled_export(node);
        let report = writer.lab.node(0).finish("doctor", "").text();
        assert!(report.contains("paused for its export"), "{report}");
        let paused_log = read_log(node).unwrap();
        node.signal(daemon, signal).unwrap();
        wait_until("the next write", || Ok(read_log(node)? != paused_log));
        node.signal(daemon, Signal::CONT).unwrap();
        assert!(!client.wait_with_output().unwrap().status.success());
    }
}

pub(super) fn export_has_the_files_of_one_moment(writer: &Writer<'_>) {
    let node = writer.task_node();
    let script = "while :; do i=$((i + 1)); echo $i >>/d/first; echo $i >>/d/last; done";
    let run_args = words("run -d --name counter -v counts:/d busybox:1 /bin/busybox sh -c");
    node.ctl(&[run_args, vec![script]].concat()).unwrap();
    // This file sorts between the other two, so that time passes between their exports.
    std::fs::write(volume_file(node, "counts", "in-between"), vec![1_u8; 1 << 20]).unwrap();
    wait_until("a count", || Ok(volume_file(node, "counts", "last").exists()));
    let archive = writer.lab.dir().join("counts.tar");
    let lines = |name| {
        let mut tar = Command::new("tar");
        tar.arg("-xOf").arg(&archive).args(["--wildcards", name]);
        harness::run(&mut tar).unwrap().lines().count()
    };
    // An export reads either a temporary copy of the volume, or the volume of the paused container.
    // A wrong export only shows by chance, so both run three times.
    for can_copy in [true, false].repeat(3) {
        let obstacle = (!can_copy).then(|| prevent_copies(node));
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
    let ballast = volume_file(node, "rows", "ballast");
    std::fs::write(&ballast, vec![1_u8; BALLAST_BYTES]).unwrap();
    let (mut client, _) = stalled_export(node);
    let before = read_log(node).unwrap();
    wait_until("a write beside a stalled export", || Ok(read_log(node)? != before));
    assert_state(node, "running");
    node.refuses("volume export --pause=false rows", "it is being exported");
    node.refuses("volume export absent", "volume ls --all-nodes");
    std::io::copy(client.stdout.as_mut().unwrap(), &mut std::io::sink()).unwrap();
    assert!(client.wait().unwrap().success());

    let obstacle = prevent_copies(node);
    let (mut client, mut archive) = stalled_export(node);
    let paused_log = read_log(node).unwrap();
    assert_state(node, "paused");
    node.refuses("exec writer.1 /bin/busybox true", "is paused for the export");
    std::thread::scope(|scope| {
        // It begins during the pause, and waits for its end.
        scope.spawn(|| node.run("exec writer.1 /bin/busybox true"));
        assert_state(node, "paused");
        std::io::copy(client.stdout.as_mut().unwrap(), &mut archive).unwrap();
    });
    assert!(client.wait().unwrap().success());
    assert_state(node, "running");
    std::fs::remove_file(obstacle).unwrap();
    std::fs::remove_file(ballast).unwrap();
    wait_until("the next write", || Ok(read_log(node)?.len() > paused_log.len()));

    let path = writer.lab.dir().join("rows.tar");
    std::fs::write(&path, archive).unwrap();
    let import = |args: &str| format!("volume import {args} {}", path.display());
    node.refuses(&import("--replace rows"), "is in use by task writer.1");
    manager.run(&import("saved"));
    manager.refuses(&import("saved"), "use --replace");
    harness::run(Command::new("gzip").arg("-1").arg(&path)).unwrap();
    manager.run(&format!("{}.gz", import("unzipped")));
    for name in ["saved", "unzipped"] {
        assert_eq!(std::fs::read(volume_file(manager, name, "log")).unwrap(), paused_log, "{name}");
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
