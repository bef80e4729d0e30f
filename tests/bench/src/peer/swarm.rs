//! A swarm of Docker's engines on the nodes of a lab, with default settings.

use std::io::{Read as _, Write as _};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::docker::http;
use harness::dockerd;
use harness::{Lab, LabOptions, Node, Programs};
use serde_json::{Value, json};

use crate::SwarmSize;
use crate::client::wait;

/// The example image, which only has the program `web`.
const IMAGE: &str = "web:1";
const MANAGER_PORT: u16 = 2377;

/// Creates a swarm with [`IMAGE`] on all nodes. The first node is its leader.
pub(crate) fn create(programs: &Programs, size: SwarmSize) -> Result<Lab> {
    let mut lab = Lab::new(LabOptions::new(programs.clone()))?;
    for _ in 0..size.managers + size.workers {
        let index = add_node(&mut lab)?;
        let leader = lab.node(0);
        let node = lab.node(index);
        if index == 0 {
            call(node, "POST /swarm/init", &listen_settings(node))?;
        } else {
            let role = if index < size.managers { "Manager" } else { "Worker" };
            call(node, "POST /swarm/join", &join_request(leader, node, role)?)?;
        }
    }
    wait_ready(&lab)?;
    Ok(lab)
}

/// Adds a node with an engine and [`IMAGE`], and returns its index.
pub(super) fn add_node(lab: &mut Lab) -> Result<usize> {
    let index = lab.add_node()?;
    dockerd::start(lab.node(index), &[])?;
    let mut files = tar::Builder::new(vec![]);
    files.append_path_with_name(&lab.programs().web, "bin/web")?;
    let instruction = r#"CMD ["/bin/web"]"#;
    dockerd::import(lab.node(index), IMAGE, &files.into_inner()?, &[instruction])?;
    Ok(index)
}

fn listen_settings(node: &Node) -> Value {
    let listen_address = format!("0.0.0.0:{MANAGER_PORT}");
    json!({"ListenAddr": listen_address, "AdvertiseAddr": node.address().to_string()})
}

/// The request with which `node` joins. `role` is a key of `JoinTokens`: `Manager` or `Worker`.
pub(super) fn join_request(manager: &Node, node: &Node, role: &str) -> Result<Value> {
    let mut request = listen_settings(node);
    request["JoinToken"] = get(manager, "/swarm")?["JoinTokens"][role].take();
    request["RemoteAddrs"] = json!([format!("{}:{MANAGER_PORT}", manager.address())]);
    Ok(request)
}

pub(super) fn wait_ready(lab: &Lab) -> Result<()> {
    wait("the nodes to be ready", || {
        let nodes = list(lab.node(0), "/nodes")?;
        let ready = nodes.iter().filter(|node| node["Status"]["State"] == "ready");
        Ok(ready.count() == lab.nodes().len())
    })
}

/// Makes a call, such as `GET /info`, that must succeed. A response without JSON yields `null`.
pub(super) fn call(node: &Node, method_and_target: &str, body: &Value) -> Result<Value> {
    let body = if body.is_null() { String::new() } else { body.to_string() };
    let response = http::request(node, method_and_target, body)?;
    ensure!(response.status < 300, "{method_and_target}: {}", response.text());
    Ok(response.json().unwrap_or_default())
}

pub(super) fn get(node: &Node, target: &str) -> Result<Value> {
    call(node, &format!("GET {target}"), &Value::Null)
}

pub(super) fn list(node: &Node, target: &str) -> Result<Vec<Value>> {
    serde_json::from_value(get(node, target)?).context(target.to_owned())
}

/// A service with idle tasks and no restart delay.
pub(super) fn spec_with_replicas(name: &str, replicas: usize) -> Value {
    let task = json!({"ContainerSpec": {"Image": IMAGE}, "RestartPolicy": {"Delay": 0}});
    json!({"Name": name, "TaskTemplate": task, "Mode": {"Replicated": {"Replicas": replicas}}})
}

/// Creates the overlay network `net`, and adds it to the spec. The service gets no virtual IP, for
/// which Docker would need IPVS in the kernel. So Docker has less to do than swarmd.
pub(super) fn on_overlay(node: &Node, mut spec: Value) -> Result<Value> {
    call(node, "POST /networks/create", &json!({"Name": "net", "Driver": "overlay"}))?;
    spec["TaskTemplate"]["Networks"] = json!([{"Target": "net"}]);
    spec["EndpointSpec"] = json!({"Mode": "dnsrr"});
    Ok(spec)
}

/// Creates the only service of the swarm, and waits until its tasks run.
pub(super) fn run_service(node: &Node, spec: &Value) -> Result<()> {
    call(node, "POST /services/create", spec)?;
    wait("the tasks to run", || {
        let status = &get(node, "/services?status=true")?[0]["ServiceStatus"];
        Ok(status["RunningTasks"] == spec["Mode"]["Replicated"]["Replicas"])
    })
}

pub(crate) fn running_tasks(node: &Node) -> Result<Vec<Value>> {
    let mut tasks = list(node, "/tasks")?;
    tasks.retain(|task| task["Status"]["State"] == "running");
    Ok(tasks)
}

/// Whether a service is created in time; any read error counts as no. [`call`] has a fixed timeout.
pub(super) fn try_create(node: &Node, spec: &Value, timeout: Duration) -> Result<bool> {
    let mut stream = http::connect(node)?;
    let body = spec.to_string();
    stream.set_read_timeout(Some(timeout))?;
    let head = "POST /services/create HTTP/1.1\r\nHost: docker\r\nContent-Type: application/json";
    stream
        .write_all(format!("{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len()).as_bytes())?;
    let mut status = [0; "HTTP/1.1 201".len()];
    Ok(stream.read_exact(&mut status).is_ok() && status.ends_with(b"201"))
}
