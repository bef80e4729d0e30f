//! Tasks: each runs one container of a service on one node.

mod cause;
pub mod key;
mod private;
pub mod state;

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

pub use self::cause::TaskCause;
pub use self::private::HIDDEN;
use crate::backup::Subject;
use crate::constraint::Constraint;
use crate::container_spec::{Mount, MountKind};
use crate::network::{NetworkAttachment, NetworkAttachmentSpec, PublishedPort};
use crate::preference::Preference;
use crate::resources::ResourceRequirements;
use crate::route::Route;
use crate::service::JobIteration;
use crate::stack::volumes::Derived;
use crate::stack::{ComposeOptions, Rules};
use crate::{
    ContainerSpec, Labels, LogDriver, Meta, NodeId, Platform, SecretId, Service, ServiceId, TaskId,
    TaskState, Timestamp, Version,
};

/// Delay between restart attempts if the spec does not set one, as in Swarm.
pub const RESTART_DELAY_DEFAULT: Duration = Duration::from_secs(5);

/// The slot of all tasks of a global service, which differ in their node instead.
pub const GLOBAL_SLOT: u64 = 0;

/// A single attempt to run a container. A restart creates a new task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Task {
    /// Task ID, also used for the container.
    #[serde(rename = "ID")]
    pub id: TaskId,
    #[serde(flatten)]
    pub meta: Meta,
    #[serde(rename = "ServiceID")]
    pub service_id: ServiceId,
    /// Name of the service when the task was created.
    pub service_name: String,
    /// Labels of the service when the task was created, if templates in its spec may need them.
    #[serde(default, skip_serializing_if = "Labels::is_empty")]
    pub service_labels: Labels,
    /// Slot that the task fills, from 1 in a replicated service; 0 in a global service.
    pub slot: u64,
    /// The node to which it is assigned.
    #[serde(rename = "NodeID")]
    pub node_id: Option<NodeId>,
    /// The service's task spec when the task was created, shared with the service.
    pub spec: Arc<TaskSpec>,
    /// Version of the service spec from which it was created, which shows if it is up to date.
    pub spec_version: Version,
    /// Run of the job that it belongs to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job_iteration: Option<JobIteration>,
    pub status: TaskStatus,
    /// State that the orchestrator requests.
    pub desired_state: TaskState,
    pub attachments: Vec<NetworkAttachment>,
    /// Ports that its node publishes for this task only (host mode).
    pub host_ports: Vec<PublishedPort>,
    /// Routes of the service when the task was created: it keeps being reached on these ports and
    /// protocols if they change. Docker's JSON has neither this field nor the next.
    #[serde(skip)]
    pub routes: Vec<Route>,
    /// Time within which it must listen on all ports of its routes, or else fails; zero means
    /// unlimited. With `None`, for a version that has worked before, any one port is enough.
    #[serde(skip)]
    pub listen_timeout: Option<Duration>,
    /// The start period of its health check is at least this long. Zero under Docker's rules.
    #[serde(skip)]
    pub start_period_min: Duration,
    /// Whether it keeps running while it fails its health check, as the member of a set does. This
    /// is not stored: the dispatcher sets it whenever it sends the task to its node.
    #[serde(skip)]
    pub may_be_unhealthy: bool,
    /// Whether its `/etc/hosts` has the names of its service: under Compose's rules, for the only
    /// replica.
    #[serde(skip)]
    pub has_service_names: bool,
    /// Whether no client expects it on the ports that its image exposes, like a background worker
    /// with the image of a web server.
    #[serde(skip)]
    pub ignores_exposed_ports: bool,
    /// Number of its predecessors in a row that have ended soon after their start, or before their
    /// deployment had succeeded.
    #[serde(skip)]
    pub quick_failures: u32,
    /// Whether another task of its slot was still meant to run on an unreachable node when this
    /// task was created. The store sets it.
    #[serde(skip)]
    pub is_stand_in: bool,
}

impl Task {
    #[must_use]
    pub fn backup_subject(&self) -> Subject {
        Subject { service: Some(self.service_id), slot: self.slot }
    }

