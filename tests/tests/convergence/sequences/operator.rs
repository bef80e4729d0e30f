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
use types::service::labels::{AUTOSCALE, ROUTE, UPDATE_MAX_ERROR_RATE, UPDATE_STEPS};
use types::update::{FailureAction, UpdateConfig, UpdateOrder};
use types::{NetworkSpec, NodeId, NodeSpec, SecretId, SecretSpec, Service, ServiceSpec, StackSpec};

use super::Violation;
use super::cluster::{Manager, report_volumes};
use super::command::{Command, Kind, Target};
use super::rules::{Rules, SECOND_HOST, STACK};

const SECRET: &str = "pw";
/// Shortest wait in milliseconds after which the deployment histories are checked.
const HISTORY_WAIT_MIN: u64 = 8000;
const VOLUME: &str = "data";

pub(super) struct Operator {
    runtime: Runtime,
    manager: Arc<Manager>,
    api: ControlApi,
    rules: Rules,
    /// The services as the compose files of the stack define them.
    files: BTreeMap<Target, ServiceSpec>,
    /// All versions of each service: the tag of its image, and the behavior of its containers.
    versions: BTreeMap<Target, Vec<(u64, Kind)>>,
    /// The last number that was used for a version, a label or the value of the secret.
    counter: u64,
}

impl Default for Operator {
    fn default() -> Self {
        let (manager, api) = Manager::start();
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
            files: [(Target::Web, web()), (Target::Database, database())].into(),
            versions: [Target::Web, Target::Database]
                .map(|target| (target, vec![(1, Kind::Good)]))
                .into(),
            counter: 1,
        }
    }
}

impl Operator {
    pub(super) fn issue(&mut self, command: &Command) -> Result<(), Violation> {
        let before = self.manager.publish();
        if let Command::Wait(millis) = command {
            let mut result = Ok(());
            self.manager.world().advance_with(Duration::from_millis(*millis), &mut |world| {
                report_volumes(world);
                if result.is_ok() {
                    result = self.rules.watch(world);
                }
            });
            result?;
            // Reading histories is slow and their results are final, so only long waits do it.
            if *millis >= HISTORY_WAIT_MIN {
                self.rules.check_histories(&self.api, &self.manager.publish())?;
            }
        } else {
            // Distinct timestamps keep the deployments of consecutive commands in order.
            self.manager.world().skip(Duration::from_millis(1));
            let is_accepted = self.execute(*command).is_ok();
            self.rules.note(*command, is_accepted, &before, &self.manager.world())?;
        }
        Ok(())
    }

    /// Repairs the nodes and deploys a good version, which must then run everywhere.
    pub(super) fn heal(&mut self) -> Result<(), Violation> {
        self.issue(&Command::NodesUp)?;
        self.issue(&Command::Wait(25_000))?;
        self.rules.check_secrets(&self.manager.world())?;
        self.files
            .insert(Target::Web, ServiceSpec { mode: self.files[&Target::Web].mode, ..web() });
        self.set_version_in_files(Target::Web, Kind::Good);
        self.set_version_in_files(Target::Database, Kind::Good);
        if self.manager.publish().service_by_name("rival").is_some() {
            self.issue(&Command::Rival)?;
        }
        self.issue(&Command::DeployAgain)?;
        self.issue(&Command::Wait(60_000))?;
        let history = self.api.stack_history(STACK).unwrap();
        // The last two numbers are the good versions that were set above.
        Rules::check_end(&history, &self.manager.world(), self.counter - 1)
    }

