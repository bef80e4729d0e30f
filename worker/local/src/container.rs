//! A local container as it is stored: its settings, and what has happened to it. A *run* is one
//! execution of its program, and an *earlier daemon* is the one before a restart of swarmd.

use std::collections::BTreeMap;
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use containers::container_id;
use image::ImageId;
pub use selection::container::State;
use serde::{Deserialize, Serialize};
use types::container_spec::{MountKind, Signal};
use types::id::short_id;
use types::local::{LocalSpec, RestartPolicy};
use types::network::PublishedPort;
use types::task::ContainerStatus;
use types::{FormatVersion, Meta, ServiceId, Task, TaskId, TaskState, TaskStatus, Timestamp};

use crate::{Error, restart};

/// Version of the stored containers.
const VERSION: u32 = 1;

/// Number of spaces appended to a container's file, so that its status can grow on a full disk.
const PADDING_BYTES: usize = 512;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalContainer {
    version: FormatVersion<VERSION>,
    pub id: TaskId,
    pub name: String,
    /// Time of creation, in nanoseconds since 1970.
    pub created_at: u64,
    pub image: ImageId,
    /// The image for the source of each image mount, as resolved when the container was created.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) mounted_images: BTreeMap<String, ImageId>,
    pub spec: LocalSpec,
    #[serde(default)]
    pub status: Status,
}

/// Present state and history of a container. Times are in nanoseconds since 1970, and 0 if it never
/// happened.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Status {
    pub(crate) goal: Goal,
    /// Whether a run has begun whose end is not known yet.
    pub(crate) is_running: bool,
    pub(crate) is_paused: bool,
    pub started_at: u64,
    pub finished_at: u64,
    /// Result of the last run.
    pub exit: Exit,
    /// Number of restarts that have begun since the last request of a user.
    pub(crate) restart_count: u32,
    /// Published ports of the present run.
    pub ports: Vec<PublishedPort>,
    /// Whether its network mode is `none` only because it has left its last network.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_disconnected: bool,
    /// Names or IDs of the networks connected while it did not run. The next start clears them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub added_networks: Vec<String>,
    #[serde(skip)]
    pub(crate) activity: Activity,
    /// Number of runs since the daemon started. Waiters use it to tell one run from the next.
    #[serde(skip)]
    pub(crate) run_count: u64,
    #[serde(skip)]
    pub(crate) restart_delay: Duration,
}

/// The end of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Exit {
    /// Exit code, or 128 + signal number.
    pub code: i32,
    pub is_oom_killed: bool,
    /// The reason if the program was not executed; otherwise empty.
    pub error: String,
}

/// The state that a user has requested last.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Goal {
    /// The container was never started.
    #[default]
    Created,
    /// The container was started. Its restart policy decides about further runs.
    Running,
    Stopped,
    Removed {
        with_volumes: bool,
    },
}

/// Present action of the daemon for a container.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Activity {
    #[default]
    None,
    /// An earlier daemon has started the container, and it may have ended since.
    Resuming,
    /// The container is being prepared, and its program has not started yet.
    Starting,
    /// The container waits for the delay of its restart policy.
    Restarting,
    Removing,
    /// The removal of the container has failed.
    Dead,
    /// The container no longer exists.
    Removed,
}

impl LocalContainer {
    pub(crate) fn new(id: TaskId, name: String, image: ImageId, spec: LocalSpec) -> Self {
        Self {
            version: FormatVersion,
            id,
            name,
            created_at: Timestamp::now().0,
            image,
            mounted_images: BTreeMap::new(),
            spec,
            status: Status::default(),
        }
    }

    /// Reads a file of an earlier daemon. Blocks.
    pub(crate) fn read(path: &Path) -> io::Result<Self> {
        let mut container: Self = serde_json::from_slice(&std::fs::read(path)?)?;
        let status = &mut container.status;
        if status.is_running && !matches!(status.goal, Goal::Removed { .. }) {
            status.activity = Activity::Resuming;
            // If the earlier daemon has ended during a start, the file still has the exit of the
            // previous run.
            status.exit = Exit::default();
        }
        Ok(container)
    }

    /// Replaces the file atomically. `is_durable` syncs it, except with `auto_remove`. Blocks.
    pub(crate) fn write(&self, path: &Path, is_durable: bool) -> io::Result<()> {
        let mut text = serde_json::to_vec(self)?;
        text.resize(text.len() + PADDING_BYTES, b' ');
        // A container with `auto_remove` does not outlive a crash of the machine, so its file need
        // not be synced.
        if is_durable && !self.spec.auto_remove {
            files::replace(path, &text)
        } else {
            files::replace_volatile(path, &text)
        }
    }

    /// Overwrites the file in place, which works on a full disk. This is not atomic, so writing
    /// starts at the first changed byte: usually only the status, at the end of the file, differs.
    /// Blocks.
    pub(crate) fn overwrite(&self, path: &Path) -> io::Result<()> {
        let mut file = std::fs::File::options().read(true).write(true).open(path)?;
        let mut old = Vec::new();
        let mut new = serde_json::to_vec(self)?;
        file.read_to_end(&mut old)?;
        // Grow the file with spaces first: if that fails, it still contains the old, valid JSON.
        file.write_all(&vec![b' '; new.len().saturating_sub(old.len())])?;
        // If the old text is longer, spaces blank its rest.
        new.resize(new.len().max(old.trim_ascii_end().len()), b' ');
        let common_len = old.iter().zip(&new).take_while(|(left, right)| left == right).count();
        file.write_all_at(&new[common_len..], common_len as u64)?;
        file.sync_data()
    }

