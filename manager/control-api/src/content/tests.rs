//! Tests for the lifecycle of secrets and configs, and for updates of their services.

use std::sync::Arc;

use seal::Plain;
use types::secret::{ConfigReference, ContentId, ContentKey, Driver, SecretReference};
use types::{Config, ConfigSpec, Secret, SecretId, SecretSpec, ServiceSpec};

use super::NEWEST_VERSION;
use crate::testing::{Fixture, file_target, service_named};
use crate::{ContentChanged, Error, UpdateContent, UpdateService, key};

fn secret_named(name: &str) -> SecretSpec {
    SecretSpec { name: name.into(), ..SecretSpec::default() }
}

fn config_named(name: &str) -> ConfigSpec {
    ConfigSpec { name: name.into(), ..ConfigSpec::default() }
}

/// A service that uses these secrets and configs.
fn service_using(name: &str, secrets: &[&Secret], configs: &[&Config]) -> ServiceSpec {
    let mut spec = service_named(name);
    let container = &mut Arc::make_mut(&mut spec.task).container;
    for secret in secrets {
        container.secrets.push(SecretReference {
            secret_id: secret.id,
            secret_name: secret.spec.name.clone(),
            version: NEWEST_VERSION,
            target: file_target(&secret.spec.name),
        });
    }
    for config in configs {
        container.configs.push(ConfigReference {
            config_id: config.id,
            config_name: config.spec.name.clone(),
            version: NEWEST_VERSION,
            target: file_target(&config.spec.name),
        });
    }
    spec
}

impl Fixture {
    fn seal(&self, name: &str, text: &str) -> Vec<u8> {
        let plain = Plain::new(text.as_bytes().to_vec());
        self.api.seal_key().seal(name.as_bytes(), plain).unwrap()
    }

    async fn add_secret(&self, name: &str, text: &str) -> Arc<Secret> {
        let sealed = Some(self.seal(name, text));
        self.api.create_secret(secret_named(name), sealed).await.unwrap()
    }

    /// Gives the secret the new content `text`, and updates all services that use it.
    async fn set_data(
        &self,
        secret: &Secret,
        text: &str,
    ) -> Result<ContentChanged<SecretId>, Error> {
        self.update_limited_to(secret, Some(text), None).await
    }

    /// Without `text` the content stays. Without `services`, all that use the secret are updated.
    async fn update_limited_to(
        &self,
        secret: &Secret,
        text: Option<&str>,
        services: Option<&[&str]>,
    ) -> Result<ContentChanged<SecretId>, Error> {
        let update = UpdateContent {
            id: secret.id,
            version: secret.meta.version,
            spec: secret.spec.clone(),
            data: text.map(|text| self.seal(&secret.spec.name, text)),
            services: services.map(|names| names.iter().map(|name| (*name).to_owned()).collect()),
        };
        self.api.update_secret(update).await
    }

    fn stored_secret(&self, name: &str) -> Arc<Secret> {
        key::secret(&self.store.state(), name).unwrap().clone()
    }

    fn secret_version_of(&self, service: &str) -> u64 {
        let view = self.api.get_service(service).unwrap();
        view.service.spec.task.container.secrets[0].version
    }
}

#[tokio::test]
async fn stored_secrets_are_encrypted() {
    let fixture = Fixture::single_manager().await;
    let password = "hunter2";
    fixture.add_secret("db", password).await;
    let secret = fixture.stored_secret("db");
    let stored = secret.versions[0].data.bytes();
    assert!(!stored.windows(password.len()).any(|window| window == password.as_bytes()));
    // The encryption is bound to the secret and its version, but to no task.
    let context = ContentKey { id: ContentId::Secret(secret.id), version: 1, task: None }.context();
    let store_key = fixture.api.store_key().await.unwrap();
    assert_eq!(store_key.open(&context, stored).unwrap().as_slice(), password.as_bytes());
}

#[tokio::test]
async fn sealed_data_is_bound_to_the_name_of_its_secret() {
    let fixture = Fixture::single_manager().await;
    let stolen = fixture.seal("db", "hunter2");
    let created = fixture.api.create_secret(secret_named("web"), Some(stolen)).await;
    assert!(matches!(created, Err(Error::Invalid(_))), "{created:?}");
}

