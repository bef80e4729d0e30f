//! Tests of the conversion of requests to create, update or commit a container.

use serde_json::Value;
use types::resources::{Limits, ResourceRequirements};

use super::*;
use crate::json::convert;

fn try_spec(mut body: Value) -> Result<LocalSpec, Error> {
    body["Image"] = json!("web");
    convert::<NewContainer>(body).map_err(|error| Error::invalid(error.to_string()))?.into_spec()
}

#[test]
fn mode_selects_the_first_network() {
    // The text form of `NetworkMode::Listed`, with which a container joins `spec.networks`.
    const LISTED: &str = "";
    // An empty `mode` is one that the client has not sent.
    for (mode, endpoints, expected_mode, expected_networks) in [
        ("", json!(null), "bridge", ""),
        ("default", json!({"default": {}}), "bridge", ""),
        ("host", json!({"host": {}}), "host", ""),
        ("container:db", json!({}), "container:db", ""),
        ("bridge", json!({"bridge": {"MacAddress": "02:00:00:00:00:01"}}), LISTED, "bridge"),
        ("b", json!(null), LISTED, "b"),
        ("c", json!({"a": {}, "b": null, "c": {}}), LISTED, "c a b"),
        ("", json!({"a": {}}), LISTED, "a"),
        ("bridge", json!({"a": {}}), LISTED, "a"),
    ] {
        let networking = json!({"EndpointsConfig": endpoints});
        let body = json!({"HostConfig": {"NetworkMode": mode}, "NetworkingConfig": networking});
        let spec = try_spec(body).unwrap();
        let names: Vec<&str> = spec.networks.iter().map(|network| &*network.network).collect();
        assert_eq!(spec.network_mode.to_string(), expected_mode, "{mode}");
        assert_eq!(names.join(" "), expected_networks, "{mode}");
    }
}

#[test]
fn mounts_have_several_forms() {
    let host = json!({"Binds": ["data:/data:ro", "/srv:/srv"], "Tmpfs": {"/run": ""}});
    let spec =
        try_spec(json!({"Volumes": {"/data/": {}, "/own": {}}, "HostConfig": host})).unwrap();
    let describe = |mount: &Mount| format!("{} {}", mount.kind, mount.target);
    let mounts: Vec<_> = spec.task.container.mounts.iter().map(describe).collect();
    assert_eq!(mounts, ["volume /data", "bind /srv", "tmpfs /run", "volume /own"]);
}

#[test]
fn ports_have_several_forms() {
    let bindings = json!({
        "53/udp": [{"HostIp": "::1", "HostPort": "0"}],
        "80/tcp": [{"HostPort": "8000-8010"}],
        "81": null,
    });
    let spec = try_spec(json!({"HostConfig": {"PortBindings": bindings}})).unwrap();
    let ports: Vec<_> = spec.ports.iter().map(syntax::port::shown).collect();
    // The published port 0 stands for any free one. Port 80 has a range, which is stored apart.
    assert_eq!(ports, ["::1:0->53/udp", "*:0->81/tcp"]);
    assert_eq!(spec.port_ranges[0].last, 8010);
}

#[test]
fn invalid_or_unsupported_values_are_refused() {
    for (field, value) in [
        ("Binds", json!(["./here:/x"])),
        ("CgroupnsMode", json!("other")),
        ("DeviceRequests", json!([{"Driver": "amd", "Count": 1}])),
        ("IpcMode", json!("other")),
        ("PidMode", json!("container:")),
        ("PortBindings", json!({"80": [{"HostPort": "70000"}]})),
        ("Runtime", json!("runsc")),
        ("SecurityOpt", json!(["apparmor=a b"])),
        ("ShmSize", json!(-1)),
        ("StorageOpt", json!({"inodes": "5"})),
    ] {
        let error = try_spec(json!({"HostConfig": {field: value}})).unwrap_err();
        assert!(error.to_string().contains(&format!("HostConfig.{field}: ")), "{error}");
    }
}

#[test]
fn zero_in_an_update_keeps_a_limit() {
    let mut stored = ResourceRequirements::default();
    // The second update must keep the limits of the first. A swappiness of -1 means not set.
    for body in [
        json!({"Memory": 64 << 20, "CpuQuota": 50_000, "PidsLimit": 9, "MemorySwappiness": -1}),
        json!({"Memory": 0, "MemorySwap": 96 << 20, "NanoCpus": 0, "PidsLimit": null}),
    ] {
        let update: HostConfig = convert(body).unwrap();
        update.apply_resources(&mut stored).unwrap();
    }
    // The quota is half of the default period, and `MemorySwap` includes the 64 MiB of memory.
    assert_eq!(stored.limits, Limits { memory_bytes: 64 << 20, nano_cpus: 500_000_000, pids: 9 });
    assert_eq!(stored.swap_bytes, Some(32 << 20));
    assert_eq!(stored.memory_swappiness, None);
}

#[test]
fn settings_of_a_commit_are_instructions() {
    let body = json!({"Cmd": "sh", "Env": ["A=b \"c\""], "User": "7"});
    let request: NewContainer = convert(body).unwrap();
    assert_eq!(request.into_instructions(), [r#"CMD ["sh"]"#, r#"ENV A="b \"c\"""#, "USER 7"]);
}
