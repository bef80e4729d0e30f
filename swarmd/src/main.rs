//! The daemon's main program: options, startup and signals.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, anyhow};
use clap::{CommandFactory as _, FromArgMatches as _, Parser};
use sd_notify::NotifyState;
use swarmd::config_file::{self, ConfigFile, Ignored};
use swarmd::state_dir::StateDir;
use swarmd::{
    ContainerOptions, Daemon, EngineChoice, LocalNodeState, LogLevels, LogOutput, NodeResources,
    Options, RUN_DIR_DEFAULT, RaftTiming, RecentLog, SOCKET_DEFAULT, STATE_DIR_DEFAULT, harden,
    memory, service_manager, socket_group,
};
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinSet;
use tracing_subscriber::Layer as _;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;
use types::LogDriver;
use worker::{IdRange, ProgramSource, Wireguard};

/// Threads of the runtime. Managers wait for the disk and the network, not for the CPU.
const WORKER_THREADS: usize = 2;

/// Threads for blocking work: disk, images, creating containers.
const BLOCKING_THREADS_MAX: usize = 64;
/// Idle threads end after this time. It is short, so that their stacks are already free when the
/// idle daemon returns unused memory to the system.
const BLOCKING_THREADS_IDLE_MAX: Duration = Duration::from_secs(3);

const LOG_DEFAULT: &str = "info";
const YEAR_SECS: u64 = 365 * 24 * 3600;
const DNS_LABEL_BYTES_MAX: usize = 63;

/// Run a swarm node. Containers keep running while the daemon is stopped or replaced.
///
/// `swarmctl init` creates a swarm and `swarmctl join` adds this node to one.
#[derive(Parser)]
#[command(
    version = this_process::version(),
    about,
    after_help = "\
Examples:
  swarmd                                             State in /var/lib/swarmd
  swarmd --state-dir /data/swarm --engine-label disk=ssd
  swarmd --log info,swarm_raft=debug
  swarmd --metrics-addr 127.0.0.1:9323               Metrics for Prometheus

Environment:
  OTEL_EXPORTER_OTLP_ENDPOINT=http://HOST:4317       Send traces to an OpenTelemetry collector"
)]
struct Arguments {
    /// Docker's daemon.json; options win, and the log names the keys that have no effect
    #[arg(long, value_name = "FILE", env = "SWARMD_CONFIG_FILE", default_value = config_file::PATH_DEFAULT)]
    config_file: PathBuf,

    /// Directory for persistent state
    #[arg(long, value_name = "DIR", default_value = STATE_DIR_DEFAULT)]
    state_dir: PathBuf,

    /// Directory for runtime state; must be on a tmpfs
    #[arg(long, value_name = "DIR", default_value = RUN_DIR_DEFAULT)]
    run_dir: PathBuf,

    /// Unix socket for local clients
    #[arg(long, value_name = "PATH", default_value = SOCKET_DEFAULT)]
    socket: PathBuf,

    /// Additional Unix socket for Docker's clients, such as /var/run/docker.sock
    #[arg(long, value_name = "PATH")]
    docker_socket: Option<PathBuf>,

    /// Address for Docker's clients with certificates, on managers, such as 0.0.0.0:2376 [default: none]
    #[arg(long, value_name = "IP:PORT")]
    docker_listen: Option<SocketAddr>,

    /// Other host name or address by which Docker's clients reach --docker-listen; repeatable
    #[arg(long = "docker-name", value_name = "HOST", value_parser = parse_host, requires = "docker_listen")]
    docker_names: Vec<String>,

    /// Group that may access the sockets, by name or GID
    #[arg(long, value_name = "GROUP")]
    group: Option<String>,

    /// Path to the swarm-shim program [default: next to swarmd]
    #[arg(long, value_name = "PATH")]
    shim: Option<PathBuf>,

    /// Parent cgroup of the containers
    #[arg(long, value_name = "NAME", env = "SWARMD_CGROUP_PARENT", default_value = "swarmd")]
    cgroup_parent: String,

    /// Run containers in user namespaces whose users have these host IDs: `default` or START:COUNT
    #[arg(long, value_name = "RANGE")]
    userns_remap: Option<IdRange>,

