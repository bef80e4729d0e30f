//! Tests for the spec that the flags of `service create` produce.

use std::time::Duration;

use clap::Parser as _;
use ctl_client::flags::parse::words::words;
use types::container_spec::{AppArmorMode, MountKind, SeccompMode};
use types::network::NetworkTarget;
use types::task::RestartCondition;
use types::update::{FailureAction, UpdateOrder};

use super::*;

#[derive(clap::Parser)]
struct CommandLine {
    #[command(flatten)]
    create: Create,
}

fn parse_spec(flags: &[&str]) -> ServiceSpec {
    try_parse_spec(flags).unwrap_or_else(|error| panic!("{flags:?}: {error}"))
}

/// Parses a command line that is split like in a shell.
fn spec_from_line(text: &str) -> ServiceSpec {
    let flags = words(text).unwrap();
    parse_spec(&flags.iter().map(String::as_str).collect::<Vec<_>>())
}

/// Parses the flags in an environment that has only `HOME=/root`.
fn try_parse_spec(flags: &[&str]) -> Result<ServiceSpec, String> {
    let line = CommandLine::try_parse_from(["create"].iter().chain(flags))
        .map_err(|error| error.to_string())?;
    let getenv = |name: &str| (name == "HOME").then(|| "/root".to_owned());
    line.create.into_spec(getenv).map_err(|error| error.to_string())
}

#[test]
fn image_alone_keeps_defaults() {
    let mut expected = ServiceSpec::default();
    Arc::make_mut(&mut expected.task).container.image = "web:1".into();
    assert_eq!(parse_spec(&["web:1"]), expected);
}

#[test]
fn arguments_after_image_are_the_command() {
    let spec = parse_spec(&["--name", "web", "web:1", "sh", "-c", "echo hi", "--name", "x"]);
    assert_eq!(spec.name, "web");
    assert_eq!(spec.task.container.args, ["sh", "-c", "echo hi", "--name", "x"]);
}

#[test]
fn flags_set_container_labels_and_networks() {
    let spec = spec_from_line(
        "-e A=1 -e HOME -e NOPE --env A=2 --label owner=ops -l plain --container-label tier=web \
         --entrypoint \"sh -c 'exec x'\" --hostname h -u 1000:1000 -w /srv --read-only \
         --stop-signal SIGQUIT --stop-grace-period 1m30s --stop-delay 11s \
         --mount type=bind,src=/a,dst=/b,ro --mount type=tmpfs,dst=/t,tmpfs-size=1m \
         --ulimit nofile=10:20 --cap-add NET_ADMIN --cap-drop ALL --security-opt no-new-privileges \
         --group audio --network host --dns 10.0.0.53 --dns fd00::53 --dns-search corp.example \
         --dns-option ndots:2 --host db:10.0.0.5 web:1",
    );
    let container = &spec.task.container;
    // The later `A` wins, `HOME` is inherited from the environment, and `NOPE` is not set there.
    assert_eq!(container.env, ["A=2", "HOME=/root", "NOPE"]);
    assert_eq!(spec.labels["owner"], "ops");
    assert_eq!(spec.labels["plain"], "");
    assert_eq!(container.labels["tier"], "web");
    assert_eq!(container.command, ["sh", "-c", "exec x"]);
    assert_eq!(container.hostname, "h");
    assert_eq!(container.user, "1000:1000");
    assert_eq!(&*container.dir, "/srv");
    assert!(container.read_only);
    assert_eq!(container.stop_signal, "SIGQUIT");
    assert_eq!(container.stop_grace_period, Some(Duration::from_secs(90)));
    assert_eq!(container.stop_delay, Some(Duration::from_secs(11)));
    assert_eq!(container.mounts.len(), 2);
    assert_eq!(container.mounts[1].kind, MountKind::Tmpfs);
    assert_eq!((container.ulimits[0].soft, container.ulimits[0].hard), (10, 20));
    assert_eq!(container.capability_add, ["NET_ADMIN".into()].into());
    assert_eq!(container.capability_drop, ["ALL".into()].into());
    assert!(container.privileges.no_new_privileges);
    assert_eq!(container.groups, ["audio"]);
    let servers = container.dns.nameservers.iter().map(ToString::to_string);
    assert_eq!(servers.collect::<Vec<_>>(), ["10.0.0.53", "fd00::53"]);
    assert_eq!(container.dns.search, ["corp.example"]);
    assert_eq!(container.dns.options, ["ndots:2"]);
    assert_eq!(container.hosts[0].to_string(), "10.0.0.5 db");
    assert_eq!(spec.task.networks[0].target, NetworkTarget::Host);
}

