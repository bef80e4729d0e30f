//! A manager keeps working while its containers exhaust its resources, or try to escape.

use std::path::Path;

use anyhow::ensure;
use harness::cgroup::{Controller, has_controllers};
use harness::image::{ImageRecipe, write_archive};
use harness::{HostOptions, Node, Signal, busybox, lab_with_busybox, wait_ok, wait_until, words};

/// The disk of 256 MiB counts as full below this: ext4 keeps 2 % of it, about 5 MiB, for itself.
const FULL_BYTES: u64 = 6 << 20;
const SLEEP: &str = "busybox sleep 1000";

/// Runs a shell script as a service. It restarts after failures, because starting a process can
/// fail while another container uses all permitted processes.
fn create_service(node: &Node, name: &str, script: &str) {
    let create = ["service", "create", "-d", "--name", name, "--restart-delay", "200ms"];
    node.ctl(&[&create[..], &["busybox:1", "/bin/busybox", "sh", "-c", script]].concat()).unwrap();
}

/// The state and error of each task of a service, the current task first.
fn task_states(node: &Node, service: &str) -> String {
    let columns = "{{.CurrentState}} {{.Error}}";
    node.ctl(&["service", "ps", "--no-trunc", "--format", columns, service]).unwrap()
}

fn wait_running(node: &Node, service: &str) {
    wait_until(service, || Ok(task_states(node, service).starts_with("Running")));
}

/// Writes through Raft. Every write must succeed, and the node must stay ready.
fn write_labels(node: &Node, count: usize) {
    let status = || node.ctl(&["node", "ls", "--format", "{{.Status}}"]);
    // After a restart of the daemon, its state is unknown for a moment.
    wait_until("the node", || Ok(status()?.trim() == "Ready"));
    for number in 0..count {
        node.run(&format!("node update --label-add try={number} n1"));
        assert_eq!(status().unwrap().trim(), "Ready");
    }
}

fn free_bytes(node: &Node) -> u64 {
    let stat = rustix::fs::statvfs(node.state_dir()).unwrap();
    stat.f_bfree * stat.f_frsize
}

#[test]
fn full_disk_is_recovered_by_removing_the_service() {
    let host = HostOptions { state_disk_mib: Some(256), ..HostOptions::default() };
    let Some(lab) = lab_with_busybox(host, &[]) else { return };
    let node = lab.node(0);
    let before = free_bytes(node);
    // The script also takes blocks that become free later.
    create_service(node, "filler", "while :; do busybox cat /dev/zero >> /fill; done 2>/dev/null");
    wait_ok("a full disk", || {
        let free = free_bytes(node);
        let tasks = task_states(node, "filler");
        ensure!(free < FULL_BYTES, "{free} bytes left; {tasks}");
        Ok(())
    });
    write_labels(node, 20);
    wait_until("the report", || Ok(node.finish("overview", "").output.contains("nearly full")));
    create_service(node, "late", SLEEP);
    node.wait_task_error("late", "the disk is nearly full on 1 node");

    node.stop_daemon(Signal::KILL).unwrap();
    node.start_daemon().unwrap();
    write_labels(node, 10);

    node.ctl(&["service", "rm", "filler", "late"]).unwrap();
    let tolerance_bytes = 8 << 20;
    wait_until("free space", || Ok(free_bytes(node) + tolerance_bytes > before));
    create_service(node, "next", SLEEP);
    wait_running(node, "next");
}