    /// Give containers SELinux labels
    #[arg(long)]
    selinux_enabled: bool,

    /// Engine label for placement constraints; repeatable
    #[arg(long = "engine-label", value_name = "KEY=VALUE", value_parser = parse_key_value)]
    engine_labels: Vec<(String, String)>,

    /// Generic resource for tasks: KIND=NUMBER, or KIND=NAME for each one; repeatable
    #[arg(long = "node-generic-resource", value_name = "KIND=VALUE")]
    generic_resources: Vec<String>,

    /// Log driver of tasks without their own: json-file, local, journald, syslog or none
    #[arg(long, value_name = "DRIVER", default_value = "json-file")]
    log_driver: String,

    /// Option of the log driver, such as max-size=10m; repeatable
    #[arg(long = "log-opt", value_name = "KEY=VALUE", value_parser = parse_key_value)]
    log_options: Vec<(String, String)>,

    /// Secret driver program, on managers; repeatable
    #[arg(long = "secret-driver", value_name = "NAME=PROGRAM", value_parser = parse_secret_driver)]
    secret_drivers: Vec<(String, PathBuf)>,

    /// Encrypt networks with the WireGuard of the kernel, if it has one
    #[arg(long)]
    kernel_wireguard: bool,

    /// Do not admit the interfaces of containers in ufw, firewalld and the iptables rules of Docker
    #[arg(long)]
    no_firewall_integration: bool,

    /// Open published ports to everyone, whatever the firewall of this machine allows, as Docker does
    #[arg(long)]
    ports_bypass_firewall: bool,

    /// Address at which containers on the default bridge publish ports that have none [default: all]
    #[arg(long, value_name = "IP")]
    ip: Option<std::net::IpAddr>,

    /// Option that new bridge networks of this node get unless they set it; repeatable
    #[arg(long = "default-network-opt", value_name = "bridge=KEY=VALUE", value_parser = worker::BridgeDefaults::parse_option)]
    default_network_options: Vec<(String, String)>,

    /// Registry that may use HTTP or an unknown certificate: HOST[:PORT] or a subnet; repeatable
    #[arg(long = "insecure-registry", value_name = "REGISTRY")]
    insecure_registries: Vec<String>,

    /// Mirror of Docker Hub; repeatable
    #[arg(long = "registry-mirror", value_name = "URL")]
    registry_mirrors: Vec<String>,

    /// Address for Prometheus metrics and health checks, such as 127.0.0.1:9323 [default: none]
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_listen_address)]
    metrics_addr: Option<SocketAddr>,

    /// Log filter: LEVEL or TARGET=LEVEL,...
    #[arg(long, value_name = "FILTER", env = "SWARMD_LOG", default_value = LOG_DEFAULT)]
    log: String,

    /// Log format
    #[arg(long, value_enum, default_value = "text")]
    log_format: LogFormat,

    /// Shortest permitted certificate lifetime in seconds, for tests
    #[arg(
        long,
        value_name = "SECONDS",
        env = "SWARMD_CERT_EXPIRY_MIN",
        default_value_t = transport::identity::NODE_VALIDITY_MIN.as_secs(),
        value_parser = clap::value_parser!(u64).range(1..),
        hide = true
    )]
    cert_expiry_min: u64,

    /// Rotation period for the keys of encrypted networks, in seconds
    #[arg(
        long,
        value_name = "SECONDS",
        default_value_t = swarmd::KEY_PERIOD_DEFAULT.as_secs(),
        value_parser = clap::value_parser!(u64).range(10..=YEAR_SECS),
        hide = true
    )]
    wireguard_key_period: u64,

    /// Stop all containers with their stop signals and grace periods, and exit; for the shutdown of a machine whose daemon has stopped
    #[arg(long)]
    stop_containers: bool,

    /// Check a JSON list of Docker's objects on standard input and exit, for `swarmctl docker-check`
    #[arg(long, hide = true)]
    check_docker_objects: bool,

    #[command(flatten)]
    raft: RaftArguments,
}

