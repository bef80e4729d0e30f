//! Tests for rollbacks of stacks. Expected results name each object after a sign: `+` created, `~`
//! updated, `=` unchanged, `-` removed. The stack `shop(fixture, secret, config)` has
//! the services `shop_db` and `shop_web`, which use a secret and a config with these contents.

use types::Service;
use types::update::{UpdateState, UpdateStatus};

use super::*;

#[tokio::test]
async fn rollback_restores_changed_and_removed_objects() {
    let fixture = Fixture::single_manager().await;
    let error =
        fixture.api.roll_back_stack("shop", None, NO_DRY_RUN).await.unwrap_err().to_string();
    assert_eq!(error, "nothing found in stack: shop");
    deploy(&fixture, shop(&fixture, "a", "1")).await;
    let error = fixture.api.roll_back_stack("shop", None, NO_DRY_RUN).await.unwrap_err();
    assert!(error.to_string().contains("stack rm"), "{error}");
    let first = fixture.store.state().service_by_name("shop_db").cloned().unwrap();

    let mut second = shop(&fixture, "b", "1");
    second.services.remove(WEB);
    second.configs.clear();
    second.services.push(spec("shop_new"));
    assert_eq!(
        deploy(&fixture, second).await,
        ["=shop_back", "~shop_key", "~shop_db", "+shop_new", "-shop_web", "-shop_site"]
    );
    let restored = fixture.api.roll_back_stack("shop", None, NO_DRY_RUN).await.unwrap();
    let mut restored = with_signs(restored);
    restored.sort_unstable();
    assert_eq!(
        restored,
        ["+shop_site", "+shop_web", "-shop_new", "=shop_back", "=shop_key", "~shop_db"]
    );
    let state = fixture.store.state();
    let db = state.service_by_name("shop_db").unwrap();
    assert_eq!(db.spec, first.spec);
    let site = state.config_by_name("shop_site").unwrap();
    assert_eq!(site.versions[0].data.bytes(), b"1");
    // The files of the first deployment describe exactly this.
    let again = deploy(&fixture, shop(&fixture, "a", "1")).await;
    assert!(again.iter().all(|line| line.starts_with('=')), "{again:?}");
}

#[tokio::test]
async fn another_attempt_keeps_the_way_back() {
    let fixture = Fixture::single_manager().await;
    let db = || Service::clone(fixture.store.state().service_by_name("shop_db").unwrap());
    deploy(&fixture, shop(&fixture, "good", "1")).await;
    let good = db().spec;
    deploy(&fixture, shop(&fixture, "bad", "1")).await;
    let paused = Service {
        update_status: Some(UpdateStatus { state: UpdateState::Paused, ..UpdateStatus::default() }),
        ..db()
    };
    fixture.commit(Action::Update(paused.into())).await;
    let again = deploy(&fixture, shop(&fixture, "bad", "1")).await;
    assert_eq!(again[4], "~shop_db", "the same files resume the paused update");
    fixture.api.roll_back_stack("shop", None, NO_DRY_RUN).await.unwrap();
    assert_eq!(db().spec, good);
}

#[tokio::test]
async fn rollback_continues_a_paused_one() {
    let fixture = Fixture::single_manager().await;
    let db = || Service::clone(fixture.store.state().service_by_name("shop_db").unwrap());
    deploy(&fixture, shop(&fixture, "good", "1")).await;
    let good = db().spec;
    deploy(&fixture, shop(&fixture, "bad", "1")).await;
    let bad = db().spec;
    // The service has begun its own rollback to the good spec, which has then paused.
    let paused = Service {
        update_status: Some(UpdateStatus {
            state: UpdateState::RollbackPaused,
            ..UpdateStatus::default()
        }),
        ..db().with_spec(good.clone())
    };
    fixture.commit(Action::Update(paused.into())).await;
    fixture.api.roll_back_stack("shop", Some(1), NO_DRY_RUN).await.unwrap();
    let state = db().update_status.map(|status| status.state);
    assert_eq!(state, Some(UpdateState::RollbackStarted));
    assert_eq!((db().spec, db().previous_spec), (good, Some(bad)));
}

#[tokio::test]
async fn rollback_replaces_no_foreign_service() {
    let fixture = Fixture::single_manager().await;
    deploy(&fixture, shop(&fixture, "a", "1")).await;
    let mut without_web = shop(&fixture, "a", "1");
    without_web.services.remove(WEB);
    deploy(&fixture, without_web).await;
    fixture.add_service("shop_web").await;
    let error =
        fixture.api.roll_back_stack("shop", None, NO_DRY_RUN).await.unwrap_err().to_string();
    assert!(error.contains("does not belong to stack shop"), "{error}");
}

#[tokio::test]
async fn rollback_restores_registry_credentials() {
    let fixture = Fixture::single_manager().await;
    let deploy = async |services: &[(&str, &str)], password: &str| {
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
            let mut service = spec(name);
            container(&mut service).image = format!("{registry}/web:{password}").as_str().into();
            request.spec.services.push(service);
            request.credentials.insert((*registry).to_owned(), sealed.clone());
        }
        fixture.api.deploy_stack(request).await.unwrap();
    };
    // Each pair is a service and its registry. `pruned` disappears, `moved` changes its registry,
    // and `renewed` only gets a new password, which the rollback keeps.
    deploy(&[("pruned", "a.test"), ("moved", "a.test"), ("renewed", "a.test")], "old").await;
    deploy(&[("moved", "b.test"), ("renewed", "a.test")], "new").await;
    fixture.api.roll_back_stack("shop", None, NO_DRY_RUN).await.unwrap();
    let state = fixture.store.state();
    let key = fixture.api.store_key().await.unwrap();
    for (name, password) in [("pruned", "old"), ("moved", "old"), ("renewed", "new")] {
        let service = state.service_by_name(name).unwrap();
        let opened =
            key.open(&Service::registry_context(service.id), service.registry_auth.bytes());
        assert_eq!(**opened.unwrap(), *password.as_bytes(), "{name}");
    }
}
