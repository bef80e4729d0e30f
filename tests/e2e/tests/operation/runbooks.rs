//! Executes the commands of the pages in `docs/howto` as written, after causing the failure that
//! the page describes.
//!
//! `machine-N` is node N, and `192.0.2.N` its address. Paths are mapped to directories of the lab.
//! A token `SWMTKN-1-...` is the last one that a command has printed.

use std::io::{Read as _, Write as _};
use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::ensure;
use harness::image::ImageRecipe;
use harness::pages::{Step, steps};
use harness::{Lab, Node, Signal, has_containers, wait_for, wait_ok, wait_until};

/// The size of the swarm in which the troubleshooting and backup pages run.
const NODES: usize = 5;
const MANAGERS: usize = 3;

/// Runs the commands of a page.
struct Runner<'a> {
    lab: &'a Lab,
    /// The last join token that a command has printed.
    token: String,
}

impl<'a> Runner<'a> {
    fn new(lab: &'a Lab) -> Self {
        std::fs::create_dir_all(lab.dir().join("root")).unwrap();
        Self { lab, token: String::new() }
    }

    /// Replaces names, addresses and paths of the documentation with those of the lab.
    fn translate(&self, step: &Step) -> String {
        let node = self.lab.node(step.machine);
        let mut command = step.command.replace("SWMTKN-1-...", &self.token);
        for (index, node) in self.lab.nodes().iter().enumerate() {
            let number = index + 1;
            command = command.replace(&format!("machine-{number}"), node.name());
            command = command.replace(&format!("192.0.2.{number}"), &node.address().to_string());
        }
        let text = |path: PathBuf| path.display().to_string();
        command
            .replace("/var/lib/swarmd", &text(node.dir().join("state")))
            .replace("/root/", &format!("{}/", text(self.lab.dir().join("root"))))
    }

    fn run(&mut self, step: &Step) -> String {
        let node = self.lab.node(step.machine);
        if let Some(action) = step.command.strip_prefix("systemctl ") {
            match action {
                "stop swarmd" => node.stop_daemon(Signal::TERM).unwrap(),
                "start swarmd" => drop(node.start_daemon().unwrap()),
                "restart swarmd" => {
                    node.stop_daemon(Signal::TERM).unwrap();
                    node.start_daemon().unwrap();
                }
                other => panic!("{other}"),
            }
            return String::new();
        }
        let command = self.translate(step);
        if let Some(service) = command.strip_prefix("systemd-run --unit swarm-backup ") {
            return self.run_backup_unit(node, service);
        }
        let output = shell(node, self.lab, &command);
        if let Some((_, rest)) = output.split_once("SWMTKN-1-") {
            let token = rest.split_whitespace().next().unwrap_or_default();
            self.token = format!("SWMTKN-1-{token}");
        }
        output
    }

    /// Stands in for the systemd unit of periodic backups: runs its command until the first backup.
    fn run_backup_unit(&self, node: &Node, command: &str) -> String {
        let mut child = command_for(node, self.lab, "sh")
            .args(["-c", &format!("exec {command}")])
            .spawn()
            .unwrap();
        let written = wait_for("the first backup", || {
            let files = std::fs::read_dir(self.lab.dir().join("root"))?.flatten();
            let mut names = files.filter_map(|file| file.file_name().into_string().ok());
            let name = names.find(|name| name.starts_with("daily-"));
            Ok(name.ok_or_else(|| "there is none".to_owned()))
        });
        child.kill().unwrap();
        child.wait().unwrap();
        written.unwrap()
    }
}

/// A command that has `swarmctl` in its `PATH`, and the daemon of the node in `SWARM_HOST`.
fn command_for(node: &Node, lab: &Lab, program: &str) -> Command {
    let programs = lab.programs().swarmctl.parent().unwrap().to_owned();
    let path = std::env::var("PATH").unwrap_or_default();
    let mut command = Command::new(program);
    command
        .env("PATH", format!("{}:{path}", programs.display()))
        .env("SWARM_HOST", format!("unix://{}", node.socket().display()));
    command
}

