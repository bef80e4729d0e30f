//! Events of cluster objects, with Docker's attributes. `Event::with` omits an empty value.

use serde::Serialize;
use store::{Change, Object, State};
use types::service::ServiceMode;
use types::{Certificate, Event, EventKind, Node, Service, Task, TaskState, Timestamp};

/// The event of a change. `None` if the change is only internal, such as a newly allocated address.
pub(crate) fn event_of(change: &Change, state: &State, now: Timestamp) -> Option<Event> {
    let id = change.object().id();
    let action = action_of(change);
    let new_event =
        |kind, name: &str| Event::of_cluster(now, kind, action, id.text()).with("name", name);
    // After a removal, `object` is the old object. `previous` is only set for an update.
    let previous = change.old.as_ref().filter(|_| change.new.is_some());
    match (previous, change.object()) {
        (Some(Object::Service(old)), Object::Service(service)) => {
            service_update_event(new_event(EventKind::Service, &service.spec.name), old, service)
        }
        (_, Object::Service(service)) => Some(new_event(EventKind::Service, &service.spec.name)),
        (Some(Object::Node(old)), Object::Node(node)) => {
            node_update_event(new_event(EventKind::Node, &node.hostname()), old, node)
        }
        (_, Object::Node(node)) => Some(new_event(EventKind::Node, &node.hostname())),
        (_, Object::Secret(secret)) => Some(new_event(EventKind::Secret, &secret.spec.name)),
        (_, Object::Config(config)) => Some(new_event(EventKind::Config, &config.spec.name)),
        (_, Object::Network(network)) => Some(new_event(EventKind::Network, &network.spec.name)),
        (Some(Object::Task(old)), Object::Task(task)) => {
            task_update_event(new_event(EventKind::Task, &task.name()), old, task, state)
        }
        (old, Object::Certificate(_)) => {
            // The removal of a certificate has no event.
            let new = change.new.as_ref()?.as_certificate()?;
            certificate_event(old.and_then(Object::as_certificate), new, state, now)
        }
        (_, Object::Task(_) | Object::Cluster(_) | Object::Stack(_)) => None,
    }
}

/// The name of the change.
pub(crate) fn action_of(change: &Change) -> &'static str {
    match (&change.old, &change.new) {
        (None, _) => "create",
        (Some(_), Some(_)) => "update",
        (Some(_), None) => "remove",
    }
}

fn service_update_event(event: Event, old: &Service, new: &Service) -> Option<Event> {
    let update_state = |service: &Service| {
        let status = service.update_status.as_ref();
        status.map(|status| docker_name(&status.state)).unwrap_or_default()
    };
    let replicas = |service: &Service| match service.spec.mode {
        ServiceMode::Replicated { replicas } => replicas.to_string(),
        _ => String::new(),
    };
    let image = |service: &Service| service.spec.task.container.image.to_string();
    let changes = [
        ("updatestate", update_state(old), update_state(new)),
        ("replicas", replicas(old), replicas(new)),
        ("image", image(old), image(new)),
    ];
    let progress = progress_attributes(new);
    let is_visible = old.spec != new.spec
        || update_state(old) != update_state(new)
        || progress_attributes(old) != progress;
    let event = progress.into_iter().fold(event, |event, (name, value)| event.with(name, value));
    is_visible.then(|| with_changes(event, changes))
}

/// The state of a service's trial, autoscaling and rebalancing, as attributes of an event.
fn progress_attributes(service: &Service) -> Vec<(&'static str, String)> {
    let mut attributes = vec![];
    if let Some(trial) = service.trial {
        attributes.push(("trial.state", docker_name(&trial.state)));
        if let Some((step, _step_count)) = service.trial_step() {
            attributes.push(("trial.step", step.to_string()));
            attributes.push(("trial.share", trial.share.to_string()));
        }
    }
    if let Some(scaling) = &service.scaling {
        attributes.push(("autoscale.reason", scaling.reason.clone()));
        attributes.push(("autoscale.problem", scaling.problem.clone()));
    }
    let slots = service.rebalancing.moves.iter().map(|slot_move| slot_move.slot.to_string());
    attributes.push(("rebalance.slots", slots.collect::<Vec<_>>().join(",")));
    attributes.push(("rebalance.error", service.rebalancing.error.clone()));
    attributes
}

/// The event for a new certificate or a failed order. Clients know no event kind for certificates,
/// so it is reported for the first service with a route on the host, and not at all without one.
fn certificate_event(
    old: Option<&Certificate>,
    new: &Certificate,
    state: &State,
    now: Timestamp,
) -> Option<Event> {
    let expiry = |certificate: &Certificate| {
        certificate.issued.as_ref().map(|issued| issued.not_after.to_string())
    };
    let reported_state = |certificate: &Certificate| {
        (expiry(certificate), certificate.failures.count, certificate.failures.error.clone())
    };
    let (_, service) = state.routes_of_host(&new.host).next()?;
    // `swarmctl route retry` clears the error of a failed order and keeps the number of failures.
    // That gets no event, because one without an error would look like a new certificate.
    let is_retry = new.failures.count > 0 && new.failures.error.is_empty();
    let is_changed = old.map(reported_state).unwrap_or_default() != reported_state(new);
    (is_changed && !is_retry).then(|| {
        Event::of_cluster(now, EventKind::Service, "certificate", service.id)
            .with("name", &service.spec.name)
            .with("host", &new.host)
            .with("expires", expiry(new).unwrap_or_default())
            .with("error", &new.failures.error)
    })
}

