//! Executes commands as an operator and a pipeline would, and checks what runs in the end.

use std::sync::Arc;
use std::time::Duration;

use identity::ClientIdentity;
use manager::control_api::{
    ControlApi, DeployStack, ResolveImages, RollbackGoal, UpdateService, UpdateTo,
};
use tokio::runtime::Runtime;
use transport::authorize::{CallerIdentity, Origin};
use types::access::{Client, ClientRole};
use types::deployer::Confinement;
use types::deployment::verdict::{self, Goal};
use types::node::NodeState;
use types::service::ServiceMode;
use types::{ClientId, NodeId, Service, ServiceSpec};

use super::command::{Command, Release, User};
use super::database::{Database, running};
use super::files::{DATABASE, Files, MIGRATION, STACK, Settings, WEB, WORKER};
use super::waiting::Waiting;
use crate::convergence::cluster::Manager;
use crate::convergence::search::{Verdict, ensure};

const OUTAGE_SECS: u64 = 10;
const SETTLE_SECS: u64 = 80;
/// A migration that runs for this time never ends.
const HANG_SECS: u64 = 5;
const ENDS: &str = "a deployment succeeds or fails";
const DEPLOYS: &str = "a good release can be deployed";
const ROLLS_BACK: &str = "a rollback always works";
const SCALES: &str = "the working version has all its replicas";

pub(super) struct Team {
    runtime: Runtime,
    manager: Arc<Manager>,
    operator: ControlApi,
    deployer: ControlApi,
    files: Files,
    database: Database,
    /// The settings with which the application must end up, and the rule that says so.
    goal: Option<(Settings, &'static str)>,
    /// The highest version that was deployed.
    newest_version: u64,
    /// Whether the last change of the stack has introduced that version, on top of another.
    has_just_released: bool,
    /// The last deployment or rollback, unless a user has changed a service since.
    command: Option<Waiting>,
}

impl Team {
    pub(super) fn start(files: Files) -> Self {
        let (manager, operator) = Manager::start(3);
        Self {
            runtime: tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap(),
            deployer: add_deployer(&manager, &operator),
            manager,
            operator,
            files,
            database: Database::default(),
            goal: None,
            newest_version: 1,
            has_just_released: false,
            command: None,
        }
    }

    pub(super) fn issue(&mut self, command: Command) -> Verdict {
        // Distinct timestamps keep the effects of consecutive commands in order.
        self.manager.world().skip(Duration::from_millis(1));
        self.manager.publish();
        match command {
            Command::ComposeRules | Command::Retries => {}
            Command::Edit(release) => self.files.edit(release),
            Command::NewPassword => self.files.settings.password += 1,
            Command::Tune => self.files.database_setting += 1,
            Command::RunMigration(user) => self.run_migration(user)?,
            Command::Deploy(user) => self.deploy(user)?,
            Command::Rollback(user) => self.roll_back(user, RollbackGoal::Earlier)?,
            Command::StackRollback(user) => self.roll_back(user, RollbackGoal::Other)?,
            Command::Scale(replicas) => self.scale(replicas)?,
            Command::Lock => {
                self.database.is_locked = true;
                self.goal.take_if(|(_, rule)| *rule == DEPLOYS);
            }
            Command::Unlock => self.database.is_locked = false,
            Command::Reboot(node) => {
                self.manager.world().reboot(NodeId::from_number(node));
                self.database.is_disturbed = true;
            }
            Command::Outage(node) => {
                self.issue(Command::Reboot(node))?;
                self.manager.world().set_node_state(NodeId::from_number(node), NodeState::Down);
                self.wait(OUTAGE_SECS)?;
                self.manager.world().set_node_state(NodeId::from_number(node), NodeState::Ready);
            }
            Command::ChangeLeader => self.manager.world().change_leader(),
            Command::Wait(seconds) => self.wait(seconds)?,
            Command::Settle => self.settle()?,
        }
        Ok(())
    }

