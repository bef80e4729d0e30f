//! Raw requests about containers: invalid ones, input and output streams, and clients that leave.

use std::io::{Read as _, Write as _};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;

use harness::docker::Docker;
use harness::docker::http::{connect, request};
use harness::http::Response;
use harness::{Node, cgroup, wait_until};
use serde_json::json;

use crate::docker::containers::{check_transcript, lab_with_box_image};

#[test]
fn invalid_requests_and_clients_leave_nothing_behind() {
    let Some(lab) = lab_with_box_image(&[]) else { return };
    let node = lab.node(0);
    let docker = Docker::new(node).unwrap();
    // The container `up` runs, and `new` has never started.
    docker.sh("docker run -d --name up box; docker create --name new box").unwrap();
    unusual_requests_are_answered(node);
    assert_eq!(docker.sh("docker ps -aq | wc -l").unwrap(), "2\n", "the requests must create none");
    docker.sh("docker run --name ended box echo b").unwrap();
    output_is_framed_with_and_without_upgrade(node);
    input_needs_no_upgrade(node, &docker);
    statistics_have_each_interface_and_processor(node, &docker);
    clients_that_leave_release_their_connections(node, &docker);
    // These scripts copy archives that try to write outside of the container.
    check_transcript(&docker, include_str!("containers/archives.txt"));
}

fn statistics_have_each_interface_and_processor(node: &Node, docker: &Docker) {
    let measure = || request(node, "GET /containers/up/stats?stream=0&one-shot=1", "").unwrap();
    docker.sh("docker network create second").unwrap();
    // The next request must not receive this measurement, although it is recent.
    measure();
    docker.sh("docker network connect second up").unwrap();
    let response = measure();
    let statistics: serde_json::Value = serde_json::from_str(&response.text()).unwrap();
    let interfaces = statistics["networks"].as_object().unwrap();
    assert_eq!(interfaces.keys().collect::<Vec<_>>(), ["eth0", "eth1"]);
    let usage = &statistics["cpu_stats"]["cpu_usage"];
    // As in Docker, only version 1 of cgroups has the time of each processor.
    let has_version_1 = cgroup::version() == cgroup::Version::V1;
    assert_eq!(usage["percpu_usage"].is_array(), has_version_1, "{usage}");
}

