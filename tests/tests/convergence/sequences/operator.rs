//! Executes commands as `swarmctl` would, and passes each with its result to the [`Rules`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use manager::control_api::{
    ControlApi, DeployStack, Error, UpdateContent, UpdateService, UpdateTo,
};
use tokio::runtime::Runtime;
use types::container_spec::{Mount, MountKind};
use types::dependency::Dependency;
use types::node::{Availability, NodeState};
use types::route::Route;
use types::secret::{ReferenceTarget, SecretReference};
use types::service::ServiceMode;
use types::service::labels::{
    AUTOSCALE, ROUTE, UPDATE_LISTEN_TIMEOUT, UPDATE_MAX_ERROR_RATE, UPDATE_STEPS,
};
use types::update::{FailureAction, UpdateConfig, UpdateOrder};
use types::{NetworkSpec, NodeId, NodeSpec, SecretId, SecretSpec, Service, ServiceSpec, StackSpec};

use super::Verdict;
use super::command::{Command, Kind, Target};
use super::rules::{Rules, SECOND_HOST, STACK};
use super::volumes::report_volumes;
use crate::convergence::cluster::Manager;

const SECRET: &str = "pw";
const VOLUME: &str = "data";
const RIVAL: &str = "rival";
/// Shortest wait after which the deployment histories are checked.
const HISTORY_WAIT_MIN_MS: u64 = 8000;
/// The refusal of a command whose object does not exist. The kind of error does not matter.
const ABSENT: Error = Error::NotReady;

/// Manages a stack with a routed web service and a database with a volume. Outside of the stack,
/// the service [`RIVAL`] competes for [`SECOND_HOST`].
pub(super) struct Operator {
    runtime: Runtime,
    manager: Arc<Manager>,
    api: ControlApi,
    rules: Rules,
    /// The services as the compose files of the stack define them.
    compose_specs: BTreeMap<Target, ServiceSpec>,
    /// All versions of each service: the tag of its image, and the behavior of its containers.
    versions: BTreeMap<Target, Vec<(u64, Kind)>>,
    /// The last number that was used for a version, a label or the value of the secret.
    counter: u64,
}

impl Operator {
    pub(super) fn start() -> Self {
        let (manager, api) = Manager::start(3);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        let ingress =
            NetworkSpec { name: "ingress".to_owned(), ingress: true, ..NetworkSpec::default() };
        runtime.block_on(api.create_network(ingress)).unwrap();
        let secret = SecretSpec { name: SECRET.to_owned(), ..SecretSpec::default() };
        runtime.block_on(api.create_secret(secret, Some(sealed(&api, 0)))).unwrap();
        Self {
            runtime,
            manager,
            api,
            rules: Rules::default(),
            compose_specs: [(Target::Web, web()), (Target::Database, database())].into(),
            versions: [Target::Web, Target::Database]
                .map(|target| (target, vec![(1, Kind::Good)]))
                .into(),
            counter: 1,
        }
    }

    pub(super) fn issue(&mut self, command: &Command) -> Verdict {
        let before = self.manager.publish();
        if let Command::Wait(millis) = command {
            let mut result = Ok(());
            self.manager.world().advance_with(Duration::from_millis(*millis), &mut |world| {
                report_volumes(world);
                if result.is_ok() {
                    result = self.rules.check_step(world);
                }
            });
            result?;
            // Reading histories is slow and their results are final, so only long waits do it.
            if *millis >= HISTORY_WAIT_MIN_MS {
                self.rules.check_histories(&self.api, &self.manager.publish())?;
            }
        } else {
            // Distinct timestamps keep the deployments of consecutive commands in order.
            self.manager.world().skip(Duration::from_millis(1));
            let is_accepted = self.execute(*command).is_ok();
            self.rules.check_command(*command, is_accepted, &before, &self.manager.world())?;
        }
        Ok(())
    }

    /// Repairs the nodes and deploys a good version, which must then run everywhere. The waits are
    /// generous limits. The web service keeps its mode, which an update cannot change.
    pub(super) fn heal(&mut self) -> Verdict {
        self.issue(&Command::NodesUp)?;
        self.issue(&Command::Wait(25_000))?;
        self.rules.check_secrets(&self.manager.world())?;
        let mode = self.compose_specs[&Target::Web].mode;
        self.compose_specs.insert(Target::Web, ServiceSpec { mode, ..web() });
        self.set_version_in_files(Target::Web, Kind::Good);
        let oldest_good_version = self.counter;
        self.set_version_in_files(Target::Database, Kind::Good);
        if self.manager.publish().service_by_name(RIVAL).is_some() {
            self.issue(&Command::ToggleRival)?;
        }
        self.issue(&Command::DeployAgain)?;
        self.issue(&Command::Wait(60_000))?;
        let history = self.api.stack_history(STACK).unwrap();
        Rules::check_end(&history, &self.manager.world(), oldest_good_version)
    }

