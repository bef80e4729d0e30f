//! Moves and imports that are interrupted. The task of [`Writer`] appends its host name to `log` in
//! the volumes `rows` and `wal`. A large file `ballast` makes a transfer last long enough.
//!
//! A move copies the files, stops the task, and switches after it has sent the last changes. The
//! task creates `stopping` on its stop signal, and does not end while the file `hold` exists.

mod postgres;

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};

use anyhow::{Context as _, ensure};
use harness::image::ImageRecipe;
use harness::{HostOptions, Lab, Node, Signal, has_containers, wait_ok, wait_until, words};

use super::super::node_of;
use super::{VOLUMES, Writer, volume_file, wait_until_settled_on};

fn swarm(host: HostOptions, managers: usize, workers: usize) -> Option<Lab> {
    if !has_containers() {
        return None;
    }
    let mut lab = harness::lab_on(host, &[])?;
    lab.form_swarm(managers, workers).unwrap();
    lab.load_image(&ImageRecipe::busybox()).unwrap();
    Some(lab)
}

fn spawn(node: &Node, line: &str) -> Child {
    let mut command = node.ctl_command(&words(line));
    command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap()
}

fn wait_for_file(path: &Path) {
    wait_until(&path.display().to_string(), || Ok(path.exists()));
}

/// Starts a move, and returns its client once the task has received its stop signal. The task, and
/// with it the move, then waits for [`release`].
fn held_move(lab: &Lab, source: &Node, target: &Node) -> Child {
    let stopping = hold(source);
    let client = spawn(lab.node(0), &format!("volume move rows --to {}", target.name()));
    wait_for_file(&stopping);
    client
}

/// Keeps the task from ending. Returns the file that it creates after its stop signal.
fn hold(source: &Node) -> PathBuf {
    let stopping = volume_file(source, "rows", "stopping");
    // A previous move may have left the file.
    drop(std::fs::remove_file(&stopping));
    std::fs::write(volume_file(source, "rows", "hold"), "").unwrap();
    stopping
}

fn release(source: &Node) {
    std::fs::remove_file(volume_file(source, "rows", "hold")).unwrap();
}

/// Waits for a client that must fail, and returns its errors.
fn wait_failure(client: Child) -> String {
    let output = client.wait_with_output().unwrap();
    assert!(!output.status.success());
    String::from_utf8(output.stderr).unwrap()
}

/// Checks that a new task continues the log on the source, and that the target has no copy.
fn assert_stayed(source: &Node, target: &Node) {
    let read = || std::fs::read_to_string(volume_file(source, "rows", "log"));
    let before = read().unwrap();
    let old_host = before.lines().next();
    wait_ok("a write of the next task", || {
        let after = read()?;
        assert!(after.starts_with(&before));
        ensure!(after.lines().last() != old_host && after != before, after);
        Ok(())
    });
    wait_ok("the removal of the copy", || {
        let names = target.try_run("volume ls --quiet")?;
        ensure!(!names.contains("rows"), names);
        Ok(())
    });
}

/// Fills the disk of a node except for `free_bytes`, and returns the file that does this.
fn fill(node: &Node, free_bytes: u64) -> PathBuf {
    let path = node.state_dir().join("filler");
    let mut filler = std::fs::File::create(&path).unwrap();
    let block = vec![1_u8; 1 << 20];
    // The disk must never be fuller than that, or the node could report it as nearly full.
    let has_more_room = || {
        let disk = rustix::fs::statvfs(&path).unwrap();
        free_bytes == 0 || disk.f_bavail * disk.f_frsize > free_bytes
    };
    while has_more_room() && filler.write_all(&block).is_ok() {}
    path
}

fn kill_and_restart(node: &Node) {
    node.stop_daemon(Signal::KILL).unwrap();
    node.start_daemon().unwrap();
}

/// Kills a client, and first the daemon of a node, if one is given.
fn interrupt(mut client: Child, daemon: Option<&Node>) {
    if let Some(node) = daemon {
        kill_and_restart(node);
    }
    client.kill().unwrap();
    client.wait().unwrap();
}