    /// A line for each service, with its containers and the status of its update.
    pub(super) fn summary(&self) -> String {
        let world = self.manager.world();
        let mut text = format!("\n  the schema is {}", self.database.schema);
        for service in world.state().services() {
            let name = &service.spec.name;
            let containers = Vec::from_iter(running(&world, name).into_values());
            let status = service.update_status.as_ref().map(|status| &status.message);
            text += &format!("\n  {name} runs {containers:?}: {status:?}");
        }
        text
    }

    pub(super) fn versions_of_web(&self) -> Vec<u64> {
        running(&self.manager.world(), WEB).values().map(|settings| settings.version).collect()
    }

    /// The result of the last deployment or rollback, if its command has ended.
    pub(super) fn last_result(&self) -> Option<verdict::Verdict> {
        self.command.as_ref()?.result
    }

    fn api(&self, user: User) -> &ControlApi {
        match user {
            User::Operator => &self.operator,
            User::Deployer => &self.deployer,
        }
    }

    fn service(&self, name: &str) -> Arc<Service> {
        self.manager.world().state().service_by_name(name).unwrap().clone()
    }

    fn deploy(&mut self, user: User) -> Verdict {
        let request = DeployStack {
            spec: self.files.stack(),
            images: ResolveImages::Never,
            ..DeployStack::default()
        };
        let result = self.runtime.block_on(self.api(user).deploy_stack(request));
        let plan = result.map_err(|error| (DEPLOYS, error.to_string()))?;
        self.database.note_warnings(&plan.warnings);
        self.command = Some(Waiting::start(&self.manager, self.api(user), &plan, Goal::Update));
        self.database.is_rolled_back = false;
        let settings = self.files.settings;
        let is_good = self.files.release == Release::Good && !self.database.is_locked;
        self.goal = is_good.then_some((settings, DEPLOYS));
        self.has_just_released = settings.version > self.newest_version;
        self.newest_version = self.newest_version.max(settings.version);
        Ok(())
    }

    fn roll_back(&mut self, user: User, goal: RollbackGoal) -> Verdict {
        let has_target = std::mem::take(&mut self.has_just_released);
        let dry_run = false;
        let result = self.runtime.block_on(self.api(user).roll_back_stack(STACK, goal, dry_run));
        let plan = match result {
            Ok(plan) => plan,
            Err(error) => return ensure(!has_target, ROLLS_BACK, || error.to_string()),
        };
        self.database.note_warnings(&plan.warnings);
        self.command =
            Some(Waiting::start(&self.manager, self.api(user), &plan, Goal::OtherChange));
        self.database.is_rolled_back = true;
        let target = Settings::of(&self.service(WEB).spec.task);
        self.goal = Some((target, ROLLS_BACK));
        ensure(!has_target || target.version < self.newest_version, ROLLS_BACK, || {
            format!("its target is {target:?}")
        })
    }

    fn run_migration(&mut self, user: User) -> Verdict {
        self.wait(0)?;
        if !self.database.is_migrating() || self.database.is_rolled_back {
            return Ok(());
        }
        self.manager.publish();
        self.database.excuse_migrations();
        self.command = None;
        let result = self.runtime.block_on(self.api(user).run_job(MIGRATION));
        result.map(drop).map_err(|error| (DEPLOYS, error.to_string()))
    }

    fn scale(&mut self, replicas: u64) -> Verdict {
        self.command = None;
        let web = self.service(WEB);
        let spec = ServiceSpec { mode: ServiceMode::Replicated { replicas }, ..web.spec.clone() };
        let to = UpdateTo::Spec(Box::new(spec));
        let update = UpdateService { to, ..UpdateService::rollback(web.id, web.meta.version) };
        let result = self.runtime.block_on(self.operator.update_service(update));
        result.map(drop).map_err(|error| (SCALES, error.to_string()))
    }