    /// A task with the current spec of its service, without a node.
    #[must_use]
    pub fn new(id: TaskId, service: &Service, slot: u64) -> Self {
        Self {
            id,
            meta: Meta::default(),
            service_id: service.id,
            service_name: service.spec.name.clone(),
            service_labels: Labels::new(),
            slot,
            node_id: None,
            spec: service.spec.task.clone(),
            spec_version: service.spec_version,
            job_iteration: service.job_iteration(),
            status: TaskStatus::default(),
            desired_state: TaskState::Running,
            attachments: vec![],
            host_ports: vec![],
            routes: vec![],
            listen_timeout: None,
            start_period_min: Duration::ZERO,
            may_be_unhealthy: false,
            has_service_names: false,
            ignores_exposed_ports: false,
            quick_failures: 0,
            is_stand_in: false,
        }
    }

    /// Whether it has a new version that must fail early, so that the working one can return.
    #[must_use]
    pub fn is_on_probation(&self) -> bool {
        self.start_period_min < self.spec.rules().start_period_min()
    }

    /// Whether it stands for a local container (`docker run`), which has no service. `service_id`
    /// is then `ServiceId::MIN`, and `service_name` is the name of the container.
    pub fn is_local(&self) -> bool {
        self.service_id == ServiceId::MIN
    }

    /// `service.slot`, `service.node` in a global service, or the name of a local container.
    pub fn name(&self) -> String {
        match (self.slot, self.node_id) {
            _ if self.is_local() => self.service_name.clone(),
            (GLOBAL_SLOT, Some(node)) => format!("{}.{node}", self.service_name),
            (slot, _) => format!("{}.{slot}", self.service_name),
        }
    }

    /// Name of the container, as in Docker.
    pub fn container_name(&self) -> String {
        if self.is_local() { self.name() } else { format!("{}.{}", self.name(), self.id) }
    }

    /// True if the orchestrator wants it to run now or later.
    pub fn is_runnable(&self) -> bool {
        self.desired_state <= TaskState::Running
    }

    /// True if it runs and is not [unhealthy](TaskStatus::is_unhealthy).
    pub fn is_healthy(&self) -> bool {
        self.status.state == TaskState::Running && !self.status.is_unhealthy()
    }

    /// True if it belongs to a job and has not been stopped or failed. Docker gives such a task the
    /// desired state `complete`.
    pub fn is_meant_to_complete(&self) -> bool {
        let has_completed =
            self.desired_state == TaskState::Shutdown && self.status.state == TaskState::Complete;
        self.job_iteration.is_some() && (self.desired_state == TaskState::Running || has_completed)
    }

    /// True if the container has disappeared, for example with a restart of its machine. Such an
    /// end does not show that the spec is faulty.
    pub fn was_lost(&self) -> bool {
        matches!(self.status.cause, Some(TaskCause::Lost | TaskCause::Missing))
    }

    /// True if its node must reserve resources for it: it is assigned and has not ended.
    pub fn holds_resources(&self) -> bool {
        self.node_id.is_some()
            && self.status.state >= TaskState::Assigned
            && !self.status.state.is_terminal()
    }
}

/// Observed state of a task.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct TaskStatus {
    pub state: TaskState,
    /// Time of the state change, by the clock of the reporting component.
    pub timestamp: Timestamp,
    /// The last step, such as "started".
    pub message: String,
    /// The error; empty without one.
    pub err: String,
    /// The reason why its node has failed or rejected the task. Docker's JSON has no such field.
    #[serde(skip)]
    pub cause: Option<TaskCause>,
    /// State of the container, if it exists.
    pub container_status: Option<ContainerStatus>,
    /// Time at which the manager stored the report, by its own clock. Restart policies use it.
    pub applied_at: Timestamp,
}

impl TaskStatus {
    /// True if the task keeps running, or starting, although it fails its health check.
    pub fn is_unhealthy(&self) -> bool {
        !self.state.is_terminal()
            && self.container_status.as_ref().is_some_and(|container| container.is_unhealthy)
    }
}

