//! Tests for the spec that the flags of a new container produce.

use clap::Parser as _;
use types::Text;
use types::container_spec::MountKind;
use types::local::NetworkMode;

use super::*;

#[derive(clap::Parser)]
struct CommandLine {
    #[command(flatten)]
    flags: SpecFlags,
}

/// Parses a command line that is split like in a shell. Returns the spec and a copy of its task.
/// The only environment variable is `HOME=/root`.
pub(crate) fn try_spec(line: &str) -> Result<(LocalSpec, TaskSpec), String> {
    let words = ctl_client::flags::parse::words::words(line).unwrap();
    let arguments = std::iter::once("run".to_owned()).chain(words);
    let parsed = CommandLine::try_parse_from(arguments).map_err(|error| error.to_string())?;
    let lookup_variable = |name: &str| (name == "HOME").then(|| "/root".to_owned());
    let spec = parsed.flags.into_spec(lookup_variable).map_err(|error| error.to_string())?;
    let task = TaskSpec::clone(&spec.task);
    Ok((spec, task))
}

fn parse(line: &str) -> (LocalSpec, TaskSpec) {
    try_spec(line).unwrap_or_else(|error| panic!("{line}: {error}"))
}

#[test]
fn image_alone_keeps_defaults() {
    let (spec, task) = parse("web:1");
    let mut expected_task = TaskSpec::default();
    expected_task.container.image = "web:1".into();
    assert_eq!(task, expected_task);
    let expected_spec = LocalSpec {
        task: spec.task.clone(),
        network_mode: NetworkMode::Bridge,
        ..LocalSpec::default()
    };
    assert_eq!(spec, expected_spec);
}

#[test]
fn flags_have_the_names_of_docker() {
    // Flags without an assertion only need to parse: the tests in `options` check their values.
    let (_, task) = parse(
        "-itw /srv -u 1000 -e A=1 -e HOME -h web --domainname example.org -l tier=front \
         --add-host db:10.0.0.5 --dns 10.0.0.53 --dns-opt ndots:2 --group-add audio --read-only \
         --init --stop-signal SIGINT --stop-timeout 30 --security-opt no-new-privileges \
         --cap-add NET_ADMIN --cap-drop ALL --device /dev/fuse --ulimit nofile=10:20 \
         --sysctl net.core.somaxconn=77 --log-opt max-size=10m --health-cmd 'curl -f localhost' \
         -m 64m --memory-swap 128m --memory-reservation 32m --cpus 1.5 -c 512 --pids-limit 100 \
         --memory-swappiness 10 --device-read-bps /dev/sda:1m --shm-size 1g \
         web:1 sh -c 'echo hi' -it",
    );
    let container = &task.container;
    assert_eq!(container.args, ["sh", "-c", "echo hi", "-it"]);
    assert!(container.tty && container.open_stdin && container.read_only && container.init);
    assert_eq!((&*container.hostname, &*container.dir), ("web", "/srv"));
    assert_eq!(container.env, ["A=1", "HOME=/root"]);
    assert_eq!(container.labels["tier"], "front");
    assert_eq!(container.hosts[0].to_string(), "10.0.0.5 db");
    assert_eq!(container.dns.options, ["ndots:2"]);
    let domain = container.sysctls.get(&Text::from("kernel.domainname"));
    assert_eq!(domain.unwrap(), "example.org");
    assert_eq!(container.stop_grace_period, Some(Duration::from_secs(30)));
    assert_eq!(container.groups, ["audio"]);
    assert!(container.healthcheck.is_some());
    let log = task.log_driver.as_ref().unwrap();
    assert_eq!((&*log.name, &*log.options["max-size"]), ("json-file", "10m"));
    let resources = &task.resources;
    assert_eq!(resources.limits.memory_bytes, 64 << 20);
    assert_eq!(resources.limits.nano_cpus, 1_500_000_000);
    // `--memory-swap` includes the memory, so 128m leaves 64m of swap.
    assert_eq!(resources.swap_bytes, Some(64 << 20));
    assert_eq!((resources.cpu.shares, resources.limits.pids), (512, 100));
}

#[test]
fn mount_flags_become_mounts() {
    let (spec, task) = parse(
        "-v ./src:/src -v data:/data -v /anonymous --volume-driver nfs --tmpfs /run:size=1m \
         --mount type=bind,source=/srv,target=/srv --volumes-from db:ro web:1",
    );
    let mounts = &task.container.mounts;
    let mount_at = |target: &str| mounts.iter().find(|mount| &*mount.target == target).unwrap();
    let absolute_src = std::env::current_dir().unwrap().join("src");
    assert_eq!(mount_at("/src").source, absolute_src.to_str().unwrap());
    // As in Docker, only `--volume` creates a missing directory.
    assert!(mount_at("/src").bind.create_mountpoint && !mount_at("/srv").bind.create_mountpoint);
    assert_eq!(mount_at("/data").volume.driver_config.name, "nfs");
    assert_eq!(mount_at("/run").kind, MountKind::Tmpfs);
    assert_eq!(spec.volumes_from, ["db:ro"]);
}

#[test]
fn entrypoint_is_a_single_program() {
    for (line, expected) in [
        ("web", &[][..]),
        ("--entrypoint /bin/x web", &["/bin/x"]),
        ("--entrypoint 'a b' web", &["a b"]),
        ("--entrypoint '' web sh", &[""]),
    ] {
        let (_, task) = parse(line);
        assert_eq!(task.container.command, expected, "{line}");
    }
}

#[test]
fn flags_set_namespaces_privileges_and_restarts() {
    let (spec, _) = parse("--pid host --ipc container:db --uts host --privileged --rm web");
    assert_eq!(spec.pid_mode, PidMode::Host);
    assert_eq!(spec.ipc_mode, IpcMode::Container("db".to_owned()));
    assert!(spec.uts_mode == HostMode::Host && spec.privileged && spec.auto_remove);
    let (spec, _) = parse("--ipc shareable --restart on-failure:3 --cgroupns private web");
    assert_eq!(spec.ipc_mode, IpcMode::Shareable);
    assert_eq!(spec.restart.max_retries, 3);
}

#[test]
fn invalid_flags_are_rejected() {
    for (line, expected) in [
        ("", "required"),
        ("--rm --restart always web", "--rm cannot be combined"),
        ("--restart any web", "it must be no, on-failure"),
        ("--pid web web", "it must be host or container:CONTAINER"),
        ("--ipc container: web", "it must be private"),
        ("--runtime runsc web", "possible values: runc"),
        ("--stop-timeout -2 web", "it cannot be negative"),
        ("--cpus 1 --cpu-quota 5 web", "cannot be used with"),
        ("--label-file /nope/labels web", "/nope/labels"),
        ("--replicas 3 web", "unexpected argument '--replicas'"),
    ] {
        let problem = try_spec(line).unwrap_err();
        assert!(problem.contains(expected), "{line}: {problem}");
    }
}

#[test]
fn labels_can_be_in_a_file() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("labels");
    std::fs::write(&path, "# labels\na=1\nb\n").unwrap();
    let (_, task) = parse(&format!("--label-file {} -l a=2 web", path.display()));
    // The flag overrides `a` of the file, and `b` has no value.
    let labels = &task.container.labels;
    assert_eq!((&*labels["a"], &*labels["b"]), ("2", ""));
}
