//! Tests of the configurations, privileges and settings of installed plugins.

use serde_json::{Value, json};

use super::*;

/// Parses a valid example configuration after setting `field` to `value`.
fn parse_with(field: &str, value: Value) -> Result<Config, String> {
    let mut config = json!({
        "entrypoint": ["/driver"],
        "interface": {"socket": "a.sock", "types": [VOLUME_DRIVER]},
        "propagatedmount": "/mnt",
        "network": {"type": "host"},
        "pidhost": null,
        "args": {"name": "args", "settable": ["value"], "value": null},
        "env": [
            {"name": "DEBUG", "settable": ["value"], "value": "0"},
            {"name": "KEY", "settable": ["value"], "value": null},
            {"name": "FIXED", "settable": null, "value": "1"},
        ],
        "mounts": [{"name": "state", "source": "/srv", "settable": ["source"]}],
        "linux": {
            "capabilities": ["CAP_SYS_ADMIN", "CAP_MKNOD"],
            "devices": [{"name": "disk", "path": "/dev/fuse", "settable": ["path"]}],
        },
    });
    config[field] = value;
    Config::parse(config.to_string().as_bytes())
}

#[test]
fn unusable_configurations_are_refused_with_the_reason() {
    let interface = |socket: &str, kind: &str| json!({"socket": socket, "types": [kind]});
    let network_driver = interface("a.sock", "docker.networkdriver/1.0");
    for (field, value, expected) in [
        ("interface", network_driver, "only volume plugins"),
        ("interface", interface("../a", VOLUME_DRIVER), "file name"),
        ("entrypoint", json!([]), "Entrypoint is empty"),
        ("entrypoint", json!("\x1b"), "invalid configuration"),
        ("propagatedmount", json!(""), "PropagatedMount"),
        ("mounts", json!([{"source": "/\r\x1b[2K"}]), "control"),
    ] {
        let error = parse_with(field, value).unwrap_err();
        assert!(error.contains(expected), "{error}");
        assert!(!error.contains(char::is_control), "unescaped input in {error:?}");
    }
}

#[test]
fn control_characters_in_the_description_are_escaped() {
    let described = parse_with("description", json!("a\x1b[2J\nb")).unwrap();
    assert!(!described.description.contains(char::is_control));
}

#[test]
fn each_access_to_the_node_is_a_privilege() {
    let privileges = parse_with("ipchost", json!(true)).unwrap().privileges();
    let line = |privilege: &Privilege| format!("{} {}", privilege.name, privilege.value.join(","));
    let expected = [
        "network host",
        "host ipc namespace true",
        "mount /srv",
        "device /dev/fuse",
        "capabilities CAP_SYS_ADMIN,CAP_MKNOD",
    ];
    assert_eq!(privileges.iter().map(line).collect::<Vec<_>>(), expected);
    // A user who grants exactly the requested privileges satisfies each of them.
    let mut granted = privileges.clone();
    assert!(privileges.iter().all(|privilege| privilege.is_among(&granted)));
    // A grant that lacks one of the two capabilities is not enough.
    granted.last_mut().unwrap().value.pop();
    assert!(!privileges.last().unwrap().is_among(&granted));
}

#[test]
fn only_settable_values_change() {
    // The working directory is irrelevant: the test needs the settings of the example.
    let config = parse_with("workdir", json!("/")).unwrap();
    let set = |changes: &[&str]| {
        let changes: Vec<String> = changes.iter().map(ToString::to_string).collect();
        Settings::of(&config).with(&config, &changes)
    };
    // A change is `NAME[.FIELD]=VALUE`. The value can be empty, or contain `=`.
    let changes = ["DEBUG=1", "KEY.value=a=b", "state.source=/x", "disk=", "args=-a -b"];
    let settings = set(&changes).unwrap();
    assert_eq!(settings.env, ["DEBUG=1", "FIXED=1", "KEY=a=b"]);
    assert_eq!(settings.args, ["-a", "-b"]);
    assert_eq!(settings.mounts[0].source.as_deref(), Some("/x"));
    assert_eq!(settings.devices[0].path.as_deref(), Some(""));
    // `hunter2` stands for a password, which no error may repeat.
    for (change, expected) in [
        ("FIXED=hunter2", "\"FIXED\" is not settable"),
        ("OTHER=hunter2", "[\"DEBUG\", \"KEY\", \"state\", \"disk\", \"args\"]"),
        ("state.destination=/x", "is not settable"),
        ("state=x", "absolute path"),
        ("KEY=hunter2\0", "null byte"),
        ("DEBUG", "KEY=VALUE"),
    ] {
        let error = set(&[change]).unwrap_err();
        assert!(error.contains(expected) && !error.contains("hunter2"), "{error}");
    }
}
