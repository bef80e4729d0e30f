//! Tests for looking up objects by key. The nodes are named n1, n2 and so on, and n1 is `self`.

use store::Action;
use types::{NodeId, TaskState};

use crate::testing::Fixture;

#[tokio::test]
async fn services_are_found_by_id_then_name_then_prefix() {
    let fixture = Fixture::single_manager().await;
    let web = fixture.add_service("Web").await;
    // An exact name takes precedence over the ID prefix of another service.
    let short_prefix = &web.id.as_str()[..4];
    let named_like_prefix = fixture.add_service(short_prefix).await;
    let find = |key: &str| fixture.api.get_service(key).map(|view| view.service.id);
    assert_eq!(find(web.id.as_str()), Ok(web.id));
    assert_eq!(find("web"), Ok(web.id), "names are compared without case");
    assert_eq!(find(short_prefix), Ok(named_like_prefix.id));
    let longer_prefix = &web.id.as_str()[..12];
    assert_eq!(find(longer_prefix), Ok(web.id));
    for (key, problem) in [
        ("nope!", "service nope! not found"),
        ("", "service \"\" not found"),
        ("web ", "service web  not found"),
    ] {
        assert_eq!(find(key).unwrap_err().to_string(), problem);
    }
}

#[tokio::test]
async fn nodes_are_found_by_self_hostname_and_prefix() {
    let fixture = Fixture::manager_with_workers(2).await;
    let find = |key: &str| fixture.api.get_node(key).map(|view| view.node.id);
    assert_eq!(find("self"), Ok(NodeId::from_number(1)));
    assert_eq!(find("N2"), Ok(NodeId::from_number(2)));
    // The IDs of all three nodes start with zeros.
    assert_eq!(
        find("000").unwrap_err().to_string(),
        "node 000 is ambiguous (3 matches found): use more characters of the ID"
    );
    assert_eq!(find("n9").unwrap_err().to_string(), "node n9 not found");
    // Hostnames do not have to be unique.
    let mut twin = types::Node::clone(fixture.store.state().node(NodeId::from_number(2)).unwrap());
    twin.id = NodeId::from_number(4);
    fixture.insert(twin).await;
    assert_eq!(
        find("n2").unwrap_err().to_string(),
        "node n2 is ambiguous (2 matches found): use more characters of the ID"
    );
}

#[tokio::test]
async fn task_name_selects_live_task() {
    let fixture = Fixture::manager_with_workers(1).await;
    let web = fixture.add_service("web").await;
    // At first both tasks of the slot are live: they are meant to run, although one has failed.
    let slot = 1;
    let old_id = fixture.add_task(slot, &web, "n2", TaskState::Failed).await;
    let new_id = fixture.add_task(slot, &web, "n2", TaskState::Running).await;
    let find = |key: &str| fixture.api.get_task(key).map(|task| task.id);
    assert!(find("web.1").unwrap_err().to_string().contains("ambiguous (2 matches"));
    fixture.commit(Action::TaskDesired { task: old_id, desired: TaskState::Shutdown }).await;
    assert_eq!(find("web.1"), Ok(new_id));
    assert_eq!(find(old_id.as_str()), Ok(old_id));
    assert_eq!(find("web.2").unwrap_err().to_string(), "task web.2 not found");
}
