//! Flags for containers that `service create`, `service update` and `container run` share.

pub mod dns;
pub mod health;
pub mod limits;
pub mod lists;

use clap::Args;
use syntax::security::{self, SecurityOption};
use types::bandwidth::{RECEIVE_LABEL, SEND_LABEL};
use types::container_spec::{Signal, SystemPaths, WorkingDirectory};
use types::{ContainerSpec, Text};

use crate::flags::edit::set;
use crate::flags::parse::amount::bytes;

/// Flags that are optional in an update: one that is not given does not change the spec.
#[derive(Args, Clone, Debug, Default)]
pub struct ContainerFlags {
    /// Username or UID, with optional group
    #[arg(short, long, value_name = "USER[:GROUP]")]
    user: Option<String>,
    /// Working directory inside the container
    #[arg(short, long, value_name = "PATH")]
    workdir: Option<Text<WorkingDirectory>>,
    // Each `Option<bool>` accepts `--flag` and `--flag=false`, and is `None` without the flag.
    /// Mount the container's root filesystem as read only
    #[arg(long, value_name = "true|false", hide_possible_values = true)]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    read_only: Option<bool>,
    /// Security option: no-new-privileges, seccomp=FILE, seccomp=unconfined, apparmor=PROFILE,
    /// apparmor=unconfined, label=disable or label=type:TYPE
    #[arg(long, value_name = "OPTION", value_parser = security_option)]
    security_opt: Vec<SecurityOption>,
    /// Use an init inside the container to forward signals and reap processes
    #[arg(long, value_name = "true|false", hide_possible_values = true)]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    init: Option<bool>,
    /// Allocate a pseudo-TTY
    #[arg(short, long, value_name = "true|false", hide_possible_values = true)]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    tty: Option<bool>,
    /// Keep standard input open
    #[arg(short, long, value_name = "true|false", hide_possible_values = true)]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    interactive: Option<bool>,
    /// Tune host's OOM preferences (-1000 to 1000)
    #[arg(long, value_name = "NUMBER", allow_hyphen_values = true)]
    oom_score_adj: Option<i32>,
    /// Size of /dev/shm [default: 64m]
    #[arg(long, value_name = "BYTES", value_parser = bytes)]
    shm_size: Option<u64>,
    /// Signal to stop the container
    #[arg(long, value_name = "SIGNAL")]
    stop_signal: Option<Text<Signal>>,
    /// Limit bytes received per second (0 = unlimited); the container label swarm.network-receive-bps
    #[arg(long, value_name = "BYTES", value_parser = parse_rate, help_heading = "Resources")]
    network_receive_bps: Option<String>,
    /// Limit bytes sent per second (0 = unlimited); the container label swarm.network-send-bps
    #[arg(long, value_name = "BYTES", value_parser = parse_rate, help_heading = "Resources")]
    network_send_bps: Option<String>,
}

/// Validates a rate, and returns it as the user wrote it, because the label stores that text.
fn parse_rate(text: &str) -> Result<String, String> {
    bytes(text).map(|_| text.to_owned())
}

/// Parses `--security-opt`. A seccomp profile is read from a file on the machine of the client.
fn security_option(text: &str) -> Result<SecurityOption, String> {
    security::security_option(text, |path| {
        std::fs::File::open(path)
            .and_then(types::text_file::read)
            .map_err(|error| format!("{path}: {error}"))
    })
}

/// Parses `--security-opt` for a local container, which can also have unconfined system paths.
pub fn local_security_option(text: &str) -> Result<SecurityOption, String> {
    match text {
        security::UNCONFINED_PATHS => Ok(SecurityOption::UnconfinedPaths),
        text => security_option(text),
    }
}

impl ContainerFlags {
    /// With `systempaths=unconfined`, paths of which none is masked or read-only; otherwise `None`.
    pub fn system_paths(&self) -> Option<SystemPaths> {
        let is_unconfined = self.security_opt.contains(&SecurityOption::UnconfinedPaths);
        is_unconfined.then(SystemPaths::default)
    }

    /// Whether the container has standard input, and whether it has a terminal.
    pub fn streams(&self) -> (bool, bool) {
        (self.interactive.unwrap_or_default(), self.tty.unwrap_or_default())
    }

    pub fn apply(self, container: &mut ContainerSpec) {
        // The pattern has no `..`, so that a new field of the spec cannot be forgotten here.
        let ContainerSpec {
            user,
            dir,
            read_only,
            privileges,
            init,
            tty,
            open_stdin,
            oom_score_adj,
            shm_size_bytes,
            stop_signal,
            labels,
            // The flags in `dns`, `health` and `lists` set these.
            dns: _,
            hosts: _,
            healthcheck: _,
            env: _,
            mounts: _,
            ulimits: _,
            capability_add: _,
            capability_drop: _,
            devices: _,
            device_cgroup_rules: _,
            sysctls: _,
            // Services and containers have different flags for these.
            image: _,
            command: _,
            args: _,
            hostname: _,
            groups: _,
            stop_grace_period: _,
            // Only services have these.
            stop_delay: _,
            secrets: _,
            configs: _,
        } = container;
        set(user, self.user);
        set(dir, self.workdir);
        set(read_only, self.read_only);
        for option in self.security_opt {
            option.apply(privileges);
        }
        set(init, self.init);
        set(tty, self.tty);
        set(open_stdin, self.interactive);
        set(oom_score_adj, self.oom_score_adj);
        set(shm_size_bytes, self.shm_size);
        set(stop_signal, self.stop_signal);
        for (label, rate) in
            [(RECEIVE_LABEL, self.network_receive_bps), (SEND_LABEL, self.network_send_bps)]
        {
            let Some(rate) = rate else { continue };
            if bytes(&rate) == Ok(0) {
                labels.remove(label);
            } else {
                labels.insert(label.to_owned(), rate);
            }
        }
    }
}
