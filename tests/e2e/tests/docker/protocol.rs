//! The edges of Docker's API: unusual and invalid requests, and the permissions of its socket.
//!
//! Invalid requests receive an error or a closed connection, and change nothing.

use std::io::{Read as _, Write as _};
use std::net::Shutdown;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;

use harness::docker::http::{connect, exchange, request};
use harness::docker::{Docker, unlisted_calls};
use harness::http::Response;
use harness::{Node, Signal};
use serde_json::json;

use crate::docker::containers::lab_for_containers;

const SERVICE: &str = concat!(
    r#"{"Name":"web","Mode":{"Replicated":{"Replicas":0}},"#,
    r#""TaskTemplate":{"ContainerSpec":{"Image":"web:1"}}}"#
);
const SOCKET_GROUP: u32 = 4242;
/// The ID of a user and of a group without privileges.
const UNPRIVILEGED: u32 = 4000;

#[test]
fn invalid_requests_to_dockers_api_change_nothing() {
    let Some(mut lab) = lab_for_containers(&[]) else { return };
    lab.form_swarm(1, 0).unwrap();
    let node = lab.node(0);
    // These clients stay silent while the others are served.
    let mut silent_in_head = connect(node).unwrap();
    silent_in_head.write_all(b"GET /in").unwrap();
    let mut silent_in_body = connect(node).unwrap();
    let unfinished = "POST /services/create HTTP/1.1\r\nContent-Length: 9\r\n\r\n{";
    silent_in_body.write_all(unfinished.as_bytes()).unwrap();

    check_paths_and_queries(node);
    check_invalid_json(node);
    check_invalid_http(node);
    assert_eq!(request(node, "GET /services", "").unwrap().text(), "[]\n");
    // A byte order mark and a trailing line break are accepted.
    let created = request(node, "POST /services/create", format!("\u{feff}{SERVICE}\r\n"));
    assert_eq!(created.unwrap().status, 201);
    check_half_closed_connections(node);

    // The requests contained the password `hunter2`, which must not be logged.
    let log = node.log_tail(1000);
    assert!(!log.contains("panicked") && !log.contains("hunter2"), "{log}");
    // `docs/reference/compatibility.md` lists the unsupported plugin call, but not `/unknown`.
    let unlisted = unlisted_calls(&log);
    assert!(unlisted.contains(&"GET /unknown"), "{log}");
    assert!(!unlisted.iter().any(|call| call.contains("/plugins")));
}

#[track_caller]
fn assert_response(response: &Response, status: u16, expected_text: &str) {
    let text = response.text();
    assert!(
        response.status == status && text.contains(expected_text),
        "expected {status} {expected_text}, got {} {text:.300}",
        response.status
    );
}

fn check_paths_and_queries(node: &Node) {
    let long_path = format!("GET /services/{}", "a/".repeat(20_000));
    // `%5B` is `[`.
    let nested_arrays = format!("GET /tasks?filters={}", "%5B".repeat(10_000));
    for (call, status, expected_text) in [
        ("GET /v1.24/info", 200, "Swarm"),
        ("GET /info", 200, "Backing Filesystem"),
        ("GET /v1.55/info", 200, "Swarm"),
        ("GET /v1.23/info", 400, "too old"),
        ("GET /v1.56/info", 400, "too new"),
        ("GET /v99999999999999999999.1/info", 400, "too new"),
        ("GET /v1.x/info", 404, "page not found"),
        ("GET /unknown?password=hunter2", 404, "page not found"),
        ("PUT /info", 404, "page not found"),
        ("GET /info/", 404, "page not found"),
        ("GET /services/../info", 404, "page not found"),
        ("GET /services/%2e%2e%2finfo", 404, "not found"),
        ("GET /services/%00%1b%0a", 404, "not found"),
        ("GET /services/%ff%", 404, "page not found"),
        (&long_path, 404, "page not found"),
        (&nested_arrays, 400, "invalid filter"),
        // The filter is `{"a":["b"]}`.
        ("GET /tasks?filters=%7B%22a%22:[%22b%22]%7D", 400, "filter"),
        ("GET /services?status=perhaps", 400, "status"),
        ("POST /swarm/update?version=-1", 400, "invalid swarm version"),
        ("POST /plugins/create", 501, "only installed"),
        ("POST /plugins/pull", 400, "not a plugin name"),
        ("POST /plugins/a/b/enable?timeout=-1", 400, "timeout"),
        ("DELETE /plugins/a/b", 404, "not found"),
    ] {
        let response = request(node, call, "").unwrap();
        assert_response(&response, status, expected_text);
        assert!(response.head.contains("Api-Version: 1."), "{call:.100}");
    }
    // A doubled slash causes a redirect.
    let moved = request(node, "GET //tasks?filters=", "").unwrap();
    assert!(moved.head.contains("Location: /tasks?filters=\r"));
}

