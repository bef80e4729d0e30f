//! The services that the default schedule omits, and the nodes that must not receive a log.

use types::access::{Client, ClientRole};
use types::backup::{BackupRecord, Backups, LogRecord};
use types::deployer::{Confinement, WORKERS_ONLY};
use types::service::labels::{BACKUP, UNSAVED};
use types::stack::STACK_LABEL;
use types::{ClientId, NodeRole};

use super::*;
use crate::backups::{omission, services_with_default};
use crate::logs::select_receiver;

impl World {
    /// The service is in the stack `shop`, and the swarm saves all services.
    fn with_default_schedule(name: &str, has_deployer: bool) -> Self {
        let mut world = Self::new();
        world.edit_service(|service| {
            service.spec.name = name.to_owned();
            service.spec.labels.insert(STACK_LABEL.to_owned(), "shop".to_owned());
        });
        let mut cluster = Cluster::clone(world.state.cluster().unwrap());
        cluster.backups = Some(Backups { saves_all: true, ..Backups::default() });
        let client = Client {
            name: "ci".to_owned(),
            role: ClientRole::Deployer,
            created_at: Timestamp::default(),
            expires_at: Timestamp::default(),
            confinement: Some(Confinement { stacks: vec!["shop".to_owned()], grants: vec![] }),
            is_locked_out: false,
        };
        cluster.access.clients.extend(has_deployer.then_some((ClientId::from_number(1), client)));
        world.apply(vec![Action::Update(cluster.into())]);
        world
    }

    fn first_service(&self) -> &Service {
        self.state.service(ServiceId::from_number(1)).unwrap()
    }
}

#[test]
fn deployer_gets_no_repository_that_can_belong_to_another_stack() {
    for (name, has_deployer, is_saved) in
        [("shop_x_db", true, false), ("shop_x-db", true, true), ("shop_x_db", false, true)]
    {
        let world = World::with_default_schedule(name, has_deployer);
        assert_eq!(services_with_default(&world.state).len(), usize::from(is_saved), "{name}");
        assert_eq!(omission(&world.state, None, world.first_service()).is_none(), is_saved);
    }
}

#[test]
fn new_deployer_does_not_end_the_backups_of_its_stack() {
    let mut world = World::with_default_schedule("shop_x_db", true);
    let mut cluster = Cluster::clone(world.state.cluster().unwrap());
    let record = BackupRecord { subject: world.task(1).backup_subject(), ..Default::default() };
    cluster.backups.as_mut().unwrap().records.push(record);
    world.apply(vec![Action::Update(cluster.into())]);
    assert_eq!(services_with_default(&world.state).len(), 1);
}

#[test]
fn replicas_beyond_the_default_schedule_are_a_risk() {
    for (from, to, label, is_risk) in [
        (1, 500, None, false),
        (1, 501, None, true),
        (600, 600, None, false),
        (1, 501, Some((UNSAVED, "/db")), true),
        (1, 501, Some((UNSAVED, "/db,/wal")), false),
        (1, 501, Some((BACKUP, "off")), false),
    ] {
        let mut world = World::with_default_schedule("shop_db", false);
        let mut old = world.first_service().clone();
        old.spec.mode = ServiceMode::Replicated { replicas: from };
        world.edit_service(|service| {
            service.spec.mode = ServiceMode::Replicated { replicas: to };
            service.spec.labels.extend(label.map(|(key, value)| (key.into(), value.into())));
        });
        let risk = omission(&world.state, Some(&old), world.first_service());
        assert_eq!(risk.is_some(), is_risk, "{from} to {to} with {label:?}");
    }
}

#[test]
fn lost_receiver_is_followed_by_a_node_that_meets_the_constraints() {
    let mut world = World::new();
    let mut task = world.task(1).clone();
    Arc::make_mut(&mut task.spec).placement.constraints.push(WORKERS_ONLY.into());
    world.apply([4, 5].map(|number| Action::Create(node(number).into())).into());
    for number in [2, 5] {
        world.edit_node(number, |node| node.role = NodeRole::Manager);
    }
    world.edit_node(4, |node| node.status.state = NodeState::Down);
    let mut log = LogRecord { receiver: Some(NodeId::from_number(4)), ..LogRecord::default() };
    select_receiver(&world.state, &mut log, &task);
    assert_eq!(log.receiver, Some(NodeId::from_number(3)));
}

#[test]
fn image_of_a_deployer_receives_no_log_on_a_manager() {
    for (has_deployer, expected) in [(true, 1), (false, 2)] {
        let mut world = World::with_default_schedule("shop_db", has_deployer);
        world.edit_service(|service| {
            Arc::make_mut(&mut service.spec.task).placement.constraints.push(WORKERS_ONLY.into());
        });
        for number in [2, 3] {
            world.edit_node(number, |node| node.spec.role = NodeRole::Manager);
        }
        let mut log = LogRecord::default();
        select_receiver(&world.state, &mut log, world.task(1));
        assert_eq!(log.receiver, Some(NodeId::from_number(expected)));
    }
}