/// State of a container as reported by its node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ContainerStatus {
    /// ID of the container on its node, which is the ID of the task.
    #[serde(rename = "ContainerID")]
    pub container_id: String,
    /// Process ID of the init process on the node; 0 if it is not running.
    #[serde(rename = "PID")]
    pub pid: u32,
    /// Exit code after the end, or 128 plus the signal number.
    pub exit_code: Option<i32>,
    /// Whether the kernel killed it because it exceeded its memory limit.
    #[serde(rename = "OOMKilled")]
    pub oom_killed: bool,
    /// Ports published in host mode, with the port numbers that the node chose.
    pub ports: Vec<PublishedPort>,
    /// If an early health check has made the task run, the time from then to the first regular one.
    #[serde(skip)]
    pub regular_check_after: Duration,
    /// The time from its start to its first successful health check. Zero if that is unknown.
    #[serde(skip)]
    pub healthy_after: Duration,
    /// Whether it has ended, and its node has found no change in its writable mounts since its start.
    /// Nodes only look after the end of a task that is [on probation](Task::is_on_probation).
    #[serde(skip)]
    pub has_kept_data: bool,
    /// Whether it has failed its health check too often, and was not stopped for that.
    #[serde(skip)]
    pub is_unhealthy: bool,
}

/// Template for the tasks of a service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct TaskSpec {
    #[serde(rename = "ContainerSpec")]
    pub container: ContainerSpec,
    pub resources: ResourceRequirements,
    pub restart_policy: RestartPolicy,
    pub placement: Placement,
    /// Networks to attach; empty means the default bridge of the node.
    pub networks: Vec<NetworkAttachmentSpec>,
    /// Counter whose change replaces all tasks, even if nothing else changed.
    pub force_update: u64,
    /// Log driver; `None` means the node's.
    pub log_driver: Option<LogDriver>,
    /// Present under Compose's rules. Only a deployment of its stack sets or changes it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub compose: Option<ComposeOptions>,
}

impl TaskSpec {
    #[must_use]
    pub fn rules(&self) -> Rules {
        if self.compose.is_some() { Rules::Compose } else { Rules::Docker }
    }

    /// Whether one of its mounts stands for a path beside the Compose file.
    #[must_use]
    pub fn is_project_path(&self, mount: &Mount) -> bool {
        self.rules().sends_paths()
            && mount.kind == MountKind::Volume
            && Derived::of(&mount.source).is_some_and(|(_, kind)| kind != Derived::Unnamed)
    }

    /// True if two specs only differ in their placement settings.
    #[must_use]
    pub fn is_same_work(&self, other: &Self) -> bool {
        // The complete pattern ensures that new fields are considered here.
        let Self {
            container,
            resources,
            restart_policy,
            placement: _,
            networks,
            force_update,
            log_driver,
            compose,
        } = self;
        *container == other.container
            && *resources == other.resources
            && *restart_policy == other.restart_policy
            && *networks == other.networks
            && *force_update == other.force_update
            && *log_driver == other.log_driver
            && *compose == other.compose
    }

    /// True if `other` has a higher `force_update`, or a later version of one of its secrets.
    #[must_use]
    pub fn is_behind(&self, other: &Self) -> bool {
        self.force_update < other.force_update || self.later_secrets(other).next().is_some()
    }

    /// True if [`Self::is_behind`] applies, and nothing else differs except the placement.
    #[must_use]
    pub fn is_only_behind(&self, other: &Self) -> bool {
        if !self.is_behind(other) {
            return false;
        }
        let mut caught_up = self.clone();
        caught_up.force_update = other.force_update;
        // Pairing by position suffices: with another order, the comparison below fails anyway.
        let secrets = caught_up.container.secrets.iter_mut();
        for (own_secret, other_secret) in secrets.zip(&other.container.secrets) {
            own_secret.version = other_secret.version;
        }
        caught_up.is_same_work(other)
    }

