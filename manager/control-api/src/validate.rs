//! Validates specs without access to the cluster. Errors contain the field, its value and the valid
//! values.
//!
//! Field names are those of Docker's JSON, without the prefix `TaskTemplate`. Messages use the
//! terms of Docker Swarm, so that users find help for them. An exported check is named after its
//! subject, so that a call reads `validate::hostname(…)`.

mod cluster;
mod container;
mod content;
mod endpoint;
mod health;
mod mount;
mod network;
mod options;
mod placeholders;
mod placement;
mod pools;
mod resources;
mod text;
mod update;
mod volume;

use std::fmt::Display;
use std::ops::RangeInclusive;
use std::time::Duration;

use orchestrator::Calendar;
use types::network::{Affinity, EndpointMode};
use types::service::ServiceMode;
use types::update::UpdateConfig;
use types::{Labels, LogDriver, NodeSpec, Schedule, ServiceSpec};

pub use cluster::cluster_spec;
pub use container::container_spec;
pub use content::{config, content_name, data_size, references, secret};
pub use endpoint::endpoint;
pub use health::healthcheck;
pub use mount::mounts;
pub(crate) use network::POOLS_MAX;
pub use network::{has_reserved_label, network_spec};
pub use placement::placement;
pub use pools::cluster_network;
pub use resources::resources;
pub use text::{alias, hostname, name, user};
pub use update::update_config;

/// Maximum number of replicas of a service. Sufficient for all supported clusters, and low enough
/// to protect the managers' memory from typos.
pub const REPLICAS_MAX: u64 = 100_000;

/// Maximum `window` of a schedule: the delay after which a run of a job no longer starts.
const SCHEDULE_WINDOW_HOURS_MAX: u64 = 7 * 24;

/// A field with an invalid value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{field}: {problem}")]
pub struct Invalid {
    /// Path of the field in Docker's JSON.
    pub field: String,
    /// The reason why the value is invalid, and the valid values.
    pub problem: String,
}

impl Invalid {
    #[must_use]
    pub fn new(field: impl Display, problem: impl Display) -> Self {
        Self { field: field.to_string(), problem: problem.to_string() }
    }
}

/// Result of a validation.
pub type Checked = Result<(), Invalid>;

/// Returns a parsed value, or its parse error as an [`Invalid`] for this field.
pub(crate) fn valid<T>(field: impl Display, value: Result<T, impl Display>) -> Result<T, Invalid> {
    value.map_err(|problem| Invalid::new(field, problem))
}

/// Applies `parse` to each item of a list, and reports the first error with the item's index.
fn check_each<I, T, E: Display>(
    field: &str,
    items: impl IntoIterator<Item = I>,
    parse: impl Fn(I) -> Result<T, E>,
) -> Checked {
    for (index, item) in items.into_iter().enumerate() {
        valid(format!("{field}[{index}]"), parse(item))?;
    }
    Ok(())
}

/// Limits the length of a list. `items` is the plural noun for the message.
fn check_count(field: &str, count: usize, items: &str, max: usize) -> Checked {
    if count <= max {
        return Ok(());
    }
    Err(Invalid::new(field, format!("{count} {items} exceed the limit of {max}")))
}

fn check_range(field: &str, number: impl Into<i128>, range: RangeInclusive<i128>) -> Checked {
    let value: i128 = number.into();
    if range.contains(&value) {
        return Ok(());
    }
    let (min, max) = range.into_inner();
    Err(Invalid::new(field, format!("{value} is not between {min} and {max}")))
}

/// Validates a service, as far as possible without the cluster.
pub fn service_spec(spec: &ServiceSpec) -> Checked {
    name("Name", &spec.name)?;
    labels("Labels", &spec.labels)?;
    check_mode(spec.mode)?;
    container_spec(&spec.task.container)?;
    mount::check_tmpfs_options(&spec.task)?;
    resources(&spec.task.resources)?;
    check_log_driver(spec.task.log_driver.as_ref())?;
    placeholders::check_placeholders(spec)?;
    placement(&spec.task.placement, spec.mode)?;
    endpoint(spec)?;
    if spec.mode.is_job() && spec.update_config != UpdateConfig::default() {
        let problem = "a job has no updates: every change starts it again";
        return Err(Invalid::new("UpdateConfig", problem));
    }
    if let Some(schedule) = &spec.schedule {
        check_schedule(schedule, spec.mode)?;
    }
    update_config("UpdateConfig", &spec.update_config)?;
    update_config("RollbackConfig", &spec.rollback_config)
}

