//! Services that share something local run together. All of them are in one stack. The first task of
//! a service has the number of that service, and its successor has 10 more.

use types::container_spec::{Mount, MountKind};
use types::node::NodeVolume;
use types::service::ServiceMode;
use types::stack::{ComposeOptions, STACK_LABEL};
use types::task::ContainerStatus;
use types::{Service, ServiceId};

use super::*;
use crate::{Unfit, unfit_groups};

impl World {
    /// Creates services with one waiting task each. The words of a description are volumes, a path,
    /// `@NODE` for a constraint, a number of CPUs, `job`, `replicated`, `compose`, `foreign` for
    /// another stack, `sidecar`, or `guest` for the network of the first service.
    fn deploy(&mut self, descriptions: &[&str]) {
        for description in descriptions {
            let number = self.state.services().count() as u128 + 1;
            let mut service = types::testing::service_on(number, &[], &[]);
            service.spec.labels.insert(STACK_LABEL.to_owned(), "shop".to_owned());
            description.split_whitespace().for_each(|word| add_setting(&mut service, word));
            let first = Task { slot: 1, ..task(number, number, &service.spec.task) };
            self.apply(vec![Action::Create(service.into()), Action::Create(first.into())]);
        }
    }

    /// Ends the first task of a service, which has had a container, and creates its successor.
    fn restart(&mut self, number: u128) {
        let old = self.task(number).clone();
        let container_status = Some(ContainerStatus::default());
        let status = TaskStatus { state: TaskState::Shutdown, container_status, ..old.status };
        self.apply(vec![
            Action::TaskDesired { task: old.id, desired: TaskState::Shutdown },
            Action::TaskStatus { task: old.id, status },
            Action::Create(Task { slot: 1, ..task(number + 10, number, &old.spec) }.into()),
        ]);
    }

    /// Plans, and returns the node of each service, or `-` if it waits.
    fn plan_nodes(&mut self) -> String {
        self.step();
        let names = self.state.services().map(|service| {
            let task = self.state.tasks_of_service(service.id).find(|task| task.is_runnable());
            let node = task.and_then(|task| self.state.node(task.node_id?));
            node.map_or("-".to_owned(), |node| node.hostname())
        });
        names.collect::<Vec<_>>().join(" ")
    }

    fn unfit(&self) -> Option<Unfit> {
        let services = self.state.services().map(AsRef::as_ref);
        unfit_groups(&self.state, services).pop().map(|group| group.cause)
    }

    fn add_volume(&mut self, node_number: u128, name: &str) {
        let volume = NodeVolume { name: name.to_owned(), ..NodeVolume::default() };
        self.edit_node(node_number, |node| node.description.as_mut().unwrap().volumes.push(volume));
    }
}

fn add_setting(service: &mut Service, word: &str) {
    let spec = Arc::make_mut(&mut service.spec.task);
    if let Some(node) = word.strip_prefix('@') {
        spec.placement.constraints.push(format!("node.hostname=={node}").as_str().into());
    } else if let Ok(cpus) = word.parse::<u64>() {
        spec.resources.reservations.nano_cpus = cpus * CPU;
    } else if word == "compose" {
        spec.compose = Some(ComposeOptions::default());
    } else if word == "sidecar" {
        spec.compose.get_or_insert_default().is_sidecar = true;
    } else if word == "guest" {
        let first = types::testing::service_on(1, &[], &[]);
        spec.compose.get_or_insert_default().network_of = Some(first.spec.name);
    } else if word == "foreign" {
        service.spec.labels.insert(STACK_LABEL.to_owned(), "blog".to_owned());
    } else if word == "job" {
        service.spec.mode = ServiceMode::ReplicatedJob { max_concurrent: 1, total_completions: 1 };
    } else if word == "replicated" {
        service.spec.mode = ServiceMode::Replicated { replicas: 2 };
    } else {
        let kind = if word.starts_with('/') { MountKind::Bind } else { MountKind::Volume };
        spec.container.mounts.push(Mount { kind, source: word.to_owned(), ..Mount::default() });
    }
}

#[test]
fn first_task_selects_a_node_for_its_whole_group() {
    let table: [(&[&str], &str, Option<Unfit>); 13] = [
        (&["a", "a", "b"], "n1 n1 n2", None),
        (&["a", "b", "a b"], "n1 n1 n1", None),
        (&["a job", "a @n3"], "n3 n3", None),
        (&["a-{{.Task.Slot}}", "a-1"], "n1 n1", None),
        (&["{{.Service.Name}}", "{{.Service.Name}}"], "n1 n2", None),
        (&["a", "a replicated"], "n1 n1", None),
        (&["@n1 2", "@n2 2", "@n3", "a 1", "a 2"], "n1 n2 n3 n3 n3", None),
        (&["a 1", "@n1 3", "a 3"], "n1 - n1", None),
        (&["a @n1", "a @n2"], "n1 n2", Some(Unfit::Constraints)),
        (&["a 3", "a 1", "a 3"], "n1 n1 n2", Some(Unfit::Resources)),
        (&["", "/run/docker.sock", "@n2", "replicated"], "n2 n2 n2 n1", None),
        (&["/run/docker.sock @n1", ""], "n1 n2", None),
        (&["/run/docker.sock 3", "3", "1"], "n1 n2 n1", None),
    ];
    for (services, nodes, unfit) in table {
        let mut world = World::with_nodes(3);
        world.deploy(services);
        assert_eq!((world.unfit(), &*world.plan_nodes()), (unfit, nodes), "{services:?}");
    }
}