/// Format of the log on standard error.
#[derive(Clone, Copy, clap::ValueEnum)]
enum LogFormat {
    // Lines for people. These are not doc comments, which clap would list in the help.
    Text,
    // A JSON object per line, for programs
    Json,
}

/// Raft timing, equal on all managers.
#[derive(clap::Args)]
struct RaftArguments {
    /// Raft heartbeat interval in milliseconds, up to doubled while idle
    #[arg(long, value_name = "MS", default_value_t = RaftTiming::default().heartbeat_ms)]
    raft_heartbeat: u64,

    /// Minimum Raft election timeout in milliseconds
    #[arg(long, value_name = "MS", default_value_t = RaftTiming::default().election_min_ms)]
    raft_election_min: u64,

    /// Maximum Raft election timeout in milliseconds
    #[arg(long, value_name = "MS", default_value_t = RaftTiming::default().election_max_ms)]
    raft_election_max: u64,
}

fn parse_key_value(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), value.to_owned())),
        Some(_) | None => Err("it must be KEY=VALUE".to_owned()),
    }
}

fn parse_host(text: &str) -> Result<String, String> {
    let is_label = |label: &str| {
        let is_valid = |symbol: char| symbol.is_ascii_alphanumeric() || symbol == '-';
        (1..=DNS_LABEL_BYTES_MAX).contains(&label.len()) && label.chars().all(is_valid)
    };
    if text.parse::<std::net::IpAddr>().is_ok() || text.split('.').all(is_label) {
        Ok(text.to_owned())
    } else {
        Err("it must be a host name or an IP address, without a port".to_owned())
    }
}

fn parse_secret_driver(text: &str) -> Result<(String, PathBuf), String> {
    match text.split_once('=') {
        Some((name, program)) if !name.is_empty() && program.starts_with('/') => {
            Ok((name.to_owned(), PathBuf::from(program)))
        }
        Some(_) | None => Err("it must be NAME=/path/to/program".to_owned()),
    }
}

/// Reads an address as Docker does: it can have a name, and without a host it means all addresses.
fn parse_listen_address(text: &str) -> Result<SocketAddr, String> {
    let default_host = if text.starts_with(':') { "0.0.0.0" } else { "" };
    let found = std::net::ToSocketAddrs::to_socket_addrs(&format!("{default_host}{text}"))
        .map_err(|error| format!("use HOST:PORT, such as 127.0.0.1:9323: {error}"))?;
    let ipv4_if_any = found.min_by_key(SocketAddr::is_ipv6);
    ipv4_if_any.ok_or_else(|| "the host has no address".to_owned())
}

fn main() -> ExitCode {
    memory::tune_allocator();
    this_process::use_builtin_name_services();
    // The version contains the commit. Tests omit it, or each commit would recompile them.
    #[cfg(not(test))]
    this_process::set_version(build_version::version!());
    // Must run before other threads start and secrets are loaded.
    let hardening_errors = harden::harden();
    match run(&hardening_errors) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let error = format!("{error:#}");
            eprintln!("swarmd: {}", types::escape::line(&error));
            ExitCode::FAILURE
        }
    }
}

/// Reads Docker's objects from standard input, and prints the result of checking each, as JSON.
fn check_docker_objects() -> anyhow::Result<()> {
    let objects: Vec<serde_json::Value> = serde_json::from_reader(std::io::stdin().lock())?;
    let results: Vec<_> = objects.into_iter().map(api_docker::check_object).collect();
    Ok(serde_json::to_writer(std::io::stdout().lock(), &results)?)
}

/// Parses a command line, and adds the options of the file that it selects.
fn configure(mut command_line: Vec<OsString>) -> anyhow::Result<(Arguments, ConfigFile)> {
    let given = Arguments::command().get_matches_from(&command_line);
    let arguments = Arguments::from_arg_matches(&given)?;
    // The check starts no daemon, so it needs no settings.
    if arguments.check_docker_objects {
        return Ok((arguments, ConfigFile::default()));
    }
    let path = &arguments.config_file;
    let file = ConfigFile::read(path, &Arguments::command(), &given)
        .with_context(|| path.display().to_string())?;
    let after_program_name = 1..1;
    command_line.splice(after_program_name, file.options.iter().map(OsString::from));
    Ok((Arguments::try_parse_from(command_line)?, file))
}

