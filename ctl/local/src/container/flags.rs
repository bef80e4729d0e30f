//! Flags that describe a new container.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{ArgAction, Args};
use ctl_client::error::Error;
use ctl_client::flags::container::dns::DnsFlags;
use ctl_client::flags::container::health::HealthFlags;
use ctl_client::flags::container::limits::RateFlags;
use ctl_client::flags::container::lists::ContainerLists;
use ctl_client::flags::container::{ContainerFlags, local_security_option};
use ctl_client::flags::parse::restart::restart_policy;
use ctl_client::flags::parse::tmpfs::tmpfs;
use ctl_client::flags::parse::{env, key_value};
use ctl_client::output;
use syntax::duration::grace_period;
use types::container_spec::{DOMAIN_NAME, Mount};
use types::local::{
    HostMode, IpcMode, LocalSpec, PidMode, RestartCondition, RestartPolicy, RuntimeName,
};
use types::{LogDriver, TaskSpec};

use super::limits::LimitFlags;
use super::network::NetworkFlags;

#[derive(Args, Clone, Debug)]
#[command(
    // `-h` is the hostname, as in Docker.
    disable_help_flag = true,
    // `service create` shares this flag, and calls it `--host`.
    mut_arg("host", |flag| flag.long("add-host")),
    mut_arg("cpu_shares", |flag| flag.short('c')),
    mut_arg("security_opt", |flag| flag.value_parser(local_security_option)),
)]
pub(super) struct SpecFlags {
    /// Image, and a command that replaces the image's command
    #[arg(required = true, trailing_var_arg = true, value_name = "IMAGE [COMMAND] [ARG]")]
    words: Vec<String>,
    /// Overwrite the image's entrypoint with a program; empty to use none
    #[arg(long, value_name = "PROGRAM")]
    entrypoint: Option<String>,
    /// Container hostname
    #[arg(short = 'h', long, value_name = "NAME")]
    hostname: Option<String>,
    /// Container NIS domain name
    #[arg(long, value_name = "NAME")]
    domainname: Option<String>,
    /// Container label
    #[arg(short, long, value_name = "KEY=VALUE", value_parser = key_value)]
    label: Vec<(String, String)>,
    /// Read in a file of labels
    #[arg(long, value_name = "FILE")]
    label_file: Vec<PathBuf>,
    /// Supplementary group of the container user
    #[arg(long, value_name = "GROUP")]
    group_add: Vec<String>,
    /// Restart policy: no, on-failure[:MAX], always or unless-stopped
    #[arg(long, value_name = "POLICY", default_value = "no", value_parser = restart_policy)]
    restart: RestartPolicy,
    /// Remove the container and its unnamed volumes when it exits
    #[arg(long)]
    pub(super) rm: bool,
    /// Limit the size of the files that the container writes, such as size=10g
    #[arg(long, value_name = "KEY=VALUE", value_parser = syntax::storage_size)]
    storage_opt: Option<u64>,
    /// Add an annotation for programs that prepare the container, such as those of GPU vendors
    #[arg(long, value_name = "KEY=VALUE", value_parser = key_value)]
    annotation: Vec<(String, String)>,
    /// Parent cgroup for the container, such as tenant.slice
    #[arg(long, value_name = "PATH", default_value = "", hide_default_value = true)]
    cgroup_parent: String,
    /// Not possible with cgroup version 2
    #[arg(long, hide = true, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    oom_kill_disable: Option<bool>,
    /// Give extended privileges to the container
    #[arg(long)]
    privileged: bool,
    /// Seconds to wait before force killing the container (-1 = forever) [default: 10]
    #[arg(long, value_name = "SECONDS", value_parser = grace_period, allow_hyphen_values = true)]
    stop_timeout: Option<Duration>,
    /// Logging driver: json-file, local, journald, syslog or none [default: the node's]
    #[arg(long, value_name = "DRIVER")]
    log_driver: Option<String>,
    /// Logging driver option, such as max-size=10m
    #[arg(long, value_name = "KEY=VALUE", value_parser = key_value)]
    log_opt: Vec<(String, String)>,
    /// Mount a temporary file system, such as /run:size=64m
    #[arg(long, value_name = "PATH[:OPTIONS]", value_parser = tmpfs)]
    tmpfs: Vec<Mount>,
    /// Mount the volumes of another container
    #[arg(long, value_name = "CONTAINER[:ro]")]
    volumes_from: Vec<String>,
    /// Driver of the volumes of --volume
    #[arg(long, value_name = "DRIVER")]
    volume_driver: Option<String>,
    /// Process namespace: host, or container:CONTAINER
    #[arg(long, value_name = "NAMESPACE")]
    pid: Option<PidMode>,
    /// IPC namespace: private, none, shareable, host, or container:CONTAINER
    #[arg(long, value_name = "NAMESPACE")]
    ipc: Option<IpcMode>,
    /// Namespace of the hostname: host
    #[arg(long, value_name = "NAMESPACE", value_parser = host_mode())]
    uts: Option<HostMode>,
    /// User namespace: host, on a node with --userns-remap
    #[arg(long, value_name = "NAMESPACE", value_parser = host_mode())]
    userns: Option<HostMode>,
    /// Cgroup namespace: private or host
    #[arg(long, value_name = "NAMESPACE", value_parser = cgroup_mode())]
    cgroupns: Option<HostMode>,
    /// No effect; accepted for compatibility with Docker
    #[arg(long, hide = true, value_parser = ["default"])]
    isolation: Option<String>,
    /// With nvidia, add the GPUs in NVIDIA_VISIBLE_DEVICES; accepted for compatibility with Docker
    #[arg(long, hide = true, value_parser = runtime_name())]
    runtime: Option<RuntimeName>,
    /// Print help
    #[arg(long, action = ArgAction::Help)]
    help: Option<bool>,
    #[command(flatten)]
    container: ContainerFlags,
    #[command(flatten)]
    lists: ContainerLists,
    #[command(flatten)]
    network: NetworkFlags,
    #[command(flatten)]
    dns: DnsFlags,
    #[command(flatten)]
    health: HealthFlags,
    #[command(flatten)]
    limits: LimitFlags,
    #[command(flatten)]
    rates: RateFlags,
}

