//! The calls of Portainer's server and web pages, in API version 1.41, which it used for years.

use harness::docker::{http, unlisted_calls};
use harness::{HostOptions, Node, wait_until};
use serde_json::{Value, json};

/// The JSON pointer to the whole document, which every response has.
const ANY: &str = "";

/// Makes a call such as `GET /info`, which must succeed. Returns its JSON, or else `null`.
#[track_caller]
fn send(node: &Node, call: &str, body: Option<&Value>) -> Value {
    let (method, path) = call.split_once(' ').unwrap();
    let body = body.map(Value::to_string).unwrap_or_default();
    let response = http::request(node, &format!("{method} /v1.41{path}"), body).unwrap();
    assert!(response.status < 300, "{call}: {}", response.text());
    response.json().unwrap_or_default()
}

/// Makes calls without a body. Each has a JSON pointer that must exist in the response.
#[track_caller]
fn check_calls(node: &Node, calls: &[(&str, &str)]) {
    for (call, pointer) in calls {
        let response = send(node, call, None);
        assert!(response.pointer(pointer).is_some(), "{call}: no {pointer} in {response}");
    }
}

#[test]
fn calls_of_portainer_are_answered() {
    let Some(lab) = harness::lab_with_busybox(HostOptions::default(), &[]) else { return };
    let node = lab.node(0);
    create_objects(node);
    read_objects(node);
    update_and_remove_objects(node);
    // The daemon has logged no unsupported call that `docs/reference/compatibility.md` omits.
    let whole_log = node.log_tail(usize::MAX);
    assert_eq!(unlisted_calls(&whole_log), Vec::<&str>::new());
}

fn create_objects(node: &Node) {
    // The grace period is in nanoseconds, so the task stops at once. `YQ==` is Base64 for `a`.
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
        let response = send(node, &format!("POST /{path}"), Some(&body));
        assert!(response[id_field].is_string(), "{path}: {response}");
    }
    wait_until(
        "the task",
        || Ok(send(node, "GET /tasks", None)[0]["Status"]["State"] == "running"),
    );
}

fn read_objects(node: &Node) {
    check_calls(
        node,
        &[
            ("GET /_ping", ANY),
            ("GET /info", "/Swarm/Cluster/ID"),
            ("GET /version", "/ApiVersion"),
            ("GET /swarm", "/ID"),
            ("GET /nodes", "/0/Description/Resources/NanoCPUs"),
            ("GET /services", "/0/Spec/TaskTemplate/Networks/0/Target"),
            ("GET /services/web", "/Endpoint/VirtualIPs/0/Addr"),
            ("GET /services/web/logs?stdout=1&stderr=1&since=0&tail=100&timestamps=0", ANY),
            // The filter is `{"service":["web"]}`.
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
            ("GET /plugins", ANY),
            ("GET /images/json?all=0", "/0/RepoTags/0"),
            ("GET /images/busybox:1/json", "/Config/Cmd"),
            ("GET /images/busybox:1/history", ANY),
            ("GET /images/get?names=busybox:1", ANY),
        ],
    );
}

fn update_and_remove_objects(node: &Node) {
    let mut service = send(node, "GET /services/web", None);
    service["Spec"]["TaskTemplate"]["ForceUpdate"] = json!(1);
    let update = format!("POST /services/web/update?version={}", service["Version"]["Index"]);
    send(node, &update, Some(&service["Spec"]));
    check_calls(
        node,
        &[
            ("POST /images/busybox:1/tag?repo=other&tag=1", ANY),
            ("DELETE /images/other:1", "/0/Untagged"),
            ("DELETE /volumes/data", ANY),
            ("DELETE /services/web", ANY),
            ("DELETE /networks/front", ANY),
            ("DELETE /secrets/word", ANY),
            ("DELETE /configs/site", ANY),
        ],
    );
}