#[tokio::test]
async fn names_are_unique_and_data_is_required() {
    let fixture = Fixture::single_manager().await;
    fixture.add_secret("db", "a").await;
    let taken = fixture.api.create_secret(secret_named("DB"), Some(fixture.seal("DB", "b"))).await;
    assert!(matches!(taken, Err(Error::NameTaken { .. })), "names ignore case: {taken:?}");
    // Missing data counts as size 0, so the error states the valid sizes.
    let missing = fixture.api.create_secret(secret_named("web"), None).await;
    assert!(missing.unwrap_err().to_string().contains("less than 512000 bytes"));
}

#[tokio::test]
async fn drivers_provide_content() {
    let fixture = Fixture::single_manager().await;
    let secret = fixture.add_secret("db", "a").await;
    let mut with_driver = secret_named("vault");
    with_driver.driver = Some(Driver { name: "vault".into(), ..Driver::default() });
    let external = fixture.api.create_secret(with_driver, None).await.unwrap();
    assert!(external.versions.is_empty());
    let error = fixture.set_data(&external, "x").await.unwrap_err();
    assert!(error.to_string().contains("driver"), "{error}");
    fixture.api.create_service(service_using("web", &[&external, &secret], &[])).await.unwrap();
    // Although it stores no versions, a reference to a secret with a driver gets version 1.
    assert_eq!(fixture.secret_version_of("web"), 1);
}

#[tokio::test]
async fn references_are_checked_and_used_content_is_kept() {
    let fixture = Fixture::single_manager().await;
    let secret = fixture.add_secret("db", "a").await;
    let config = fixture.api.create_config(config_named("app"), b"x".to_vec()).await.unwrap();
    for name in ["one", "two"] {
        fixture.api.create_service(service_using(name, &[&secret], &[&config])).await.unwrap();
    }
    let error = fixture.api.remove_secret("db").await.unwrap_err().to_string();
    assert_eq!(error, "secret \"db\" is in use by the following services: one, two");
    let error = fixture.api.remove_config("app").await.unwrap_err().to_string();
    assert_eq!(error, "config \"app\" is in use by the following services: one, two");

    let mut wrong_name = service_using("three", &[&secret], &[]);
    Arc::make_mut(&mut wrong_name.task).container.secrets[0].secret_name = "other".into();
    let error = fixture.api.create_service(wrong_name).await.unwrap_err();
    assert!(error.to_string().contains("malformed secret reference"), "{error}");
    let mut wrong_version = service_using("three", &[&secret], &[]);
    Arc::make_mut(&mut wrong_version.task).container.secrets[0].version = 7;
    let error = fixture.api.create_service(wrong_version).await.unwrap_err();
    assert!(error.to_string().contains("no version 7: valid versions are 1"), "{error}");
    let twice = fixture.api.create_service(service_using("three", &[&secret, &secret], &[])).await;
    assert!(twice.unwrap_err().to_string().contains("conflicting target"));

    for name in ["one", "two"] {
        fixture.api.remove_service(name).await.unwrap();
    }
    fixture.api.remove_secret("db").await.unwrap();
    let missing = fixture.api.create_service(service_using("three", &[&secret], &[])).await;
    assert_eq!(missing.unwrap_err().to_string(), "secret db not found");
}

#[tokio::test]
async fn new_content_updates_services_and_can_be_rolled_back() {
    let fixture = Fixture::single_manager().await;
    let secret = fixture.add_secret("db", "a").await;
    let other = fixture.add_secret("other", "o").await;
    for name in ["one", "two"] {
        fixture.api.create_service(service_using(name, &[&secret], &[])).await.unwrap();
    }
    fixture.api.create_service(service_using("unrelated", &[&other], &[])).await.unwrap();
    let unrelated = fixture.api.get_service("unrelated").unwrap().service;

    let same = fixture.set_data(&secret, "a").await.unwrap();
    assert!(same.services.is_empty());
    assert_eq!(same.content.versions.len(), 1, "the same content creates no version");

    let changed = fixture.set_data(&secret, "b").await.unwrap();
    assert_eq!(changed.services.len(), 2);
    assert_eq!(changed.content.newest(), 2);
    assert_eq!((fixture.secret_version_of("one"), fixture.secret_version_of("two")), (2, 2));
    assert_eq!(fixture.api.get_service("unrelated").unwrap().service, unrelated);
    let stale = fixture.set_data(&secret, "c").await.unwrap_err();
    assert!(matches!(stale, Error::Stale { .. }), "{stale}");

    let service = fixture.api.get_service("one").unwrap().service;
    let rollback = UpdateService::rollback(service.id, service.meta.version);
    fixture.api.update_service(rollback).await.unwrap();
    assert_eq!((fixture.secret_version_of("one"), fixture.secret_version_of("two")), (1, 2));
    // Storing the same content again moves the rolled-back service to the newest version.
    let again = fixture.set_data(&changed.content, "b").await.unwrap();
    assert_eq!(again.services.len(), 1);
    assert_eq!(again.content.newest(), 2);
    assert_eq!(fixture.secret_version_of("one"), 2);
}

