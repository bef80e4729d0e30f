//! Tests for rollbacks of the stack [`shop`], whose arguments are the contents of its secret and
//! config. Results name each object after a sign: `+` created, `~` updated, `=` kept, `-` removed.

use types::update::{UpdateState, UpdateStatus};

use super::*;

#[tokio::test]
async fn rollback_needs_an_earlier_deployment() {
    let fixture = Fixture::single_manager().await;
    assert_eq!(roll_back(&fixture, None).await.unwrap_err(), "nothing found in stack: shop");
    deploy(&fixture, shop(&fixture, "a", "1")).await;
    let error = roll_back(&fixture, None).await.unwrap_err();
    assert!(error.contains("stack rm"), "{error}");
}

#[tokio::test]
async fn rollback_restores_changed_and_removed_objects() {
    let fixture = Fixture::single_manager().await;
    deploy(&fixture, shop(&fixture, "a", "1")).await;
    let first_db = stored_service(&fixture, "shop_db");

    let mut second_stack = shop(&fixture, "b", "1");
    second_stack.services.retain(|service| service.name != "shop_web");
    second_stack.configs.clear();
    second_stack.services.push(service_named("shop_new"));
    assert_eq!(
        deploy(&fixture, second_stack).await,
        ["=shop_back", "~shop_key", "~shop_db", "+shop_new", "-shop_web", "-shop_site"]
    );
    let mut restored = with_signs(roll_back(&fixture, None).await.unwrap());
    restored.sort_unstable();
    assert_eq!(
        restored,
        ["+shop_site", "+shop_web", "-shop_new", "=shop_back", "=shop_key", "~shop_db"]
    );
    assert_eq!(stored_service(&fixture, "shop_db").spec, first_db.spec);
    let state = fixture.store.state();
    let site = state.config_by_name("shop_site").unwrap();
    assert_eq!(site.versions[0].data.bytes(), b"1");
    // The files of the first deployment describe exactly the restored state.
    let again = deploy(&fixture, shop(&fixture, "a", "1")).await;
    assert!(again.iter().all(|line| line.starts_with('=')), "{again:?}");
}

#[tokio::test]
async fn repeated_deployment_keeps_the_working_version() {
    let fixture = Fixture::single_manager().await;
    let db = || stored_service(&fixture, "shop_db");
    deploy(&fixture, shop(&fixture, "good", "1")).await;
    let good = db().spec;
    deploy(&fixture, shop(&fixture, "bad", "1")).await;
    let status = UpdateStatus { state: UpdateState::Paused, ..UpdateStatus::default() };
    let paused = Service { update_status: Some(status), ..db() };
    fixture.commit(Action::Update(paused.into())).await;
    let again = deploy(&fixture, shop(&fixture, "bad", "1")).await;
    assert!(again.contains(&"~shop_db".to_owned()), "the same files resume the paused update");
    roll_back(&fixture, None).await.unwrap();
    assert_eq!(db().spec, good);
}

#[tokio::test]
async fn stack_rollback_resumes_paused_service_rollback() {
    let fixture = Fixture::single_manager().await;
    let db = || stored_service(&fixture, "shop_db");
    deploy(&fixture, shop(&fixture, "good", "1")).await;
    let good = db().spec;
    deploy(&fixture, shop(&fixture, "bad", "1")).await;
    let bad = db().spec;
    // The service has begun its own rollback to the good spec, which has then paused.
    let status = UpdateStatus { state: UpdateState::RollbackPaused, ..UpdateStatus::default() };
    let paused = Service { update_status: Some(status), ..db().with_spec(good.clone()) };
    fixture.commit(Action::Update(paused.into())).await;
    roll_back(&fixture, Some(1)).await.unwrap();
    let state = db().update_status.map(|status| status.state);
    assert_eq!(state, Some(UpdateState::RollbackStarted));
    assert_eq!((db().spec, db().previous_spec), (good, Some(bad)));
}

#[tokio::test]
async fn rollback_replaces_no_foreign_service() {
    let fixture = Fixture::single_manager().await;
    deploy(&fixture, shop(&fixture, "a", "1")).await;
    let mut without_web = shop(&fixture, "a", "1");
    without_web.services.retain(|service| service.name != "shop_web");
    deploy(&fixture, without_web).await;
    fixture.add_service("shop_web").await;
    let error = roll_back(&fixture, None).await.unwrap_err();
    assert!(error.contains("does not belong to stack shop"), "{error}");
}

#[tokio::test]
async fn rollback_restores_registry_credentials() {
    let fixture = Fixture::single_manager().await;
    let deploy_with_password = async |services: &[(&str, &str)], password: &str| {
        let plain = Plain::new(password.as_bytes().to_vec());
        let sealed =
            fixture.api.seal_key().seal(seal::CREDENTIALS_CONTEXT.as_bytes(), plain).unwrap();
        let mut request = DeployStack {
            prune: true,
            images: ResolveImages::Never,
            store_credentials: true,
            ..DeployStack::default()
        };
        request.spec.name = "shop".into();
        for (name, registry) in services {
            let mut service = service_named(name);
            // The password is also the tag, so that each deployment changes the spec.
            container(&mut service).image = format!("{registry}/web:{password}").as_str().into();
            request.spec.services.push(service);
            request.credentials.insert((*registry).to_owned(), sealed.clone());
        }
        fixture.api.deploy_stack(request).await.unwrap();
    };
    // Each pair is a service and its registry. `pruned` disappears, `moved` changes its registry,
    // and `renewed` keeps its registry, for which the new password is more likely to be valid.
    deploy_with_password(
        &[("pruned", "a.test"), ("moved", "a.test"), ("renewed", "a.test")],
        "old",
    )
    .await;
    deploy_with_password(&[("moved", "b.test"), ("renewed", "a.test")], "new").await;
    roll_back(&fixture, None).await.unwrap();
    let state = fixture.store.state();
    let key = fixture.api.store_key().await.unwrap();
    for (name, password) in [("pruned", "old"), ("moved", "old"), ("renewed", "new")] {
        let service = state.service_by_name(name).unwrap();
        let context = Service::registry_context(service.id);
        let image = service.spec.task.container.image.reference().unwrap();
        let opened = key.open(&context, service.logins.get(image).unwrap().bytes()).unwrap();
        assert_eq!(opened.as_slice(), password.as_bytes(), "{name}");
    }
}
