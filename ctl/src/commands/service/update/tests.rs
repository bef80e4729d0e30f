//! Tests for the changes that the flags of `service update` make to a spec.

use clap::Parser as _;
use types::container_spec::MountKind;
use types::service::ServiceMode;

use super::*;

#[derive(clap::Parser)]
struct CommandLine {
    #[command(flatten)]
    update: Update,
}

fn stored_spec() -> ServiceSpec {
    let mut spec = ServiceSpec { name: "web".into(), ..ServiceSpec::default() };
    spec.labels.insert("owner".into(), "ops".into());
    let task = Arc::make_mut(&mut spec.task);
    task.placement.constraints = vec!["node.role==worker".into()];
    let container = &mut task.container;
    container.image = "web:1".into();
    container.args = vec!["serve".into()];
    container.env = vec!["A=1".into(), "B=2".into()];
    container.mounts = vec![mount("type=bind,src=/a,dst=/b").unwrap()];
    container.ulimits = vec![ulimit("nofile=5").unwrap()];
    container.capability_drop = ["CAP_NET_RAW".into()].into();
    spec
}

fn words(flags: &str) -> Vec<&str> {
    flags.split_whitespace().collect()
}

fn updated_spec(flags: &[&str]) -> ServiceSpec {
    let mut spec = stored_spec();
    try_update(&mut spec, flags).unwrap_or_else(|error| panic!("{flags:?}: {error}"));
    spec
}

fn try_update(spec: &mut ServiceSpec, flags: &[&str]) -> Result<(), String> {
    let command_line = CommandLine::try_parse_from(["update"].iter().chain(flags).chain(&["web"]))
        .map_err(|error| error.to_string())?;
    assert_eq!(command_line.update.service, "web");
    command_line.update.apply(spec).map_err(|error| error.to_string())
}

#[test]
fn no_flags_change_nothing() {
    assert_eq!(updated_spec(&[]), stored_spec());
    assert_eq!(updated_spec(&["--detach"]), stored_spec());
}

/// A rollback restores the previous spec, so other changes would have no effect.
#[test]
fn changes_cannot_be_combined_with_rollback() {
    let parse = |flags: &[&str]| {
        let rollback = ["update", "--rollback", "web"];
        let command_line = CommandLine::try_parse_from(rollback.iter().chain(flags));
        command_line.map(drop).map_err(|error| error.kind())
    };
    assert_eq!(parse(&["--detach", "--quiet"]), Ok(()));
    for change in ["--image=x", "--env-add=A=1", "--replicas=2", "--limit-cpu=1"] {
        let refused = Err(clap::error::ErrorKind::ArgumentConflict);
        assert_eq!(parse(&[change]), refused, "{change}");
    }
}

#[test]
fn single_values_are_replaced() {
    let spec = updated_spec(&["--image", "web:2", "--args", "serve --loud", "--replicas", "4"]);
    assert_eq!(spec.task.container.image, "web:2");
    assert_eq!(spec.task.container.args, ["serve", "--loud"]);
    assert_eq!(spec.mode, ServiceMode::Replicated { replicas: 4 });
    assert!(updated_spec(&["--args", ""]).task.container.args.is_empty());
}

#[test]
fn force_increments_the_update_counter() {
    assert_eq!(updated_spec(&["--force"]).task.force_update, 1);
}

#[test]
fn devices_sysctls_and_resources_are_added_and_removed() {
    let mut spec = updated_spec(&words(
        "--device-add /dev/fuse --sysctl-add net.core.somaxconn=5 \
         --generic-resource-add gpu=1 --device-read-bps /dev/sda:1m --memory-swap -1 \
         --memory-swappiness 5",
    ));
    assert_eq!(spec.task.container.devices.len(), 1);
    assert_eq!(spec.task.resources.swap_bytes, Some(-1));
    // A rate of 0 and a swappiness of -1 remove these settings.
    let removal_flags = words(
        "--device-rm /dev/fuse --sysctl-rm net.core.somaxconn --generic-resource-rm gpu \
         --device-read-bps /dev/sda:0 --memory-swappiness -1",
    );
    try_update(&mut spec, &removal_flags).unwrap();
    let container = &spec.task.container;
    assert!(container.devices.is_empty());
    assert!(container.sysctls.is_empty());
    let resources = &spec.task.resources;
    assert!(resources.reservations.generic.0.is_empty());
    assert!(resources.block_io.limits.is_empty());
    assert_eq!(resources.memory_swappiness, None);
}