#[tokio::test]
async fn updates_can_be_limited_to_services() {
    let fixture = Fixture::single_manager().await;
    let secret = fixture.add_secret("db", "a").await;
    for name in ["one", "two"] {
        fixture.api.create_service(service_using(name, &[&secret], &[])).await.unwrap();
    }
    fixture.api.create_service(service_named("other")).await.unwrap();
    let versions = || (fixture.secret_version_of("one"), fixture.secret_version_of("two"));

    let error = fixture.update_limited_to(&secret, Some("b"), Some(&["other"])).await.unwrap_err();
    assert_eq!(error.to_string(), r#"service "other" does not use secret "db""#);
    let unknown = fixture.update_limited_to(&secret, Some("b"), Some(&["web"])).await;
    assert!(matches!(unknown, Err(Error::NotFound { .. })), "{unknown:?}");
    assert_eq!(fixture.api.get_secret("db").unwrap().newest(), 1);

    // An empty selection only stores the new version. A later update switches one service to it.
    let stored = fixture.update_limited_to(&secret, Some("b"), Some(&[])).await.unwrap();
    assert_eq!(stored.content.newest(), 2);
    assert!(stored.services.is_empty());
    assert_eq!(versions(), (1, 1));
    let switched = fixture.update_limited_to(&stored.content, None, Some(&["two"])).await;
    assert_eq!(switched.unwrap().services.len(), 1);
    assert_eq!(versions(), (1, 2));
}

#[tokio::test]
async fn many_services_are_updated_in_several_transactions() {
    let fixture = Fixture::single_manager().await;
    let secret = fixture.add_secret("db", "a").await;
    let service_count = store::TRANSACTION_ACTIONS_MAX + 30;
    for number in 0..service_count {
        let name = format!("s{number}");
        fixture.api.create_service(service_using(&name, &[&secret], &[])).await.unwrap();
    }
    let before = fixture.store.state().version().index;
    let changed = fixture.set_data(&secret, "b").await.unwrap();
    assert_eq!(changed.services.len(), service_count);
    assert_eq!(fixture.store.state().version().index - before, 2, "two transactions are needed");
}

#[tokio::test]
async fn large_configs_get_new_versions() {
    let fixture = Fixture::single_manager().await;
    // One version fits into a transaction, but two do not.
    let size = 1_000_000;
    let mut config =
        fixture.api.create_config(config_named("app"), vec![b'a'; size]).await.unwrap();
    for byte in *b"bcd" {
        let update = UpdateContent {
            id: config.id,
            version: config.meta.version,
            spec: config.spec.clone(),
            data: Some(vec![byte; size]),
            services: None,
        };
        config = fixture.api.update_config(update).await.unwrap().content;
    }
    let stored = fixture.api.get_config("app").unwrap();
    let sizes: Vec<_> = stored.versions.iter().map(|version| version.data.len()).collect();
    assert_eq!(sizes, [size; 4]);
}

#[tokio::test]
async fn only_labels_and_content_can_change() {
    let fixture = Fixture::single_manager().await;
    let secret = fixture.add_secret("db", "a").await;
    let update = |spec| UpdateContent {
        id: secret.id,
        version: secret.meta.version,
        spec,
        data: None,
        services: None,
    };
    let renamed = fixture.api.update_secret(update(secret_named("web"))).await.unwrap_err();
    assert!(renamed.to_string().contains("only updates to Labels"), "{renamed}");
    let before = fixture.stored_secret("db").versions.clone();
    let mut labeled = secret_named("db");
    labeled.labels.insert("owner".into(), "ops".into());
    let changed = fixture.api.update_secret(update(labeled)).await.unwrap();
    assert_eq!(changed.content.spec.labels["owner"], "ops");
    assert_eq!(fixture.stored_secret("db").versions, before, "content stays");
}