/// Runs a command on a terminal, and confirms its questions.
fn shell(node: &Node, lab: &Lab, command: &str) -> String {
    let mut child = command_for(node, lab, "script")
        .args(["-qec", command, "/dev/null"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    // The input stays open until the command ends, because `script` passes on its end as Ctrl-D.
    let mut input = child.stdin.take().unwrap();
    input.write_all(b"y\n").unwrap();
    let mut output = String::new();
    child.stdout.take().unwrap().read_to_string(&mut output).unwrap();
    let status = child.wait().unwrap();
    drop(input);
    assert!(status.success(), "{}: {command}: {output}", node.name());
    output
}

/// Waits until this many nodes are ready, and this many managers reachable, without other members
/// of the Raft group.
fn wait_nodes(node: &Node, ready: usize, managers: usize) {
    wait_ok("the nodes", || {
        let format = "{{.Status}} {{.ManagerStatus}} {{.Hostname}}";
        let list = ["node", "ls", "--format", format];
        let nodes = node.ctl(&list)?;
        let count = |words: &[&str]| {
            let has_word = |line: &&str| words.iter().any(|word| line.contains(word));
            nodes.lines().filter(has_word).count()
        };
        let is_done = count(&["Ready"]) == ready
            && count(&["Leader", "Reachable"]) == managers
            && !nodes.contains("raft-member-");
        ensure!(is_done, nodes);
        Ok(())
    });
}

fn wait_down(node: &Node) {
    wait_ok("a node to be down", || {
        let nodes = node.ctl(&["node", "ls"])?;
        ensure!(nodes.contains("Down") || nodes.contains("Disconnected"), nodes);
        Ok(())
    });
}

fn lose_disk(lab: &mut Lab, node: usize) {
    lab.node_mut(node).power_off();
    std::fs::remove_dir_all(lab.node(node).dir().join("state")).unwrap();
    lab.node_mut(node).power_on().unwrap();
    lab.node(node).start_daemon().unwrap();
}

mod slow {
    use super::*;

    #[test]
    fn runbooks_work_as_written() {
        let Some(mut lab) = harness::lab_with(&["--cert-expiry-min", "1"]) else { return };
        if Command::new("script").arg("--version").output().is_err() {
            println!("missing: needs the script program (package bsdutils)");
            return;
        }
        lab.form_swarm(MANAGERS, NODES - MANAGERS).unwrap();
        wait_nodes(lab.node(0), NODES, MANAGERS);

        // A damaged log, which is repaired, and then a lost disk.
        lab.node(1).stop_daemon(Signal::TERM).unwrap();
        let snapshot = lab.node(1).dir().join("state/raft/snapshot");
        std::fs::write(snapshot, "damaged").unwrap();
        lab.node(1).start_daemon().unwrap();
        // The node keeps a copy of the log that it replaces.
        let copy = lab.node(1).dir().join("state/removed");
        wait_until("the log to be replaced", || {
            let info = ["info", "--format", "{{.Swarm.ControlAvailable}}"];
            Ok(copy.exists() && lab.node(1).ctl(&info)?.trim() == "true")
        });
        wait_nodes(lab.node(0), NODES, MANAGERS);
        run_page(&lab, "troubleshooting.md#Damaged Raft log");
        lose_disk(&mut lab, 1);
        wait_down(lab.node(0));
        run_page(&lab, "troubleshooting.md#Lost disk");
        wait_nodes(lab.node(0), NODES, MANAGERS);

        // A certificate that expires while the node is off.
        lab.node(0).ctl(&["update", "--cert-expiry", "10s"]).unwrap();
        lab.node(0).ctl(&["swarm", "ca", "--rotate"]).unwrap();
        lab.node(1).stop_daemon(Signal::TERM).unwrap();
        // Detecting the stopped node takes longer than the 10 s for which its certificate is valid.
        wait_down(lab.node(0));
        lab.node(1).start_daemon().unwrap();
        lab.node(0).ctl(&["update", "--cert-expiry", "2160h"]).unwrap();
        wait_nodes(lab.node(0), NODES, MANAGERS);
        run_page(&lab, "troubleshooting.md#Expired certificate");
        run_page(&lab, "troubleshooting.md#Lost disk");
        // The node has left the Raft group and is a worker now.
        let promote = ["node", "promote", lab.node(1).name()];
        lab.node(0).ctl(&promote).unwrap();
        wait_nodes(lab.node(0), NODES, MANAGERS);

        // Two lost managers, of which one is replaced.
        lab.node_mut(2).power_off();
        lose_disk(&mut lab, 1);
        run_page(&lab, "troubleshooting.md#Lost quorum");
        run_page(&lab, "troubleshooting.md#Lost disk");
        wait_nodes(lab.node(0), NODES - 1, MANAGERS);

        // Backups, and two new machines without the swarm.
        run_backup_page(&mut lab);
    }
}

/// The new machine has neither the built image nor the volume, and no other machine runs.
#[test]
fn application_returns_after_the_loss_of_all_machines() {
    if !has_containers() {
        return;
    }
    let Some(mut lab) = harness::lab() else { return };
    if Command::new("script").arg("--version").output().is_err() {
        println!("missing: needs the script program (package bsdutils)");
        return;
    }
    lab.form_swarm(1, 1).unwrap(); // One manager and one worker.
    lab.load_image(&ImageRecipe::busybox()).unwrap();
    let context = lab.dir().join("context");
    std::fs::create_dir(&context).unwrap();
    std::fs::write(context.join("Dockerfile"), "FROM busybox:1\nCOPY built /\n").unwrap();
    std::fs::write(context.join("built"), "image\n").unwrap();
    lab.node(1).run(&format!("build --tag db:1 {}", context.display()));
    let manager = lab.node(0);
    manager.run("node update --availability pause n1"); // Keeps the task off the manager.
    manager.run("service create --name db --volume db:/data db:1");
    let write = ["exec", "db.1", "/bin/busybox", "sh", "-c", "echo row > /data/rows"];
    manager.ctl(&write).unwrap();

    let all = steps("backup.md#If all machines are lost");
    let (save, restore): (Vec<Step>, Vec<Step>) =
        all.into_iter().partition(|step| step.machine == 0);
    let mut runner = Runner::new(&lab);
    // The first command of the page creates the key.
    for step in steps("backup.md#Create backups").iter().take(1).chain(&save) {
        runner.run(step);
    }
    lab.node_mut(0).power_off();
    lab.node_mut(1).power_off();
    let new_node = lab.add_node().unwrap();
    lab.node(new_node).start_daemon().unwrap();
    let mut runner = Runner::new(&lab);
    for step in &restore {
        runner.run(step);
    }
    let files = wait_ok("the service", || {
        lab.node(new_node).try_run("exec db.1 /bin/busybox cat /built /data/rows")
    });
    assert_eq!(files, "image\nrow\n");
}

fn run_page(lab: &Lab, page: &str) {
    let mut runner = Runner::new(lab);
    for step in steps(page) {
        println!("{page}: {step:?}");
        runner.run(&step);
    }
}

/// The page creates backups on the first machine, and restores them on the last two after all
/// others were lost.
fn run_backup_page(lab: &mut Lab) {
    let page = "backup.md";
    let sections = ["Create backups", "Restore a swarm", "Copy the state directory"];
    let all = sections.iter().flat_map(|section| steps(&format!("{page}#{section}")));
    let (create, restore): (Vec<Step>, Vec<Step>) = all.partition(|step| step.machine == 0);
    let run = |lab: &Lab, steps: Vec<&Step>| {
        assert!(!steps.is_empty());
        let mut runner = Runner::new(lab);
        for step in steps {
            println!("{page}: {step:?}");
            runner.run(step);
        }
    };
    run(lab, create.iter().collect());
    for machine in [NODES - 2, NODES - 1] {
        for node in 0..NODES {
            lab.node_mut(node).power_off();
        }
        std::fs::remove_dir_all(lab.node(machine).dir().join("state")).unwrap();
        lab.node_mut(machine).power_on().unwrap();
        lab.node(machine).start_daemon().unwrap();
        let is_for_machine = |step: &&Step| step.machine == machine;
        run(lab, restore.iter().filter(is_for_machine).collect());
        wait_nodes(lab.node(machine), 1, 1);
    }
}

#[test]
fn release_strategies_and_scaling_work_as_written() {
    let Some(mut lab) = harness::lab() else { return };
    lab.form_swarm(1, 0).unwrap();
    for version in ["1", "2"] {
        lab.load_example(version).unwrap();
    }
    let node = lab.node(0);
    let mut runner = Runner::new(&lab);
    node.run(
        "service create --name web --replicas 2 --update-monitor 0s --rollback-monitor 0s web:1",
    );
    for (page, expected, version) in [
        ("releases.md#Rolling", "converged", "web:2"),
        ("releases.md#Recreate", "converged", "web:1"),
        ("releases.md#Canary", "5% to 1 new task", "web:1"),
        ("releases.md#Blue-green", "100% to 2 new tasks", "web:2"),
        ("scaling.md#Autoscaling", "2 to 20, 0.5 CPUs per task", "web:2"),
        ("scaling.md#Rebalancing", "no task to move", "web:2"),
    ] {
        let output: String = steps(page).iter().map(|step| runner.run(step)).collect();
        assert!(output.contains(expected), "{page}: {output}");
        let images = node.run("service ps --filter desired-state=running --format {{.Image}} web");
        assert_eq!(images.lines().collect::<Vec<_>>(), [version; 2], "{page}");
    }
}
