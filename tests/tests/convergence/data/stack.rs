//! The services of a sequence, each of which writes to one volume.

use std::sync::Arc;
use std::time::Duration;

use store::State;
use types::container_spec::{Mount, MountKind};
use types::service::ServiceMode;
use types::service::labels::BACKUP;
use types::update::UpdateOrder;
use types::{Service, ServiceSpec, StackSpec, Task, TaskSpec};

use super::command::Edit;

pub(super) const STACK: &str = "s";
pub(super) const STRANGER: &str = "stranger";
const SHARER: &str = "s_files";
const SLOT: &str = "{{.Task.Slot}}";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    Database,
    /// Another service of the stack, which is meant to use the volume beside the database.
    Sharer,
    /// A service outside of the stack.
    Stranger,
}

impl Role {
    pub(super) fn of(service_name: &str) -> Self {
        match service_name {
            SHARER => Self::Sharer,
            STRANGER => Self::Stranger,
            _ => Self::Database,
        }
    }
}

#[derive(Default)]
pub(super) struct ComposeFile {
    version: u64,
    /// Whether this version destroys a row, and has not been deployed yet.
    is_destructive: bool,
    is_volume_renamed: bool,
    is_database_renamed: bool,
    has_volume_per_slot: bool,
    has_sharer: bool,
    spreads: bool,
    starts_first: bool,
    backup: &'static str,
}

impl ComposeFile {
    pub(super) fn edit(&mut self, edit: Edit) {
        match edit {
            Edit::Version | Edit::DestructiveVersion => {
                self.version += 1;
                self.is_destructive = matches!(edit, Edit::DestructiveVersion);
            }
            Edit::RenameVolume => self.is_volume_renamed ^= true,
            Edit::RenameDatabase => self.is_database_renamed ^= true,
            Edit::VolumePerSlot => self.has_volume_per_slot ^= true,
            Edit::Spread => self.spreads ^= true,
            Edit::Share => self.has_sharer ^= true,
            Edit::StartFirst => self.starts_first ^= true,
            Edit::Backup(settings) => self.backup = settings,
        }
    }

    fn image(&self) -> String {
        format!("db:{}", self.version)
    }

    pub(super) fn take_destructive_image(&mut self) -> Option<String> {
        std::mem::take(&mut self.is_destructive).then(|| self.image())
    }

    fn source(&self) -> String {
        let name = if self.is_volume_renamed { "pg_data" } else { "pgdata" };
        if self.has_volume_per_slot { format!("{name}-{SLOT}") } else { name.to_owned() }
    }

    /// The volume of the first replica.
    pub(super) fn volume(&self) -> String {
        first_volume(&self.source())
    }

    pub(super) fn stack(&self) -> StackSpec {
        let name = if self.is_database_renamed { "s_pg" } else { "s_db" };
        let mut database = service(name, self.source());
        Arc::make_mut(&mut database.task).container.image = self.image().into();
        if self.spreads {
            Arc::make_mut(&mut database.task).placement.preferences.push("node.labels.zone".into());
        }
        if self.starts_first {
            database.update_config.order = UpdateOrder::StartFirst;
        }
        // An empty label turns off the default schedule.
        database.labels.insert(BACKUP.to_owned(), self.backup.to_owned());
        let mut services = vec![database];
        services.extend(self.has_sharer.then(|| {
            let mut sharer = service(SHARER, self.volume());
            sharer.labels.insert(BACKUP.to_owned(), String::new());
            sharer
        }));
        StackSpec { name: STACK.to_owned(), services, ..StackSpec::default() }
    }
}

/// A service with one replica, which keeps writing for two seconds after its stop signal.
pub(super) fn service(name: &str, source: String) -> ServiceSpec {
    let mode = ServiceMode::Replicated { replicas: 1 };
    let mut spec = ServiceSpec { name: name.to_owned(), mode, ..ServiceSpec::default() };
    let task = Arc::make_mut(&mut spec.task);
    task.restart_policy.delay = Duration::from_secs(1);
    task.container.image = "app:1".into();
    task.container.env = vec!["DOES=+stop@2s".to_owned()];
    task.container.mounts =
        vec![Mount { kind: MountKind::Volume, source, target: "/data".into(), ..Mount::default() }];
    spec
}

pub(super) fn database(state: &State) -> Option<&Arc<Service>> {
    state.services().find(|service| Role::of(&service.spec.name) == Role::Database)
}

/// The volume as the mount names it, possibly with a placeholder.
pub(super) fn source_of(spec: &TaskSpec) -> &str {
    &spec.container.mounts[0].source
}

pub(super) fn first_volume(source: &str) -> String {
    source.replace(SLOT, "1")
}

pub(super) fn volume_of(task: &Task) -> String {
    source_of(&task.spec).replace(SLOT, &task.slot.to_string())
}

/// Whether the source of a mount is this volume in any slot.
pub(super) fn names(source: &str, volume: &str) -> bool {
    match source.strip_suffix(SLOT) {
        Some(start) => volume.strip_prefix(start).is_some_and(|slot| slot.parse::<u64>().is_ok()),
        None => source == volume,
    }
}

pub(super) fn is_mounted(state: &State, volume: &str) -> bool {
    state.services().any(|service| names(source_of(&service.spec.task), volume))
}