#[test]
fn flags_set_runtime_options_logging_and_resources() {
    let spec = spec_from_line(
        "--init -t -i --oom-score-adj -500 --shm-size 1g --sysctl net.core.somaxconn=77 \
         --device /dev/fuse:r --gpus device=1 --device-cgroup-rule 'c 42:* rmw' \
         --security-opt seccomp=unconfined --security-opt apparmor=unconfined \
         --security-opt label=disable --security-opt label=type:t --security-opt label=user:u \
         --log-driver local --log-opt max-size=1m --log-opt max-file=3 \
         --generic-resource gpu=2 --limit-memory 64m --memory-swap 32m --memory-swappiness 10 \
         --cpu-shares 512 --cpuset-cpus 0-1 --cpuset-mems 0 --blkio-weight 300 \
         --device-read-bps /dev/sda:1m --device-write-iops /dev/sda:50 web:1",
    );
    let container = &spec.task.container;
    assert!(container.init);
    assert!(container.tty);
    assert!(container.open_stdin);
    assert_eq!((container.oom_score_adj, container.shm_size_bytes), (-500, 1 << 30));
    let sysctl = ("net.core.somaxconn".into(), "77".to_owned());
    assert_eq!(container.sysctls, [sysctl].into());
    let devices = container.devices.iter().map(|device| &*device.path_on_host);
    assert_eq!(devices.collect::<Vec<_>>(), ["/dev/fuse", "nvidia.com/gpu=1"]);
    assert_eq!(container.device_cgroup_rules, ["c 42:* rmw"]);
    assert_eq!(container.privileges.seccomp.mode, SeccompMode::Unconfined);
    assert_eq!(container.privileges.apparmor.mode, AppArmorMode::Disabled);
    let selinux = &container.privileges.selinux;
    // `label=disable` is overridden by the label options that follow it.
    assert!(!selinux.disable);
    assert_eq!((&*selinux.kind, &*selinux.user), ("t", "u"));
    let log = spec.task.log_driver.as_ref().unwrap();
    assert_eq!((&*log.name, &*log.options["max-file"]), ("local", "3"));
    let resources = &spec.task.resources;
    assert_eq!(resources.reservations.generic.0["gpu"], 2);
    assert_eq!((resources.swap_bytes, resources.memory_swappiness), (Some(32 << 20), Some(10)));
    assert_eq!((resources.cpu.shares, &*resources.cpu.cpuset_cpus), (512, "0-1"));
    assert_eq!((resources.block_io.weight, resources.block_io.limits.len()), (300, 2));
    assert_eq!(resources.block_io.limits[0].rate, 1 << 20);
}

#[test]
fn flags_set_placement_and_resources() {
    let spec = spec_from_line(
        "--replicas 5 --replicas-max-per-node 2 --constraint node.role==worker \
         --placement-pref spread=node.labels.zone --limit-cpu 0.5 --limit-memory 64m \
         --limit-pids 100 --reserve-cpu 0.1 --reserve-memory 32M web:1",
    );
    assert_eq!(spec.mode, ServiceMode::Replicated { replicas: 5 });
    let task = &spec.task;
    assert_eq!(task.placement.max_replicas, 2);
    assert_eq!(task.placement.constraints, ["node.role==worker"]);
    assert_eq!(task.placement.preferences, ["node.labels.zone"]);
    let limits = task.resources.limits;
    assert_eq!((limits.nano_cpus, limits.memory_bytes, limits.pids), (500_000_000, 64 << 20, 100));
    let reserved = &task.resources.reservations;
    assert_eq!((reserved.nano_cpus, reserved.memory_bytes), (100_000_000, 32 << 20));
}

