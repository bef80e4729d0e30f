//! The rules of a stack: who may select and change them, and what a conversion must not replace.
//!
//! Each task spec has its rules, and a stack has those of its services. So a rollback across a
//! conversion also returns to the earlier rules. After `stack rm`, the stack's record keeps them.

use std::collections::BTreeSet;

use store::{Kind, State};
use types::container_spec::{Mount, MountKind};
use types::network::{Protocol, PublishedPort};
use types::stack::volumes::Derived;
use types::stack::{FileNotes, Rules, STACK_LABEL};
use types::{Service, ServiceSpec, Task, TaskSpec};
use volumes::{Volumes, fixed_name, hostname};

use super::draft::Draft;
use super::inputs::{Inputs, problem_of};
use super::sources::MOUNTS_FIELD;
use crate::{ControlApi, Error, Invalid, ObjectProblem};

/// The facts about a stack that a client needs before it reads the files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StackRules {
    /// `None` if the stack has neither services nor data.
    pub rules: Option<Rules>,
    pub directory_volumes: BTreeSet<String>,
    pub notes: FileNotes,
}

impl ControlApi {
    pub fn stack_rules(&self, name: &str) -> Result<StackRules, Error> {
        self.check_own_stack(name)?;
        let state = self.store.state();
        let volumes = Volumes::new(&state);
        Ok(StackRules {
            rules: volumes.rules_of(name),
            directory_volumes: volumes.directory_volumes(name),
            notes: state.stack_by_name(name).map(|stack| stack.notes.clone()).unwrap_or_default(),
        })
    }
}

/// Fails if the stack cannot get the rules of the request.
pub(super) fn check_request(draft: &Draft<'_>, inputs: &Inputs) -> Result<(), Error> {
    let stack = &draft.stack;
    let mut of_services = inputs.services.iter().map(|service| service.spec.task.rules());
    let Some(requested) = of_services.next() else { return Ok(()) };
    if of_services.any(|other| other != requested) {
        return Err(Invalid::new("Services", "all of them must have the same rules").into());
    }
    if requested == Rules::Compose && stack.contains('.') {
        return Err(Invalid::new("Name", format!("{stack:?} must not contain a dot")).into());
    }
    let stored = Volumes::new(&draft.before).rules_of(stack);
    let Some(stored) = stored.filter(|stored| *stored != requested) else { return Ok(()) };
    if !inputs.changes_rules {
        return Err(Error::Precondition(format!(
            "stack {stack} has the rules {stored}, but its files were read with the rules \
             {requested}: deploy it with a current swarmctl, or convert it with `swarmctl deploy \
             --rules {requested}`"
        )));
    }
    let unlisted = draft.before.services_of_stack(stack).find(|service| {
        !inputs.positions.contains_key(&(Kind::Service, service.spec.name.to_lowercase()))
    });
    match unlisted.filter(|_| !inputs.prune) {
        None => Ok(()),
        Some(service) => Err(Error::Precondition(format!(
            "the files lack service {}, which would keep the rules {stored}: add it, or remove it \
             with --prune",
            service.spec.name
        ))),
    }
}

/// Adds a problem for each mount whose data a change of the rules would replace.
pub(super) fn check_conversions(draft: &mut Draft<'_>) {
    let volumes = Volumes::new(&draft.before);
    for new in draft.state.services_of_stack(&draft.stack) {
        let Some(old) = draft.before.service(new.id) else { continue };
        let spec = match (old.spec.task.rules(), new.spec.task.rules()) {
            (Rules::Docker, Rules::Compose) => &new.spec.task,
            (Rules::Compose, Rules::Docker) => &old.spec.task,
            _ => continue,
        };
        for mount in store::volume_mounts(spec).filter(|mount| Derived::of(&mount.source).is_some())
        {
            let problem = match new.spec.task.rules() {
                Rules::Compose => replaced_data(&draft.before, &volumes, old, mount),
                Rules::Docker => left_volume(&volumes, &new.spec.task, mount),
            };
            draft.problems.extend(problem.map(|problem| ObjectProblem {
                value: mount.target.to_string(),
                ..problem_of(Kind::Service, &new.spec.name, MOUNTS_FIELD, &problem)
            }));
        }
    }
}