    /// Executes the commands that update the spec of a service, and delegates all others.
    fn execute(&mut self, command: Command) -> Result<(), Error> {
        let web = Target::Web;
        match command {
            Command::Settings(order, parallelism, action) => self.configure(|spec| {
                spec.update_config = config(order, parallelism, action);
                spec.rollback_config = config(order, parallelism, FailureAction::Pause);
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
                let version = *earlier.ok_or(Error::NotReady)?;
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
                let replicas = if target == web { replicas } else { replicas.min(1) };
                self.update(target, |spec| spec.mode = ServiceMode::Replicated { replicas })
            }
            Command::Label => {
                self.counter += 1;
                self.update(web, |spec| set_label(spec, "note", &self.counter.to_string()))
            }
            Command::Constraint => self.update(web, |spec| {
                let constraints = &mut Arc::make_mut(&mut spec.task).placement.constraints;
                if constraints.pop().is_none() {
                    constraints.push("node.labels.zone==a".into());
                }
            }),
            Command::Autoscale(cpus) => {
                let id = self.service(web)?.id;
                self.manager.world().set_load(id, cpus * 1_000_000_000);
                let settings = if cpus == 0 { "" } else { "min=2,max=4,cpu=1,cooldown=10s" };
                self.update(web, |spec| set_label(spec, AUTOSCALE, settings))
            }
            Command::Route => self.update(web, |spec| edit_routes(spec, toggle_second_route)),
            Command::Rollback(target) => self.update_to(target, |_| UpdateTo::Previous),
            Command::RollbackTo(target, distance) => self.update_to(target, |service| {
                UpdateTo::Deployment(service.present_deployment().number.saturating_sub(distance))
            }),
            other => self.execute_other(other),
        }
    }

    fn execute_other(&mut self, command: Command) -> Result<(), Error> {
        let web = self.files[&Target::Web].name.clone();
        let node_id = NodeId::from_number;
        let dry_run = false;
        let skips_all = matches!(command, Command::PromoteAll);
        match command {
            Command::Rebalance => self.call(self.api.rebalance(vec![web], dry_run)),
            Command::Promote | Command::PromoteAll => {
                self.call(self.api.promote_service(&web, skips_all))
            }
            Command::Remove(target) => {
                self.call(self.api.remove_service(&self.service(target)?.spec.name))
            }
            Command::Rival => self.call(self.api.remove_service("rival")).or_else(|_| {
                let mut rival = service("rival", 0);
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
                let name = &mut self.files.get_mut(&Target::Database).unwrap().name;
                *name = if name == "s_db" { "s_pg" } else { "s_db" }.to_owned();
                self.deploy()
            }
            Command::StackRollback => self.call(self.api.roll_back_stack(STACK, None, dry_run)),
            Command::StackPromote => self.call(self.api.promote_stack(STACK, skips_all)),
            Command::MoveVolume(node) => {
                self.call(self.api.move_volume(VOLUME, None, Some(&format!("n{node}"))))
            }
            Command::Drain(node) => {
                self.update_node(node_id(node), |spec| spec.availability = Availability::Drain)
            }
            Command::NodeLabel(node) => self.update_node(node_id(node), |spec| {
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

    /// The stored service. Here `Error::NotReady` stands for anything that does not exist.
    fn service(&self, target: Target) -> Result<Arc<Service>, Error> {
        let state = self.manager.publish();
        let mut services = state.services();
        let found = services.find(|service| super::rules::target_of(service) == Some(target));
        found.cloned().ok_or(Error::NotReady)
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

    /// Changes the routed service in the files, and in the swarm.
    fn configure(&mut self, edit: impl Fn(&mut ServiceSpec)) -> Result<(), Error> {
        let mut spec = self.files[&Target::Web].clone();
        edit(&mut spec);
        if self.service(Target::Web).is_ok() {
            self.update(Target::Web, &edit)?;
        }
        if spec.mode.is_global() {
            spec.labels.remove(UPDATE_STEPS);
        }
        self.files.insert(Target::Web, spec);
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
        set_version(self.files.get_mut(&target).unwrap(), version);
    }

    fn deploy(&self) -> Result<(), Error> {
        let mut services: Vec<ServiceSpec> = self.files.values().rev().cloned().collect();
        // In reverse order the database is first, and the web service depends on it.
        services[1].depends_on = vec![Dependency {
            service: services[0].name.clone(),
            restart: true,
            ..Dependency::default()
        }];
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
        let node = state.node(id).ok_or(Error::NotReady)?;
        let mut spec = node.spec.clone();
        edit(&mut spec);
        self.call(self.api.update_node(id, node.meta.version, spec))
    }
}

/// A value of the secret, encrypted as clients send it.
fn sealed(api: &ControlApi, value: u64) -> Vec<u8> {
    let plain = seal::Plain::new(value.to_string().into_bytes());
    api.seal_key().seal(SECRET.as_bytes(), plain).unwrap()
}

fn config(order: UpdateOrder, parallelism: u64, failure_action: FailureAction) -> UpdateConfig {
    UpdateConfig { parallelism, failure_action, order, ..UpdateConfig::default() }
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
    set_label(&mut spec, "swarm.update-listen-timeout", "6s");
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
    container.env = vec!["DOES=+stop@2s".to_owned()];
    container.mounts = vec![Mount {
        kind: MountKind::Volume,
        source: VOLUME.to_owned(),
        target: "/data".into(),
        ..Mount::default()
    }];
    spec
}
