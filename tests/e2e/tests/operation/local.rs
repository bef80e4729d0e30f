//! Containers without a service: they survive everything except their removal.

use std::fs::File;
use std::io::ErrorKind;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::bail;
use harness::busybox::PROGRAM as BUSYBOX;
use harness::image::ImageRecipe;
use harness::{
    Finished, HostOptions, Lab, Node, Signal, developer_day, has_containers, short_or_long,
    wait_ok, wait_until,
};
use serde_json::Value;

use super::terminal::has_terminals;

/// A machine that is in no swarm.
fn lab(host: HostOptions) -> Option<Lab> {
    if !has_containers() {
        return None;
    }
    let mut lab = harness::lab_on(host, &[])?;
    lab.add_node().unwrap();
    lab.node(0).start_daemon().unwrap();
    lab.load_image(&ImageRecipe::busybox()).unwrap();
    Some(lab)
}

fn state(node: &Node, name: &str) -> Value {
    node.ctl_json(&["container", "inspect", "--format", "{{json .State}}", name]).unwrap()
}

fn names(node: &Node) -> Vec<String> {
    let list = node.ctl(&["ps", "--all", "--format", "{{.Names}}"]).unwrap();
    let mut names: Vec<String> = list.lines().map(str::to_owned).collect();
    names.sort_unstable();
    names
}

/// The command that starts a container which keeps running, and restarts unless it is stopped.
fn run_sleeper(name: &str, flags: &str) -> String {
    format!("run -d --name {name} --restart unless-stopped {flags} busybox:1 {BUSYBOX} sleep 1000")
}

#[test]
fn containers_survive_the_daemon_the_swarm_and_a_reboot() {
    let Some(mut lab) = lab(HostOptions::default()) else { return };
    let node = lab.node(0);
    node.run(&run_sleeper("db", "-v data:/data"));
    node.run(&run_sleeper("stopped", "-v data:/data"));
    node.run("stop -t 0 stopped");
    let script = "echo run >> /runs; busybox wc -l < /runs; exit 3";
    let job = ["run", "--name", "job", "busybox:1", BUSYBOX, "sh", "-c", script];
    let first_run = Finished::run(&mut node.ctl_command(&job), "");
    assert_eq!((first_run.code, first_run.output.as_str()), (3, "1\n"));
    let running = state(node, "db");
    let ended = state(node, "job");
    assert_eq!(running["Status"], "running");
    assert!(ended["Status"] == "exited" && ended["ExitCode"] == 3, "{ended}");
    let assert_unchanged = |node: &Node, what: &str| {
        assert_eq!(names(node), ["db", "job", "stopped"], "{what}");
        assert_eq!(state(node, "db"), running, "{what}");
        assert_eq!(state(node, "job"), ended, "{what}");
    };

    for signal in [Signal::KILL, Signal::TERM] {
        node.stop_daemon(signal).unwrap();
        node.start_daemon().unwrap();
        assert_unchanged(node, "the next daemon");
    }
    node.run(&format!("init --advertise-addr {}", node.address()));
    assert_unchanged(node, "a new swarm");
    node.run("service create --update-monitor 0s --name web busybox:1");
    assert_eq!(names(node).len(), 4); // The three local containers and the task.
    node.run("leave --force");
    assert_unchanged(node, "without the swarm");
    node.run("image prune --all --force");
    node.run("volume prune --all --force");
    assert_unchanged(node, "after a cleanup");

    lab.node_mut(0).power_off();
    lab.node_mut(0).power_on().unwrap();
    let node = lab.node(0);
    node.start_daemon().unwrap();
    wait_until("the start of the container", || {
        let db = state(node, "db");
        Ok(db["Status"] == "running" && db["StartedAt"] != running["StartedAt"])
    });
    assert_eq!(state(node, "stopped")["Status"], "exited");
    assert_eq!(node.container_pids().unwrap().len(), 1);
    let second_run = node.finish("start -a job", "");
    assert_eq!((second_run.code, second_run.output.as_str()), (3, "2\n"));
    assert_eq!(node.run("logs job"), "1\n2\n");
    node.run("rm -f db job stopped");
    check_clean(node);
}

