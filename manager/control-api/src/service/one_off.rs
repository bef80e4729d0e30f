//! Copies a service into a [one-off job](types::one_off).

use std::sync::Arc;

use store::{Action, Object, State};
use types::container_spec::{Healthcheck, Mount, MountKind};
use types::one_off::{RUN_LABEL, RUN_STACK_LABEL, owning_stack};
use types::service::ServiceMode;
use types::stack::STACK_LABEL;
use types::stack::volumes::{Derived, FILES_LABEL_PREFIX};
use types::task::{RestartCondition, RestartPolicy};
use types::{ContainerSpec, Labels, Service, ServiceId, ServiceSpec, Task, TaskId, TaskSpec};

use super::ServiceChanged;
use crate::image::store_login;
use crate::{ControlApi, Error, Invalid, key};

/// With `-run-` between them, these parts fill the 63 bytes of a name.
const NAME_START_BYTES_MAX: usize = 50;
const RANDOM_CHARS: usize = 8;

/// A command for a copy of a service.
#[derive(Clone, Debug, Default)]
pub struct RunCommand {
    /// Name, ID or unique ID prefix.
    pub service: String,
    pub args: Vec<String>,
    /// Whether `args` start with the program, instead of being passed to the entrypoint.
    pub skips_entrypoint: bool,
    /// Additional variables, as `NAME=VALUE`.
    pub env: Vec<String>,
    pub user: Option<String>,
    pub has_input: bool,
    pub has_terminal: bool,
    /// Whether the job mounts the data of the service.
    pub has_volumes: bool,
}

impl ControlApi {
    /// Creates a job that runs a command once, as soon as a client has attached to its task.
    pub async fn run_command(&self, command: RunCommand) -> Result<ServiceChanged, Error> {
        self.check_exec_grant()?;
        if command.args.is_empty() {
            return Err(Invalid::new("Args", "a command is required").into());
        }
        let state = self.state();
        let service = key::service(&state, &command.service)?;
        let random = ServiceId::generate(&mut self.system.random());
        let suffix: String = random.as_str().chars().rev().take(RANDOM_CHARS).collect();
        let (mut spec, warning) = job_spec(&state, service, &command, &suffix);
        self.limit_one_off(&mut spec);
        let mut job = self.new_service(&self.store.state(), spec.clone())?;
        self.check_one_off(&job)?;
        self.accept_command(&job)?;
        let image = spec.task.container.image.reference();
        if let Some(sealed) = image.and_then(|image| service.logins.get(image)) {
            // The encryption binds a login to the ID of its service.
            let store_key = self.store_key().await?;
            let context = Service::registry_context(service.id);
            let json = store_key.open(&context, sealed.bytes()).map_err(Error::Seal)?;
            store_login(&store_key, &mut job, &spec, json)?;
        }
        let id = job.id;
        self.propose(vec![Action::Create(Object::from(job))]).await?;
        Ok(ServiceChanged::new(self.stored_service(id)?, Vec::from_iter(warning), vec![]))
    }
}

/// The spec of the job, and a warning about the mounts that it lacks.
fn job_spec(
    state: &State,
    service: &Service,
    command: &RunCommand,
    suffix: &str,
) -> (ServiceSpec, Option<String>) {
    let original = service.stable_spec();
    let name = &original.name;
    let mut task = TaskSpec::clone(&original.task);
    task.restart_policy =
        RestartPolicy { condition: RestartCondition::None, ..RestartPolicy::default() };
    for network in &mut task.networks {
        network.aliases.clear();
        network.addresses.clear();
    }
    if let Some(options) = &mut task.compose {
        options.is_sidecar = false;
    }
    set_program(&mut task.container, command);
    task.container.labels.insert(RUN_LABEL.to_owned(), name.clone());
    let mut omitted = vec![];
    if command.has_volumes {
        follow_first_task(state, service, &mut task);
    } else {
        let data = task.container.mounts.extract_if(.., |mount| is_data(&original.task, mount));
        omitted.extend(data.map(|mount| mount.target.to_string()));
    }
    // Proxies and backups obey the labels of a service, so only placeholders get to see any.
    let mut labels =
        if task.uses_service_labels() { original.labels.clone() } else { Labels::new() };
    labels.retain(|key, _| !key.starts_with("swarm.") && key != STACK_LABEL);
    let stack = owning_stack(&original.labels).cloned();
    labels.extend(stack.map(|stack| (RUN_STACK_LABEL.to_owned(), stack)));
    let spec = ServiceSpec {
        name: format!("{}-run-{suffix}", &name[..name.floor_char_boundary(NAME_START_BYTES_MAX)]),
        labels,
        task: Arc::new(task),
        mode: ServiceMode::ReplicatedJob { max_concurrent: 1, total_completions: 1 },
        ..ServiceSpec::default()
    };
    let warning = (!omitted.is_empty()).then(|| {
        format!("the command runs without the data in {}: --volumes mounts it", omitted.join(", "))
    });
    (spec, warning)
}

fn set_program(container: &mut ContainerSpec, command: &RunCommand) {
    container.args.clone_from(&command.args);
    if command.skips_entrypoint {
        container.command = std::mem::take(&mut container.args);
    }
    for variable in &command.env {
        container.env.retain(|old| old.split('=').next() != variable.split('=').next());
        container.env.push(variable.clone());
    }
    if let Some(user) = &command.user {
        container.user.clone_from(user);
    }
    container.open_stdin = command.has_input;
    container.tty = command.has_terminal;
    container.healthcheck =
        Some(Healthcheck { test: vec!["NONE".to_owned()], ..Healthcheck::default() });
    // A hostname resolves like an alias, and a proxy such as Traefik finds containers by labels.
    // Without a version of the project's files, the job sees them as they are.
    container.hostname.clear();
    container.labels.retain(|key, _| {
        key == STACK_LABEL || (key.starts_with("swarm.") && !key.starts_with(FILES_LABEL_PREFIX))
    });
}

/// Whether a mount can have data, as opposed to the settings without which few programs start.
fn is_data(spec: &TaskSpec, mount: &Mount) -> bool {
    match mount.kind {
        MountKind::Volume if spec.is_project_path(mount) => {
            !mount.read_only && matches!(Derived::of(&mount.source), Some((_, Derived::Directory)))
        }
        MountKind::Volume => !mount.source.is_empty(),
        MountKind::Bind => !mount.read_only,
        MountKind::Tmpfs | MountKind::Image => false,
    }
}

/// Gives the job the data of the service's first replica.
fn follow_first_task(state: &State, service: &Service, spec: &mut TaskSpec) {
    let tasks = state.tasks_of_service(service.id).filter(|task| task.node_id.is_some());
    let first = tasks.min_by_key(|task| {
        (!task.is_runnable(), task.slot, std::cmp::Reverse(task.meta.creation()))
    });
    let mut model = Task::new(TaskId::MIN, service, first.map_or(1, |task| task.slot));
    model.service_labels.clone_from(&service.spec.labels);
    let mounts = &mut spec.container.mounts;
    for mount in mounts.iter_mut() {
        if let Some(name) = volumes::fixed_name(mount, &model) {
            mount.source = name;
        }
    }
    // The scheduler finds the only copy of a volume by itself.
    let needs_node = !volumes::runs_on_one_node(&service.spec)
        || mounts.iter().any(|mount| mount.kind == MountKind::Bind && !mount.read_only);
    if let Some(node) = first.and_then(|task| task.node_id).filter(|_| needs_node) {
        spec.placement.constraints.push(format!("node.id=={node}").as_str().into());
    }
}