    fn wait(&mut self, seconds: u64) -> Verdict {
        let mut left = seconds;
        // A command that waits reads its progress once a second.
        while left > 0 && self.command.as_ref().is_some_and(|command| command.result.is_none()) {
            left -= 1;
            self.advance(1)?;
            if let Some(command) = &mut self.command {
                command.check(&self.manager, &self.operator)?;
            }
        }
        self.advance(left)
    }

    fn advance(&mut self, seconds: u64) -> Verdict {
        let mut verdict = Ok(());
        self.manager.world().advance_with(Duration::from_secs(seconds), &mut |world| {
            if verdict.is_ok() {
                verdict = self.database.observe(world);
            }
        });
        verdict
    }

    fn settle(&mut self) -> Verdict {
        self.wait(SETTLE_SECS)?;
        let must_return = self.goal.is_some_and(|(_, rule)| rule == ROLLS_BACK);
        if must_return && self.database.is_migrating() && self.service(DATABASE).is_changing() {
            // The database waits for a migration that hangs, and the team does what the manual says.
            self.manager.publish();
            self.database.excuse_migrations();
            self.runtime.block_on(self.operator.stop_anyway(&[DATABASE.to_owned()])).unwrap();
            self.wait(SETTLE_SECS)?;
        }
        let migrations = running(&self.manager.world(), MIGRATION);
        self.wait(HANG_SECS)?;
        // A reboot can fail any step, and a release may wait for an earlier migration that hangs.
        let is_disturbed = std::mem::take(&mut self.database.is_disturbed);
        let hangs =
            !migrations.is_empty() && migrations == running(&self.manager.world(), MIGRATION);
        self.goal.take_if(|(_, rule)| is_disturbed || (hangs && *rule == DEPLOYS));
        let has_ended = self.command.as_ref().is_none_or(|command| command.result.is_some());
        ensure(has_ended || hangs, ENDS, || "its command still waits".to_owned())?;
        for name in [DATABASE, WEB, WORKER] {
            let containers = running(&self.manager.world(), name);
            let service = self.service(name);
            if let Some((goal, rule)) = self.goal {
                let expected =
                    if name == DATABASE { Settings { version: 1, ..goal } } else { goal };
                let has_arrived = containers.values().all(|settings| *settings == expected);
                ensure(has_arrived && !service.is_changing(), rule, || {
                    format!("{name} has not reached {expected:?}")
                })?;
            }
            ensure(hangs || !service.is_changing() || service.is_paused(), ENDS, || {
                format!("{name} still waits")
            })?;
            let replicas = service.spec.mode.replicas();
            ensure(replicas == Some(containers.len() as u64), SCALES, || {
                format!("{name} should have {replicas:?}")
            })?;
        }
        Ok(())
    }
}

/// Stores the key of a pipeline, and returns the API as that client reaches it.
fn add_deployer(manager: &Manager, api: &ControlApi) -> ControlApi {
    let client_id = ClientId::from_number(1);
    let role = ClientRole::Deployer;
    let created_at = manager.world().now();
    let expires_at = created_at.plus(Duration::from_secs(24 * 3600));
    let confinement = Some(Confinement {
        stacks: vec![STACK.to_owned()],
        grants: vec!["image=app".to_owned(), "memory=8g".to_owned()],
    });
    let client = Client {
        name: "ci".to_owned(),
        role,
        created_at,
        expires_at,
        confinement,
        is_locked_out: false,
    };
    manager.world().edit_cluster(|cluster| _ = cluster.access.clients.insert(client_id, client));
    let cluster_id = manager.publish().cluster().unwrap().id;
    let identity = ClientIdentity { client_id, role, cluster_id, cert_not_after: expires_at };
    let origin =
        Origin { peer: CallerIdentity::Client(identity), remote_addr: None, forwarded_by: None };
    api.on_behalf_of(&origin, "DeployStack")
}
