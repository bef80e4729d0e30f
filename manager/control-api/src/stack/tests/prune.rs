//! Tests for the objects that deployments and rollbacks must not remove.

use super::*;

#[tokio::test]
async fn pruning_and_rollback_keep_objects_outside_of_the_stack() {
    let fixture = Fixture::single_manager().await;
    let stack = |name: &str, services: &[&str]| StackSpec {
        name: name.to_owned(),
        services: services.iter().copied().map(service_named).collect(),
        ..StackSpec::default()
    };
    let services = || {
        let state = fixture.store.state();
        let mut names: Vec<String> =
            state.services().map(|service| service.spec.name.clone()).collect();
        names.sort_unstable();
        names.join(" ")
    };
    // `shop_own` and `shop2_web` look like services of the stack `shop`, but do not belong to it.
    fixture.add_service("shop_own").await;
    deploy(&fixture, stack("shop2", &["shop2_web"])).await;
    deploy(&fixture, stack("shop", &["shop_db", "shop_web"])).await;

    let smaller = || stack("shop", &["shop_web"]);
    try_deploy(&fixture, smaller(), Unlisted::Keep).await.unwrap();
    assert_eq!(services(), "shop2_web shop_db shop_own shop_web");
    try_deploy(&fixture, smaller(), Unlisted::Prune).await.unwrap();
    assert_eq!(services(), "shop2_web shop_own shop_web");

    deploy(&fixture, stack("shop", &["shop_new", "shop_web"])).await;
    roll_back(&fixture, None).await.unwrap();
    assert_eq!(services(), "shop2_web shop_own shop_web");
}