/// Warnings about valid but unusual settings of a service.
#[must_use]
pub fn warnings(spec: &ServiceSpec) -> Vec<String> {
    let mut warnings = placement::warnings(spec);
    // A step with a share of 1 to 99 percent sends connections to both old and new tasks.
    let divides_connections = spec.update_steps().iter().any(|step| (1..100).contains(&step.share));
    if divides_connections && spec.endpoint.mode == EndpointMode::Dnsrr {
        let text = "with the endpoint mode dnsrr, new tasks receive no connections before a step \
                    with 100%";
        warnings.push(text.to_owned());
    }
    if divides_connections && spec.endpoint.affinity == Affinity::SourceIp {
        let text =
            "with the affinity source-ip, each update step moves most clients to another task";
        warnings.push(text.to_owned());
    }
    warnings
}

fn check_schedule(schedule: &Schedule, mode: ServiceMode) -> Checked {
    if !mode.is_job() {
        let problem = format!(
            "a {} service always runs: only replicated-job and global-job have a schedule",
            mode.as_str()
        );
        return Err(Invalid::new("Schedule", problem));
    }
    let window = schedule.window;
    if window.is_zero() || window > Duration::from_hours(SCHEDULE_WINDOW_HOURS_MAX) {
        let problem = format!("{window:?} is not from 1ns to {SCHEDULE_WINDOW_HOURS_MAX}h");
        return Err(Invalid::new("Schedule.Window", problem));
    }
    let Err(error) = Calendar::new(schedule) else { return Ok(()) };
    Err(Invalid::new(format!("Schedule.{}", error.field), error.problem))
}

/// Validates the name and labels of a node. All roles and availabilities are valid.
pub fn node_spec(spec: &NodeSpec) -> Checked {
    text::no_nul("Name", &spec.name)?;
    let accept = types::service::labels::ACCEPT;
    if let Some(Err(problem)) =
        spec.labels.get(accept).map(|kinds| kinds.parse::<types::risk::RiskKinds>())
    {
        return Err(Invalid::new(format!("Labels[{accept:?}]"), problem));
    }
    labels("Labels", &spec.labels)
}

/// Checks that each label has a name, and that no text contains NUL.
pub(crate) fn labels(field: &str, entries: &Labels) -> Checked {
    for (key, value) in entries {
        if key.is_empty() {
            return Err(Invalid::new(field, format!("the label with value {value:?} has no name")));
        }
        let label_field = format!("{field}[{key:?}]");
        text::no_nul(&label_field, key)?;
        text::no_nul(&label_field, value)?;
    }
    Ok(())
}

fn check_log_driver(driver: Option<&LogDriver>) -> Checked {
    let Some(Err(error)) = driver.map(LogDriver::parse) else { return Ok(()) };
    Err(Invalid::new(format!("LogDriver.{}", error.field), error.problem))
}

fn check_mode(mode: ServiceMode) -> Checked {
    match mode {
        ServiceMode::Replicated { replicas } if replicas > REPLICAS_MAX => Err(Invalid::new(
            "Mode.Replicated.Replicas",
            format!("{replicas} replicas are too many: the limit is {REPLICAS_MAX} per service"),
        )),
        ServiceMode::ReplicatedJob { total_completions: count, .. } if count > REPLICAS_MAX => {
            let problem = format!("{count} completions are too many: the limit is {REPLICAS_MAX}");
            Err(Invalid::new("Mode.ReplicatedJob.TotalCompletions", problem))
        }
        ServiceMode::ReplicatedJob { max_concurrent: 0, .. } => Err(Invalid::new(
            "Mode.ReplicatedJob.MaxConcurrent",
            "a job that runs no task at a time never ends: it must be at least 1",
        )),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests;
