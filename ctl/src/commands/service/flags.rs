//! Flags that `service create` and `service update` share.

use std::sync::Arc;
use std::time::Duration;

use clap::{Args, ValueEnum};
use ctl_client::error::Error;
use ctl_client::flags::container::ContainerFlags;
use ctl_client::flags::container::health::HealthFlags;
use ctl_client::flags::edit::set;
use ctl_client::flags::parse::{count, key_value, words};
use types::duration;
use types::network::{Affinity, EndpointMode};
use types::service::ServiceMode;
use types::task::RestartCondition;
use types::update::{FailureAction, UpdateConfig, UpdateOrder};
use types::{LogDriver, ServiceSpec, TaskSpec};

use super::resources::ResourceFlags;
use super::schedule::ScheduleFlags;
use super::settings::SettingFlags;

/// Flags that replace a setting as a whole. A flag that is not given does not change the spec.
#[derive(Args, Clone, Debug, Default)]
pub(crate) struct SpecFlags {
    /// Number of tasks
    #[arg(long, value_name = "NUMBER", value_parser = count, allow_hyphen_values = true)]
    pub(super) replicas: Option<u64>,
    /// Maximum number of tasks per node (0 = unlimited)
    #[arg(long, value_name = "NUMBER", value_parser = count)]
    replicas_max_per_node: Option<u64>,
    /// Number of job tasks to run concurrently [default: equal to --replicas]
    #[arg(long, value_name = "NUMBER", value_parser = count)]
    pub(super) max_concurrent: Option<u64>,
    /// Overwrite the image's entrypoint
    #[arg(long, value_name = "COMMAND")]
    entrypoint: Option<String>,
    /// Container hostname
    #[arg(long, value_name = "NAME")]
    hostname: Option<String>,
    /// Logging driver for service: json-file, local, journald, syslog or none [default: the node's]
    #[arg(long, value_name = "DRIVER")]
    log_driver: Option<String>,
    /// Logging driver option, such as max-size=10m
    #[arg(long, value_name = "KEY=VALUE", value_parser = key_value, requires = "log_driver")]
    log_opt: Vec<(String, String)>,
    /// Time to wait before force killing a container [default: 10s]
    #[arg(long, value_name = "DURATION", value_parser = duration::parse, allow_hyphen_values = true)]
    stop_grace_period: Option<Duration>,
    // The longer default applies if clients can switch to another task when DNS records expire.
    /// Time between removal from load balancing and the stop signal [default: until clients notice,
    /// 750ms or 1.75s]
    #[arg(long, value_name = "DURATION", value_parser = duration::parse, allow_hyphen_values = true)]
    stop_delay: Option<Duration>,
    /// Endpoint mode [default: vip]
    #[arg(long, value_name = "MODE", value_enum)]
    endpoint_mode: Option<EndpointModeFlag>,
    /// Session affinity [default: none]
    #[arg(long, value_enum)]
    affinity: Option<AffinityFlag>,
    /// No effect; accepted for compatibility with Docker
    #[arg(long = "isolation", hide = true, value_parser = ["default"])]
    _isolation: Option<String>,
    #[command(flatten)]
    container: ContainerFlags,
    #[command(flatten)]
    health: HealthFlags,
    #[command(flatten)]
    resources: ResourceFlags,
    #[command(flatten)]
    schedule: ScheduleFlags,
    #[command(flatten)]
    settings: SettingFlags,
    #[command(flatten)]
    restart: RestartFlags,
    #[command(flatten)]
    update: UpdateFlags,
    #[command(flatten)]
    rollback: RollbackFlags,
}

#[derive(Args, Clone, Debug, Default)]
#[command(next_help_heading = "Restart")]
struct RestartFlags {
    /// Restart when condition is met [default: any]
    #[arg(long, value_name = "CONDITION", value_enum)]
    restart_condition: Option<ConditionFlag>,
    /// Delay between restart attempts [default: 5s]
    #[arg(long, value_name = "DURATION", value_parser = duration::parse, allow_hyphen_values = true)]
    restart_delay: Option<Duration>,
    /// Maximum number of restarts before giving up (0 = unlimited)
    #[arg(long, value_name = "NUMBER", value_parser = count, allow_hyphen_values = true)]
    restart_max_attempts: Option<u64>,
    /// Window used to evaluate the restart policy (0 = unlimited)
    #[arg(long, value_name = "DURATION", value_parser = duration::parse, allow_hyphen_values = true)]
    restart_window: Option<Duration>,
}