fn start_logging(arguments: &Arguments) -> anyhow::Result<(LogLevels, RecentLog)> {
    let (log_levels, filter) = LogLevels::new(&arguments.log).map_err(anyhow::Error::msg)?;
    let recent_log = RecentLog::default();
    let shared_log = recent_log.clone();
    let new_writer = move || LogOutput::stderr(shared_log.clone());
    let is_colored = new_writer().is_colored();
    let layer = tracing_subscriber::fmt::layer().with_ansi(is_colored).with_writer(new_writer);
    let output = match arguments.log_format {
        LogFormat::Text => layer.boxed(),
        LogFormat::Json => layer.json().boxed(),
    };
    tracing_subscriber::registry().with(filter).with(output).init();
    Ok((log_levels, recent_log))
}

fn run(hardening_errors: &[String]) -> anyhow::Result<()> {
    let (arguments, file) = configure(std::env::args_os().collect())?;
    if arguments.check_docker_objects {
        return check_docker_objects();
    }
    let (log_levels, recent_log) = start_logging(&arguments)?;
    let config_path = arguments.config_file.clone();
    for Ignored { key, reason, .. } in &file.ignored {
        tracing::warn!(file = %config_path.display(), key, reason, "ignored a setting");
    }
    if let Err(error) = memory::lock() {
        tracing::warn!(%error, "failed to lock memory, keys may be swapped to disk");
    }
    for problem in hardening_errors {
        tracing::warn!(error = problem, "failed to harden process");
    }
    anyhow::ensure!(
        rustix::process::geteuid().is_root(),
        "only root can run containers: use sudo, or start the service swarmd"
    );
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(WORKER_THREADS)
        .max_blocking_threads(BLOCKING_THREADS_MAX)
        .thread_keep_alive(BLOCKING_THREADS_IDLE_MAX)
        .thread_name("swarmd")
        .enable_all()
        .build()
        .context("failed to start the runtime")?;
    if arguments.stop_containers {
        return runtime.block_on(stop_containers(arguments));
    }
    swarmd::check_upgrade().map_err(anyhow::Error::msg)?;
    let options = match arguments.into_options(log_levels, recent_log) {
        Err(error) if !file.options.is_empty() => {
            return Err(error.context(format!("with the settings of {}", config_path.display())));
        }
        result => result?,
    };
    runtime.block_on(serve(Options { warnings: file.warnings(&config_path), ..options }))
}

async fn stop_containers(arguments: Arguments) -> anyhow::Result<()> {
    // This fails while a daemon runs, which would start the containers again.
    let state_dir = StateDir::open(&arguments.state_dir, &arguments.run_dir)?;
    let options = worker::ShutdownOptions {
        state_dir: state_dir.worker(),
        run_dir: state_dir.run_dir().to_owned(),
        shim: arguments.shim.map_or(ProgramSource::BesideExecutable, ProgramSource::Path),
        cgroup_parent: arguments.cgroup_parent,
    };
    Ok(worker::stop_for_shutdown(options).await?)
}