/// The scripts of `developer_day` run everyday commands, and check the results themselves.
#[test]
fn developer_works_for_a_day_without_a_swarm() {
    if !has_terminals() {
        return;
    }
    let Some(mut lab) = lab(HostOptions::default()) else { return };
    let bin_dir = lab.programs().swarmctl.parent().unwrap();
    let path = format!("{}:{}", bin_dir.display(), std::env::var("PATH").unwrap());
    let run_script = |node: &Node, script: &str| {
        let mut shell = Command::new("sh");
        shell.args(["-c", script]).env("PATH", &path);
        shell.env("SWARM_HOST", format!("unix://{}", node.socket().display()));
        harness::run(&mut shell).unwrap();
    };
    run_script(lab.node(0), developer_day::BEFORE_REBOOT);
    lab.node_mut(0).power_off();
    lab.node_mut(0).power_on().unwrap();
    lab.node(0).start_daemon().unwrap();
    run_script(lab.node(0), developer_day::AFTER_REBOOT);
    check_clean(lab.node(0));
}

#[test]
fn clients_that_compete_or_disappear_leave_a_working_container() {
    let Some(lab) = lab(HostOptions::default()) else { return };
    let node = lab.node(0);
    node.run("run -d --name db -p 8080:80 -v /own busybox:1");
    node.run("exec db /bin/busybox truncate -s 40M /large");
    // A commit pauses the container, and the large file prolongs that. It must be unpaused although
    // the client is killed meanwhile. The loop does not sleep, so that it catches the pause.
    let mut commit = node.ctl_command(&["commit", "db"]).spawn().unwrap();
    while state(node, "db")["Status"] != "paused" && commit.try_wait().unwrap().is_none() {}
    drop(commit.kill()); // Fails if the commit has already ended.
    commit.wait().unwrap();
    wait_until("the end of the commit", || Ok(state(node, "db")["Status"] == "running"));

    // Conflicting requests may fail, but none may hang.
    std::thread::scope(|scope| {
        for command in ["start db", "stop -t 0 db", "restart -t 0 db", "kill db"] {
            scope.spawn(move || {
                for _ in 0..10 {
                    let mut client = node
                        .ctl_command(&harness::words(command))
                        .stdout(Stdio::null())
                        .stderr(Stdio::null())
                        .spawn()
                        .unwrap();
                    wait_until(command, || Ok(client.try_wait()?.is_some()));
                }
            });
        }
    });
    check_and_remove_db(node);
}

/// Checks that nothing is left of removed containers. Hidden files may remain.
fn check_clean(node: &Node) {
    assert!(names(node).is_empty());
    wait_until("the end of all containers", || Ok(node.container_pids()?.is_empty()));
    for relative_dir in ["worker/local", "worker/containers"] {
        let dir = node.state_dir().join(relative_dir);
        wait_until(&format!("nothing in {}", dir.display()), || {
            let mut names = dir.read_dir()?.flatten().map(|entry| entry.file_name());
            Ok(names.all(|name| name.as_encoded_bytes().starts_with(b".")))
        });
    }
}

/// Creates, starts, stops and removes a container with a port and an anonymous volume. Returns
/// whether all commands succeeded, which they do unless the daemon is killed.
fn run_life_cycle(node: &Node) -> bool {
    let create = "create --name db -p 8080:80 -v /own busybox:1 /bin/busybox sleep 1000";
    let commands = [create, "start db", "stop -t 0 db", "start db", "rm -f -v db"];
    commands.iter().all(|command| node.try_run(command).is_ok())
}