    /// For each secret that has a later version in `other`: its ID, and that later version.
    pub(crate) fn later_secrets(&self, other: &Self) -> impl Iterator<Item = (SecretId, u64)> {
        self.container.secrets.iter().filter_map(|own| {
            let mut others = other.container.secrets.iter();
            let same = others.find(|secret| secret.secret_id == own.secret_id)?;
            (same.version > own.version).then_some((own.secret_id, same.version))
        })
    }

    /// The first mount with data that outlives the task: a named volume or a writable bind mount.
    /// Other nodes may lack this data, and two tasks of a slot would both change it.
    #[must_use]
    pub fn lasting_data(&self) -> Option<&Mount> {
        let mounts = self.container.mounts.iter();
        mounts.filter(|mount| !self.container.is_disposable(&mount.target)).find(
            |mount| match mount.kind {
                MountKind::Volume => !mount.source.is_empty(),
                MountKind::Bind => !mount.read_only,
                MountKind::Tmpfs | MountKind::Image => false,
            },
        )
    }

    /// The texts with placeholders such as `{{.Task.Slot}}`, as pairs of field path and text.
    pub fn templates(&self) -> impl Iterator<Item = (String, &str)> {
        let container = &self.container;
        let hostname = std::iter::once(("ContainerSpec.Hostname", &*container.hostname));
        let tag = self.log_driver.as_ref().and_then(|driver| driver.options.get("tag"));
        let hostname_and_tag = hostname
            .chain(tag.map(|tag| ("LogDriver.Options.tag", tag.as_str())))
            .filter(|(_, text)| has_placeholder(text))
            .map(|(field, text)| (field.to_owned(), text));
        let env = container.env.iter().enumerate().filter_map(|(index, variable)| {
            let (_, value) = variable.split_once('=')?;
            has_placeholder(value).then(|| (format!("ContainerSpec.Env[{index}]"), value))
        });
        let mounts = container.mounts.iter().enumerate().flat_map(|(index, mount)| {
            let texts = [("Source", &*mount.source), ("Target", &*mount.target)]
                .into_iter()
                .filter(|(_, text)| has_placeholder(text));
            texts.map(move |(name, text)| (format!("ContainerSpec.Mounts[{index}].{name}"), text))
        });
        hostname_and_tag.chain(env).chain(mounts)
    }

    /// Whether a placeholder refers to a label of the service.
    pub fn uses_service_labels(&self) -> bool {
        self.templates().any(|(_, text)| text.contains(".Service.Labels"))
    }

    /// Also true with any secret or config, because the spec does not show which are templates.
    pub fn may_use_service_labels(&self) -> bool {
        self.container.contents().next().is_some() || self.uses_service_labels()
    }
}

fn has_placeholder(text: &str) -> bool {
    text.contains("{{")
}

/// Rules for replacing a task that has ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct RestartPolicy {
    pub condition: RestartCondition,
    /// Delay before the replacement starts.
    #[serde(with = "crate::duration")]
    pub delay: Duration,
    /// Maximum number of restarts within `window`; 0 means unlimited.
    pub max_attempts: u64,
    /// Time window in which restarts are counted; zero counts all of them.
    #[serde(with = "crate::duration")]
    pub window: Duration,
}

impl Default for RestartPolicy {
    fn default() -> Self {
        Self {
            condition: RestartCondition::Any,
            delay: RESTART_DELAY_DEFAULT,
            max_attempts: 0,
            window: Duration::ZERO,
        }
    }
}

/// Condition under which a task is replaced.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RestartCondition {
    None,
    /// After an exit code other than 0.
    OnFailure,
    #[default]
    Any,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Placement {
    /// A node must fulfill all of them.
    pub constraints: Vec<Constraint>,
    /// Labels to spread tasks over, the most important first.
    pub preferences: Vec<Preference>,
    /// Maximum number of tasks of the service per node; 0 means unlimited.
    pub max_replicas: u64,
    /// Platforms that the image supports; empty means any.
    pub platforms: Vec<Platform>,
}
