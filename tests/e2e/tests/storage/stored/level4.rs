//! The additions of feature level 4 in the state that earlier versions stored: local containers,
//! stacks, jobs, signatures, the build cache and events. Names, ports and addresses are those of
//! the stored swarm, whose containers respond with the concatenated contents of their files.

use serde_json::Value;
use stored::lost_fields;

use super::{MANAGER_OCTET, Stored, WORKER_OCTET};

/// To the worker, the archive looks like a reboot, so restart policies decide which containers run.
pub(super) fn local_containers_continue(stored: &Stored, worker: usize) {
    let ctl = |line: &str| stored.ctl(worker, line).unwrap();
    let names = "always unless-stopped stopped no-policy created project-app-1";
    let states = format!("container inspect --format {{{{.State.Status}}}} {names}");
    let expected = "running\nrunning\nexited\nexited\ncreated\nrunning\n";
    super::wait_for_text("the states", expected, || stored.ctl(worker, &states));
    let volatile_fields = [
        "State",
        "RestartCount",
        "NetworkSettings",
        "Source",
        "LogPath",
        "HostsPath",
        "HostnamePath",
        "ResolvConfPath",
        "GraphDriver",
        "Containers",
    ];
    for (kind, file) in [("container", "containers.json"), ("network", "bridges.json")] {
        stored.compare_without(worker, kind, file, &volatile_fields).unwrap();
    }
    let address = "inspect --format {{.NetworkSettings.Networks.bridge1.IPAddress}} always";
    assert_eq!(ctl(address), "10.80.0.7\n");
    stored.wait_for_response(WORKER_OCTET, 8084, "image-file\nvolume local\n");
    assert_eq!(ctl("logs stopped"), "hello started\n");
    ctl("start stopped");
    stored.wait_for_response(WORKER_OCTET, 8085, "image-file\nown file");

    let inspect_id = "inspect --format {{.Id}} project-app-1";
    let before = ctl(inspect_id);
    let file = stored.dir.join("project/compose.yaml");
    ctl(&format!("compose -f {} up -d", file.display()));
    assert_eq!(ctl(inspect_id), before, "compose must keep its container");
    stored.wait_for_response(WORKER_OCTET, 8086, "image-file\n");
}

/// The old version has run the job `nightly`, and deployed the stack `shop` twice.
pub(super) fn stack_and_job_continue(stored: &Stored, manager: usize) {
    let ctl = |line: &str| stored.ctl(manager, line).unwrap();
    let info = ctl("info");
    for line in stored.expected_text("settings").lines() {
        assert!(info.contains(line), "{line}: {info}");
    }
    ctl("image verify 10.97.0.9:5000/signed:1");
    let listed = ctl("job ps -q nightly");
    let mut tasks: Vec<&str> = listed.lines().collect();
    tasks.sort_unstable();
    assert_eq!(tasks.join("\n"), stored.expected_text("job-tasks").trim());
    stored.wait_for_response(MANAGER_OCTET, 8083, "built-fileconfig second");
    // The rollback must restore the first config, which the second deployment has removed.
    ctl("stack rollback -q shop");
    stored.wait_for_response(MANAGER_OCTET, 8083, "built-fileconfig first");
}

pub(super) fn build_cache_is_used(stored: &Stored, manager: usize) {
    let context = stored.dir.join("project/build");
    let build = format!("build --progress plain {}", context.display());
    let progress = stored.lab.node(manager).finish(&build, "").errors;
    assert!(progress.contains("CACHED"), "{progress}");
}

pub(super) fn events_remain(stored: &Stored, manager: usize) {
    let list_events = "events --since 2020-01-01T00:00:00Z --until 0s --format json";
    for (file, filter) in [("events.jsonl", ""), ("audit.jsonl", " --filter type=audit")] {
        let parse = |line: &str| serde_json::from_str::<Value>(line).unwrap();
        let old: Vec<Value> = stored.expected_text(file).lines().map(parse).collect();
        let found = stored.ctl(manager, &format!("{list_events}{filter}")).unwrap();
        let new = found.lines().take(old.len()).map(parse).collect();
        let lost = lost_fields(&Value::Array(old), &Value::Array(new), &[]);
        assert!(lost.is_empty(), "{file}: {lost:#?}");
    }
}
