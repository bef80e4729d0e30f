//! Tests that a container's *description*, the answer of `docker inspect`, repeats its request.

use std::sync::Arc;

use serde_json::{Value, json};
use types::local::{LocalSpec, NetworkEndpoint, NetworkMode};

use super::{Config, ContainerDocument, MountPoint, keep_network_mode};
use crate::container::NewContainer;
use crate::host_config::HostConfig;
use crate::json::convert;

/// The spec for a create request. Its `requested` has the fields that descriptions repeat.
fn create(mut body: Value) -> LocalSpec {
    body["Image"] = json!("web");
    let new: NewContainer = convert(body.clone()).unwrap();
    let requested = new.requested(body.as_object().unwrap());
    LocalSpec { requested, ..new.into_spec().unwrap() }
}

fn inspect(spec: &LocalSpec) -> Value {
    let mounts = spec.task.container.mounts.iter().map(|mount| MountPoint {
        kind: mount.kind.to_string(),
        destination: mount.target.to_string(),
        ..MountPoint::default()
    });
    let mut document = ContainerDocument {
        name: "/app".to_owned(),
        config: Config::from(&spec.task.container),
        host_config: HostConfig::of_task(&spec.task, &spec.ports),
        mounts: mounts.collect(),
        ..ContainerDocument::default()
    };
    document.add_local(spec);
    let described = document.to_json();
    // `swarmctl` must be able to decode every description.
    convert::<ContainerDocument>(described.clone()).unwrap();
    described
}

/// The request with which a client recreates a container from its description.
fn copy_request(described: &Value) -> Value {
    let mut body = described["Config"].clone();
    body["HostConfig"] = described["HostConfig"].clone();
    body["NetworkingConfig"] = json!({"EndpointsConfig": described["NetworkSettings"]["Networks"]});
    body
}

fn full_request() -> Value {
    let mut body = json!({
        "Domainname": "example.test", "AttachStdout": true, "StopTimeout": -1,
        "Healthcheck": {"Test": ["CMD", "true"]}, "Volumes": {"/own": {}},
    });
    body["HostConfig"] = json!({
        "Binds": ["/srv:/srv:rw,z", "data:/data"], "Tmpfs": {"/run": "size=1m,exec"},
        "CapAdd": ["net_admin"], "SecurityOpt": ["no-new-privileges:true"], "Init": false,
        "CpuQuota": 50_000, "NanoCpus": 0, "Dns": [], "DnsSearch": null,
        "Links": ["/db:/app/sql"], "PortBindings": {"80/tcp": [{"HostIp": "", "HostPort": "0"}]},
    });
    body["HostConfig"]["Mounts"] = json!([
        {"Type": "volume", "Target": "/new", "VolumeOptions": {"NoCopy": true}},
        {"Type": "bind", "Source": "/a", "Target": "/b", "BindOptions": {"Propagation": "rprivate"}},
    ]);
    body
}

#[test]
fn description_has_the_requested_fields() {
    let body = full_request();
    let described = inspect(&create(body.clone()));
    for (name, value) in body.as_object().unwrap() {
        if name != "HostConfig" {
            assert_eq!(&described["Config"][name], value, "{name}");
        }
    }
    for (name, value) in body["HostConfig"].as_object().unwrap() {
        assert_eq!(described["HostConfig"].get(name), Some(value), "{name}");
    }
    // The spec stores `Domainname` as a sysctl, which must not show.
    assert_eq!(described["HostConfig"].get("Sysctls"), None);
}

#[test]
fn mounts_have_the_options_of_their_binds() {
    let described = inspect(&create(full_request()));
    let mounts = described["Mounts"].as_array().unwrap().iter();
    let modes: Vec<_> = mounts.map(|mount| json!([mount["Destination"], mount["Mode"]])).collect();
    // Volumes in `Binds` and `Mounts` get `z` as in Docker, and the tmpfs is not listed.
    let expected = [["/srv", "rw,z"], ["/data", "z"], ["/new", "z"], ["/b", ""], ["/own", ""]];
    assert_eq!(json!(modes), json!(expected));
}

#[test]
fn copy_has_an_equal_description() {
    let host = json!({"Binds": ["/a:/b:ro,z"], "Tmpfs": {"/run": "size=1m"}});
    // `Env` is set, because an empty one is `[]` for `swarmctl` but `null` for Docker's clients.
    let swarmctl_spec = LocalSpec {
        requested: types::local::Requested::new(),
        ..create(json!({"Env": ["PATH=/bin"], "HostConfig": host}))
    };
    for spec in [create(full_request()), swarmctl_spec] {
        let described = inspect(&spec);
        assert_eq!(inspect(&create(copy_request(&described))), described);
    }
}

#[test]
fn updates_replace_the_requested_limits() {
    let mut spec = create(json!({"HostConfig": {"CpuQuota": 5000, "CpuPeriod": 10_000}}));
    let shown_fields = ["CpuQuota", "CpuPeriod", "NanoCpus", "PidsLimit"];
    // Each update builds on the previous ones. A removed `PidsLimit` is shown as 0.
    for (body, expected) in [
        (json!({"CpuQuota": 2000}), json!([2000, 10_000, 0, null])),
        (json!({"CpuPeriod": 3000}), json!([2000, 3000, 0, null])),
        (json!({"PidsLimit": -1}), json!([2000, 3000, 0, 0])),
        (json!({"NanoCpus": 7, "PidsLimit": 9}), json!([0, 0, 7, 9])),
    ] {
        // As in the daemon's handler, the update first takes omitted limits from the spec.
        let mut update: HostConfig = convert(body).unwrap();
        let requested = update.continue_from(&spec);
        spec.cpu_period_us = update.cpu_period_us();
        spec.requested.extend(requested);
        let resources = &mut Arc::make_mut(&mut spec.task).resources;
        update.apply_resources(resources).unwrap();
        let described = inspect(&spec);
        let found = shown_fields.map(|name| described["HostConfig"][name].clone());
        assert_eq!(json!(found), expected);
    }
}

#[test]
fn network_mode_stays_when_the_networks_change() {
    let mut spec = LocalSpec::default();
    // This records the mode, as the daemon does at creation.
    keep_network_mode(&mut spec);
    spec.networks = vec![NetworkEndpoint {
        network: "front".to_owned(),
        aliases: vec!["www".to_owned()],
        ..NetworkEndpoint::default()
    }];
    let described = inspect(&spec);
    assert_eq!(described["HostConfig"]["NetworkMode"], NetworkMode::Bridge.to_string());
    let networks = &described["NetworkSettings"]["Networks"];
    assert_eq!(networks["front"]["Aliases"], json!(["www"]));
    assert_eq!(networks.get("bridge"), None);
}

#[test]
fn copy_does_not_request_a_mac_address_that_the_node_has_chosen() {
    // The node derives `02:42:0a:00:00:05` from 10.0.0.5. An empty address is not requested.
    for (mac, expected) in [("02:42:0a:00:00:05", ""), ("02:00:00:00:00:01", "02:00:00:00:00:01")] {
        let endpoints = json!({"front": {"IPAddress": "10.0.0.5", "MacAddress": mac}});
        let spec = create(json!({"NetworkingConfig": {"EndpointsConfig": endpoints}}));
        assert_eq!(spec.networks[0].mac_address, expected);
    }
}

#[test]
fn containers_of_swarmctl_show_zero_retries() {
    let mut spec = create(full_request());
    // As for a container that `swarmctl` has created.
    spec.requested.clear();
    assert_eq!(inspect(&spec)["Config"]["Healthcheck"]["Retries"], 0);
}
