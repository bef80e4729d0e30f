//! The migrations that a restore undoes, and which of them it repeats.
//!
//! A restore returns the data, and keeps the program. So it repeats the migrations that this program
//! has needed since the snapshot. It never repeats one whose release has failed or was rolled back:
//! the program that runs is then the earlier one, and the restore may be meant to undo the damage.

use std::collections::BTreeSet;

use crate::container_spec::MountKind;
use crate::deployment::Stage;
use crate::{Service, Task, TaskState, Timestamp};

/// A migration that has run since a snapshot, and may have changed its data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UndoneMigration {
    pub name: String,
    /// Whether the present program needs it, so that a restore can run it again.
    pub is_needed: bool,
}

/// The migrations that a snapshot of `restored` lacks, if it was made at `saved_at`. `stack` and
/// `tasks` are the services of its stack, and their tasks.
#[must_use]
pub fn undone_migrations(
    restored: &Service,
    saved_at: Timestamp,
    stack: &[&Service],
    tasks: &[&Task],
) -> Vec<UndoneMigration> {
    let undone = |migration: &&Service| {
        let own = tasks.iter().filter(|task| task.service_id == migration.id);
        let last = own.max_by_key(|task| task.meta.creation())?;
        let is_user = uses_data(migration, restored, stack);
        // Without dependencies, nothing tells which data it changes.
        let may_be_user = is_user || migration.spec.depends_on.is_empty();
        (may_be_user && last.status.timestamp > saved_at).then(|| UndoneMigration {
            name: migration.spec.name.clone(),
            is_needed: is_user
                && last.status.state == TaskState::Complete
                && migration.stage() == Stage::Free
                && !stack.iter().any(|service| has_turned_back(service, migration)),
        })
    };
    let migrations = stack.iter().filter(|other| other.is_migration() && other.id != restored.id);
    // The job that masks copies only runs after `stack copy`. Backups have its result already.
    migrations.filter(|other| !other.spec.masks_copies()).filter_map(undone).collect()
}

/// Whether a migration mounts a volume of a service, or depends on it directly or indirectly.
fn uses_data(migration: &Service, restored: &Service, stack: &[&Service]) -> bool {
    let volumes = |service: &Service| -> BTreeSet<String> {
        let mounts = service.spec.task.container.mounts.iter();
        let written = mounts.filter(|mount| {
            mount.kind == MountKind::Volume && !mount.read_only && !mount.source.is_empty()
        });
        written.map(|mount| mount.source.clone()).collect()
    };
    let mut needed = BTreeSet::new();
    let mut pending = vec![migration];
    while let Some(service) = pending.pop() {
        for dependency in &service.spec.depends_on {
            if needed.insert(&dependency.service) {
                pending.extend(stack.iter().find(|other| other.spec.name == dependency.service));
            }
        }
    }
    needed.contains(&restored.spec.name) || !volumes(migration).is_disjoint(&volumes(restored))
}

/// Whether the update of a service has failed, or was rolled back after that of a migration.
fn has_turned_back(service: &Service, migration: &Service) -> bool {
    let deployment = service.present_deployment();
    let is_rollback = deployment.is_automatic || deployment.restores.is_some();
    service.is_paused() || (is_rollback && deployment.is_after(&migration.present_deployment()))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::container_spec::Mount;
    use crate::dependency::Dependency;
    use crate::deployment::{Deployment, Rollout};
    use crate::service::ServiceMode;
    use crate::service::labels::AFTER_COPY;
    use crate::testing;

    /// The migration has completed at second 20, and the snapshot is from second 10.
    struct Shop {
        db: Service,
        migrate: Service,
        web: Service,
        run: Task,
    }

    fn depend(service: &mut Service, name: &str) {
        service.spec.depends_on =
            vec![Dependency { service: name.into(), ..Dependency::default() }];
    }

    fn deployed(secs: u64) -> Deployment {
        Deployment { created_at: Timestamp::from_secs(secs), ..Deployment::default() }
    }

    fn shop() -> Shop {
        let [db, mut migrate, web] = [(1, "db"), (2, "migrate"), (3, "web")].map(|(id, name)| {
            let mut service = testing::service(id);
            service.spec.name = name.to_owned();
            Service { deployment: Some(deployed(15)), ..service }
        });
        depend(&mut migrate, "db");
        migrate.rollout = Some(Rollout { is_migration: true, ..Rollout::default() });
        let mut run = Task { service_id: migrate.id, ..testing::task(1) };
        run.status.state = TaskState::Complete;
        run.status.timestamp = Timestamp::from_secs(20);
        Shop { db, migrate, web, run }
    }

    fn share_a_volume(shop: &mut Shop) {
        shop.migrate.spec.depends_on.clear();
        for service in [&mut shop.db, &mut shop.migrate] {
            let mount =
                Mount { kind: MountKind::Volume, source: "data".into(), ..Mount::default() };
            Arc::make_mut(&mut service.spec.task).container.mounts = vec![mount];
        }
    }

    fn mask_copies(shop: &mut Shop) {
        let spec = &mut shop.migrate.spec;
        spec.mode = ServiceMode::ReplicatedJob { max_concurrent: 1, total_completions: 1 };
        spec.labels.insert(AFTER_COPY.to_owned(), "true".to_owned());
    }

    fn use_a_proxy(shop: &mut Shop) {
        depend(&mut shop.migrate, "web");
        depend(&mut shop.web, "db");
    }

    fn roll_back_web(shop: &mut Shop, secs: u64) {
        shop.web.deployment = Some(Deployment { is_automatic: true, ..deployed(secs) });
    }

    #[test]
    fn only_the_migrations_of_the_present_program_are_needed() {
        type Case = (&'static str, fn(&mut Shop), Option<bool>);
        let cases: [Case; 11] = [
            ("a release that works", |_| {}, Some(true)),
            ("a shared volume", share_a_volume, Some(true)),
            ("an indirect dependency", use_a_proxy, Some(true)),
            ("an earlier rollback", |shop| roll_back_web(shop, 12), Some(true)),
            ("a later rollback", |shop| roll_back_web(shop, 25), Some(false)),
            ("a failed run", |shop| shop.run.status.state = TaskState::Failed, Some(false)),
            (
                "a skipped run",
                |shop| shop.migrate = shop.migrate.clone().skipped(None),
                Some(false),
            ),
            ("no dependency", |shop| shop.migrate.spec.depends_on.clear(), Some(false)),
            ("the job that masks copies", mask_copies, None),
            ("other data", |shop| depend(&mut shop.migrate, "web"), None),
            ("a run before the snapshot", |shop| shop.run.status.timestamp = Timestamp(1), None),
        ];
        for (name, change, expected) in cases {
            let mut shop = shop();
            change(&mut shop);
            let stack = [&shop.db, &shop.migrate, &shop.web];
            let undone =
                undone_migrations(&shop.db, Timestamp::from_secs(10), &stack, &[&shop.run]);
            assert_eq!(undone.first().map(|migration| migration.is_needed), expected, "{name}");
        }
    }
}
