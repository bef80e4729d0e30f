//! The calls of Portainer's server and web pages, in API version 1.41, which it used for years.

use harness::docker::{http, unlisted_calls};
use harness::{HostOptions, Node, wait_until};
use serde_json::{Value, json};

/// Makes a call, which must succeed; a `body` of `null` sends none. Returns `null` if the response
/// is not JSON.
#[track_caller]
fn send(node: &Node, call: &str, body: &Value) -> Value {
    let body = if body.is_null() { String::new() } else { body.to_string() };
    let response = http::request(node, &call.replacen(" /", " /v1.41/", 1), body).unwrap();
    assert!(response.status < 300, "{call}: {}", response.text());
    response.json().unwrap_or_default()
}

/// Makes calls without a body. Each has a JSON pointer that must exist in the response; an empty
/// pointer accepts any response.
#[track_caller]
fn check_calls(node: &Node, calls: &[(&str, &str)]) {
    for (call, pointer) in calls {
        let answer = send(node, call, &Value::Null);
        assert!(answer.pointer(pointer).is_some(), "{call}: no {pointer} in {answer}");
    }
}

#[test]
fn calls_of_portainer_are_answered() {
    let Some(lab) = harness::lab_with_busybox(HostOptions::default(), &[]) else { return };
    let node = lab.node(0);
    create_objects(node);
    read_objects(node);
    update_and_remove_objects(node);
    // The daemon has logged no unsupported call that the compatibility page does not explain.
    assert_eq!(unlisted_calls(&node.log_tail(10_000)), [""; 0]);
}

fn create_objects(node: &Node) {
    let task = json!({"ContainerSpec": {"Image": "busybox:1", "StopGracePeriod": 1000}});
    for (path, body, id_field) in [
        (
            "networks/create",
            json!({"Name": "front", "Driver": "overlay", "CheckDuplicate": true}),
            "Id",
        ),
        ("volumes/create", json!({"Name": "data", "Driver": "local", "DriverOpts": {}}), "Name"),
        ("secrets/create", json!({"Name": "word", "Data": "YQ==", "Labels": {}}), "ID"),
        ("configs/create", json!({"Name": "site", "Data": "YQ==", "Labels": {}}), "ID"),
        (
            "services/create",
            json!({"Name": "web", "TaskTemplate": task, "Networks": [{"Target": "front"}]}),
            "ID",
        ),
    ] {
        let answer = send(node, &format!("POST /{path}"), &body);
        assert!(answer[id_field].is_string(), "{path}: {answer}");
    }
    wait_until("the task", || {
        Ok(send(node, "GET /tasks", &Value::Null)[0]["Status"]["State"] == "running")
    });
}

fn read_objects(node: &Node) {
    check_calls(
        node,
        &[
            ("GET /_ping", ""),
            ("GET /info", "/Swarm/Cluster/ID"),
            ("GET /version", "/ApiVersion"),
            ("GET /swarm", "/ID"),
            ("GET /nodes", "/0/Description/Resources/NanoCPUs"),
            ("GET /services", "/0/Spec/TaskTemplate/Networks/0/Target"),
            ("GET /services/web", "/Endpoint/VirtualIPs/0/Addr"),
            ("GET /services/web/logs?stdout=1&stderr=1&since=0&tail=100&timestamps=0", ""),
            (
                "GET /tasks?filters=%7B%22service%22:[%22web%22]%7D",
                "/0/Status/ContainerStatus/ContainerID",
            ),
            ("GET /secrets", "/0/Spec/Name"),
            ("GET /configs", "/0/Spec/Data"),
            ("GET /networks", "/0/IPAM"),
            ("GET /networks/front", "/IPAM/Config/0/Subnet"),
            ("GET /volumes", "/Volumes/0/Mountpoint"),
            ("GET /volumes/data", "/Driver"),
            ("GET /plugins", ""),
            ("GET /images/json?all=0", "/0/RepoTags/0"),
            ("GET /images/busybox:1/json", "/Config/Cmd"),
            ("GET /images/busybox:1/history", ""),
            ("GET /images/get?names=busybox:1", ""),
        ],
    );
}

fn update_and_remove_objects(node: &Node) {
    let mut service = send(node, "GET /services/web", &Value::Null);
    service["Spec"]["TaskTemplate"]["ForceUpdate"] = json!(1);
    let update = format!("POST /services/web/update?version={}", service["Version"]["Index"]);
    send(node, &update, &service["Spec"]);
    check_calls(
        node,
        &[
            ("POST /images/busybox:1/tag?repo=other&tag=1", ""),
            ("DELETE /images/other:1", "/0/Untagged"),
            ("DELETE /volumes/data", ""),
            ("DELETE /services/web", ""),
            ("DELETE /networks/front", ""),
            ("DELETE /secrets/word", ""),
            ("DELETE /configs/site", ""),
        ],
    );
}