/// The problem if a new, empty volume takes the place of a bind mount or of an unnamed volume.
fn replaced_data(
    state: &State,
    volumes: &Volumes<'_>,
    old: &Service,
    mount: &Mount,
) -> Option<String> {
    let tasks = || state.tasks_of_service(old.id).map(|task| &**task);
    let has_run = |task: &&Task| task.status.container_status.is_some();
    let is_new = |name: &String| volumes.copies(name).is_empty();
    let (data, volume, task) = match old.spec.task.container.mount_at(&mount.target) {
        Some(bind) if bind.kind == MountKind::Bind => {
            let last = tasks().filter(has_run).max_by_key(|task| task.meta.creation());
            // If no task has got a container, the nodes probably lack the path.
            if last.is_none() && tasks().next().is_some() {
                return None;
            }
            let volume = Some(mount.source.clone()).filter(is_new)?;
            (format!("bind mount {}", bind.source), volume, last)
        }
        Some(other) if other.kind != MountKind::Volume || !other.source.is_empty() => return None,
        // Without a mount, only a `VOLUME` of the image has held data.
        None if Derived::of(&mount.source)?.1 != Derived::Unnamed => return None,
        Some(_) | None => {
            let mut running = tasks().filter(has_run).filter(|task| task.holds_resources());
            let (volume, task) =
                running.find_map(|task| Some((fixed_name(mount, task).filter(is_new)?, task)))?;
            (format!("the unnamed volume at {}", mount.target), volume, Some(task))
        }
    };
    let node =
        task.and_then(|task| task.node_id).map_or("NODE".to_owned(), |id| hostname(state, id));
    let place = match mount.volume.subpath.as_str() {
        "" => String::new(),
        subpath => format!(" as {subpath}"),
    };
    Some(format!(
        "the rules compose would replace {data} with a new volume: put its data into a tar \
         archive{place} and run `swarmctl volume import --node {node} {volume} FILE`, or start \
         without it after `swarmctl volume create --node {node} {volume}`"
    ))
}

/// The problem if Docker's rules would leave behind the volume that a service has by Compose's.
fn left_volume(volumes: &Volumes<'_>, new: &TaskSpec, mount: &Mount) -> Option<String> {
    let has_named_volume = new
        .container
        .mount_at(&mount.target)
        .is_some_and(|other| other.kind == MountKind::Volume && !other.source.is_empty());
    (!has_named_volume && volumes.may_have_data(&mount.source, None)).then(|| {
        format!(
            "with the rules docker, {} would lack the data of volume {}: mount a named volume \
             there, and fill it with `swarmctl volume export` and `swarmctl volume import`",
            mount.target,
            // The volume of the first replica stands for all.
            mount.source.replace("{{.Task.Slot}}", "1")
        )
    })
}

/// The lines of an override file that replace a port which is taken, if it is one for the web.
pub(super) fn route_advice(spec: &ServiceSpec, taken: &PublishedPort) -> Option<String> {
    let is_web = |port: &&PublishedPort| matches!(port.published_port, 80 | 443);
    if !spec.task.rules().suggests_routes() || !is_web(&taken) || taken.protocol != Protocol::Tcp {
        return None;
    }
    let key = spec.name.strip_prefix(spec.labels.get(STACK_LABEL)?)?.strip_prefix('_')?;
    let (web, others): (Vec<_>, Vec<_>) = spec.endpoint.ports.iter().partition(is_web);
    // The proxy speaks HTTP to the task, so the target of port 80 is the better one.
    let target = web.iter().min_by_key(|port| port.published_port)?.target_port;
    let kept: Vec<_> = others.into_iter().map(short_syntax).collect();
    let tag = if kept.is_empty() { "!reset" } else { "!override" };
    let mut lines = vec![
        "To share the port, let all its services use routes. Add to compose.override.yaml:".into(),
        "services:".to_owned(),
        format!("  {key}:"),
        format!("    ports: {tag} [{}]", kept.join(", ")),
    ];
    if !spec.has_routes() {
        lines.extend(["    deploy:", "      labels:"].map(str::to_owned));
        lines.push(format!("        swarm.route: app.example.com,port={target}"));
    }
    Some(lines.join("\n"))
}

/// A port as a quoted text of a Compose file.
fn short_syntax(port: &PublishedPort) -> String {
    let published = match port.host_ip {
        Some(address) => std::net::SocketAddr::new(address, port.published_port).to_string(),
        None => port.published_port.to_string(),
    };
    format!("\"{published}:{}/{}\"", port.target_port, port.protocol)
}
