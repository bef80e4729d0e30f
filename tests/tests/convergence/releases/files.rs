//! The application as its Compose files define it.

use std::sync::Arc;
use std::time::Duration;

use types::container_spec::{Mount, MountKind};
use types::dependency::{Dependency, DependencyCondition};
use types::network::NetworkAttachmentSpec;
use types::service::ServiceMode;
use types::stack::{Rules, STACK_LABEL};
use types::task::RestartCondition;
use types::update::{FailureAction, UpdateOrder};
use types::{NetworkSpec, ServiceSpec, StackSpec, TaskSpec};

use super::command::Release;

pub(super) const STACK: &str = "s";
pub(super) const DATABASE: &str = "s_db";
pub(super) const MIGRATION: &str = "s_migrate";
pub(super) const WEB: &str = "s_web";
pub(super) const WORKER: &str = "s_worker";
const NETWORK: &str = "s_default";

/// The values that a container finds in its environment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Settings {
    /// The version of the program, and of the schema that it needs.
    pub(super) version: u64,
    pub(super) password: u64,
}

impl Settings {
    pub(super) fn of(spec: &TaskSpec) -> Self {
        let number = |prefix: &str| -> u64 {
            let value = spec.container.env.iter().find_map(|entry| entry.strip_prefix(prefix));
            value.unwrap().parse().unwrap()
        };
        Self { version: number("VERSION="), password: number("PASSWORD=") }
    }
}

pub(super) struct Files {
    pub(super) settings: Settings,
    pub(super) release: Release,
    pub(super) database_setting: u64,
    rules: Rules,
    migration_restart: RestartCondition,
    last_version: u64,
}

impl Files {
    pub(super) fn new(rules: Rules, migration_restart: RestartCondition) -> Self {
        let settings = Settings { version: 1, password: 1 };
        Self {
            settings,
            release: Release::Good,
            database_setting: 1,
            rules,
            migration_restart,
            last_version: 1,
        }
    }

    pub(super) fn edit(&mut self, release: Release) {
        self.release = release;
        self.last_version += 1;
        self.settings.version = if release == Release::Reverted { 1 } else { self.last_version };
    }

    pub(super) fn stack(&self) -> StackSpec {
        let behavior = match self.release {
            Release::WebCrashes => "+crash",
            Release::WebCrashesLate => "+start@1s+fail@20s",
            _ => "+start@1s",
        };
        let mut web = self.service(WEB, behavior);
        web.mode = ServiceMode::Replicated { replicas: 2 };
        web.update_config.order = UpdateOrder::StartFirst;
        web.update_config.failure_action = FailureAction::Rollback;
        web.depends_on = vec![dependency(MIGRATION, DependencyCondition::Completed)];
        let mut worker = self.service(WORKER, "+stop@1s");
        worker.depends_on = vec![
            dependency(DATABASE, DependencyCondition::Healthy),
            dependency(MIGRATION, DependencyCondition::Completed),
        ];
        let services = vec![self.database(), self.migration(), web, worker];
        let networks = vec![NetworkSpec { name: NETWORK.to_owned(), ..NetworkSpec::default() }];
        StackSpec { name: STACK.to_owned(), services, networks, ..StackSpec::default() }
    }

    fn database(&self) -> ServiceSpec {
        let mut spec = self.service(DATABASE, "+start@2s+stop@2s");
        let mut mount = Mount {
            kind: MountKind::Volume,
            source: "s_data".to_owned(),
            target: "/data".into(),
            ..Mount::default()
        };
        mount.volume.labels.insert(STACK_LABEL.to_owned(), STACK.to_owned());
        let container = &mut Arc::make_mut(&mut spec.task).container;
        container.mounts = vec![mount];
        container.env.push(format!("SETTING={}", self.database_setting));
        spec
    }

    fn migration(&self) -> ServiceSpec {
        let behavior = match self.release {
            Release::MigrationFails => "+fail@2s",
            Release::MigrationHangs => "",
            Release::Good | Release::WebCrashes | Release::WebCrashesLate | Release::Reverted => {
                "+exit@3s"
            }
        };
        let mut spec = self.service(MIGRATION, behavior);
        // Under Compose's rules, a migration is an ordinary service.
        if self.rules == Rules::Docker {
            spec.mode = ServiceMode::ReplicatedJob { max_concurrent: 1, total_completions: 1 };
        }
        Arc::make_mut(&mut spec.task).restart_policy.condition = self.migration_restart;
        spec.depends_on = vec![dependency(DATABASE, DependencyCondition::Healthy)];
        spec
    }

    /// `behavior` has the suffixes that `swarm_tests::scenario` defines for simulated containers.
    fn service(&self, name: &str, behavior: &str) -> ServiceSpec {
        let mode = ServiceMode::Replicated { replicas: 1 };
        let mut spec = ServiceSpec { name: name.to_owned(), mode, ..ServiceSpec::default() };
        if self.rules == Rules::Compose {
            spec.update_config.failure_action = FailureAction::Continue;
        }
        let version = if name == DATABASE { 1 } else { self.settings.version };
        let has_check = self.rules == Rules::Compose && [DATABASE, WEB].contains(&name);
        let check = if has_check { "+early@3600s" } else { "" };
        let task = Arc::make_mut(&mut spec.task);
        task.compose = (self.rules == Rules::Compose).then(Default::default);
        task.restart_policy.delay = Duration::from_secs(1);
        task.networks =
            vec![NetworkAttachmentSpec { target: NETWORK.into(), ..Default::default() }];
        task.container.image = "app:1".into();
        task.container.env = vec![
            format!("DOES={behavior}{check}"),
            format!("PASSWORD={}", self.settings.password),
            format!("VERSION={version}"),
        ];
        spec
    }
}

fn dependency(service: &str, condition: DependencyCondition) -> Dependency {
    Dependency { service: service.to_owned(), condition, ..Dependency::default() }
}
