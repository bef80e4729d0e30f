//! The commands in `docs/howto/troubleshooting.md` solve the problems that it describes. The tests
//! cause each problem, run the commands for a service `web`, and check effects that no output shows.

use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::Command;
use std::time::Duration;

use harness::image::write_image;
use harness::layer::LayerFiles;
use harness::pages::{Step, steps};
use harness::playground::LAPTOP;
use harness::{HostOptions, Lab, Node, Probe, Signal, run, wait_until};
use serde_json::json;

/// Creates a manager (node 0) and a worker (node 1) with the host names that the page uses.
fn start_two_machines(lab: &mut Lab) {
    lab.form_swarm(1, 1).unwrap();
    for (node, name) in lab.nodes().iter().zip(["machine-1", "machine-2"]) {
        run(node.command("hostname").unwrap().arg(name)).unwrap();
        // The daemon reads the host name when it starts.
        node.stop_daemon(Signal::TERM).unwrap();
        node.start_daemon().unwrap();
    }
    lab.load_example("1").unwrap();
    lab.wait_nodes_ready(2);
    lab.node(0).wait_output("node ls --format {{.Hostname}}", "machine-2");
}

/// Runs a shell command on a node, with `swarmctl`.
fn shell(lab: &Lab, node: &Node, script: &str) -> std::process::Output {
    let programs = lab.programs().swarmctl.parent().unwrap();
    let path = format!("{}:{}", programs.display(), std::env::var("PATH").unwrap());
    let mut command = node.command("sh").unwrap();
    command.args(["-c", script]).env("PATH", path);
    command.env("SWARM_HOST", format!("unix://{}", node.socket().display()));
    command.output().unwrap()
}

/// Runs the commands of a section such as `FILE#Heading`, and returns their output.
fn follow_page(lab: &Lab, section: &str) -> String {
    let mut transcript = String::new();
    for Step { machine, command, .. } in steps(section) {
        // The service of these tests is in no stack, and the manager also plays the laptop.
        let command = command
            .replace("shop_web", "web")
            .replace("rollback shop", "service rollback web")
            .replace("deploy", "service update --network-rm backend --network-add backend-2 web");
        let machine = if machine == LAPTOP { 0 } else { machine };
        let output = shell(lab, lab.node(machine), &command);
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        transcript += &format!("machine-{}# {command}\n{text}", machine + 1);
        // `doctor` fails if it finds problems, also those of the machine on which the test runs.
        let may_fail = command.starts_with("swarmctl doctor");
        assert!(output.status.success() || may_fail, "{transcript}");
    }
    println!("{transcript}");
    transcript
}

#[test]
fn page_solves_a_full_disk() {
    const DISK_MIB: u32 = 256;
    let host = HostOptions { state_disk_mib: Some(DISK_MIB), ..HostOptions::default() };
    let Some(mut lab) = harness::lab_on(host, &[]) else { return };
    start_two_machines(&mut lab);
    let node = lab.node(1);
    // The page names the default state directory, so mount the real one there. The tmpfs keeps the
    // mount point off the host.
    let state = node.dir().join("state");
    let mount = format!(
        "mount -t tmpfs tmpfs /var/lib && mkdir /var/lib/swarmd && mount --bind {} /var/lib/swarmd",
        state.display()
    );
    assert!(shell(&lab, node, &mount).status.success());
    let df = shell(&lab, node, "df --output=avail -B1 /var/lib/swarmd | tail -1");
    let free_bytes: usize = String::from_utf8(df.stdout).unwrap().trim().parse().unwrap();
    // An image that leaves 8 MiB of the worker's disk free.
    let mut files = LayerFiles::default();
    files.add_file("data", 0o600, &vec![0; free_bytes - (8 << 20)]).unwrap();
    let archive = lab.dir().join("large.tar");
    write_image("large:1", &json!({}), &[&files.finish().unwrap()], &archive).unwrap();
    node.ctl(&["image", "load", archive.to_str().unwrap()]).unwrap();

    let overview = || lab.node(0).finish("overview", "").output;
    harness::wait_until("the report", || Ok(overview().contains("its disk is nearly full")));
    lab.node(0).run(
        "service create -d --name web --restart-delay 1s --constraint node.role==worker web:1",
    );
    lab.node(0).wait_output("service ps --no-trunc web", "the disk is nearly full");
    let transcript = follow_page(&lab, "troubleshooting.md#Full disk");
    assert!(transcript.contains("the node accepts no new tasks"), "{transcript}");
    lab.node(0).wait_output("service ls", "1/1");
}