#[derive(Args, Clone, Debug, Default)]
#[command(next_help_heading = "Update")]
struct UpdateFlags {
    /// Maximum number of tasks updated simultaneously (0 = all) [default: 1]
    #[arg(long, value_name = "NUMBER", value_parser = count, allow_hyphen_values = true)]
    update_parallelism: Option<u64>,
    /// Delay between updates [default: 0s]
    #[arg(long, value_name = "DURATION", value_parser = duration::parse, allow_hyphen_values = true)]
    update_delay: Option<Duration>,
    /// Duration after each task update to monitor for failure [default: 5s]
    #[arg(long, value_name = "DURATION", value_parser = duration::parse, allow_hyphen_values = true)]
    update_monitor: Option<Duration>,
    /// Action on update failure [default: pause]
    #[arg(long, value_name = "ACTION", value_enum)]
    update_failure_action: Option<UpdateActionFlag>,
    /// Failure rate to tolerate during an update
    #[arg(long, value_name = "RATIO", allow_hyphen_values = true)]
    update_max_failure_ratio: Option<f32>,
    /// Update order [default: stop-first]
    #[arg(long, value_name = "ORDER", value_enum)]
    update_order: Option<OrderFlag>,
}

#[derive(Args, Clone, Debug, Default)]
#[command(next_help_heading = "Rollback")]
struct RollbackFlags {
    /// Maximum number of tasks rolled back simultaneously (0 = all) [default: 1]
    #[arg(long, value_name = "NUMBER", value_parser = count, allow_hyphen_values = true)]
    rollback_parallelism: Option<u64>,
    /// Delay between rollbacks [default: 0s]
    #[arg(long, value_name = "DURATION", value_parser = duration::parse, allow_hyphen_values = true)]
    rollback_delay: Option<Duration>,
    /// Duration after each task rollback to monitor for failure [default: 5s]
    #[arg(long, value_name = "DURATION", value_parser = duration::parse, allow_hyphen_values = true)]
    rollback_monitor: Option<Duration>,
    /// Action on rollback failure [default: pause]
    #[arg(long, value_name = "ACTION", value_enum)]
    rollback_failure_action: Option<RollbackActionFlag>,
    /// Failure rate to tolerate during a rollback
    #[arg(long, value_name = "RATIO", allow_hyphen_values = true)]
    rollback_max_failure_ratio: Option<f32>,
    /// Rollback order [default: stop-first]
    #[arg(long, value_name = "ORDER", value_enum)]
    rollback_order: Option<OrderFlag>,
}