#[test]
fn lists_are_changed_item_by_item() {
    // `--label-rm nope` removes a missing label, which is not an error.
    let spec = updated_spec(&words(
        "--env-rm A --env-add B=3 --env-add C=4 --label-rm owner --label-add zone=a \
         --label-rm nope --container-label-add x=y --constraint-rm node.role==worker \
         --constraint-add node.role==manager --placement-pref-add spread=node.labels.zone \
         --mount-rm /b --mount-add type=tmpfs,dst=/t --ulimit-add nofile=9 \
         --ulimit-add nproc=7 --group-add audio --network-add host",
    ));
    let task = &spec.task;
    assert_eq!(task.container.env, ["B=3", "C=4"]);
    assert_eq!(spec.labels.len(), 1);
    assert_eq!(spec.labels["zone"], "a");
    assert_eq!(task.container.labels["x"], "y");
    assert_eq!(task.placement.constraints, ["node.role==manager"]);
    assert_eq!(task.placement.preferences, ["node.labels.zone"]);
    assert_eq!(task.container.mounts.len(), 1);
    assert_eq!(task.container.mounts[0].kind, MountKind::Tmpfs);
    let limits: Vec<_> =
        task.container.ulimits.iter().map(|limit| (&*limit.name, limit.soft)).collect();
    assert_eq!(limits, [("nofile", 9), ("nproc", 7)]);
    assert_eq!(task.container.groups, ["audio"]);
    assert_eq!(task.networks[0].target, NetworkTarget::Host);
}

#[test]
fn dns_settings_are_added_and_removed() {
    let mut spec = updated_spec(&words(
        "--dns-add 10.0.0.53 --dns-search-add a.example --dns-option-add ndots:2 \
         --host-add db:10.0.0.5 --host-add db:fd00::5",
    ));
    assert_eq!(spec.task.container.dns.nameservers.len(), 1);
    assert_eq!(spec.task.container.dns.search, ["a.example"]);
    let changes = words(
        "--dns-rm 10.0.0.53 --dns-add 10.0.0.54 --dns-search-rm a.example \
         --dns-option-rm ndots:2 --host-rm db:10.0.0.5",
    );
    try_update(&mut spec, &changes).unwrap();
    let container = &spec.task.container;
    assert_eq!(container.dns.nameservers[0].to_string(), "10.0.0.54");
    assert!(container.dns.search.is_empty());
    assert!(container.dns.options.is_empty());
    assert_eq!(container.hosts.len(), 1);
    assert_eq!(container.hosts[0].to_string(), "fd00::5 db");
}

#[test]
fn mount_with_same_target_is_replaced() {
    let spec = updated_spec(&["--mount-add", "type=bind,src=/new,dst=/b"]);
    let sources: Vec<_> = spec.task.container.mounts.iter().map(|mount| &*mount.source).collect();
    assert_eq!(sources, ["/new"]);
}

#[test]
fn cap_add_and_cap_drop_cancel_each_other() {
    let added_and_dropped = |flags: &[&str]| {
        let container = updated_spec(flags).task.container.clone();
        (container.capability_add, container.capability_drop)
    };
    let capabilities = |names: &[&str]| -> BTreeSet<Text<Capability>> {
        names.iter().map(|name| Text::from(*name)).collect()
    };
    // The stored spec already drops `CAP_NET_RAW`. `RESET` in either flag clears both lists.
    for (flags, added, dropped) in [
        (vec!["--cap-add", "net_raw"], vec![], vec![]),
        (vec!["--cap-add", "SYS_TIME"], vec!["CAP_SYS_TIME"], vec!["CAP_NET_RAW"]),
        (vec!["--cap-drop", "CHOWN"], vec![], vec!["CAP_NET_RAW", "CAP_CHOWN"]),
        (vec!["--cap-drop", "RESET"], vec![], vec![]),
        (vec!["--cap-add", "RESET", "--cap-add", "ALL"], vec!["ALL"], vec![]),
    ] {
        assert_eq!(
            added_and_dropped(&flags),
            (capabilities(&added), capabilities(&dropped)),
            "{flags:?}"
        );
    }
}

#[test]
fn invalid_flags_are_rejected() {
    // The service is global, so that `--replicas` is invalid.
    let mut global = ServiceSpec { mode: ServiceMode::Global {}, ..stored_spec() };
    for (flags, expected) in [
        (vec!["--replicas", "2"], "can only be used with replicated or"),
        (vec!["--args", "'x"], "invalid value \"'x\" for --args"),
        (vec!["--rollback", "--image", "x"], "cannot be used with"),
        (vec!["--mount-add", "type=bind"], "target is required"),
    ] {
        let problem = try_update(&mut global, &flags).unwrap_err();
        assert!(problem.contains(expected), "{flags:?}: {problem}");
    }
}

#[test]
fn log_driver_is_replaced_with_its_options() {
    let driver_after = |flags: &[&str]| {
        let mut spec = updated_spec(&["--log-driver", "local", "--log-opt", "max-size=1m"]);
        try_update(&mut spec, flags).unwrap();
        spec.task.log_driver.clone()
    };
    assert_eq!(driver_after(&["--args", "x"]).unwrap().options["max-size"], "1m");
    assert!(driver_after(&["--log-driver", "local"]).unwrap().options.is_empty());
    // An empty name removes the setting.
    assert_eq!(driver_after(&["--log-driver", ""]), None);
}
