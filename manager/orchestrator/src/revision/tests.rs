//! Changes that make a task outdated. `Fixture::replicated(1, 1)` has one replica, on the node
//! "n1". The closure of `is_outdated` returns the node of the task.

use std::time::Duration;

use types::network::NetworkAttachmentSpec;
use types::task::RestartCondition;
use types::{NodeId, Task};

use super::*;
use crate::fixture::{Fixture, SERVICE, slot};

type Edit = fn(&mut Service, &mut TaskSpec);

fn service_task_and_node(fixture: &Fixture) -> (&Service, &Task, &Node) {
    let state = &fixture.state;
    let service = state.service(SERVICE).unwrap();
    let task = state.task(Fixture::task_id(1)).unwrap();
    (service, task, state.node(NodeId::from_number(1)).unwrap())
}

#[test]
fn only_relevant_changes_make_tasks_outdated() {
    // The last column says whether the task is outdated after the edit.
    let table: [(&str, Edit, bool); 13] = [
        ("nothing", |_, _| {}, false),
        ("labels", |service, _| drop(service.spec.labels.insert("a".into(), "b".into())), false),
        ("update settings", |service, _| service.spec.update_config.parallelism = 9, false),
        ("image", |_, task| task.container.image = "new".into(), true),
        ("environment", |_, task| task.container.env.push("A=B".into()), true),
        ("reservations", |_, task| task.resources.reservations.nano_cpus = 1, true),
        ("restart policy", |_, task| task.restart_policy.delay = Duration::ZERO, true),
        ("condition", |_, task| task.restart_policy.condition = RestartCondition::None, true),
        (
            "networks",
            |_, task| {
                task.networks.push(NetworkAttachmentSpec {
                    target: "bridge".into(),
                    ..NetworkAttachmentSpec::default()
                });
            },
            true,
        ),
        ("force", |_, task| task.force_update += 1, true),
        // A task stays if its node meets the new constraints. No node meets an invalid one.
        (
            "matching constraint",
            |_, task| task.placement.constraints.push("node.hostname==n1".into()),
            false,
        ),
        (
            "constraint that does not match",
            |_, task| task.placement.constraints.push("node.hostname==n2".into()),
            true,
        ),
        (
            "invalid constraint",
            |_, task| task.placement.constraints.push("node.hostname~=n1".into()),
            true,
        ),
    ];
    for (case, edit, expected) in table {
        let fixture = Fixture::replicated(1, 1).task(slot(1)).service(|service| {
            let mut task = TaskSpec::clone(&service.spec.task);
            edit(service, &mut task);
            service.spec.task = task.into();
        });
        let (service, task, node) = service_task_and_node(&fixture);
        let comparison = SpecComparison::new(service, std::iter::once(task));
        assert_eq!(comparison.is_outdated(task, || Some(node)), expected, "{case}");
    }
}

#[test]
fn unassigned_task_is_outdated_after_placement_change() {
    let fixture = Fixture::replicated(1, 1).task(slot(1).unassigned()).service(|service| {
        let mut task = TaskSpec::clone(&service.spec.task);
        task.placement.constraints.push("node.hostname==n1".into());
        service.spec.task = task.into();
    });
    let (service, task, _) = service_task_and_node(&fixture);
    let comparison = SpecComparison::new(service, std::iter::once(task));
    assert!(comparison.is_outdated(task, || None));
}

#[test]
fn port_changes_replace_tasks_only_if_necessary() {
    /// Description, requested ports, host ports and attachments of the task, and whether the task
    /// must be replaced.
    type Row<'a> =
        (&'a str, &'a [PublishedPort], &'a [PublishedPort], &'a [NetworkAttachment], bool);
    let port = |published, mode| PublishedPort {
        published_port: published,
        target_port: 80,
        mode,
        ..PublishedPort::default()
    };
    // An attachment to a network outside of the spec counts as one to the ingress network.
    let attachment = NetworkAttachment {
        network: types::NetworkId::from_number(9),
        addresses: vec!["10.0.0.9/24".parse().unwrap()],
        aliases: vec![],
    };
    let detached: &[NetworkAttachment] = &[];
    let attached = std::slice::from_ref(&attachment);
    let none: &[PublishedPort] = &[];
    let host: &[PublishedPort] = &[port(80, PublishMode::Host)];
    let one_ingress_port = &[port(80, PublishMode::Ingress)];
    let two_ingress_ports = &[port(80, PublishMode::Ingress), port(81, PublishMode::Ingress)];
    let table: [Row<'_>; 7] = [
        ("nothing", none, none, detached, false),
        ("new host port", host, none, detached, true),
        ("unchanged host port", host, host, detached, false),
        ("removed host port", none, host, detached, true),
        ("first ingress port", one_ingress_port, none, detached, true),
        ("second ingress port", two_ingress_ports, none, attached, false),
        ("no ingress ports", none, none, attached, false),
    ];
    for (case, requested, host_ports, attachments, is_replaced) in table {
        let fixture = Fixture::replicated(1, 1).task(slot(1));
        let mut service = Service::clone(fixture.state.service(SERVICE).unwrap());
        let mut task = Task::clone(fixture.state.tasks().next().unwrap());
        task.status.state = types::TaskState::Running;
        service.spec.endpoint.ports = requested.to_vec();
        // Any version other than that of the task: ports are only compared across versions.
        service.spec_version = Version { index: 1_000_000 };
        task.host_ports = host_ports.to_vec();
        task.attachments = attachments.to_vec();
        let comparison = SpecComparison::new(&service, [&task].into_iter());
        assert_eq!(comparison.is_outdated(&task, || None), is_replaced, "{case}");
        assert_eq!(comparison.has_differing_tasks(), is_replaced, "{case}");
    }
}