    /// Executes the commands that update the spec of a service, and delegates all others.
    fn execute(&mut self, command: Command) -> Result<(), Error> {
        let web = Target::Web;
        match command {
            Command::Settings(order, parallelism, action) => self.configure(|spec| {
                spec.update_config = update_config(order, parallelism, action);
                spec.rollback_config = update_config(order, parallelism, FailureAction::Pause);
            }),
            Command::Steps(steps) => self.configure(|spec| set_label(spec, UPDATE_STEPS, steps)),
            Command::Global => self.configure(|spec| {
                spec.mode = ServiceMode::Global {};
                spec.labels.remove(UPDATE_STEPS);
            }),
            Command::Update(target, kind) => {
                let version = self.new_version(target, kind);
                self.update(target, |spec| set_version(spec, version))
            }
            Command::UpdateBack(target, distance) => {
                let earlier = self.versions[&target].iter().nth_back(distance);
                let version = *earlier.ok_or(ABSENT)?;
                self.update(target, |spec| set_version(spec, version))
            }
            Command::UpdateWithoutRoute(kind) => {
                let version = self.new_version(web, kind);
                self.update(web, |spec| {
                    edit_routes(spec, |routes| routes.truncate(1));
                    set_version(spec, version);
                })
            }
            Command::Force(target) => {
                self.update(target, |spec| Arc::make_mut(&mut spec.task).force_update += 1)
            }
            Command::Repeat(target) => self.update(target, |_| {}),
            Command::Scale(target, replicas) => {
                // Only one task may use the database's volume.
                let replicas = if target == web { replicas } else { replicas.min(1) };
                self.update(target, |spec| spec.mode = ServiceMode::Replicated { replicas })
            }
            Command::ChangeLabel => {
                self.counter += 1;
                self.update(web, |spec| set_label(spec, "note", &self.counter.to_string()))
            }
            Command::ToggleConstraint => self.update(web, |spec| {
                let constraints = &mut Arc::make_mut(&mut spec.task).placement.constraints;
                if constraints.pop().is_none() {
                    constraints.push("node.labels.zone==a".into());
                }
            }),
            Command::Autoscale(cpus) => {
                let id = self.service(web)?.id;
                let nano_cpus = cpus * 1_000_000_000;
                self.manager.world().set_load(id, nano_cpus);
                let label = if cpus == 0 { "" } else { "min=2,max=4,cpu=1,cooldown=10s" };
                self.update(web, |spec| set_label(spec, AUTOSCALE, label))
            }
            Command::ToggleRoute => self.update(web, |spec| edit_routes(spec, toggle_second_route)),
            Command::Rollback(target) => self.update_to(target, |_| UpdateTo::Previous),
            Command::RollbackTo(target, distance) => self.update_to(target, |service| {
                UpdateTo::Deployment(service.present_deployment().number.saturating_sub(distance))
            }),
            other => self.execute_on_cluster(other),
        }
    }