    /// Docker's ID of the container.
    pub fn container_id(&self) -> String {
        container_id(self.id)
    }

    /// The short ID of the container, which is also its default hostname.
    pub(crate) fn short_id(&self) -> String {
        short_id(&self.container_id()).to_owned()
    }

    /// The configured hostname, or else the short ID. It does not consider shared namespaces.
    pub fn hostname(&self) -> String {
        match self.spec.task.container.hostname.as_str() {
            "" => self.short_id(),
            hostname => hostname.to_owned(),
        }
    }

    pub fn state(&self) -> State {
        let status = &self.status;
        match status.activity {
            Activity::Dead => State::Dead,
            // An earlier daemon may have begun the removal.
            _ if matches!(status.goal, Goal::Removed { .. }) => State::Removing,
            Activity::Removing | Activity::Removed => State::Removing,
            Activity::Restarting => State::Restarting,
            // A start by the restart policy shows as restarting until the program runs.
            Activity::Starting if status.restart_count > 0 => State::Restarting,
            _ if self.is_running() && status.is_paused => State::Paused,
            _ if self.is_running() => State::Running,
            _ if status.finished_at == 0 => State::Created,
            _ => State::Exited,
        }
    }

    pub fn has_ever_started(&self) -> bool {
        self.status.started_at > 0
    }

    /// Whether its program runs. Unlike [`Status`], this excludes a run that is still starting.
    pub fn is_running(&self) -> bool {
        self.status.is_running && self.status.activity != Activity::Starting
    }

    /// Number of restarts since the last request of a user. As in Docker, a restart whose delay has
    /// not passed yet counts too.
    pub fn restart_count(&self) -> u32 {
        let is_waiting = self.status.activity == Activity::Restarting;
        self.status.restart_count.saturating_add(is_waiting.into())
    }

    /// Whether the container was removed after the caller has looked it up.
    pub fn is_removed(&self) -> bool {
        self.status.activity == Activity::Removed
    }

    /// The error for a request that its state does not permit.
    pub(crate) fn conflict(&self, problem: &'static str) -> Error {
        Error::Conflict { name: self.name.clone(), problem }
    }

    pub(crate) fn refuse_if_removing(&self) -> Result<(), Error> {
        let is_removing = matches!(self.status.goal, Goal::Removed { .. });
        if is_removing { Err(self.conflict("is being removed")) } else { Ok(()) }
    }

    pub(crate) fn stop_signal(&self) -> Signal {
        match self.spec.task.container.stop_signal.optional() {
            Ok(Some(signal)) => *signal,
            Ok(None) | Err(_) => Signal::TERM,
        }
    }

    /// The container as a task without a service, which `ServiceId::MIN` stands for.
    pub fn task(&self) -> Task {
        let mut spec = self.spec.task.clone();
        // Image mounts use the IDs from the creation, because their tags may have moved since.
        for (index, mount) in self.spec.task.container.mounts.iter().enumerate() {
            if mount.kind == MountKind::Image
                && let Some(id) = self.mounted_images.get(&mount.source)
            {
                Arc::make_mut(&mut spec).container.mounts[index].source = id.to_string();
            }
        }
        Task {
            id: self.id,
            meta: Meta { created_at: Timestamp(self.created_at), ..Meta::default() },
            service_id: ServiceId::MIN,
            service_name: self.name.clone(),
            service_labels: types::Labels::new(),
            slot: 0,
            node_id: None,
            spec,
            spec_version: types::Version::default(),
            routes: vec![],
            listen_timeout: None,
            may_be_unhealthy: false,
            start_period_min: Duration::ZERO,
            has_service_names: false,
            ignores_exposed_ports: false,
            quick_failures: 0,
            is_stand_in: false,
            job_iteration: None,
            status: TaskStatus {
                state: match self.state() {
                    State::Created => TaskState::New,
                    State::Running | State::Paused => TaskState::Running,
                    _ if self.status.exit.code == 0 => TaskState::Complete,
                    _ => TaskState::Failed,
                },
                container_status: Some(ContainerStatus {
                    ports: self.status.ports.clone(),
                    ..ContainerStatus::default()
                }),
                ..TaskStatus::default()
            },
            desired_state: TaskState::Running,
            attachments: vec![],
            // Host ports of local containers are allocated by the node: see `ContainerNetworks`.
            host_ports: vec![],
        }
    }
}

impl Status {
    /// Resets `activity` to `None`, unless another one has begun.
    pub(crate) fn end_activity(&mut self, activity: Activity) {
        if self.activity == activity {
            self.activity = Activity::None;
        }
    }

    /// Decides after a run of this duration whether there is another one.
    pub(crate) fn restart_if_due(&mut self, policy: RestartPolicy, run_time: Duration) {
        if restart::should_restart(policy, self) {
            self.restart_delay = restart::next_delay(self.restart_delay, run_time);
            self.activity = Activity::Restarting;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn containers_of_earlier_versions_lose_no_field() {
        for (version, dir) in stored::copies(&["worker/state/worker/local"]) {
            for entry in std::fs::read_dir(dir.path().join("local")).unwrap() {
                let text = std::fs::read(entry.unwrap().path()).unwrap();
                let container: LocalContainer = serde_json::from_slice(&text).expect(&version);
                let old = serde_json::from_slice(&text).unwrap();
                let new = serde_json::to_value(container).unwrap();
                let ignored_fields = [];
                let lost = stored::lost_fields(&old, &new, &ignored_fields);
                assert!(lost.is_empty(), "{version}: {lost:?}");
            }
        }
    }
}