#[test]
fn guest_only_runs_on_the_node_of_its_sidecar() {
    // Only n2 has the volume `old`.
    let table: [(&[&str], &str, &str); 7] = [
        (&["sidecar", "guest"], "n1 n1", ""),
        (&["sidecar", "guest @n2 replicated"], "n2 n2", ""),
        (&["sidecar", "guest old"], "n2 n2", ""),
        (&["sidecar @n1", "guest @n2"], "n1 -", "shares its network with a service on node n1"),
        (&["sidecar 3", "guest 3"], "n1 -", "insufficient resources on 1 node"),
        (&["sidecar @n1", "guest old"], "- -", "which has no node"),
        (&["sidecar foreign", "guest"], "n1 -", "does not exist"),
    ];
    for (services, nodes, reason) in table {
        let mut world = World::with_nodes(2);
        world.add_volume(2, "old");
        world.deploy(services);
        world.step();
        assert_eq!(world.plan_nodes(), nodes, "{services:?}");
        assert!(world.reason_of(2).contains(reason), "{services:?}: {}", world.reason_of(2));
    }
}

#[test]
fn later_member_joins_before_the_volume_is_reported() {
    let mut world = World::with_nodes(3);
    world.deploy(&["a 3"]);
    world.step();
    world.deploy(&["a 1"]);
    assert_eq!((world.unfit(), &*world.plan_nodes()), (None, "n1 n1"));
}

#[test]
fn group_waits_for_the_node_of_any_of_its_volumes() {
    type Edit = fn(&mut World);
    let ways_out: [(Edit, &str); 2] = [
        (|world| world.edit_node(2, |node| node.status.state = NodeState::Ready), "n2 n2"),
        (
            |world| {
                let id = store::ObjectId::Service(ServiceId::from_number(2));
                world.apply(vec![Action::Remove { id, version: None }]);
            },
            "n1",
        ),
    ];
    for (way_out, expected) in ways_out {
        let mut world = World::with_nodes(3);
        world.add_volume(2, "old");
        world.edit_node(2, |node| node.status.state = NodeState::Down);
        world.deploy(&["new", "new old"]);
        world.step();
        assert_eq!((world.unfit(), &*world.plan_nodes()), (None, "- -"));
        assert_eq!(world.reason_of(1), "waiting for volume old on node n2, which is down");
        way_out(&mut world);
        assert_eq!(world.plan_nodes(), expected);
    }
}

/// Two services that were stored with tasks on different nodes.
fn scattered(descriptions: [&str; 2]) -> World {
    let mut world = World::with_nodes(3);
    world.deploy(&descriptions);
    for number in [1, 2] {
        let status = TaskStatus { state: TaskState::Assigned, ..TaskStatus::default() };
        let task = TaskId::from_number(number);
        world.apply(vec![Action::TaskAssign { task, node: NodeId::from_number(number), status }]);
    }
    world
}

#[test]
fn members_of_a_split_group_keep_their_own_data() {
    let mut world = scattered(["a", "a"]);
    (1..=2).for_each(|node| world.add_volume(node, "a"));
    assert_eq!((world.unfit(), world.plan()), (Some(Unfit::Split), vec![]));
    world.restart(2);
    assert_eq!(world.plan_nodes(), "n1 n2");
}

#[test]
fn socket_keeps_its_neighbors_but_binds_and_attracts_no_placed_service() {
    let mut world = scattered(["/run/docker.sock", ""]);
    world.restart(2);
    world.deploy(&["", ""]);
    assert_eq!(world.plan_nodes(), "n1 n2 n1 n1");
    world.restart(3);
    assert_eq!(world.plan_nodes(), "n1 n2 n1 n1");
    world.edit_node(1, |node| node.spec.availability = Availability::Drain);
    world.restart(4);
    assert_eq!(world.plan_nodes(), "n1 n2 n1 n3");
}

fn application(descriptions: &[&str]) -> World {
    let mut world = World::with_nodes(3);
    for description in descriptions {
        world.deploy(&[format!("compose {description}").as_str()]);
    }
    world
}

#[test]
fn application_runs_together_while_its_node_has_room() {
    let table: [(&[&str], &str); 6] = [
        (&["", "a", "b"], "n1 n1 n1"),
        (&["", "@n3"], "n3 n3"),
        (&["a", "replicated"], "n1 n2"),
        (&["a @n2", "a replicated"], "n2 n2"),
        (&["3", "a 3"], "n2 n1"),
        (&["@n1", "/srv/a/b", "/srv/a @n2"], "n1 n2 n2"),
    ];
    for (services, nodes) in table {
        assert_eq!(application(services).plan_nodes(), nodes, "{services:?}");
    }
}

#[test]
fn only_data_and_the_socket_bind_an_application_to_a_lost_node() {
    let table: [(&[&str], &str); 4] = [
        (&["a", "", ""], "- n2 n2"),
        (&["/srv/db", "/dev/dri"], "- n2"),
        (&["a", "/run/docker.sock", ""], "- - -"),
        (&["/run/docker.sock", ""], "n2 n2"),
    ];
    for (services, nodes) in table {
        let mut world = application(services);
        world.step();
        world.edit_node(1, |node| node.status.state = NodeState::Down);
        (1..=services.len() as u128).for_each(|number| world.restart(number));
        assert_eq!(world.plan_nodes(), nodes, "{services:?}");
    }
}

#[test]
fn replicas_of_an_application_share_their_volume() {
    let mut world = application(&["a replicated"]);
    let spec = world.task(1).spec.clone();
    world.apply(vec![Action::Create(task(2, 1, &spec).into())]);
    world.step();
    world.add_volume(1, "a");
    world.apply(vec![Action::Create(task(3, 1, &spec).into())]);
    world.step();
    let nodes = [1, 2, 3].map(|number| world.task(number).node_id);
    assert_eq!(nodes, [Some(NodeId::from_number(1)); 3]);
}
