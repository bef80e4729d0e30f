//! `swarmctl docker-check` with a server that answers like a manager of Docker Swarm.

use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::net::UnixListener;
use std::process::Command;

use harness::Programs;
use serde_json::{Value, json};

fn service(name: &str, stack: &str, mut task_template: Value) -> Value {
    task_template["ContainerSpec"]["Image"] = json!("web:1");
    let labels = json!({"com.docker.stack.namespace": stack});
    let mode = json!({"Global": {}});
    json!({"Spec": {"Name": name, "Labels": labels, "TaskTemplate": task_template, "Mode": mode}})
}

fn fake_response(path: &str) -> Value {
    let socket_mount = json!({"Type": "bind", "Source": "/var/run/docker.sock", "Target": "/s"});
    let vxlan_ids = "com.docker.network.driver.overlay.vxlanid_list";
    // This network has the default values that Docker fills in.
    let front = json!({
        "Name": "front", "Id": "x", "Driver": "overlay", "Scope": "swarm", "EnableIPv4": true,
        "Options": {vxlan_ids: "4097"}, "ConfigFrom": {"Network": ""}, "Labels": null,
        "IPAM": {"Driver": "default", "Options": null,
                 "Config": [{"Subnet": "10.0.1.0/24", "Gateway": "10.0.1.1"}]},
    });
    match path {
        "/info" => json!({"Swarm": {"ControlAvailable": true}}),
        "/networks" => json!([
            {"Name": "host", "Driver": "host"},
            {"Name": "ingress", "Driver": "overlay", "Ingress": true},
            front,
            {"Name": "mesh\u{1b}[2J", "Driver": "weave"},
        ]),
        "/services" => json!([
            service("web", "shop", json!({})),
            service("proxy", "shop", json!({"ContainerSpec": {"Mounts": [socket_mount]}})),
            service("app", "old", json!({"LogDriver": {"Name": "gelf"}})),
        ]),
        "/secrets" => json!([{"Spec": {"Name": "password"}}]),
        "/configs" => json!([{"Spec": {"Name": "site", "Data": "YQ=="}}]),
        other => panic!("unexpected request for {other}"),
    }
}

/// Answers requests such as `GET /info HTTP/1.1` until the test program ends.
fn serve_fake_docker(listener: &UnixListener) {
    for stream in listener.incoming() {
        let mut stream = stream.unwrap();
        let lines = BufReader::new(&stream).lines().map(Result::unwrap);
        let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
        let (path, _version) = head[0].strip_prefix("GET ").unwrap().split_once(' ').unwrap();
        write!(stream, "HTTP/1.0 200 OK\r\n\r\n{}", fake_response(path)).unwrap();
    }
}

#[test]
fn docker_check_reports_a_verdict_for_each_object() {
    let programs = Programs::for_test();
    let dir = tempfile::tempdir().unwrap();
    let listener = UnixListener::bind(dir.path().join("dockerd.sock")).unwrap();
    std::fs::write(dir.path().join("daemon.json"), r#"{"labels": ["a=b"]}"#).unwrap();
    std::thread::spawn(move || serve_fake_docker(&listener));
    // The exit code is always 1: the check refuses some objects, or cannot reach the socket.
    let check = |socket: &str| {
        let mut command = Command::new(&programs.swarmctl);
        command.current_dir(dir.path()).env("HOME", dir.path());
        command.args(["docker-check", "--config-file=daemon.json"]);
        let output = command.args(["--docker-socket", socket]).output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert_eq!(output.status.code(), Some(1), "{text}");
        text
    };
    let text = check("dockerd.sock");
    let collapse_spaces = |line: &str| line.split_whitespace().collect::<Vec<_>>().join(" ");
    let lines: Vec<String> = text.lines().skip(1).map(collapse_spaces).collect();
    // The start of each row below the header: kind, name, verdict and explanation.
    let expected = [
        "setting labels same swarmd --engine-label a=b",
        "network front same",
        "network mesh",
        "service web same",
        "service proxy different /var/run/docker.sock needs swarmd --docker-socket",
        "service app refused LogDriver",
        "secret password different",
        "config site same",
        "stack old refused service app",
        "stack shop different service proxy",
    ];
    assert_eq!(lines.len(), expected.len(), "{text}");
    for (line, start) in lines.iter().zip(expected) {
        assert!(line.starts_with(start), "{start}\n{text}");
    }
    let mesh_row = lines.iter().find(|line| line.starts_with("network mesh")).unwrap();
    assert!(mesh_row.contains("refused plugin"), "{mesh_row}");
    assert!(!text.contains('\u{1b}'), "the escape in that name must not reach the terminal");
    let unreachable_error = check("missing.sock");
    assert!(unreachable_error.contains("GET /networks on missing.sock"), "{unreachable_error}");
}