    /// Executes the commands that do not edit the spec of a single service.
    fn execute_on_cluster(&mut self, command: Command) -> Result<(), Error> {
        let web_name = self.compose_specs[&Target::Web].name.clone();
        let node_id = NodeId::from_number;
        let dry_run = false;
        let skips_all_steps = matches!(command, Command::PromoteAllSteps);
        match command {
            Command::Rebalance => self.call(self.api.rebalance(vec![web_name], dry_run)),
            Command::Promote | Command::PromoteAllSteps => {
                self.call(self.api.promote_service(&web_name, skips_all_steps))
            }
            Command::Remove(target) => {
                self.call(self.api.remove_service(&self.service(target)?.spec.name))
            }
            Command::ToggleRival => self.call(self.api.remove_service(RIVAL)).or_else(|_| {
                let mut rival = service(RIVAL, 0);
                set_label(&mut rival, ROUTE, &format!("{SECOND_HOST},tls=off"));
                self.call(self.api.create_service(rival))
            }),
            Command::RotateSecret => self.rotate_secret(),
            Command::Deploy(target, kind) => {
                self.set_version_in_files(target, kind);
                self.deploy()
            }
            Command::DeployAgain => self.deploy(),
            Command::RenameDatabase => {
                let name = &mut self.compose_specs.get_mut(&Target::Database).unwrap().name;
                *name = String::from(if name == "s_db" { "s_pg" } else { "s_db" });
                self.deploy()
            }
            Command::StackRollback => self.call(self.api.roll_back_stack(STACK, None, dry_run)),
            Command::StackPromote => self.call(self.api.promote_stack(STACK, skips_all_steps)),
            Command::MoveVolume(node) => self.call(self.api.move_volume(
                VOLUME,
                None,
                Some(&format!("n{node}")),
                manager::control_api::Stopping::IfSafe,
            )),
            Command::Drain(node) => {
                self.update_node(node_id(node), |spec| spec.availability = Availability::Drain)
            }
            Command::ToggleNodeLabel(node) => self.update_node(node_id(node), |spec| {
                if spec.labels.remove("zone").is_none() {
                    spec.labels.insert("zone".to_owned(), "a".to_owned());
                }
            }),
            Command::NodesUp => (1..=3).map(node_id).try_for_each(|node| {
                self.manager.world().set_node_state(node, NodeState::Ready);
                self.update_node(node, |spec| spec.availability = Availability::Active)
            }),
            event => {
                let mut world = self.manager.world();
                match event {
                    Command::NodeDown(node) => world.set_node_state(node_id(node), NodeState::Down),
                    Command::Reboot(node) => world.reboot(node_id(node)),
                    _ => world.change_leader(),
                }
                Ok(())
            }
        }
    }

    /// Waits for a request. The rules only need to know whether it was refused.
    fn call<T>(&self, request: impl Future<Output = Result<T, Error>>) -> Result<(), Error> {
        self.runtime.block_on(request).map(drop)
    }

    fn service(&self, target: Target) -> Result<Arc<Service>, Error> {
        let state = self.manager.publish();
        let mut services = state.services();
        let found = services.find(|service| super::rules::target_of(service) == Some(target));
        found.cloned().ok_or(ABSENT)
    }

    fn update_to(
        &self,
        target: Target,
        to: impl FnOnce(&Service) -> UpdateTo,
    ) -> Result<(), Error> {
        let service = self.service(target)?;
        self.call(self.api.update_service(UpdateService {
            to: to(&service),
            ..UpdateService::rollback(service.id, service.meta.version)
        }))
    }

    fn update(&self, target: Target, edit: impl FnOnce(&mut ServiceSpec)) -> Result<(), Error> {
        self.update_to(target, |service| {
            let mut spec = service.spec.clone();
            edit(&mut spec);
            UpdateTo::Spec(Box::new(spec))
        })
    }

    /// Changes the web service in the compose files and in the swarm. A global one has no steps.
    fn configure(&mut self, edit: impl Fn(&mut ServiceSpec)) -> Result<(), Error> {
        let mut spec = self.compose_specs[&Target::Web].clone();
        edit(&mut spec);
        if self.service(Target::Web).is_ok() {
            self.update(Target::Web, &edit)?;
        }
        if spec.mode.is_global() {
            spec.labels.remove(UPDATE_STEPS);
        }
        self.compose_specs.insert(Target::Web, spec);
        Ok(())
    }

    fn new_version(&mut self, target: Target, kind: Kind) -> (u64, Kind) {
        self.counter += 1;
        // These kinds only differ from a good version on a route, which the database lacks.
        let has_route = target == Target::Web;
        let kind = match kind {
            Kind::Hangs | Kind::NeverListens | Kind::OtherPort if !has_route => Kind::Slow,
            kind => kind,
        };
        self.versions.entry(target).or_default().push((self.counter, kind));
        (self.counter, kind)
    }

    fn set_version_in_files(&mut self, target: Target, kind: Kind) {
        let version = self.new_version(target, kind);
        set_version(self.compose_specs.get_mut(&target).unwrap(), version);
    }

    fn deploy(&self) -> Result<(), Error> {
        let database = self.compose_specs[&Target::Database].clone();
        let dependency =
            Dependency { service: database.name.clone(), restart: true, ..Dependency::default() };
        let web = ServiceSpec {
            depends_on: vec![dependency],
            ..self.compose_specs[&Target::Web].clone()
        };
        let services = vec![database, web];
        self.call(self.api.deploy_stack(DeployStack {
            spec: StackSpec { name: STACK.to_owned(), services, ..StackSpec::default() },
            prune: true,
            ..DeployStack::default()
        }))
    }

    fn rotate_secret(&mut self) -> Result<(), Error> {
        self.counter += 1;
        let secret = self.api.get_secret(SECRET)?;
        self.call(self.api.update_secret(UpdateContent {
            id: secret.id,
            version: secret.meta.version,
            spec: secret.spec.clone(),
            data: Some(sealed(&self.api, self.counter)),
            services: None,
        }))
    }