/// Checks that the container `db` exists once or not at all, that it works, and removes it.
fn check_and_remove_db(node: &Node) {
    let list = ["ps", "--all", "--format", "{{.State}} {{.Ports}}"];
    let exists = wait_ok("a known state", || {
        let states = node.ctl(&list)?;
        let running_count = node.container_pids()?.len();
        match (states.trim(), running_count) {
            ("", 0) => Ok(false),
            ("created" | "exited", 0) => Ok(true),
            (state, 1) if state.starts_with("running 0.0.0.0:8080") && !state.contains('\n') => {
                Ok(true)
            }
            other => bail!("{other:?}"),
        }
    });
    if exists {
        // The daemon may still continue with an interrupted stop.
        node.run("stop -t 0 db");
        node.run("start db");
        assert_eq!(node.container_pids().unwrap().len(), 1);
        node.run("rm -f -v db");
    }
    check_clean(node);
    assert_eq!(node.run("volume ls -q"), "");
}

/// Unlike a kill between steps, one after a delay can interrupt a step, such as a shim's start.
#[test]
fn containers_exist_once_after_a_kill_at_any_time() {
    let Some(lab) = lab(HostOptions::default()) else { return };
    let node = lab.node(0);
    // The delays grow in steps of 35 ms up to 385 ms, to hit different commands of the life cycle.
    for delay in (0..=385).step_by(35 * short_or_long(3, 1)).map(Duration::from_millis) {
        std::thread::scope(|scope| {
            scope.spawn(|| run_life_cycle(node));
            std::thread::sleep(delay);
            node.stop_daemon(Signal::KILL).unwrap();
        });
        node.start_daemon().unwrap();
        check_and_remove_db(node);
    }
}

#[test]
fn full_disk_does_not_prevent_the_end_of_containers() {
    let host = HostOptions { state_disk_mib: Some(64), ..HostOptions::default() };
    let Some(lab) = lab(host) else { return };
    let node = lab.node(0);
    for name in ["stopped", "killed", "removed", "running"] {
        node.run(&run_sleeper(name, ""));
    }
    let filler = node.state_dir().join("filler");
    let mut file = File::create(&filler).unwrap();
    let full = std::io::copy(&mut std::io::repeat(1), &mut file);
    assert_eq!(full.unwrap_err().kind(), ErrorKind::StorageFull);
    drop(file);

    node.refuses(&run_sleeper("new", ""), "No space left on device");
    node.run("stop -t 0 stopped");
    node.run("kill killed");
    node.run("pause running");
    // Last, because it frees space.
    node.run("rm -f removed");
    node.stop_daemon(Signal::KILL).unwrap();

    std::fs::remove_file(&filler).unwrap();
    node.start_daemon().unwrap();
    assert_eq!(names(node), ["killed", "running", "stopped"]);
    assert_eq!(state(node, "running")["Status"], "paused");
    for name in ["stopped", "killed"] {
        let ended = state(node, name);
        assert!(ended["Status"] == "exited" && ended["ExitCode"] == 137, "{ended}");
    }
    node.run("start stopped");
    node.run("rm -f running stopped killed");
    check_clean(node);
}

mod slow {
    use super::*;

    #[test]
    fn containers_exist_once_after_a_kill_at_each_step() {
        let Some(mut lab) = lab(HostOptions::default()) else { return };
        // A debug build counts the steps of its container operations, and dies at the one in
        // `SWARM_TEST_LAST_STEP`. The start script reads that number from the file and removes it,
        // so the daemon after the crash runs normally.
        let file = lab.dir().join("last-step");
        let read_once =
            format!("\"$(cat {path} 2> /dev/null; rm -f {path})\"", path = file.display());
        let variables = [("SWARM_TEST_LAST_STEP", read_once.as_str())];
        let programs = harness::with_environment(lab.programs(), lab.dir(), &variables);
        lab.node_mut(0).install(programs.unwrap());
        let node = lab.node(0);
        for step in 0.. {
            node.stop_daemon(Signal::KILL).unwrap();
            std::fs::write(&file, step.to_string()).unwrap();
            node.start_daemon().unwrap();
            if run_life_cycle(node) {
                assert!(step > 12, "a debug build must count the many steps of a life cycle");
                break;
            }
            let is_killed = || Ok(node.pids_of("swarmd")?.is_empty());
            wait_until(&format!("the end at step {step}"), is_killed);
            node.start_daemon().unwrap();
            check_and_remove_db(node);
        }
        check_clean(node);
    }
}