impl Arguments {
    fn into_options(self, log_levels: LogLevels, recent_log: RecentLog) -> anyhow::Result<Options> {
        let group_file = Path::new(socket_group::GROUP_FILE);
        let group = self.group.as_deref();
        let log_driver =
            LogDriver { name: self.log_driver, options: self.log_options.into_iter().collect() };
        // Parsing only validates the driver here.
        log_driver
            .parse()
            .map_err(|problem| anyhow!("invalid --log-driver or --log-opt: {problem}"))?;
        Ok(Options {
            state_dir: self.state_dir,
            run_dir: self.run_dir,
            socket: self.socket,
            docker_socket: self.docker_socket,
            docker_listen: self.docker_listen,
            docker_names: self.docker_names,
            socket_gid: group.map(|group| socket_group::gid(group, group_file)).transpose()?,
            engine_labels: self.engine_labels.into_iter().collect(),
            engine: EngineChoice::Containers(ContainerOptions {
                shim: self.shim,
                cgroup_parent: self.cgroup_parent,
                userns_remap: self.userns_remap,
                selinux_enabled: self.selinux_enabled,
                key_period: Duration::from_secs(self.wireguard_key_period),
                wireguard: if self.kernel_wireguard {
                    Wireguard::detect()
                } else {
                    Wireguard::UserSpace
                },
                firewall: if self.no_firewall_integration {
                    worker::FirewallIntegration::Off
                } else {
                    worker::FirewallIntegration::On
                },
                port_access: if self.ports_bypass_firewall {
                    worker::PortAccess::Everyone
                } else {
                    worker::PortAccess::AsFirewallAllows
                },
                bridge_defaults: worker::BridgeDefaults {
                    address: self.ip.filter(|address| !address.is_unspecified()),
                    options: self.default_network_options.into_iter().collect(),
                },
                resources: NodeResources::parse(&self.generic_resources)
                    .map_err(|problem| anyhow!("--node-generic-resource {problem}"))?,
                log_driver,
            }),
            cert_expiry_min: Duration::from_secs(self.cert_expiry_min),
            raft: RaftTiming {
                heartbeat_ms: self.raft.raft_heartbeat,
                election_min_ms: self.raft.raft_election_min,
                election_max_ms: self.raft.raft_election_max,
            },
            secret_drivers: self.secret_drivers.into_iter().collect(),
            registries: worker::registry::Options {
                insecure_registries: self.insecure_registries,
                registry_mirrors: self.registry_mirrors,
                ..worker::registry::Options::default()
            },
            metrics_addr: self.metrics_addr,
            log_levels,
            recent_log,
            warnings: vec![],
        })
    }
}

async fn serve(options: Options) -> anyhow::Result<()> {
    // Registered first, so that a signal never interrupts a partial start.
    let mut terminate = signal(SignalKind::terminate()).context("listening for SIGTERM")?;
    let mut interrupt = signal(SignalKind::interrupt()).context("listening for SIGINT")?;
    let mut hangup = signal(SignalKind::hangup()).context("listening for SIGHUP")?;
    if let Err(error) = trace::start("swarmd") {
        tracing::warn!(%error, "traces are off");
    }
    // The commands in the message "ready" need `--host` for any socket but the default one.
    let client = if options.socket == Path::new(SOCKET_DEFAULT) {
        "swarmctl".to_owned()
    } else {
        format!("swarmctl --host unix://{}", options.socket.display())
    };
    let daemon = Daemon::start(options).await?;
    service_manager::notify(NotifyState::Ready);
    if daemon.view().borrow().state == LocalNodeState::Inactive {
        tracing::info!(
            "ready: create a swarm with `{client} init`, or add this node to one with `{client} join`"
        );
    }
    let mut background = JoinSet::new();
    background.spawn(daemon.feed_watchdog());
    background.spawn(memory::release_when_idle());
    // Users of Docker send SIGHUP after they have changed daemon.json.
    background.spawn(async move {
        while hangup.recv().await.is_some() {
            tracing::warn!(
                "ignored SIGHUP: restart the daemon to apply settings; containers keep running"
            );
        }
    });
    let stopped = tokio::select! {
        _ = terminate.recv() => {
            tracing::info!("received SIGTERM, stopping");
            Ok(())
        }
        _ = interrupt.recv() => {
            tracing::info!("received SIGINT, stopping");
            Ok(())
        }
        // The error exit makes the service manager start the daemon again.
        reason = daemon.failed() => Err(anyhow!("the daemon failed: {reason}")),
    };
    service_manager::notify(NotifyState::Stopping);
    daemon.shutdown().await;
    trace::finish().await;
    stopped
}

