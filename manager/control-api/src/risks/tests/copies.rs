//! Writes after which the slots of a service select among several copies.

use types::node::SlotName;

use super::*;
use crate::UpdateTo;

#[tokio::test]
async fn service_that_returns_to_a_volume_names_the_spare_copy() {
    for (name, old, new, is_named) in [
        ("removed", "old:/d 0", "old:/d", true),
        ("removed", "", "old:/d", true),
        ("removed", "old:/d 0", "old:/d 2", false),
        ("removed", "old:/d", "old:/d force", false),
        ("renamed", "old:/d 0", "old:/d", true),
        ("renamed", "", "old:/d", true),
        ("renamed", "", "old:/d 2", false),
        ("renamed", "", "old:/d 0", false),
    ] {
        let fixture = swarm().await;
        let mut node = Node::clone(fixture.store.state().node(node_id("n2")).unwrap());
        let slots = vec![SlotName { service: "removed".into(), slot: 2 }];
        node.description.as_mut().unwrap().volumes =
            vec![NodeVolume { name: "old".into(), slots, ..NodeVolume::default() }];
        fixture.commit(Action::Update(node.into())).await;
        fixture.api.create_service(spec(name, old)).await.unwrap();
        let service = fixture.api.get_service(name).unwrap().service;
        let to = UpdateTo::Spec(Box::new(spec(name, new)));
        let update =
            UpdateService { to, ..UpdateService::rollback(service.id, service.meta.version) };
        let risks = fixture.api.update_service(update).await.unwrap().risks;
        let names_spare =
            risks.iter().any(|risk| risk.subject == "old" && risk.nodes.contains(&"n2".to_owned()));
        assert_eq!(names_spare, is_named, "{name}: {old} to {new}: {risks:?}");
    }
}
