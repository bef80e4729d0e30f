//! Commands that do not name the volume of a service leave its data alone.

use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;

use harness::image::ImageRecipe;
use harness::{Node, Signal, has_containers, wait_until};

/// The database takes a moment to write its last line.
const FILE: &str = r#"
name: s
services:
  db:
    image: busybox:1
    command:
      - /bin/busybox
      - sh
      - -c
      - trap 'busybox sleep 0.5; echo stop >>/d/log; exit' TERM; echo start >>/d/log; busybox sleep 999 & wait
    volumes: ["data:/d"]
    deploy: {update_config: {monitor: 1ms}, placement: {constraints: [node.role==worker]}}
volumes: {data: {}}
"#;
const OWNED: &str = "volume s_data belongs to service s_db";

/// Calls Docker's API as Docker Compose does, and returns the whole response.
fn as_compose(node: &Node, call: &str, body: &str) -> String {
    let mut stream = UnixStream::connect(harness::docker::socket(node)).unwrap();
    let request = format!(
        "{call} HTTP/1.1\r\nHost: docker\r\nUser-Agent: compose/v5\r\nConnection: close\r\n\
         Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    stream.write_all(request.as_bytes()).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response
}

fn check_other_writers(worker: &Node, file: &str) {
    for command in ["up -d", "run db", "start", "restart"] {
        worker.refuses(&format!("compose -f {file} {command}"), OWNED);
    }
    let start = worker.refuses("start s-db-1", "scale the service to 0").text();
    assert!(start.contains(&format!("warning: {OWNED}")), "{start}");
    let refused = as_compose(worker, "POST /containers/s-db-1/start", "");
    assert!(refused.contains("409 Conflict") && refused.contains(OWNED), "{refused}");
    for (project, status) in [("s", "409 Conflict"), ("tools", "201 Created")] {
        let body = serde_json::json!({
            "Image": "busybox:1",
            "Cmd": ["true"],
            "Labels": {"com.docker.compose.project": project},
            "HostConfig": {"Binds": ["s_data:/d"]},
        });
        let response = as_compose(worker, "POST /containers/create", &body.to_string());
        assert!(response.contains(status) && response.contains(OWNED), "{response}");
    }
    let external = format!("{file}.external");
    std::fs::write(&external, FILE.replace("{}", "{name: s_data, external: true}")).unwrap();
    for (command, is_warned) in [
        (&*format!("compose -f {external} run --rm db"), true),
        ("run --rm -v s_data:/d busybox:1", true),
        ("run --rm -v s_data:/d:ro busybox:1", false),
    ] {
        let finished = worker.finish(&format!("{command} /bin/busybox ls /d"), "");
        assert_eq!(finished.output.trim(), "log", "{}", finished.text());
        assert_eq!(finished.text().contains(OWNED), is_warned, "{command}");
    }
}

fn check_removals(worker: &Node, file: &str) {
    worker.run("container prune --force");
    worker.run("volume create junk");
    for command in [
        &*format!("compose -f {file} down --volumes"),
        "volume prune --all --force",
        "system prune --all --volumes --force",
    ] {
        worker.wait_printed(command, "Volume s_data remains: it belongs to service s_db");
    }
    assert!(as_compose(worker, "POST /v1.41/volumes/prune", "").contains("200 OK"));
    assert!(as_compose(worker, "DELETE /volumes/s_data", "").contains("409 Conflict"));
    assert_eq!(worker.run("volume ls -q --filter dangling=true"), "");
    assert_eq!(worker.run("volume ls -q").trim(), "s_data");
}

#[test]
fn volume_of_a_service_is_only_taken_by_name() {
    if !has_containers() {
        return;
    }
    let Some(mut lab) = harness::lab() else { return };
    lab.form_swarm(1, 1).unwrap();
    lab.load_image(&ImageRecipe::busybox()).unwrap();
    let manager = lab.node(0);
    let worker = lab.node(1);
    let file = lab.dir().join("compose.yaml").display().to_string();
    std::fs::write(&file, FILE).unwrap();
    let log = || std::fs::read_to_string(worker.state_dir().join("volumes/s_data/data/log"));

    // The application begins as a project, which so has a container and has created the volume.
    let started = worker.finish(&format!("compose -f {file} up -d"), "");
    assert!(
        started.code == 0 && started.errors.contains("warning: volume s_data starts empty"),
        "{}",
        started.text()
    );
    wait_until("the project", || Ok(log()? == "start\n"));
    worker.run(&format!("compose -f {file} stop"));
    manager.run(&format!("stack deploy -c {file} s"));
    wait_until("the task", || Ok(log()? == "start\nstop\nstart\n"));
    check_other_writers(worker, &file);
    manager.refuses(&format!("compose -f {file} up -d"), OWNED);
    manager.run("service scale s_db=0");
    assert_eq!(log().unwrap(), "start\nstop\nstart\nstop\n");
    wait_until("the release", || Ok(!worker.try_run("volume inspect s_data")?.contains("s_db.1")));

    manager.stop_daemon(Signal::KILL).unwrap();
    worker.stop_daemon(Signal::KILL).unwrap();
    worker.start_daemon().unwrap();
    check_removals(worker, &file);
    let removal = worker.finish("volume rm s_data", "").text();
    assert!(removal.contains("volume s_data belonged to service s_db"), "{removal}");

    // No task has ever mounted these volumes, and only a rollback would use the first again.
    manager.start_daemon().unwrap();
    lab.wait_nodes_ready(2);
    manager.run("service update -d --accept left-data --mount-add source=renamed,target=/d s_db");
    worker.run("volume create s_data");
    worker.run("volume create renamed");
    let dangling = || worker.try_run("volume ls -q --filter dangling=true");
    wait_until("the owners", || Ok(dangling()?.is_empty()));
    manager.run("service rm s_db");
    wait_until("the end of the ownership", || Ok(dangling()?.lines().count() == 2));

    manager.run("service create -d --name late --replicas 0 -v renamed:/d busybox:1");
    wait_until("the new owner", || Ok(dangling()?.trim() == "s_data"));
    let left = worker.finish("leave", "").text();
    assert!(left.contains("volume renamed has the data of service late"), "{left}");
    let pruned = worker.finish("volume prune -af", "").text();
    assert!(pruned.contains("Volume renamed remains: a service owned it"), "{pruned}");
    assert_eq!(worker.run("volume ls -q").trim(), "renamed");
}
