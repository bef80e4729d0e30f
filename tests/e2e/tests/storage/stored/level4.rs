//! The additions of feature level 4 in archives: local containers, stacks, jobs, signatures, the
//! build cache and events. A feature level is a number for what a daemon can store.
//!
//! `wait_for_response(node number, port, text)` expects the files that a container sees, joined.
//! The manager has the number 1, and the worker 2.

use std::time::Duration;

use serde_json::Value;

use super::Stored;

/// The cache of older archives is not checked: a node removes steps that were unused for 60 days.
const BUILD_CACHE_AGE_MAX: Duration = Duration::from_hours(55 * 24);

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
    stored.wait_for_response(2, 8084, "image-file\nvolume local\n");
    assert_eq!(ctl("logs stopped"), "hello started\n");
    ctl("start stopped");
    stored.wait_for_response(2, 8085, "image-file\nown file");

    let inspect_id = "inspect --format {{.Id}} project-app-1";
    let before = ctl(inspect_id);
    let file = stored.dir.join("project/compose.yaml");
    ctl(&format!("compose -f {} up -d", file.display()));
    assert_eq!(ctl(inspect_id), before, "compose must keep its container");
    stored.wait_for_response(2, 8086, "image-file\n");
}

pub(super) fn stack_and_job_continue(stored: &Stored, manager: usize) {
    let ctl = |line: &str| stored.ctl(manager, line).unwrap();
    let info = ctl("info");
    for line in stored.expected_text("settings").lines() {
        assert!(info.contains(line), "{line}: {info}");
    }
    ctl("image verify 10.97.0.9:5000/signed:1");
    let tasks = ctl("job ps -q nightly");
    let mut tasks: Vec<&str> = tasks.lines().collect();
    tasks.sort_unstable();
    assert_eq!(tasks.join("\n"), stored.expected_text("job-tasks").trim());
    stored.wait_for_response(1, 8083, "built-fileconfig second");
    // The rollback must restore the first config, which the second deployment has removed.
    ctl("stack rollback -q shop");
    stored.wait_for_response(1, 8083, "built-fileconfig first");
}

pub(super) fn build_cache_is_used(stored: &Stored, manager: usize) {
    let built = stored.expected("built-image").metadata().unwrap();
    let age = built.modified().unwrap().elapsed().unwrap_or_default();
    if age > BUILD_CACHE_AGE_MAX {
        return;
    }
    let context = stored.dir.join("project/build");
    let words = ["build", "--progress", "plain", context.to_str().unwrap()];
    let output = stored.lab.node(manager).ctl_command(&words).output();
    let progress = String::from_utf8(output.unwrap().stderr).unwrap();
    assert!(progress.contains("CACHED"), "{progress}");
}

pub(super) fn events_remain(stored: &Stored, manager: usize) {
    let all = "events --since 2020-01-01T00:00:00Z --until 0s --format json";
    for (file, filter) in [("events.jsonl", ""), ("audit.jsonl", " --filter type=audit")] {
        let parse = |line: &str| serde_json::from_str::<Value>(line).unwrap();
        let old: Vec<Value> = stored.expected_text(file).lines().map(parse).collect();
        let found = stored.ctl(manager, &format!("{all}{filter}")).unwrap();
        let new = found.lines().take(old.len()).map(parse).collect();
        let lost = stored::lost_fields(&Value::Array(old), &Value::Array(new), &[]);
        assert!(lost.is_empty(), "{file}: {lost:#?}");
    }
}
