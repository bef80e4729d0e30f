//! Tests for the specs that requests to create or update a container produce.

use serde_json::Value;
use types::resources::ResourceRequirements;

use super::*;
use crate::json::convert;

fn try_spec(mut body: Value) -> Result<LocalSpec, Error> {
    body["Image"] = json!("web");
    convert::<NewContainer>(body).map_err(|error| Error::invalid(error.to_string()))?.into_spec()
}

#[test]
fn primary_network_is_the_first() {
    // The text form of `NetworkMode::Listed`, with which a container joins `spec.networks`.
    const LISTED: &str = "";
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
        let body = json!({"HostConfig": {"NetworkMode": mode}, "NetworkingConfig": {"EndpointsConfig": endpoints}});
        let spec = try_spec(body).unwrap();
        let names: Vec<&str> = spec.networks.iter().map(|network| &*network.network).collect();
        assert_eq!(
            (&*spec.network_mode.to_string(), &*names.join(" ")),
            (expected_mode, expected_networks),
            "{mode}"
        );
    }
}

#[test]
fn ports_and_mounts_have_several_forms() {
    let spec = try_spec(json!({
        "Volumes": {"/data/": {}, "/own": {}},
        "HostConfig": {
            "Binds": ["data:/data:ro", "/srv:/srv"],
            "Tmpfs": {"/run": ""},
            "PortBindings": {
                "53/udp": [{"HostIp": "::1", "HostPort": "0"}],
                "80/tcp": [{"HostPort": "8000-8010"}],
                "81": null,
            },
        },
    }))
    .unwrap();
    let mounts: Vec<_> = spec
        .task
        .container
        .mounts
        .iter()
        .map(|mount| format!("{} {}", mount.kind, mount.target))
        .collect();
    assert_eq!(mounts, ["volume /data", "bind /srv", "tmpfs /run", "volume /own"]);
    let ports: Vec<_> = spec
        .ports
        .iter()
        .map(|port| (port.target_port, port.published_port, port.host_ip))
        .collect();
    // The published port 0 stands for any free one. Port 80 has a range, which is stored apart.
    assert_eq!(ports, [(53, 0, "::1".parse().ok()), (81, 0, None)]);
    assert_eq!(spec.port_ranges[0].last, 8010);
}

#[test]
fn values_without_an_equal_are_refused() {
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
fn zero_keeps_a_limit() {
    let mut stored = ResourceRequirements::default();
    for body in [
        json!({"Memory": 64 << 20, "CpuQuota": 50_000, "PidsLimit": 9, "MemorySwappiness": -1}),
        json!({"Memory": 0, "MemorySwap": 96 << 20, "NanoCpus": 0, "PidsLimit": null}),
    ] {
        let update: HostConfig = convert(body).unwrap();
        update.apply_resources(&mut stored).unwrap();
    }
    // The quota is half of the default period, and `MemorySwap` includes the 64 MiB of memory.
    let limits = stored.limits;
    assert_eq!((limits.memory_bytes, limits.nano_cpus, limits.pids), (64 << 20, 500_000_000, 9));
    assert_eq!((stored.swap_bytes, stored.memory_swappiness), (Some(32 << 20), None));
}

#[test]
fn settings_of_a_commit_are_instructions() {
    let body = json!({"Cmd": "sh", "Env": ["A=b \"c\""], "User": "7"});
    let config: NewContainer = convert(body).unwrap();
    assert_eq!(config.into_instructions(), [r#"CMD ["sh"]"#, r#"ENV A="b \"c\"""#, "USER 7"]);
}