#[test]
fn move_survives_a_kill_of_each_party_in_each_phase() {
    let Some(lab) = swarm(HostOptions::default(), 3, 2) else { return };
    let writer = Writer::create(&lab);
    std::fs::write(volume_file(writer.task_node(), "rows", "ballast"), vec![1_u8; 64 << 20])
        .unwrap();
    for phase in ["copying", "stopping", "switching"] {
        for party in ["source", "target", "leader", "client"] {
            println!("killing the {party} while {phase}");
            let (source, target) = writer.source_and_target();
            let leader = lab.node(lab.leader());
            let stopping = hold(source);
            let line = format!("volume move rows --to {}", target.name());
            let mut client = spawn(lab.node(0), &line);
            let ballast_copy = volume_file(target, "rows", "ballast");
            wait_for_file(if phase == "copying" { &ballast_copy } else { &stopping });
            if phase == "switching" {
                release(source);
                // The final transfer of changes also removes the copy of `hold`.
                wait_until("the final transfer", || {
                    Ok(!volume_file(target, "rows", "hold").exists())
                });
            }
            match party {
                "source" => kill_and_restart(source),
                "target" => kill_and_restart(target),
                "leader" => kill_and_restart(leader),
                "client" => client.kill().unwrap(),
                other => unreachable!("{other}"),
            }
            if phase != "switching" {
                release(source);
            }
            client.wait().unwrap();
            // The kill may have canceled the move, so repeat it until the volume has moved.
            wait_ok("the end of the move", || {
                let finished = lab.node(0).finish(&line, "");
                let has_moved =
                    finished.code == 0 || finished.errors.contains("is already on node");
                ensure!(has_moved, finished.errors);
                Ok(())
            });
            writer.assert_moved(source, target);
            wait_until_settled_on(&lab, "rows", target);
            for manager in &lab.nodes()[..3] {
                let log = manager.log_tail(usize::MAX);
                assert!(!log.contains("returned without volumes"), "{log}");
            }
        }
    }
}

#[test]
fn full_target_leaves_the_task_on_the_source() {
    let host = HostOptions { state_disk_mib: Some(1024), ..HostOptions::default() };
    let Some(lab) = swarm(host, 1, 2) else { return };
    let writer = Writer::create(&lab);
    let (source, target) = writer.source_and_target();
    std::fs::write(volume_file(source, "rows", "ballast"), vec![1_u8; 256 << 20]).unwrap();
    let filler = fill(target, 128 << 20);
    let line = format!("volume move rows --to {}", target.name());
    lab.node(0).refuses(&line, "but the target has only");
    assert!(!volume_file(source, "rows", "stopping").exists());
    std::fs::remove_file(filler).unwrap();

    // The disk fills after the first copy, before the changes since then are sent.
    let client = held_move(&lab, source, target);
    let filler = fill(target, 0);
    std::fs::write(volume_file(source, "rows", "more"), vec![2_u8; 64 << 20]).unwrap();
    release(source);
    let errors = wait_failure(client);
    assert!(errors.contains("No space left"), "{errors}");
    assert_stayed(source, target);

    std::fs::remove_file(filler).unwrap();
    // Managers refuse the move until the target has measured its disk again. Other errors count.
    let moved = wait_ok("room on the target", || match lab.node(0).try_run(&line) {
        Err(error) if error.to_string().contains("the disk is nearly full") => Err(error),
        result => Ok(result),
    });
    moved.unwrap();
    writer.assert_moved(source, target);
}

#[test]
fn canceled_move_leaves_the_task_on_the_source() {
    let Some(lab) = swarm(HostOptions::default(), 1, 2) else { return };
    let writer = Writer::create(&lab);
    let (source, target) = writer.source_and_target();
    let client = held_move(&lab, source, target);
    lab.node(0).run("volume move wal --cancel");
    release(source);
    let errors = wait_failure(client);
    assert!(errors.contains("a user has canceled"), "{errors}");
    assert_stayed(source, target);
    lab.node(0).refuses("volume move wal --cancel", "is not moving");
}

#[test]
fn only_one_of_two_moves_of_a_task_begins() {
    let Some(lab) = swarm(HostOptions::default(), 1, 3) else { return };
    let writer = Writer::create(&lab);
    let source = writer.task_node();
    source.run("volume create other");
    std::fs::write(volume_file(source, "other", "text"), "kept").unwrap();
    wait_until_settled_on(&lab, "other", source);
    let stopping = hold(source);
    let workers = &lab.nodes()[1..];
    let targets: Vec<&Node> = workers.iter().filter(|node| node.name() != source.name()).collect();
    let start = |(target, volume): (&Node, &str)| {
        spawn(lab.node(0), &format!("volume move {volume} --to {}", target.name()))
    };
    let mut clients: Vec<Child> = targets.iter().copied().zip(VOLUMES).map(start).collect();
    let refused_index = wait_ok("the refusal", || {
        let has_ended = |client: &mut Child| client.try_wait().unwrap().is_some();
        clients.iter_mut().position(has_ended).context("all clients still run")
    });
    let errors = wait_failure(clients.remove(refused_index));
    assert!(errors.contains("has not ended"), "{errors}");

    // A volume of no task moves between the same nodes in the meantime.
    let target = targets[1 - refused_index]; // That of the accepted move.
    wait_for_file(&stopping);
    lab.node(0).run(&format!("volume move other --to {}", target.name()));
    assert_eq!(std::fs::read(volume_file(target, "other", "text")).unwrap(), b"kept");
    release(source);
    assert!(clients[0].wait().unwrap().success());
    writer.assert_moved(source, target);
}