fn check_invalid_json(node: &Node) {
    let create = |body: &[u8]| request(node, "POST /services/create", body).unwrap();
    for end in 1..SERVICE.len() {
        assert_response(&create(&SERVICE.as_bytes()[..end]), 400, "invalid JSON");
    }
    assert_response(&create(b"{\"Name\":\"\xff\"}"), 400, "invalid JSON");
    let service_with = |old: &str, new: &str| SERVICE.replacen(old, new, 1);
    let image = r#""Image":"web:1""#;
    let nested_objects = format!("{}1{}", "{\"a\":".repeat(10_000), "}".repeat(10_000));
    for (body, status, expected_text) in [
        (nested_objects, 400, "recursion limit"),
        ("[]".to_owned(), 400, "an object is required"),
        (format!("{SERVICE}{SERVICE}"), 400, "trailing characters"),
        (service_with("\"web\"", "5"), 400, "Name: invalid type"),
        (service_with(":0", ":-1"), 400, "Replicas"),
        (service_with(":0", ":1e99"), 400, "Replicas"),
        // Names of fields ignore case, so this repeats `Name`.
        (service_with("{", r#"{"name":"b","#), 400, "duplicate field"),
        (service_with(image, r#""Isolation":"hyperv""#), 400, "Isolation"),
        // A JSON body may have 4 MiB.
        (service_with("web", &"a".repeat(5 << 20)), 413, "exceeds"),
    ] {
        assert_response(&create(body.as_bytes()), status, expected_text);
    }
}

fn check_invalid_http(node: &Node) {
    let post = |headers: &str, body: &str| {
        format!(
            "POST /services/create HTTP/1.1\r\nConnection: close\r\n\
             Content-Type: application/json\r\n{headers}\r\n\r\n{body}"
        )
    };
    let chunked = "Transfer-Encoding: chunked";
    let length = SERVICE.len();
    let lengths = format!("Content-Length: {length}\r\nContent-Length: 1");
    let credentials = format!("X-Registry-Auth: hunter2{}", "a".repeat(200_000));
    // The cases with the status 431 exceed the 64 KiB for all headers, or their maximum number.
    for (message, status) in [
        (post(&lengths, SERVICE), 400),
        (post("Content-Length: -1", SERVICE), 400),
        (post("Content-Length: 99999999999999999999", SERVICE), 400),
        (post(chunked, "zz\r\n{}\r\n0\r\n\r\n"), 400),
        (post(chunked, &format!("{length:x}\r\n{SERVICE}??")), 400),
        (post(&credentials, ""), 431),
        (post(&format!("A: {}", "b".repeat(70_000)), ""), 431),
        (post(&"A: b\r\n".repeat(1000), ""), 431),
        ("GET /info HTTP/9\r\n\r\n".to_owned(), 400),
        ("\0\u{1}\r\n\r\n".to_owned(), 400),
    ] {
        let response = Response::parse(&exchange(node, message.as_bytes()).unwrap()).unwrap();
        assert_eq!(response.status, status, "{message:.200}");
    }
    let incomplete_body = post(&format!("Content-Length: {}", length + 1), SERVICE);
    assert_eq!(send_and_close(node, &incomplete_body).status, 400);
}

/// Sends a request and closes the write half, as `nc` does. Returns the response.
fn send_and_close(node: &Node, message: &str) -> Response {
    let mut stream = connect(node).unwrap();
    stream.write_all(message.as_bytes()).unwrap();
    stream.shutdown(Shutdown::Write).unwrap();
    let mut response = vec![];
    stream.read_to_end(&mut response).unwrap();
    Response::parse(&response).unwrap()
}

fn check_half_closed_connections(node: &Node) {
    // The response with this config exceeds the buffer of a socket. `YWJj` is Base64 for `abc`.
    let config = json!({"Name": "large", "Data": "YWJj".repeat(200_000)});
    let created = request(node, "POST /configs/create", config.to_string());
    assert_response(&created.unwrap(), 201, "ID");
    for version in ["1.0", "1.1"] {
        let response = send_and_close(node, &format!("GET /configs/large HTTP/{version}\r\n\r\n"));
        let is_complete = response.json().unwrap()["Spec"]["Data"] == config["Data"];
        assert!(is_complete, "HTTP/{version}: the data, too long to print, differs");
    }
}

#[test]
fn only_permitted_users_reach_dockers_sockets() {
    let dir = tempfile::tempdir().unwrap();
    let everyone = || std::fs::Permissions::from_mode(0o777);
    std::fs::set_permissions(dir.path(), everyone()).unwrap();
    let socket = dir.path().join("docker.sock");
    let group = SOCKET_GROUP.to_string();
    let options = ["--docker-socket", socket.to_str().unwrap(), "--group", &group];
    let Some(mut lab) = harness::lab_with(&options) else { return };
    // Two daemons are given the same socket.
    for index in 0..2 {
        lab.add_node().unwrap();
        lab.node(index).start_daemon().unwrap();
        // Requests wait until the daemon has started.
        lab.node(index).ctl(&["info"]).unwrap();
    }
    let Some(docker) = Docker::new(lab.node(0)) else { return };
    // The CLI is copied, because other users cannot enter Cargo's target directory.
    docker.sh(&format!("cp $(command -v docker) {}", dir.path().display())).unwrap();
    let info_as_group = |gid: u32| {
        let mut command = std::process::Command::new(dir.path().join("docker"));
        command.env_clear().env("HOME", dir.path()).uid(UNPRIVILEGED).gid(gid);
        command.arg(format!("--host=unix://{}", socket.display()));
        let output = command.args(["info", "--format={{.Name}}"]).output().unwrap();
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    };
    // The second daemon neither takes the socket over nor removes it.
    assert!(lab.node(1).log_tail(100).contains("another daemon serves"));
    lab.node(1).stop_daemon(Signal::TERM).unwrap();
    assert_eq!(info_as_group(SOCKET_GROUP), "n1\n");
    assert!(info_as_group(UNPRIVILEGED).contains("permission denied"));
    // The daemon checks the group itself, even if the mode of the socket admits everyone.
    std::fs::set_permissions(&socket, everyone()).unwrap();
    assert!(info_as_group(UNPRIVILEGED).contains("may not use the local socket"));
    lab.node(0).stop_daemon(Signal::TERM).unwrap();
    assert!(!socket.exists());
}
