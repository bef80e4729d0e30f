//! The schema of the database, the migrations that change it, and the rules for each moment.
//!
//! A migration needs a running database with its password from its start to its end. It refuses a
//! schema that is newer than its own, and sets its own when it completes.

use std::collections::{BTreeMap, BTreeSet};

use swarm_tests::scenario::World;
use types::{TaskId, TaskState};

use super::files::{DATABASE, MIGRATION, Settings, WEB, WORKER};
use crate::convergence::search::{Verdict, ensure};

#[derive(Default)]
pub(super) struct Database {
    pub(super) schema: u64,
    pub(super) is_locked: bool,
    /// Whether a machine has rebooted since the swarm has last settled.
    pub(super) is_disturbed: bool,
    /// Whether the last change of the stack was a rollback.
    pub(super) is_rolled_back: bool,
    migrations: BTreeMap<TaskId, Settings>,
    /// The migrations that a warning has named while they ran.
    named: BTreeSet<TaskId>,
}

/// The containers of a service that run, whatever the managers know.
pub(super) fn running(world: &World, service: &str) -> BTreeMap<TaskId, Settings> {
    let tasks = world.state().nodes().flat_map(|node| world.workers().live_tasks(node.id));
    tasks
        .filter(|(task, state)| *state == TaskState::Running && task.service_name == service)
        .map(|(task, _)| (task.id, Settings::of(&task.spec)))
        .collect()
}

impl Database {
    pub(super) fn is_migrating(&self) -> bool {
        !self.migrations.is_empty()
    }

    pub(super) fn note_warnings(&mut self, warnings: &[String]) {
        if warnings.iter().any(|warning| warning.contains(MIGRATION) && warning.contains("stops")) {
            self.excuse_migrations();
        }
    }

    pub(super) fn excuse_migrations(&mut self) {
        self.named.extend(self.migrations.keys());
    }

    pub(super) fn observe(&mut self, world: &mut World) -> Verdict {
        let present = running(world, MIGRATION);
        let earlier = std::mem::take(&mut self.migrations);
        for (id, settings) in earlier.iter().filter(|(id, _)| !present.contains_key(id)) {
            match world.state().task(*id).map(|task| task.status.state) {
                Some(TaskState::Complete) => self.schema = settings.version,
                Some(TaskState::Failed) => {}
                _ => ensure(self.is_excused(*id), "no migration is cut short silently", || {
                    format!("{settings:?}")
                })?,
            }
        }
        ensure(present.len() <= 1, "one migration runs at a time", || format!("{present:?}"))?;
        for (id, settings) in present {
            let describe = || format!("{settings:?}");
            ensure(
                !self.is_rolled_back || earlier.contains_key(&id),
                "a rollback runs no migration",
                describe,
            )?;
            let servers = running(world, DATABASE);
            let is_connected = servers.values().any(|server| server.password == settings.password);
            ensure(is_connected || self.is_excused(id), "a migration has its database", describe)?;
            if is_connected && !self.is_locked && settings.version >= self.schema {
                self.migrations.insert(id, settings);
            } else {
                world.end_task(id, TaskState::Failed, "the database has refused the migration");
            }
        }
        for service in [WEB, WORKER] {
            let newest = running(world, service).values().map(|settings| settings.version).max();
            ensure(newest <= Some(self.schema), "no version runs before its migration", || {
                format!("{service} has version {newest:?} on schema {}", self.schema)
            })?;
        }
        Ok(())
    }

    fn is_excused(&self, migration: TaskId) -> bool {
        self.is_disturbed || self.named.contains(&migration)
    }
}