#[test]
fn node_that_returns_after_an_import_gives_up_its_copy() {
    let Some(lab) = swarm(HostOptions::default(), 3, 2) else { return };
    let writer = Writer::create(&lab);
    let (source, target) = writer.source_and_target();
    let manager = lab.node(0);
    let path = |volume: &str| lab.dir().join(volume).display().to_string();
    for volume in VOLUMES {
        source.run(&format!("volume export {volume} --output {}", path(volume)));
    }
    manager.run("update --disconnect-grace 1500ms");
    source.unplug().unwrap();
    manager.wait_task_error("writer", "which is down");
    for volume in VOLUMES {
        target.run(&format!("volume import {volume} {}", path(volume)));
        kill_and_restart(lab.node(lab.leader()));
    }
    wait_until("the task on the import", || Ok(writer.task_node().name() == target.name()));

    source.plug().unwrap();
    wait_ok("the renaming of the old copies", || {
        let names = source.try_run("volume ls --quiet")?;
        let are_old = names.lines().all(|name| name.contains(".moved-"));
        ensure!(are_old && names.lines().count() == 2, names);
        Ok(())
    });
    assert!(source.container_pids().unwrap().is_empty());
    manager.run("service rm writer");
    assert_eq!(Writer::create(&lab).task_node().name(), target.name());
}

#[test]
fn interrupted_export_and_import_leave_nothing() {
    let Some(lab) = swarm(HostOptions::default(), 1, 2) else { return };
    let node = Writer::create(&lab).task_node();
    std::fs::write(volume_file(node, "rows", "ballast"), vec![1_u8; 64 << 20]).unwrap();
    let path = lab.dir().join("rows.tar");
    node.run(&format!("volume export rows --output {}", path.display()));
    let archive = std::fs::read(path).unwrap();
    for killed_daemon in [None, Some(node)] {
        // The client stops reading, so the export is still running when it is interrupted.
        let mut command = node.ctl_command(&words("volume export rows"));
        let mut client = command.stdout(Stdio::piped()).spawn().unwrap();
        std::io::Read::read_exact(client.stdout.as_mut().unwrap(), &mut [0; 512]).unwrap();
        let log_length = volume_file(node, "rows", "log").metadata().unwrap().len();
        interrupt(client, killed_daemon);
        wait_until("the next write", || {
            Ok(volume_file(node, "rows", "log").metadata()?.len() > log_length)
        });

        let mut client = spawn(node, "volume import copy -");
        client.stdin.as_mut().unwrap().write_all(&archive[..32 << 20]).unwrap();
        interrupt(client, killed_daemon);
        wait_until("the removal of the partial import", || {
            Ok(!node.state_dir().join("volumes/.imports/copy").exists())
        });
        node.refuses("volume inspect copy", "no such volume");
    }
}

#[test]
fn killed_import_leaves_the_old_files_or_the_new_ones() {
    let Some(lab) = swarm(HostOptions::default(), 1, 0) else { return };
    let node = lab.node(0);
    let path = lab.dir().join("new.tar");
    let ballast = vec![1_u8; 32 << 20];
    node.run("volume create new");
    std::fs::write(volume_file(node, "new", "ballast"), &ballast).unwrap();
    node.run(&format!("volume export new --output {}", path.display()));
    let archive = std::fs::read(path).unwrap();
    for step in ["extracting", "waiting", "committing"] {
        for (party, killed_daemon) in [("client", None), ("daemon", Some(node))] {
            let name = format!("{step}-{party}");
            node.run(&format!("volume create {name}"));
            std::fs::write(volume_file(node, &name, "old"), "").unwrap();
            let mut client = spawn(node, &format!("volume import --replace {name} -"));
            let length = if step == "extracting" { archive.len() / 2 } else { archive.len() };
            let mut input = client.stdin.take().unwrap();
            input.write_all(&archive[..length]).unwrap();
            // Closing the input lets the import commit. In the other steps, it stays open.
            let may_be_new = step == "committing";
            let open_input = (!may_be_new).then_some(input);
            interrupt(client, killed_daemon);
            drop(open_input);
            // An export is refused until the import has ended.
            let export =
                format!("volume export {name} --output {}", lab.dir().join("x.tar").display());
            wait_ok("the end of the import", || node.try_run(&export));
            // The volume has either the old file, or the complete new one.
            let has_old_file = volume_file(node, &name, "old").exists();
            match std::fs::read(volume_file(node, &name, "ballast")) {
                Ok(content) => assert!(may_be_new && !has_old_file && content == ballast, "{name}"),
                Err(_) => assert!(has_old_file, "{name}"),
            }
        }
    }
}