#[test]
fn health_check_cannot_leave_its_container() {
    // The attack needs the cgroup file systems as systemd mounts them.
    let host = HostOptions { systemd_cgroups: true, ..HostOptions::default() };
    let Some(lab) = lab_with_busybox(host, &[]) else { return };
    let node = lab.node(0);
    // As in CVE-2024-21626, the container links its working directory to each descriptor of the
    // process that enters it for the check. A leaked one would lead to the files of the node.
    let swap_workdir = "mkdir /work; while :; do for fd in 3 4 5 6 7 8 9 10 11 12 13 14 15; do \
                        rm -rf /work; ln -s /proc/self/fd/$fd /work; done; done";
    let to_root = "../".repeat(12); // No directory of the node is deeper than this.
    let archive = lab.dir().join("escape.tar");
    let host_file = format!("{to_root}{}", archive.strip_prefix("/").unwrap().display());
    // The check runs the program directly, because the image has no `/bin/sh`.
    let recipe = ImageRecipe {
        name: "escape:1",
        program: Path::new(busybox::PROGRAM),
        command: &[busybox::PROGRAM, "sh", "-c", swap_workdir],
        env: &[],
        check: &[busybox::PROGRAM, "test", "-e", &host_file],
    };
    write_archive(&recipe, &archive).unwrap();
    node.run(&format!("image load {}", archive.display()));
    node.run(
        "service create -d --name escape --restart-condition none --workdir /work \
         --health-interval 50ms --health-retries 40 escape:1",
    );
    // The task only becomes Running if its check escapes and finds the file on the node.
    let ended = wait_ok("the checks to fail", || {
        let tasks = task_states(node, "escape");
        ensure!(tasks.starts_with("Failed") || tasks.starts_with("Running"), tasks);
        Ok(tasks)
    });
    assert!(ended.starts_with("Failed"), "{ended}");
    let refused = "unhealthy container: exit code 125: change working directory /work";
    assert!(ended.contains(refused), "{ended}");
}

mod slow {
    use super::*;

    #[test]
    fn manager_works_while_its_containers_attack() {
        if !has_controllers(&[Controller::Memory, Controller::Pids]) {
            return;
        }
        let Some(lab) = lab_with_busybox(HostOptions::default(), &[]) else { return };
        let node = lab.node(0);
        create_service(node, "calm", SLEEP);
        wait_running(node, "calm");
        // With the first container, the daemon has set its own limits, which these replace.
        node.containers_cgroup().limit_memory(256 << 20).unwrap();
        node.containers_cgroup().limit_processes(1000).unwrap();
        // By default, one container gets at most half of the kernel's processes. That default must
        // shrink with the limit above, or the bomb would leave nothing for the other containers.
        let create = "service create -d --name forks --limit-pids 500 --restart-delay 200ms";
        let bomb = "bomb() { bomb | bomb & }; bomb; busybox sleep 1000";
        node.ctl(&[words(create), vec!["busybox:1", "/bin/busybox", "sh", "-c", bomb]].concat())
            .unwrap();
        create_service(node, "memory", "while :; do busybox tail /dev/zero; done");
        create_service(node, "output", "while :; do busybox yes; done");
        for service in ["forks", "memory", "output"] {
            wait_running(node, service);
        }
        write_labels(node, 50);
        create_service(node, "next", SLEEP);
        wait_running(node, "next");
        node.ctl(&["service", "rm", "forks", "memory", "output"]).unwrap();
        // Only the containers of `calm` and `next` remain.
        wait_until("the end of the attack", || Ok(node.container_pids()?.len() == 2));
        let log = node.log_tail(usize::MAX);
        let sessions = log.matches("node registered").count();
        assert_eq!(sessions, 1, "the node must keep its first session: {log}");
        assert!(log.len() < 100_000, "the attack must not flood the log: {} bytes", log.len());
    }
}

#[test]
fn reservation_puts_a_task_behind_earlier_and_later_ones_for_the_oom_killer() {
    let Some(lab) = lab_with_busybox(HostOptions::default(), &[]) else { return };
    let node = lab.node(0);
    for (name, reserved) in [("earlier", "0"), ("db", "128m"), ("later", "0")] {
        node.run(&format!(
            "service create -d --name {name} --reserve-memory {reserved} busybox:1 /bin/{SLEEP}"
        ));
        wait_running(node, name);
    }
    let [earlier, db, later] = ["earlier", "db", "later"].map(|name| {
        let score = node.run(&format!("exec {name} /bin/busybox cat /proc/1/oom_score_adj"));
        score.trim().parse::<i32>().unwrap()
    });
    assert!(db < earlier && earlier == later, "{earlier} {db} {later}");
}
