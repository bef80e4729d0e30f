//! The label that blocks destinations, also in a stack that an operator has created.

use types::Stack;
use types::blocked::{BLOCKED_LABEL, Blocked};

use super::*;

fn blocked(fixture: &Fixture, service: &str) -> String {
    let view = fixture.api.get_service(service).unwrap();
    Blocked::of(&view.service.spec.task.container.labels).to_string()
}

fn shop_with_label(value: &str) -> StackSpec {
    let mut spec = stack("shop");
    container(&mut spec).labels.insert(BLOCKED_LABEL.to_owned(), value.to_owned());
    spec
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
async fn stack_that_was_created_without_the_firewall_gets_it() {
    // `docker stack deploy` creates the services one by one, and no record of their stack.
    for has_record in [false, true] {
        let fixture = swarm().await;
        deploy(&deployer(&fixture, "nodes link-local"), stack("shop")).await.unwrap();
        let record = Stack::clone(fixture.store.state().stack_by_name("shop").unwrap());
        let action = if has_record {
            Action::Update(Stack { is_firewalled: false, ..record }.into())
        } else {
            Action::Remove { id: store::ObjectId::Stack(record.id), version: None }
        };
        fixture.commit(action).await;
        deploy(&deployer(&fixture, ""), stack("shop")).await.unwrap();
        assert_eq!(blocked(&fixture, "shop_web"), "nodes,link-local", "{has_record}");
    }
}
