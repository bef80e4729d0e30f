//! An operator changes the grants of an existing deployer.

use types::access::{Client, ClientRole};
use types::{ClientId, Cluster, Timestamp};

use super::*;

/// Stores the deployer `ci`, and the operator `laptop`.
pub(super) async fn swarm_with_clients(grants: &str) -> Fixture {
    let fixture = swarm().await;
    let mut cluster = Cluster::clone(fixture.store.state().cluster().unwrap());
    let confinement = deployer(&fixture, grants).confinement().cloned();
    for (number, name, role, confinement) in
        [(1, "ci", ClientRole::Deployer, confinement), (2, "laptop", ClientRole::Operator, None)]
    {
        let created_at = Timestamp::default();
        let expires_at = created_at;
        let name = name.to_owned();
        let client =
            Client { name, role, created_at, expires_at, confinement, is_locked_out: false };
        cluster.access.clients.insert(ClientId::from_number(number), client);
    }
    fixture.commit(Action::Update(cluster.into())).await;
    fixture
}

fn words(text: &str) -> Vec<String> {
    text.split_whitespace().map(str::to_owned).collect()
}

#[tokio::test]
async fn grants_change_completely_or_not_at_all() {
    const BEFORE: &str = "exec memory=1g";
    for (client, added, removed, expected) in [
        ("ci", "port=80", "exec", Ok("memory=1g port=80")),
        ("ci", "memory=2g exec", "", Ok("memory=2g exec")),
        ("ci", "port=80", "nodes", Err("has no grant \"nodes\": it has exec, memory=1g")),
        ("ci", "root", "exec", Err("invalid grant \"root\"")),
        ("ci", "exec", "exec", Err("both added and removed")),
        ("laptop", "exec", "", Err("is no deployer")),
        ("nobody", "exec", "", Err("not found")),
    ] {
        let fixture = swarm_with_clients(BEFORE).await;
        let result = fixture.api.change_grants(client, &words(added), &words(removed)).await;
        match expected {
            Ok(_) => drop(result.unwrap()),
            Err(text) => assert_refused(result, text),
        }
        let stored = fixture.api.list_clients().unwrap().remove(0).client.confinement.unwrap();
        assert_eq!(stored.grants, words(expected.unwrap_or(BEFORE)));
    }
}

#[tokio::test]
async fn grant_managers_releases_services_their_waiting_tasks_and_their_rollbacks() {
    let fixture = swarm_with_clients("").await;
    let mut spec = stack("shop");
    for limit in [100, 200] {
        task(&mut spec).resources.limits.pids = limit;
        deploy(&deployer(&fixture, ""), spec.clone()).await.unwrap();
    }
    let view = || fixture.api.get_service("shop_web").unwrap();
    assert_eq!(view().needs_managers, None);
    let mut node = Node::clone(fixture.store.state().node(node_id("n2")).unwrap());
    node.role = NodeRole::Manager;
    fixture.commit(Action::Update(node.into())).await;
    assert_eq!(view().needs_managers.as_deref(), Some("ci"));
    let waiting = types::Task::new(types::TaskId::from_number(1), &view().service, 1);
    fixture.commit(Action::Create(waiting.clone().into())).await;

    let (released, _) = fixture.api.change_grants("ci", &words("managers"), &[]).await.unwrap();
    assert_eq!((released, view().needs_managers), (words("shop_web"), None));
    assert!(fixture.store.state().task(waiting.id).unwrap().spec.placement.constraints.is_empty());
    fixture.api.roll_back_stack("shop", Some(1), NO_DRY_RUN).await.unwrap();
    let restored = view().service.spec.task.clone();
    assert_eq!((restored.resources.limits.pids, restored.placement.constraints.len()), (100, 0));
}