#[test]
fn flags_set_restart_and_update_policy() {
    let spec = spec_from_line(
        "--restart-condition on-failure --restart-delay 0 --restart-max-attempts 3 \
         --restart-window 2m --update-parallelism 0 --update-delay 1s --update-monitor 0s \
         --update-failure-action rollback --update-max-failure-ratio 0.5 \
         --update-order start-first --rollback-parallelism 2 --rollback-delay 2s \
         --rollback-monitor 3s --rollback-failure-action continue \
         --rollback-max-failure-ratio 1 --rollback-order stop-first web:1",
    );
    let restart = &spec.task.restart_policy;
    assert_eq!(restart.condition, RestartCondition::OnFailure);
    assert_eq!((restart.delay, restart.max_attempts), (Duration::ZERO, 3));
    assert_eq!(restart.window, Duration::from_secs(120));
    let update = &spec.update_config;
    assert_eq!((update.parallelism, update.delay), (0, Duration::from_secs(1)));
    assert_eq!((update.monitor, update.max_failure_ratio), (Duration::ZERO, 0.5));
    assert_eq!(update.failure_action, FailureAction::Rollback);
    assert_eq!(update.order, UpdateOrder::StartFirst);
    let rollback = &spec.rollback_config;
    assert_eq!((rollback.parallelism, rollback.delay), (2, Duration::from_secs(2)));
    assert_eq!((rollback.monitor, rollback.max_failure_ratio), (Duration::from_secs(3), 1.0));
    assert_eq!(rollback.failure_action, FailureAction::Continue);
    assert_eq!(rollback.order, UpdateOrder::StopFirst);
}

#[test]
fn boolean_flags_have_optional_value() {
    for (flags, read_only) in [
        (vec!["web"], false),
        (vec!["--read-only", "web"], true),
        (vec!["--read-only=true", "web"], true),
        (vec!["--read-only=false", "web"], false),
        // The image must not be taken as the value of a preceding `--detach` (`-d`) or `-q`.
        (vec!["-d", "web"], false),
        (vec!["-d", "-q", "web"], false),
        (vec!["--detach", "web"], false),
    ] {
        let spec = parse_spec(&flags);
        assert_eq!(spec.task.container.read_only, read_only, "{flags:?}");
        assert_eq!(spec.task.container.image, "web", "{flags:?}");
    }
}

#[test]
fn env_flags_override_env_files() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("env");
    std::fs::write(&path, "# settings\nA=1\nB=2\nHOME\n").unwrap();
    let spec = parse_spec(&["--env", "B=3", "--env-file", path.to_str().unwrap(), "web:1"]);
    assert_eq!(spec.task.container.env, ["A=1", "B=3", "HOME=/root"]);
    let missing = try_parse_spec(&["--env-file", "/nope/env", "web:1"]).unwrap_err();
    assert!(missing.starts_with("/nope/env: "), "{missing}");
}

#[test]
fn invalid_flags_are_rejected() {
    for (flags, expected) in [
        (vec![], "required"),
        (vec!["--replicas", "-1", "web"], "it cannot be negative"),
        (vec!["--replicas", "x", "web"], "it must be a whole number"),
        (vec!["--mode", "global", "--replicas", "2", "web"], "can only be used with replicated or"),
        (vec!["--mode", "job", "web"], "possible values: replicated, global"),
        (vec!["--limit-memory", "-1", "web"], "it must be a size"),
        (vec!["--limit-cpu", "-1", "web"], "it cannot be negative"),
        (vec!["--restart-delay", "-1s", "web"], "it cannot be negative"),
        (vec!["--restart-delay", "5", "web"], "it must be a duration"),
        (vec!["--mount", "type=floppy,dst=/a", "web"], "unknown mount type"),
        (vec!["--ulimit", "nofile", "web"], "it must be NAME=SOFT"),
        (vec!["--label", "=x", "web"], "it must be KEY=VALUE"),
        (vec!["--log-opt", "max-size=1m", "web"], "--log-driver <DRIVER>"),
        (vec!["--placement-pref", "zone", "web"], "it must be spread="),
        (vec!["--entrypoint", "'x", "web"], "is not closed"),
        (vec!["-e", "=x", "web"], "must be NAME=value or NAME"),
        (vec!["--nope", "web"], "unexpected argument '--nope'"),
    ] {
        let problem = try_parse_spec(&flags).unwrap_err();
        assert!(problem.contains(expected), "{flags:?}: {problem}");
    }
}
