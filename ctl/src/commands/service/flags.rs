//! Flags that `service create` and `service update` share.

use std::sync::Arc;
use std::time::Duration;

use clap::Args;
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

use super::choices::Choices;
use super::resources::ResourceFlags;
use super::schedule::ScheduleFlags;
use super::settings::SettingFlags;

const ENDPOINT_MODES: Choices<EndpointMode> =
    Choices(&[("vip", EndpointMode::Vip), ("dnsrr", EndpointMode::Dnsrr)]);
const AFFINITIES: Choices<Affinity> =
    Choices(&[("none", Affinity::None), ("source-ip", Affinity::SourceIp)]);
const CONDITIONS: Choices<RestartCondition> = Choices(&[
    ("none", RestartCondition::None),
    ("on-failure", RestartCondition::OnFailure),
    ("any", RestartCondition::Any),
]);
const UPDATE_ACTIONS: Choices<FailureAction> = Choices(&[
    ("pause", FailureAction::Pause),
    ("continue", FailureAction::Continue),
    ("rollback", FailureAction::Rollback),
]);
const ROLLBACK_ACTIONS: Choices<FailureAction> =
    Choices(&[("pause", FailureAction::Pause), ("continue", FailureAction::Continue)]);
const ORDERS: Choices<UpdateOrder> =
    Choices(&[("stop-first", UpdateOrder::StopFirst), ("start-first", UpdateOrder::StartFirst)]);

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
    #[arg(long, value_name = "MODE", value_parser = ENDPOINT_MODES)]
    endpoint_mode: Option<EndpointMode>,
    /// Session affinity [default: none]
    #[arg(long, value_parser = AFFINITIES)]
    affinity: Option<Affinity>,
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
    #[arg(long, value_name = "CONDITION", value_parser = CONDITIONS)]
    restart_condition: Option<RestartCondition>,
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
    #[arg(long, value_name = "ACTION", value_parser = UPDATE_ACTIONS)]
    update_failure_action: Option<FailureAction>,
    /// Failure rate to tolerate during an update
    #[arg(long, value_name = "RATIO", allow_hyphen_values = true)]
    update_max_failure_ratio: Option<f32>,
    /// Update order [default: stop-first]
    #[arg(long, value_name = "ORDER", value_parser = ORDERS)]
    update_order: Option<UpdateOrder>,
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
    #[arg(long, value_name = "ACTION", value_parser = ROLLBACK_ACTIONS)]
    rollback_failure_action: Option<FailureAction>,
    /// Failure rate to tolerate during a rollback
    #[arg(long, value_name = "RATIO", allow_hyphen_values = true)]
    rollback_max_failure_ratio: Option<f32>,
    /// Rollback order [default: stop-first]
    #[arg(long, value_name = "ORDER", value_parser = ORDERS)]
    rollback_order: Option<UpdateOrder>,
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
        set(&mut spec.endpoint.mode, self.endpoint_mode);
        set(&mut spec.endpoint.affinity, self.affinity);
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
        set(&mut policy.condition, self.restart_condition);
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
        set(&mut config.failure_action, self.update_failure_action);
        set(&mut config.max_failure_ratio, self.update_max_failure_ratio);
        set(&mut config.order, self.update_order);
    }
}

impl RollbackFlags {
    fn apply(self, config: &mut UpdateConfig) {
        set(&mut config.parallelism, self.rollback_parallelism);
        set(&mut config.delay, self.rollback_delay);
        set(&mut config.monitor, self.rollback_monitor);
        set(&mut config.failure_action, self.rollback_failure_action);
        set(&mut config.max_failure_ratio, self.rollback_max_failure_ratio);
        set(&mut config.order, self.rollback_order);
    }
}