#[test]
fn page_solves_a_stuck_update() {
    let Some(mut lab) = harness::lab() else { return };
    start_two_machines(&mut lab);
    lab.node(0)
        .run("service create --name web --replicas 2 --update-monitor 1s --restart-delay 1s web:1");
    lab.node(0).run("service update -d --env-add PORT=none web"); // The new tasks fail.
    lab.node(0).wait_output("service inspect --pretty web", "paused");
    let transcript = follow_page(&lab, "troubleshooting.md#Stuck update");
    assert!(transcript.contains("Failed"), "{transcript}");
    lab.node(0).wait_output("service ls", "2/2");
    let spec = lab.node(0).run("service inspect --format {{.Spec}} web");
    assert!(!spec.contains("PORT=none"), "{spec}");
}

#[test]
fn page_solves_a_flapping_node() {
    let Some(mut lab) = harness::lab() else { return };
    start_two_machines(&mut lab);
    lab.node(0).run("service create --name web --mode global web:1");
    lab.node(0).run("update --disconnect-grace 1s");
    let list_statuses = "node ls --format {{.Hostname}}={{.Status}}";
    lab.node(1).unplug().unwrap();
    lab.node(0).wait_output(list_statuses, "machine-2=Down");
    lab.node(1).plug().unwrap();
    lab.node(0).wait_output(list_statuses, "machine-2=Ready");
    follow_page(&lab, "troubleshooting.md#Flapping node");
    lab.node(0).wait_output("node ls --format {{.Hostname}}={{.Availability}}", "machine-2=Active");
    lab.node(0).wait_output("service ls", "2/2");
    // The page has raised the grace periods, so a short interruption no longer replaces tasks.
    let tasks = lab.node(0).run("service ps -q web");
    let losses = || lab.node(1).log_tail(usize::MAX).matches("session lost").count();
    let before = losses();
    lab.node(1).unplug().unwrap();
    wait_until("the interruption", || Ok(losses() > before));
    lab.node(1).plug().unwrap();
    lab.node(0).wait_output(list_statuses, "machine-2=Ready");
    assert_eq!(lab.node(0).run("service ps -q web"), tasks);
}

#[test]
fn page_solves_an_address_conflict() {
    const OFFICE_SUBNET: &str = "10.50.0.0/24";
    const OFFICE: &str = "10.50.0.9:8000";
    let Some(mut lab) = harness::lab() else { return };
    start_two_machines(&mut lab);
    // The namespace outside the cluster plays a router, and a machine in an office behind it.
    let router = lab.outside_addresses()[0];
    let server_thread = lab.stay_outside(|| {
        run(Command::new("ip").args(["link", "set", "lo", "up"]))?;
        run(Command::new("ip").args(["address", "add", "10.50.0.9/32", "dev", "lo"]))?;
        Ok(TcpListener::bind(OFFICE)?)
    });
    let _server = server_thread.join().unwrap().unwrap(); // Listens until the test ends.
    // The network comes first: once the nodes have a route to its subnet, managers refuse it.
    lab.node(0).run(&format!("network create -d overlay --subnet {OFFICE_SUBNET} backend"));
    for node in lab.nodes() {
        node.net().ip(&format!("route add {OFFICE_SUBNET} via {router}")).unwrap();
    }
    lab.node(0)
        .run("service create --name web --network backend --constraint node.role==worker web:1");
    let task_reaches_office = || {
        let id = lab.node(0).run("service ps -q --no-trunc --filter desired-state=running web");
        let worker = 1;
        let probe = Probe::of_task(&lab, worker, id.trim(), "web.1").unwrap();
        let office: SocketAddr = OFFICE.parse().unwrap();
        let connect = || Ok(TcpStream::connect_timeout(&office, Duration::from_secs(2))?);
        probe.within(connect).is_ok()
    };
    assert!(!task_reaches_office());
    let transcript = follow_page(&lab, "troubleshooting.md#Address conflict");
    assert!(transcript.contains(OFFICE_SUBNET), "{transcript}");
    assert!(task_reaches_office());
}

/// Only checks that the commands run and report no skew: the nodes share one clock, which cannot be
/// faked for static programs. `large_clock_differences_are_reported` tests the message.
#[test]
fn page_finds_no_clock_skew() {
    let Some(mut lab) = harness::lab() else { return };
    start_two_machines(&mut lab);
    let transcript = follow_page(&lab, "troubleshooting.md#Wrong clock");
    // A skew is reported as "the clock is 9 s behind that of the leader".
    assert!(!transcript.contains("that of the leader"), "{transcript}");
}