// The variants of these enums have `//` comments, because clap shows doc comments in the help.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum EndpointModeFlag {
    // Virtual IP with load balancing
    Vip,
    // DNS records for the addresses of all tasks
    Dnsrr,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum AffinityFlag {
    // Connections use any task
    None,
    // Connections from the same source address use the same task
    SourceIp,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum ConditionFlag {
    None,
    OnFailure,
    Any,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum UpdateActionFlag {
    Pause,
    Continue,
    Rollback,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum RollbackActionFlag {
    Pause,
    Continue,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum OrderFlag {
    StopFirst,
    StartFirst,
}

/// Applies `--replicas` and `--max-concurrent`, and rejects them if the mode does not have them.
fn apply_counts(
    mode: &mut ServiceMode,
    replicas: Option<u64>,
    max_concurrent: Option<u64>,
) -> Result<(), Error> {
    let is_replicated_job = matches!(mode, ServiceMode::ReplicatedJob { .. });
    match mode {
        ServiceMode::ReplicatedJob { max_concurrent: at_once, total_completions: total } => {
            // A job that runs all tasks at once keeps doing so, unless --max-concurrent is given.
            let runs_all_at_once = at_once == total;
            set(total, replicas);
            set(at_once, max_concurrent.or(runs_all_at_once.then_some(*total)));
        }
        ServiceMode::Replicated { replicas: stored } => set(stored, replicas),
        ServiceMode::Global {} | ServiceMode::GlobalJob {} if replicas.is_some() => {
            let problem = "replicas can only be used with replicated or replicated-job mode";
            return Err(Error::Usage(problem.to_owned()));
        }
        ServiceMode::Global {} | ServiceMode::GlobalJob {} => {}
    }
    if max_concurrent.is_some() && !is_replicated_job {
        let problem = "max-concurrent can only be used with replicated-job mode";
        return Err(Error::Usage(problem.to_owned()));
    }
    Ok(())
}

impl SpecFlags {
    pub(crate) fn apply(self, spec: &mut ServiceSpec) -> Result<(), Error> {
        apply_counts(&mut spec.mode, self.replicas, self.max_concurrent)?;
        self.schedule.apply(spec)?;
        self.settings.apply(spec);
        let mode = self.endpoint_mode.map(|mode| match mode {
            EndpointModeFlag::Vip => EndpointMode::Vip,
            EndpointModeFlag::Dnsrr => EndpointMode::Dnsrr,
        });
        set(&mut spec.endpoint.mode, mode);
        let affinity = self.affinity.map(|affinity| match affinity {
            AffinityFlag::None => Affinity::None,
            AffinityFlag::SourceIp => Affinity::SourceIp,
        });
        set(&mut spec.endpoint.affinity, affinity);
        self.update.apply(&mut spec.update_config);
        self.rollback.apply(&mut spec.rollback_config);
        let task = Arc::make_mut(&mut spec.task);
        self.resources.apply(task);
        self.restart.apply(task);
        set(&mut task.placement.max_replicas, self.replicas_max_per_node);
        if let Some(name) = self.log_driver {
            let options = self.log_opt.into_iter().collect();
            // An empty name restores the default.
            task.log_driver = (!name.is_empty()).then_some(LogDriver { name, options });
        }
        let container = &mut task.container;
        if let Some(entrypoint) = self.entrypoint {
            container.command = split_command("entrypoint", &entrypoint)?;
        }
        self.health.apply(container)?;
        set(&mut container.hostname, self.hostname);
        self.container.apply(container);
        set(&mut container.stop_grace_period, self.stop_grace_period.map(Some));
        set(&mut container.stop_delay, self.stop_delay.map(Some));
        Ok(())
    }
}

/// Splits `text` into the words of a command. `flag` is the name of its flag, for the error.
pub(crate) fn split_command(flag: &str, text: &str) -> Result<Vec<String>, Error> {
    words::words(text)
        .map_err(|problem| Error::Usage(format!("invalid value {text:?} for --{flag}: {problem}")))
}

impl RestartFlags {
    fn apply(self, task: &mut TaskSpec) {
        let policy = &mut task.restart_policy;
        let condition = self.restart_condition.map(|condition| match condition {
            ConditionFlag::None => RestartCondition::None,
            ConditionFlag::OnFailure => RestartCondition::OnFailure,
            ConditionFlag::Any => RestartCondition::Any,
        });
        set(&mut policy.condition, condition);
        set(&mut policy.delay, self.restart_delay);
        set(&mut policy.max_attempts, self.restart_max_attempts);
        set(&mut policy.window, self.restart_window);
    }
}

impl UpdateFlags {
    fn apply(self, config: &mut UpdateConfig) {
        set(&mut config.parallelism, self.update_parallelism);
        set(&mut config.delay, self.update_delay);
        set(&mut config.monitor, self.update_monitor);
        let action = self.update_failure_action.map(|action| match action {
            UpdateActionFlag::Pause => FailureAction::Pause,
            UpdateActionFlag::Continue => FailureAction::Continue,
            UpdateActionFlag::Rollback => FailureAction::Rollback,
        });
        set(&mut config.failure_action, action);
        set(&mut config.max_failure_ratio, self.update_max_failure_ratio);
        set(&mut config.order, self.update_order.map(to_update_order));
    }
}

impl RollbackFlags {
    fn apply(self, config: &mut UpdateConfig) {
        set(&mut config.parallelism, self.rollback_parallelism);
        set(&mut config.delay, self.rollback_delay);
        set(&mut config.monitor, self.rollback_monitor);
        let action = self.rollback_failure_action.map(|action| match action {
            RollbackActionFlag::Pause => FailureAction::Pause,
            RollbackActionFlag::Continue => FailureAction::Continue,
        });
        set(&mut config.failure_action, action);
        set(&mut config.max_failure_ratio, self.rollback_max_failure_ratio);
        set(&mut config.order, self.rollback_order.map(to_update_order));
    }
}

fn to_update_order(flag: OrderFlag) -> UpdateOrder {
    match flag {
        OrderFlag::StopFirst => UpdateOrder::StopFirst,
        OrderFlag::StartFirst => UpdateOrder::StartFirst,
    }
}