fn node_update_event(event: Event, old: &Node, new: &Node) -> Option<Event> {
    let changes = [
        ("availability", old.spec.availability.to_string(), new.spec.availability.to_string()),
        ("role", old.role.to_string(), new.role.to_string()),
        ("state", old.status.state.to_string(), new.status.state.to_string()),
    ];
    let is_visible =
        old.spec != new.spec || changes.iter().any(|(_, before, after)| before != after);
    is_visible.then(|| with_changes(event, changes))
}

/// The event for the assignment, start or end of a task. Docker has no task events; it only reports
/// those of the container.
fn task_update_event(event: Event, old: &Task, new: &Task, state: &State) -> Option<Event> {
    let old_state = old.status.state;
    let new_state = new.status.state;
    let is_visible = old_state != new_state
        && (new_state.is_terminal()
            || matches!(new_state, TaskState::Assigned | TaskState::Running));
    if !is_visible {
        return None;
    }
    let container = new.status.container_status.as_ref();
    let exit_code = container.and_then(|container| container.exit_code);
    let node = new.node_id.and_then(|id| state.node(id));
    let trial = state.service(new.service_id).and_then(|service| service.trial);
    let described = with_changes(event, [("state", old_state.to_string(), new_state.to_string())])
        .with("service", &new.service_name)
        .with("node.name", node.map(|node| node.hostname()).unwrap_or_default())
        .with("trial.side", trial.map_or("", |trial| trial.side(new.spec_version).as_str()))
        .with("error", &new.status.err)
        .with("exitCode", exit_code.map(|code| code.to_string()).unwrap_or_default());
    Some(Event { node: new.node_id, ..described })
}

/// Adds each `(NAME, old value, new value)` whose values differ, as `NAME.old` and `NAME.new`.
fn with_changes<const N: usize>(event: Event, changes: [(&str, String, String); N]) -> Event {
    let changes = changes.into_iter().filter(|(_, old, new)| old != new);
    changes.fold(event, |event, (name, old, new)| {
        event.with(&format!("{name}.old"), old).with(&format!("{name}.new"), new)
    })
}

/// The name of an enum's variant in Docker's API; empty for a value that is not serialized as text.
fn docker_name(variant: &impl Serialize) -> String {
    let json = serde_json::to_value(variant).unwrap_or_default();
    json.as_str().unwrap_or_default().to_owned()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use types::update::{UpdateState, UpdateStatus};
    use types::{ServiceId, ServiceSpec};

    use super::*;

    /// The text of the event for an update, if it has one.
    fn event_text(old: impl Into<Object>, new: impl Into<Object>) -> Option<String> {
        let change = Change { old: Some(old.into()), new: Some(new.into()) };
        event_of(&change, &State::default(), Timestamp(1)).map(|event| event.to_string())
    }

    #[test]
    fn service_updates_show_what_changed() {
        let spec = |replicas, image: &str| {
            let mut spec = ServiceSpec {
                name: "web".to_owned(),
                mode: ServiceMode::Replicated { replicas },
                ..ServiceSpec::default()
            };
            Arc::make_mut(&mut spec.task).container.image = image.into();
            spec
        };
        let service = |spec| Service::new(ServiceId::from_number(1), spec);
        let old = service(spec(1, "nginx:1"));
        let mut touched = old.clone();
        touched.meta.updated_at = Timestamp(2);
        assert_eq!(event_text(old.clone(), touched), None, "internal changes are hidden");
        let mut new = service(spec(3, "nginx:2"));
        new.update_status =
            Some(UpdateStatus { state: UpdateState::RollbackStarted, ..UpdateStatus::default() });
        let id = old.id;
        assert_eq!(
            event_text(old, new).unwrap(),
            format!(
                "service \"update\" {id} image.new=\"nginx:2\" image.old=\"nginx:1\" name=\"web\" \
                 replicas.new=\"3\" replicas.old=\"1\" updatestate.new=\"rollback_started\""
            )
        );
    }

    #[test]
    fn tasks_are_reported_at_their_start_and_end() {
        let task = |state, err: &str| {
            let mut task = types::testing::task(7);
            task.status.state = state;
            task.status.err = err.to_owned();
            task
        };
        let transition = |old, new, error| event_text(task(old, ""), task(new, error));
        assert_eq!(transition(TaskState::Pending, TaskState::Preparing, ""), None);
        assert_eq!(transition(TaskState::Running, TaskState::Running, ""), None);
        let failed = transition(TaskState::Running, TaskState::Failed, "exit (1)").unwrap();
        assert!(failed.contains("error=\"exit (1)\""), "{failed}");
        assert!(failed.contains("state.new=\"failed\" state.old=\"running\""), "{failed}");
    }
}