// Checks that the options of the last release still exist.
#[cfg(test)]
#[path = "../../tests/released/commands.rs"]
mod released;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn released_options_remain() {
        released::check(Arguments::command()).unwrap();
    }

    /// Configures the daemon with a file that has a byte order mark and CRLF, as from Windows.
    fn with_file(settings: &str, options: &str) -> anyhow::Result<(Arguments, ConfigFile)> {
        let file = tempfile::NamedTempFile::new()?;
        std::fs::write(&file, format!("\u{feff}{{\r\n{settings}\r\n}}\r\n"))?;
        let command = format!("swarmd --config-file {} {options}", file.path().display());
        configure(command.split_whitespace().map(OsString::from).collect())
    }

    #[test]
    fn settings_become_options_unless_those_are_given() {
        // Settings, command line, expected options from the file, expected ignored keys.
        #[rustfmt::skip]
        let table = [
            (r#""labels": ["a=1", "b=2"]"#, "", "--engine-label=a=1 --engine-label=b=2", ""),
            (r#""labels": ["a=1"]"#, "--engine-label c=3", "", "labels"),
            (r#""data-root": "/srv/swarm", "group": "", "icc": true"#, "", "--state-dir=/srv/swarm", ""),
            (r#""selinux-enabled": true, "userns-remap": "default""#, "", "--selinux-enabled --userns-remap=default", ""),
            (r#""log-level": "fatal""#, "", "--log=error", ""),
            (r#""debug": true, "log-level": "warn""#, "", "--log=debug", ""),
            (r#""debug": true"#, "--log warn", "", ""),
            (r#""log-opts": {"max-size": "1m"}"#, "", "--log-opt=max-size=1m", ""),
            (r#""log-opts": {"max-size": "1m"}"#, "--log-driver none", "", "log-opts"),
            (r#""hosts": ["fd://", "unix:///run/d.sock"]"#, "", "--docker-socket=/run/d.sock", "hosts: fd://"),
            (r#""ip": "127.0.0.1", "metrics-addr": "localhost:9323""#, "", "--ip=127.0.0.1 --metrics-addr=localhost:9323", ""),
            (r#""default-network-opts": {"bridge": {"mtu": "1400", "x": "1"}}"#, "", "--default-network-opt=bridge=mtu=1400", "default-network-opts: bridge=x=1"),
            (r#""bip": "10.0.0.1/24", "typo": 1"#, "", "", "bip typo"),
        ];
        for (settings, given, options, ignored) in table {
            let (_, file) = with_file(settings, given).unwrap();
            let keys: Vec<&str> = file.ignored.iter().map(|setting| setting.key.as_str()).collect();
            assert_eq!(file.options.join(" "), options, "{settings}");
            assert_eq!(keys.join(" "), ignored, "{settings}");
        }
    }

    #[test]
    fn arguments_combine_the_file_and_the_command_line() {
        let (arguments, _) = with_file(r#""data-root": "/a", "group": "b""#, "--group c").unwrap();
        assert_eq!((arguments.state_dir, arguments.group), ("/a".into(), Some("c".into())));
    }

    #[test]
    fn invalid_settings_and_missing_files_are_errors() {
        let docker = tempfile::tempdir().unwrap();
        // This file marks the directory of Docker.
        std::fs::write(docker.path().join("engine-id"), "").unwrap();
        let docker_data_root = format!(r#""data-root": {:?}"#, docker.path().to_str().unwrap());
        for (settings, words) in [
            (r#""labels": ["a"]"#, r#"invalid "labels": invalid value 'a'"#),
            (r#""metrics-addr": ["a", "b"]"#, r#"invalid "metrics-addr""#),
            (r#""selinux-enabled": "yes""#, r#"invalid "selinux-enabled""#),
            (r#""userns-remap": "alice""#, r#"invalid "userns-remap""#),
            (r#""ip": "localhost""#, r#"invalid "ip""#),
            (r#""debug": "yes""#, "is not true or false"),
            (r#""icc": false"#, "restriction"),
            (r#""no-new-privileges": true"#, "restriction"),
            (r#""authorization-plugins": ["a"]"#, "restriction"),
            (r#""log-level": "loud""#, "is not debug, info"),
            (r#""data-root": "swarm""#, "is not an absolute path"),
            (&docker_data_root, "is Docker's directory"),
            (r#""labels": [],"#, "at line 3"),
        ] {
            let error = format!("{:#}", with_file(settings, "").map(drop).unwrap_err());
            assert!(error.contains(words), "{settings}: {error}");
        }
        let missing = ["swarmd", "--config-file", "/missing.json"].map(OsString::from);
        assert!(configure(missing.into()).is_err());
    }
}