/// A parser that accepts only `host`, and lists that value in help and completion.
fn host_mode() -> impl TypedValueParser<Value = HostMode> {
    PossibleValuesParser::new(["host"]).try_map(|text| text.parse())
}

fn cgroup_mode() -> impl TypedValueParser<Value = HostMode> {
    PossibleValuesParser::new(["private", "host"]).try_map(|text| HostMode::of_cgroups(&text))
}

fn runtime_name() -> impl TypedValueParser<Value = RuntimeName> {
    PossibleValuesParser::new(syntax::device::RUNTIMES)
        .try_map(|text| syntax::device::runtime(&text))
}

impl SpecFlags {
    pub(super) fn image(&self) -> &str {
        self.words.first().expect("clap requires an image")
    }

    /// Whether the container can start again on its own.
    pub(super) fn restarts(&self) -> bool {
        self.restart.condition != RestartCondition::No
    }

    /// Whether the container has standard input, and whether it has a terminal.
    pub(super) fn streams(&self) -> (bool, bool) {
        self.container.streams()
    }

    /// Converts the flags. `variable` looks up an environment variable of this process.
    pub(super) fn into_spec(
        mut self,
        variable: impl Fn(&str) -> Option<String>,
    ) -> Result<LocalSpec, Error> {
        if self.rm && self.restarts() {
            let problem = "--rm cannot be combined with --restart";
            return Err(Error::Usage(problem.to_owned()));
        }
        if self.oom_kill_disable == Some(true) {
            output::note(
                "warning: cgroup version 2 cannot disable the OOM killer: use --oom-score-adj=-1000",
            );
        }
        // Fields are taken instead of moved, because `into_task` consumes `self` at the end.
        let mut network = std::mem::take(&mut self.network);
        let (network_mode, networks) = network.take_networks()?;
        let mut spec = LocalSpec {
            network_mode,
            networks,
            publish_all: network.publish_all,
            exposed_ports: network.expose.concat(),
            links: network.link,
            restart: self.restart,
            auto_remove: self.rm,
            privileged: self.privileged,
            pid_mode: self.pid.take().unwrap_or_default(),
            ipc_mode: self.ipc.take().unwrap_or_default(),
            uts_mode: self.uts.unwrap_or_default(),
            userns_mode: self.userns.unwrap_or_default(),
            cgroupns_mode: self.cgroupns.unwrap_or_default(),
            system_paths: self.container.system_paths(),
            cpu_period_us: self.limits.cpu_period,
            runtime: self.runtime.unwrap_or_default(),
            cgroup_parent: std::mem::take(&mut self.cgroup_parent),
            storage_bytes: self.storage_opt.unwrap_or_default(),
            annotations: std::mem::take(&mut self.annotation).into_iter().collect(),
            volumes_from: std::mem::take(&mut self.volumes_from),
            task: Arc::new(self.into_task(variable)?),
            ..LocalSpec::default()
        };
        for ports in network.publish {
            spec.publish(ports);
        }
        Ok(spec)
    }

    /// The settings that a local container has in common with the task of a service.
    fn into_task(mut self, variable: impl Fn(&str) -> Option<String>) -> Result<TaskSpec, Error> {
        let mut task = TaskSpec::default();
        self.limits.apply(&mut task.resources)?;
        self.rates.apply(&mut task.resources);
        if self.log_driver.is_some() || !self.log_opt.is_empty() {
            task.log_driver = Some(LogDriver {
                name: self.log_driver.unwrap_or(LogDriver::default().name),
                options: self.log_opt.into_iter().collect(),
            });
        }
        let container = &mut task.container;
        let mut words = self.words.into_iter();
        container.image = words.next().unwrap_or_default().into();
        container.args = words.collect();
        container.command = self.entrypoint.into_iter().collect();
        container.hostname = self.hostname.unwrap_or_default();
        container.groups = self.group_add;
        container.stop_grace_period = self.stop_timeout;
        for path in &self.label_file {
            // A line without `=` is a label with an empty value.
            let labels = env::file(path, |_| Some(String::new()))?;
            for (name, value) in labels.iter().filter_map(|label| label.split_once('=')) {
                container.labels.insert(name.to_owned(), value.to_owned());
            }
        }
        container.labels.extend(self.label);
        self.container.apply(container);
        self.lists.complete_volumes(self.volume_driver.as_deref());
        self.lists.apply(container, variable)?;
        container.mounts.extend(self.tmpfs);
        if let Some(name) = self.domainname {
            // A spec has no field for the domain name, and stores it as a sysctl.
            container.sysctls.insert(DOMAIN_NAME.into(), name);
        }
        self.dns.apply(container);
        self.health.apply(container)?;
        syntax::device::add_gpus_of_runtime(self.runtime.unwrap_or_default(), &mut task);
        Ok(task)
    }
}

#[cfg(test)]
mod options;
#[cfg(test)]
pub(super) mod tests;