    fn update_node(&self, id: NodeId, edit: impl FnOnce(&mut NodeSpec)) -> Result<(), Error> {
        let state = self.manager.publish();
        let node = state.node(id).ok_or(ABSENT)?;
        let mut spec = node.spec.clone();
        edit(&mut spec);
        spec.labels.insert(types::service::labels::STOP_ANYWAY.to_owned(), String::new());
        self.call(self.api.update_node(id, node.meta.version, spec))
    }
}

/// A value of the secret, encrypted as clients send it.
fn sealed(api: &ControlApi, value: u64) -> Vec<u8> {
    let plain = seal::Plain::new(value.to_string().into_bytes());
    api.seal_key().seal(SECRET.as_bytes(), plain).unwrap()
}

fn update_config(order: UpdateOrder, parallelism: u64, action: FailureAction) -> UpdateConfig {
    UpdateConfig { parallelism, failure_action: action, order, ..UpdateConfig::default() }
}

fn set_label(spec: &mut ServiceSpec, key: &str, value: &str) {
    spec.labels.insert(key.to_owned(), value.to_owned());
}

fn edit_routes(spec: &mut ServiceSpec, edit: impl FnOnce(&mut Vec<Route>)) {
    let mut routes = spec.routes();
    // Sort the route for `SECOND_HOST` last, where the edits expect it.
    routes.sort_by_key(|route| route.host == SECOND_HOST);
    edit(&mut routes);
    let texts: Vec<String> = routes.iter().map(ToString::to_string).collect();
    set_label(spec, ROUTE, &texts.join(" "));
}

fn toggle_second_route(routes: &mut Vec<Route>) {
    if routes.len() > 1 {
        routes.truncate(1);
    } else {
        routes.push(Route { host: SECOND_HOST.to_owned(), ..routes[0].clone() });
    }
}

/// Sets the image, and the suffixes that `swarm_tests::scenario` defines for simulated containers.
fn set_version(spec: &mut ServiceSpec, (number, kind): (u64, Kind)) {
    let behavior = match kind {
        Kind::Good => "",
        Kind::Slow => "+start@2s+stop@2s",
        Kind::OtherPort => "+start@1s+port@81",
        Kind::Crashes => "+crash",
        Kind::CrashesLate => "+fail@3s",
        Kind::Hangs => "+hang",
        Kind::NeverListens => "+port@1",
    };
    let container = &mut Arc::make_mut(&mut spec.task).container;
    container.image = format!("app:{number}").into();
    // The simulated containers behave as this variable says. By default, they listen on port 80.
    container.env = vec![format!("DOES={behavior}")];
    if spec.has_routes() {
        let port = if kind == Kind::OtherPort { 81 } else { 80 };
        edit_routes(spec, |routes| routes.iter_mut().for_each(|route| route.port = port));
    }
}

fn service(name: &str, replicas: u64) -> ServiceSpec {
    let mut spec = ServiceSpec {
        name: name.to_owned(),
        mode: ServiceMode::Replicated { replicas },
        ..ServiceSpec::default()
    };
    Arc::make_mut(&mut spec.task).restart_policy.delay = Duration::from_secs(2);
    set_version(&mut spec, (1, Kind::Good));
    spec
}

fn web() -> ServiceSpec {
    let mut spec = service("s_web", 3);
    set_label(&mut spec, ROUTE, &format!("web.example,tls=off {SECOND_HOST},tls=off"));
    set_label(&mut spec, UPDATE_MAX_ERROR_RATE, "2%");
    set_label(&mut spec, UPDATE_LISTEN_TIMEOUT, "6s");
    // The control API finds the secret by its name, and resolves the ID and the version.
    Arc::make_mut(&mut spec.task).container.secrets = vec![SecretReference {
        secret_id: SecretId::MIN,
        secret_name: SECRET.to_owned(),
        version: 0,
        target: ReferenceTarget::Env("PASSWORD".into()),
    }];
    spec
}

fn database() -> ServiceSpec {
    let mut spec = service("s_db", 1);
    let container = &mut Arc::make_mut(&mut spec.task).container;
    container.env = vec!["DOES=+stop@2s".to_owned()]; // Only the first version stops slowly.
    container.mounts = vec![Mount {
        kind: MountKind::Volume,
        source: VOLUME.to_owned(),
        target: "/data".into(),
        ..Mount::default()
    }];
    spec
}