fn unusual_requests_are_answered(node: &Node) {
    let create = "POST /containers/create";
    let host_config = |config: &str| format!(r#"{{"Image":"box","HostConfig":{config}}}"#);
    let not_an_archive = "x".repeat(1024);
    // Each row has a call, its body, the expected status, and a text in the response.
    #[rustfmt::skip]
    let table: &[(&str, &str, u16, &str)] = &[
        (create, "", 400, "Config cannot be empty"),
        (create, r#"{"Image":"box","Cmd":5}"#, 400, "Cmd: it must be a text"),
        (create, r#"{"Image":"nothing"}"#, 404, "No such image: nothing"),
        (create, r#"{"Image":"box","Env":["=1"]}"#, 400, "Env"),
        (create, r#"{"Image":"box","StopSignal":"NOPE"}"#, 400, "NOPE"),
        (create, &host_config(r#"{"CapAdd":["NOPE"]}"#), 400, "NOPE"),
        (create, &host_config(r#"{"Binds":["a:/x","b:/x"]}"#), 400, "duplicate mount point"),
        (create, &host_config(r#"{"Binds":["a/b:/x"]}"#), 400, "a/b"),
        (create, &host_config(r#"{"LogConfig":{"Type":"nope"}}"#), 400, "nope"),
        (create, &host_config(r#"{"CpuRealtimePeriod":5}"#), 400,
            "HostConfig.CpuRealtimePeriod: not supported"),
        (create, &host_config(r#"{"MaskedPaths":["proc"]}"#), 400, "must be an absolute path"),
        ("POST /containers/create?name=up", &host_config("{}"), 409, "already in use"),
        ("POST /containers/create?name=../a", &host_config("{}"), 400, "Invalid container name"),
        ("POST /containers/create?platform=linux/mips", &host_config("{}"), 404, "does not match"),
        ("GET /containers/%00%0a./json", "", 404, "No such container"),
        ("GET /containers/json?limit=x", "", 400, "limit"),
        ("GET /containers/json?filters=%7B%22a%22:[%22b%22]%7D", "", 400, "invalid filter"),
        ("GET /containers/up/logs?stdout=1&since=x", "", 400, "since"),
        ("GET /containers/up/archive", "", 400, "path"),
        ("GET /containers/new/logs?stdout=1&tail=-1", "", 200, ""),
        ("GET /containers/new/stats?stream=0", "", 200, "/new"),
        ("GET /containers/new/top", "", 409, "not running"),
        ("PUT /containers/up/archive?path=/", &not_an_archive, 400, ""),
        ("PUT /containers/up/archive?path=/", "", 200, ""),
        ("POST /containers/up/exec", r#"{"Cmd":"id","User":"none"}"#, 400, "no such user"),
        (create, &host_config(r#"{"VolumesFrom":["none"]}"#), 400, "No such container: none"),
        ("POST /containers/up/start", "", 304, ""),
        ("POST /containers/new/stop", "", 304, ""),
        ("POST /containers/up/stop?t=x", "", 400, "invalid timeout"),
        ("POST /containers/up/kill?signal=NOPE", "", 400, "Invalid signal: NOPE"),
        ("POST /containers/up/wait?condition=x", "", 400, "invalid condition"),
        ("POST /containers/up/resize?h=-1&w=1", "", 400, "invalid resize height"),
        ("POST /containers/up/attach?detachKeys=alt-a", "", 400, "Invalid detach keys"),
        ("POST /containers/up/update", r#"{"MemorySwap":5}"#, 400, "MemorySwap"),
        ("POST /containers/up/exec", "{}", 400, "No exec command"),
        ("POST /containers/new/exec", r#"{"Cmd":"ls"}"#, 409, "not running"),
        ("POST /exec/x/start", "", 404, "No such exec instance"),
        ("POST /commit?container=up&changes=FROM+x", "", 400, "FROM x"),
    ];
    let failures = table.iter().filter_map(|&(call, body, status, expected_text)| {
        let response = request(node, call, body).unwrap();
        let is_expected = response.status == status && response.text().contains(expected_text);
        (!is_expected).then(|| format!("{call} {body}: {} {}", response.status, response.text()))
    });
    assert_eq!(failures.collect::<String>(), "");
}

/// Sends a POST that upgrades its connection to a raw stream, and `input` right behind it. Returns
/// the stream after the head of the response.
fn upgrade(node: &Node, call: &str, input: &str) -> UnixStream {
    let mut stream = node.inside(|| connect(node)).unwrap();
    let headers = "Host: docker\r\nConnection: Upgrade\r\nUpgrade: tcp";
    let message = format!("POST {call} HTTP/1.1\r\n{headers}\r\n\r\n{input}");
    stream.write_all(message.as_bytes()).unwrap();
    // Single bytes are read, so that no data behind the head is consumed.
    let mut head = vec![];
    while !head.ends_with(b"\r\n\r\n") {
        let mut byte = [0];
        stream.read_exact(&mut byte).unwrap();
        head.extend(byte);
    }
    assert!(head.starts_with(b"HTTP/1.1 101 UPGRADED"), "{:?}", Response::parse(&head));
    stream
}

/// Creates an exec instance in the container `up`, and returns its path in the API.
fn create_exec(node: &Node, script: &str) -> String {
    let body = json!({"Cmd": ["sh", "-c", script], "AttachStdin": true, "AttachStdout": true});
    let created = request(node, "POST /containers/up/exec", body.to_string()).unwrap();
    format!("/exec/{}", created.json().unwrap()["Id"].as_str().unwrap())
}

fn exit_code(node: &Node, exec: &str) -> serde_json::Value {
    let described = request(node, &format!("GET {exec}/json"), "").unwrap();
    described.json().unwrap()["ExitCode"].clone()
}

/// A frame of Docker's multiplexed output: the stream (1 is stdout), three zeros, the length in
/// four bytes, and the data.
fn stdout_frame(text: &str) -> Vec<u8> {
    let length = u32::try_from(text.len()).unwrap().to_be_bytes();
    [&[1, 0, 0, 0][..], &length[..], text.as_bytes()].concat()
}

fn output_is_framed_with_and_without_upgrade(node: &Node) {
    let exec = create_exec(node, "wc -c; exit 2");
    let mut stream = upgrade(node, &format!("{exec}/start"), "early");
    stream.shutdown(Shutdown::Write).unwrap();
    let mut output = vec![];
    stream.read_to_end(&mut output).unwrap();
    assert_eq!(output, stdout_frame("5\n"), "`wc` counts the bytes of the early input");
    assert_eq!(exit_code(node, &exec), 2);
    let again = request(node, &format!("POST {exec}/start"), "").unwrap();
    assert_eq!(again.status, 409, "an exec instance starts only once");
    // An attach to the exited container `ended` replays its output.
    let call = "/containers/ended/attach?stream=1&logs=1&stdout=1";
    let mut earlier = vec![];
    upgrade(node, call, "").read_to_end(&mut earlier).unwrap();
    assert_eq!(earlier, stdout_frame("b\n"));
    let exec = create_exec(node, "echo a");
    let without_upgrade = request(node, &format!("POST {exec}/start"), "{}").unwrap();
    assert_eq!(without_upgrade.body, stdout_frame("a\n"));
}

fn input_needs_no_upgrade(node: &Node, docker: &Docker) {
    // The client requests `StdinOnce`, so the end of the input also ends the container.
    docker.sh("docker create -i --name reader box cat; docker start reader").unwrap();
    let mut stream = node.inside(|| connect(node)).unwrap();
    let call = "POST /containers/reader/attach?stream=1&stdin=1&stdout=1";
    write!(stream, "{call} HTTP/1.1\r\nHost: docker\r\n\r\n").unwrap();
    // The status line shows that the client is attached, so it can send its input now.
    let mut output = vec![0; "HTTP/1.1 200".len()];
    stream.read_exact(&mut output).unwrap();
    stream.write_all(b"a\n").unwrap();
    stream.shutdown(Shutdown::Write).unwrap();
    stream.read_to_end(&mut output).unwrap();
    let response = Response::parse(&output).unwrap();
    assert_eq!(response.status, 200);
    assert_eq!(response.body, stdout_frame("a\n"));
}

fn clients_that_leave_release_their_connections(node: &Node, docker: &Docker) {
    // Counts the listener and the daemon's end of each connection. That end has the path of the
    // listener, and is in the network namespace of the client.
    let connections = || {
        let sockets = docker.sh("grep -c 'swarm/docker.sock' /proc/net/unix");
        sockets.map(|count| count.trim().parse::<usize>().unwrap())
    };
    // No client reads this output, so the program blocks until its client disconnects.
    let unread = create_exec(node, "head -c 20000000 /dev/zero; exit 7");
    let mut streams = vec![
        upgrade(node, &format!("{unread}/start"), ""),
        upgrade(node, "/containers/up/attach?stream=1&stdout=1", ""),
        upgrade(node, "/containers/new/attach?stream=1&stdout=1&stdin=1", "x"),
    ];
    for call in [
        "GET /events",
        "GET /containers/up/logs?stdout=1&follow=1",
        "GET /containers/up/stats",
        "POST /containers/up/wait",
    ] {
        let mut stream = node.inside(|| connect(node)).unwrap();
        write!(stream, "{call} HTTP/1.1\r\nHost: docker\r\n\r\n").unwrap();
        // The headers arrive before anything happens.
        let mut status = [0; "HTTP/1.1 200".len()];
        stream.read_exact(&mut status).unwrap();
        assert_eq!(&status, b"HTTP/1.1 200", "{call}");
        streams.push(stream);
    }
    assert!(exit_code(node, &unread).is_null());
    assert!(connections().unwrap() > streams.len(), "each client and the listener must count");
    drop(streams);
    wait_until("the program continues", || Ok(exit_code(node, &unread) == 7));
    wait_until("only the listener remains", || Ok(connections()? == 1));
}
