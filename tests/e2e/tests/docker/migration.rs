//! `swarmctl docker-check` with a server that answers like a manager of Docker Swarm.

use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::net::UnixListener;
use std::process::Command;

use harness::{Programs, missing};
use serde_json::{Value, json};

fn service(name: &str, stack: &str, mut task: Value) -> Value {
    task["ContainerSpec"]["Image"] = json!("web:1");
    let labels = json!({"com.docker.stack.namespace": stack});
    json!({"Spec": {"Name": name, "Labels": labels, "TaskTemplate": task, "Mode": {"Global": {}}}})
}

fn fake_response(path: &str) -> Value {
    let socket = json!({"Type": "bind", "Source": "/var/run/docker.sock", "Target": "/s"});
    let vxlan_ids = "com.docker.network.driver.overlay.vxlanid_list";
    match path {
        "/info" => json!({"Swarm": {"ControlAvailable": true}}),
        "/networks" => json!([
            {"Name": "host", "Driver": "host"},
            {"Name": "ingress", "Driver": "overlay", "Ingress": true},
            {"Name": "front", "Id": "x", "Driver": "overlay", "Scope": "swarm", "Options": {vxlan_ids: "4097"},
             "EnableIPv4": true, "ConfigFrom": {"Network": ""}, "Labels": null,
             "IPAM": {"Driver": "default", "Options": null, "Config": [{"Subnet": "10.0.1.0/24", "Gateway": "10.0.1.1"}]}},
            {"Name": "mesh\u{1b}[2J", "Driver": "weave"},
        ]),
        "/services" => json!([
            service("web", "shop", json!({})),
            service("proxy", "shop", json!({"ContainerSpec": {"Mounts": [socket]}})),
            service("app", "old", json!({"LogDriver": {"Name": "gelf"}})),
        ]),
        "/secrets" => json!([{"Spec": {"Name": "password"}}]),
        "/configs" => json!([{"Spec": {"Name": "site", "Data": "YQ=="}}]),
        other => panic!("unexpected request for {other}"),
    }
}

#[test]
fn docker_check_reports_what_runs_here() {
    let Ok(programs) = Programs::find() else {
        return missing("the programs are not built: run `cargo xtask test`");
    };
    let dir = tempfile::tempdir().unwrap();
    let listener = UnixListener::bind(dir.path().join("dockerd.sock")).unwrap();
    std::fs::write(dir.path().join("daemon.json"), r#"{"labels": ["a=b"]}"#).unwrap();
    // This thread is the fake Docker daemon. It ends with the test program.
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let mut stream = stream.unwrap();
            let lines = BufReader::new(&stream).lines().map(Result::unwrap);
            let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
            let path = head[0].strip_prefix("GET ").unwrap().split(' ').next();
            write!(stream, "HTTP/1.0 200 OK\r\n\r\n{}", fake_response(path.unwrap())).unwrap();
        }
    });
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
    // The escape sequence in the name of the network `mesh` must not reach the terminal.
    assert!(lines[2].contains("refused plugin") && !text.contains('\u{1b}'));
    assert!(check("missing.sock").contains("GET /networks on missing.sock"));
}
