//! Tests for removals of many objects, and for the objects that removals keep. A transaction has at
//! most 200 actions, which determines how many objects an interrupted removal leaves. In expected
//! results, `=` marks an unchanged object and `-` a removed one.

use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};

use store::{Object, Propose, ProposeError};
use types::Version;

use super::*;

fn config(name: String, bytes: usize) -> StackContent {
    StackContent {
        spec: SecretSpec { name, ..SecretSpec::default() },
        data: Some(SecretBytes::new(vec![0; bytes])),
    }
}

/// The stack `big`. For each number, it has a service that refers to a config of 1 byte by name.
fn big_stack(numbers: Range<usize>) -> StackSpec {
    let service = |number| {
        let mut service = service_named(&format!("big_s{number}"));
        container(&mut service).configs = vec![ConfigReference {
            config_id: ConfigId::MIN,
            config_name: format!("big_c{number}"),
            version: NEWEST_VERSION,
            target: file_target("site"),
        }];
        service
    };
    StackSpec {
        name: "big".into(),
        configs: numbers.clone().map(|number| config(format!("big_c{number}"), 1)).collect(),
        services: numbers.map(service).collect(),
        ..StackSpec::default()
    }
}

#[derive(Debug, PartialEq, Eq)]
struct Counts {
    services: usize,
    configs: usize,
}

fn counts(fixture: &Fixture) -> Counts {
    let state = fixture.store.state();
    Counts { services: state.services().count(), configs: state.configs().count() }
}

/// A proposer that loses its leader after a number of transactions.
struct InterruptedProposer {
    inner: Arc<dyn Propose>,
    transactions_left: AtomicUsize,
}

#[boxed::future]
impl Propose for InterruptedProposer {
    async fn propose(&self, actions: Vec<Action>) -> Result<Version, ProposeError> {
        assert!(write::fits_in_transaction(&actions));
        let decrement = |count: usize| count.checked_sub(1);
        self.transactions_left
            .try_update(Ordering::SeqCst, Ordering::SeqCst, decrement)
            .map_err(|_| ProposeError::NoLeader)?;
        self.inner.propose(actions).await
    }

    async fn read_barrier(&self) -> Result<(), ProposeError> {
        Ok(())
    }
}

fn interrupted_after(fixture: &Fixture, transactions: usize) -> ControlApi {
    let mut api = fixture.api.clone();
    api.proposer = Arc::new(InterruptedProposer {
        inner: api.proposer.clone(),
        transactions_left: transactions.into(),
    });
    api
}

#[tokio::test]
async fn large_stack_is_removed_also_after_an_interruption() {
    let fixture = Fixture::single_manager().await;
    // A single deployment cannot create 300 services.
    for part in [0..150, 150..300] {
        try_deploy(&fixture, big_stack(part), Unlisted::Keep).await.unwrap();
    }
    // The first transaction removes the record of the stack, and the second one 200 services.
    let api = interrupted_after(&fixture, 2);
    api.remove_stack("big", NO_WAIT).await.unwrap_err();
    assert_eq!(counts(&fixture), Counts { services: 100, configs: 300 });
    // This proposer never interrupts, but still checks the size of each transaction.
    let api = interrupted_after(&fixture, usize::MAX);
    let removed = api.remove_stack("big", NO_WAIT).await.unwrap();
    assert_eq!(removed.objects.len(), 400);
    assert_eq!(counts(&fixture), Counts { services: 0, configs: 0 });
    assert!(fixture.store.state().stack_by_name("big").is_none());
}

#[tokio::test]
async fn interrupted_prune_and_rollback_reach_the_same_result_when_repeated() {
    let fixture = Fixture::single_manager().await;
    deploy(&fixture, big_stack(0..120)).await;
    let prune = DeployStack { spec: big_stack(0..1), prune: true, ..DeployStack::default() };
    // After the record of the stack, one transaction removes 119 services and 81 configs.
    let api = interrupted_after(&fixture, 2);
    api.deploy_stack(prune.clone()).await.unwrap_err();
    assert_eq!(counts(&fixture), Counts { services: 1, configs: 39 });
    fixture.api.deploy_stack(prune).await.unwrap();
    assert_eq!(counts(&fixture), Counts { services: 1, configs: 1 });
    fixture.api.roll_back_stack("big", None, NO_DRY_RUN).await.unwrap();
    assert_eq!(counts(&fixture), Counts { services: 120, configs: 120 });

    // A second rollback returns to the small stack. It begins with the same 200 removals, because
    // it writes the record of the stack last.
    let api = interrupted_after(&fixture, 1);
    api.roll_back_stack("big", Some(2), NO_DRY_RUN).await.unwrap_err();
    assert_eq!(counts(&fixture), Counts { services: 1, configs: 39 });
    fixture.api.roll_back_stack("big", Some(2), NO_DRY_RUN).await.unwrap();
    assert_eq!(counts(&fixture), Counts { services: 1, configs: 1 });
}

