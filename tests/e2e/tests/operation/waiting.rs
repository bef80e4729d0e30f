//! Tasks that wait for a registry, a health check or another service block no other task of a node.

use std::io::Read as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use harness::busybox::PROGRAM;
use harness::image::{ImageRecipe, write_archive};
use harness::registry::{LabRegistry, Settings};
use harness::{Lab, Node, Signal, has_containers, wait_ok};

/// Flags with which a task whose health check fails stays in the state Starting for an hour.
const LONG_START_PERIOD: &str = "--health-start-period 1h --health-start-interval 200ms";

/// Names for more services than a node starts at the same time, which depends on its CPUs.
fn waiting_services() -> Vec<String> {
    let cpus = std::thread::available_parallelism().unwrap().get();
    (0..cpus * 3).map(|number| format!("wait{number}")).collect()
}

/// Waits until the tasks of all services are in this state.
fn wait_state(node: &Node, services: &[String], state: &str) {
    let list_states = "service ps --no-trunc --filter desired-state=running \
        --format {{.CurrentState}}:{{.Error}}";
    wait_ok(state, || {
        let tasks = node.run(&format!("{list_states} {}", services.join(" ")));
        let count = tasks.lines().filter(|task| task.starts_with(state)).count();
        ensure!(count == services.len(), tasks);
        Ok(())
    });
}

/// Starts a service, kills its container and removes it.
fn check_other_service_works(node: &Node) {
    node.run("service create -d --name web --restart-delay 0s web:1");
    let wait_new_pid = |what: &str, previous_pid: Option<u32>| {
        wait_ok(what, || {
            let pids = node.pids_of("web")?;
            let new = pids.iter().find(|pid| Some(**pid) != previous_pid);
            new.copied().with_context(|| node.run("service ps web"))
        })
    };
    let first_pid = wait_new_pid("a new service", None);
    node.signal(first_pid, Signal::KILL).unwrap();
    wait_new_pid("the replacement of a killed container", Some(first_pid));
    node.run("service rm web");
    wait_ok("the removal", || {
        let pids = node.pids_of("web")?;
        ensure!(pids.is_empty(), "{pids:?}");
        Ok(())
    });
}

/// Writes an image of a program. An empty `check` stands for no health check.
fn write_image(lab: &Lab, name: &str, program: &Path, check: &[&str]) -> PathBuf {
    let archive = lab.dir().join(format!("{name}.tar"));
    let recipe = ImageRecipe {
        name: &format!("{name}:1"),
        program,
        command: &[PROGRAM, "sleep", "1000"],
        env: &[],
        check,
    };
    write_archive(&recipe, &archive).unwrap();
    archive
}

fn load_with_health_check(lab: &Lab, name: &str, check: &[&str]) {
    let archive = write_image(lab, name, Path::new(PROGRAM), check);
    lab.node(0).run(&format!("image load -i {}", archive.display()));
}

/// Adds `slow/NUMBER:1` to the registry, with a layer of 64 KiB that no node has. It never runs.
fn add_image(lab: &Lab, registry: &LabRegistry, number: usize) {
    let mut content = vec![0; 64 << 10];
    std::fs::File::open("/dev/urandom").unwrap().read_exact(&mut content).unwrap();
    let program = lab.dir().join("program");
    std::fs::write(&program, content).unwrap();
    let archive = write_image(lab, "slow", &program, &[]);
    registry.add(&format!("slow/{number}:1"), &archive).unwrap();
}

/// One manager with the image `web:1`, or `None` if the test is skipped.
fn lab() -> Option<Lab> {
    if has_containers() { harness::swarm(1, 0) } else { None }
}

#[test]
fn waiting_tasks_stop_no_others() {
    let Some(lab) = lab() else { return };
    load_with_health_check(&lab, "failing", &[PROGRAM, "false"]);
    let registry = LabRegistry::start(&lab, Settings::default()).unwrap();
    let node = lab.node(0);
    let waiting = waiting_services();
    for number in 0..waiting.len() {
        add_image(&lab, &registry, number);
    }
    // `slow/*` stalls after 5000 bytes, which only layers exceed. `silent/*` never responds.
    registry.inner().add_fault("stall=5000 repo=slow/*");
    registry.inner().add_fault("hang repo=silent/*");
    let host = registry.host();
    let slow_image = format!("{host}/slow/NUMBER:1");
    let silent_image = format!("{host}/silent/NUMBER:1");
    for (reason, flags, image_pattern, state) in [
        ("slow download", "", slow_image.as_str(), "Preparing"),
        ("silent registry", "--no-resolve-image", silent_image.as_str(), "Preparing"),
        ("failing health check", LONG_START_PERIOD, "failing:1", "Starting"),
    ] {
        println!("{reason}");
        for (number, service) in waiting.iter().enumerate() {
            let image = image_pattern.replace("NUMBER", &number.to_string());
            node.run(&format!("service create -d --name {service} {flags} {image}"));
        }
        wait_state(node, &waiting, state);
        check_other_service_works(node);
        wait_state(node, &waiting, state);
        node.run(&format!("service rm {}", waiting.join(" ")));
    }
}

/// After a reboot, applications can start before the database that they need.
#[test]
fn applications_start_before_their_database() {
    let Some(lab) = lab() else { return };
    let url = "http://database:8080/";
    load_with_health_check(&lab, "application", &[PROGRAM, "wget", "-q", "-O", "-", url]);
    let node = lab.node(0);
    let waiting = waiting_services();
    node.run("network create -d overlay back");
    for service in &waiting {
        let create = "service create -d --network back";
        node.run(&format!("{create} --name {service} {LONG_START_PERIOD} application:1"));
    }
    wait_state(node, &waiting, "Starting");
    // The reason is visible while the containers run.
    let list_errors = "service ps --no-trunc --format {{.Error}}";
    wait_ok("the output of a check", || {
        let error = node.run(&format!("{list_errors} {}", waiting[0]));
        ensure!(error.contains("health check failed: exit code 1: wget:"), error);
        Ok(())
    });
    node.run("service create -d --name database --network back web:1");
    wait_state(node, &waiting, "Running");
}
