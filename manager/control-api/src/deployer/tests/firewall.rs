//! The label that blocks destinations, for new and old deployers, stacks and nodes.

use types::access::ClientRole;
use types::blocked::{BLOCKED_LABEL, Blocked};
use types::feature_level::{DEPLOYER_LEVEL, FIREWALL_LEVEL};
use types::{Cluster, Stack};

use super::*;
use crate::NewClient;

fn blocked(fixture: &Fixture, service: &str) -> String {
    let view = fixture.api.get_service(service).unwrap();
    Blocked::of(&view.service.spec.task.container.labels).to_string()
}

fn shop_with_label(value: &str) -> StackSpec {
    let mut spec = stack("shop");
    container(&mut spec).labels.insert(BLOCKED_LABEL.to_owned(), value.to_owned());
    spec
}

fn level(fixture: &Fixture) -> u32 {
    fixture.store.state().cluster().unwrap().feature_level
}

/// A swarm whose worker still has the release before the firewall.
async fn half_upgraded_swarm() -> Fixture {
    let fixture = swarm().await;
    let state = fixture.store.state();
    let cluster = Cluster::clone(state.cluster().unwrap());
    fixture
        .commit(Action::Update(Cluster { feature_level: DEPLOYER_LEVEL, ..cluster }.into()))
        .await;
    let Node { id, status, mut description, .. } = Node::clone(state.node(node_id("n2")).unwrap());
    description.as_mut().unwrap().feature_level = DEPLOYER_LEVEL;
    fixture.commit(Action::NodeStatus { node: id, status, description }).await;
    fixture
}

#[tokio::test]
async fn only_grants_open_nodes_and_link_local_addresses() {
    let fixture = swarm().await;
    for (grants, expected) in
        [("nodes link-local", ""), ("nodes", "link-local"), ("link-local", "nodes")]
    {
        deploy(&deployer(&fixture, grants), stack("shop")).await.unwrap();
        assert_eq!(blocked(&fixture, "shop_web"), expected);
    }
    let earlier = fixture.api.get_service("shop_web").unwrap().service;
    fixture.add_task(1, &earlier, "n2", TaskState::Running).await;

    let api = deployer(&fixture, "exec label=swarm.");
    assert_refused(deploy(&api, shop_with_label("")).await, "invalid label swarm.blocked");
    deploy(&api, shop_with_label("nodes")).await.unwrap();
    assert_eq!(blocked(&fixture, "shop_web"), "nodes,link-local");
    assert_refused(api.roll_back_stack("shop", Some(2), NO_DRY_RUN).await, "no grant (nodes)");
    assert_refused(api.find_own_container("shop_web.1"), "no grant (link-local)");

    // A stack is not exempt just because an operator has created it.
    deploy(&fixture.api, stack("pr-1")).await.unwrap();
    deploy(&api, stack("pr-1")).await.unwrap();
    assert_eq!(blocked(&fixture, "pr-1_web"), "nodes,link-local");
}

#[tokio::test]
async fn deployers_and_stacks_of_earlier_releases_keep_their_access() {
    let fixture = half_upgraded_swarm().await;
    let new = deployer(&fixture, "");
    let mut old = deployer(&fixture, "");
    Arc::make_mut(old.deployer.as_mut().unwrap()).is_firewalled = false;
    old.find_build_node(None).unwrap();
    assert_refused(new.find_build_node(None), "with the current version");
    deploy(&old, stack("shop")).await.unwrap();
    assert_refused(deploy(&old, shop_with_label("nodes")).await, "renew it");

    let record = Stack::clone(fixture.store.state().stack_by_name("shop").unwrap());
    fixture.commit(Action::Update(Stack { is_firewalled: false, ..record }.into())).await;
    for variable in ["A=1", "A=2"] {
        let mut spec = stack("shop");
        container(&mut spec).env = vec![variable.to_owned()];
        deploy(&new, spec).await.unwrap();
        assert_eq!(blocked(&fixture, "shop_web"), "");
    }
    assert_eq!(level(&fixture), DEPLOYER_LEVEL);

    deploy(&new, shop_with_label("nodes")).await.unwrap();
    assert_eq!(level(&fixture), FIREWALL_LEVEL);
    // The exemption does not return when a deployment of an operator drops the label.
    deploy(&fixture.api, stack("shop")).await.unwrap();
    deploy(&new, stack("shop")).await.unwrap();
    assert_eq!(blocked(&fixture, "shop_web"), "nodes,link-local");
}

#[tokio::test]
async fn new_deployers_have_the_firewall_unless_a_manager_is_too_old() {
    for (old_role, grants, expected) in [
        (NodeRole::Worker, vec![], Some(FIREWALL_LEVEL)),
        (NodeRole::Manager, vec![], Some(DEPLOYER_LEVEL)),
        (NodeRole::Manager, vec!["nodes".to_owned()], None),
    ] {
        let fixture = half_upgraded_swarm().await;
        let mut node = Node::clone(fixture.store.state().node(node_id("n2")).unwrap());
        node.spec.role = old_role;
        fixture.commit(Action::Update(node.into())).await;
        let stacks = vec!["shop".to_owned()];
        let request = NewClient {
            name: "ci".to_owned(),
            role: ClientRole::Deployer,
            expires_in: std::time::Duration::ZERO,
            csr_pem: identity::PrivateKey::generate().unwrap().csr_pem().unwrap(),
            confinement: Some(Confinement { stacks, grants, is_firewalled: false }),
        };
        let created = fixture.api.create_client(request).await;
        if let Some(expected) = expected {
            let deployer = created.unwrap().view.client.confinement.unwrap();
            assert_eq!(deployer.is_firewalled, expected == FIREWALL_LEVEL);
            assert_eq!(level(&fixture), expected);
        } else {
            assert_refused(created, "upgrade all managers first");
        }
    }
}