#[tokio::test]
async fn large_prune_releases_ports_for_new_services() {
    let fixture = with_ingress().await;
    // The second deployment prunes 220 objects, and its service takes port 80 from one of them.
    for numbers in [0..110, 110..111] {
        let mut stack = big_stack(numbers);
        publish(&mut stack.services[0], 80);
        deploy(&fixture, stack).await;
    }
    assert_eq!(counts(&fixture), Counts { services: 1, configs: 1 });
}

#[tokio::test]
async fn contents_that_are_too_large_for_a_rollback_are_pruned_with_a_warning() {
    let fixture = Fixture::single_manager().await;
    let mut stack = big_stack(0..1);
    // Together, the three configs exceed the transaction that would keep them for a rollback.
    stack.configs.extend((0..3).map(|number| config(format!("big_large{number}"), 900_000)));
    deploy(&fixture, stack).await;
    let pruned = try_deploy(&fixture, big_stack(0..1), Unlisted::Prune).await.unwrap();
    assert!(pruned.warnings[0].contains("cannot be rolled back"), "{pruned:?}");
    assert_eq!(counts(&fixture), Counts { services: 1, configs: 1 });
}

#[tokio::test]
async fn prune_and_removal_keep_objects_of_others() {
    let fixture = Fixture::single_manager().await;
    // The stack `shop` uses the network, the secret and the config of a stack with a similar name.
    let mut owner = shop(&fixture, "a", "1");
    let services = std::mem::take(&mut owner.services);
    owner.name = "shop_base".into();
    deploy(&fixture, owner).await;
    fixture.add_service("shop_manual").await;
    let stored_objects = || {
        let mut objects: Vec<_> = fixture.store.state().objects().collect();
        objects.retain(|object| !matches!(object, Object::Stack(_) | Object::Cluster(_)));
        objects
    };
    let others = stored_objects();
    let shop_with = |services: &[ServiceSpec]| StackSpec {
        name: "shop".into(),
        services: services.to_vec(),
        ..StackSpec::default()
    };
    deploy(&fixture, shop_with(&services)).await;
    let only_db = shop_with(&services[DB..]);
    let unpruned = try_deploy(&fixture, only_db.clone(), Unlisted::Keep).await;
    assert_eq!(with_signs(unpruned.unwrap()), ["=shop_db"]);
    let pruned = try_deploy(&fixture, only_db, Unlisted::Prune).await;
    assert_eq!(with_signs(pruned.unwrap()), ["=shop_db", "-shop_web"]);
    let removed = fixture.api.remove_stack("shop", NO_WAIT).await.unwrap();
    assert_eq!(with_signs(removed), ["-shop_db"]);
    assert_eq!(stored_objects(), others);

    // The three objects of `shop_base` remain, each with a warning, while `shop` uses them.
    deploy(&fixture, shop_with(&services)).await;
    let before_removal = stored_objects();
    let removed = fixture.api.remove_stack("shop_base", NO_WAIT).await.unwrap();
    assert!(removed.objects.is_empty());
    assert_eq!(removed.warnings.len(), 3);
    assert_eq!(stored_objects(), before_removal);
}

#[tokio::test]
async fn removal_does_not_wait_for_a_node_that_is_down() {
    let fixture = Fixture::manager_with_workers(1).await;
    deploy(&fixture, shop(&fixture, "a", "1")).await;
    let db = stored_service(&fixture, "shop_db");
    let task = fixture.add_task(1, &db, "n2", TaskState::Running).await;
    let state = fixture.store.state();
    let network = state.network_by_name("shop_back").unwrap().id;
    let mut attached = types::Task::clone(state.task(task).unwrap());
    attached.attachments =
        vec![types::network::NetworkAttachment { network, addresses: vec![], aliases: vec![] }];
    let ids = [ObjectId::Service(attached.service_id), ObjectId::Network(network)];
    fixture.commit(Action::Update(attached.into())).await;
    assert_eq!(nodes_left_to_clean(&fixture.store.state(), &ids), None);

    fixture.set_node_state("n2", NodeState::Down).await;
    let warnings = fixture.api.remove_stack("shop", WAIT).await.unwrap().warnings;
    assert!(warnings.iter().any(|text| text.starts_with("node n2 is down")), "{warnings:?}");
}
