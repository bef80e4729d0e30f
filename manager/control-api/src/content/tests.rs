//! Tests for the lifecycle of secrets and configs, and for updates of their services.

use std::sync::Arc;

use seal::Plain;
use types::secret::{ConfigReference, Driver, SecretReference};
use types::{Config, ConfigSpec, Secret, SecretId, SecretSpec, ServiceSpec};

use crate::testing::{Fixture, file_target, spec};
use crate::{ContentChanged, Error, UpdateContent, UpdateService, key};

fn secret_named(name: &str) -> SecretSpec {
    SecretSpec { name: name.into(), ..SecretSpec::default() }
}

fn config_named(name: &str) -> ConfigSpec {
    ConfigSpec { name: name.into(), ..ConfigSpec::default() }
}

/// A service that uses these secrets and configs. Version 0 in a reference selects the newest.
fn service_using(name: &str, secrets: &[&Secret], configs: &[&Config]) -> ServiceSpec {
    let mut spec = spec(name);
    let container = &mut Arc::make_mut(&mut spec.task).container;
    for secret in secrets {
        container.secrets.push(SecretReference {
            secret_id: secret.id,
            secret_name: secret.spec.name.clone(),
            version: 0,
            target: file_target(&secret.spec.name),
        });
    }
    for config in configs {
        container.configs.push(ConfigReference {
            config_id: config.id,
            config_name: config.spec.name.clone(),
            version: 0,
            target: file_target(&config.spec.name),
        });
    }
    spec
}

impl Fixture {
    fn sealed(&self, name: &str, text: &str) -> Vec<u8> {
        let plain = Plain::new(text.as_bytes().to_vec());
        self.api.seal_key().seal(name.as_bytes(), plain).unwrap()
    }

    async fn secret(&self, name: &str, text: &str) -> Arc<Secret> {
        let sealed = Some(self.sealed(name, text));
        self.api.create_secret(secret_named(name), sealed).await.unwrap()
    }

    /// Gives the secret, as it was `read`, the new content `text`.
    async fn update(&self, read: &Secret, text: &str) -> Result<ContentChanged<SecretId>, Error> {
        self.update_limited_to(read, Some(text), None).await
    }

    /// Without `text` the content stays. Without `services`, all that use the secret are updated.
    async fn update_limited_to(
        &self,
        read: &Secret,
        text: Option<&str>,
        services: Option<&[&str]>,
    ) -> Result<ContentChanged<SecretId>, Error> {
        let update = UpdateContent {
            id: read.id,
            version: read.meta.version,
            spec: read.spec.clone(),
            data: text.map(|text| self.sealed(&read.spec.name, text)),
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
    let f = Fixture::single_manager().await;
    f.secret("db", "hunter2").await;
    let secret = f.stored_secret("db");
    let key = f.api.store_key().await.unwrap();
    let version = &secret.versions[0];
    assert!(!version.data.bytes().windows(7).any(|window| window == b"hunter2"));
    let id = types::secret::ContentId::Secret(secret.id);
    let context = types::secret::ContentKey { id, version: 1, task: None }.context();
    assert_eq!(key.open(&context, version.data.bytes()).unwrap().as_slice(), b"hunter2");
    // Content that was sealed for the name `db` cannot be used for another secret.
    let stolen = f.sealed("db", "hunter2");
    let error = f.api.create_secret(secret_named("web"), Some(stolen)).await;
    assert!(matches!(error, Err(Error::Invalid(_))), "{error:?}");
}

#[tokio::test]
async fn names_are_unique_and_drivers_provide_content() {
    let f = Fixture::single_manager().await;
    let secret = f.secret("db", "a").await;
    let taken = f.api.create_secret(secret_named("DB"), Some(f.sealed("DB", "b"))).await;
    assert!(matches!(taken, Err(Error::NameTaken { .. })), "{taken:?}");
    let missing = f.api.create_secret(secret_named("web"), None).await;
    assert!(missing.unwrap_err().to_string().contains("less than 512000 bytes"));
    let mut external = secret_named("vault");
    external.driver = Some(Driver { name: "vault".into(), ..Driver::default() });
    let external = f.api.create_secret(external, None).await.unwrap();
    assert!(external.versions.is_empty());
    let error = f.update(&external, "x").await.unwrap_err();
    assert!(error.to_string().contains("driver"), "{error}");
    let service =
        f.api.create_service(service_using("web", &[&external, &secret], &[])).await.unwrap();
    // Although it stores no versions, a reference to a secret with a driver gets version 1.
    assert_eq!(service.service.spec.task.container.secrets[0].version, 1);
}

#[tokio::test]
async fn references_are_checked_and_used_content_is_kept() {
    let f = Fixture::single_manager().await;
    let secret = f.secret("db", "a").await;
    let config = f.api.create_config(config_named("app"), b"x".to_vec()).await.unwrap();
    for name in ["one", "two"] {
        f.api.create_service(service_using(name, &[&secret], &[&config])).await.unwrap();
    }
    let error = f.api.remove_secret("db").await.unwrap_err().to_string();
    assert_eq!(error, "secret \"db\" is in use by the following services: one, two");
    let error = f.api.remove_config("app").await.unwrap_err().to_string();
    assert_eq!(error, "config \"app\" is in use by the following services: one, two");

    let mut wrong = service_using("three", &[&secret], &[]);
    Arc::make_mut(&mut wrong.task).container.secrets[0].secret_name = "other".into();
    let error = f.api.create_service(wrong).await.unwrap_err();
    assert!(error.to_string().contains("malformed secret reference"), "{error}");
    let mut wrong = service_using("three", &[&secret], &[]);
    Arc::make_mut(&mut wrong.task).container.secrets[0].version = 7;
    let error = f.api.create_service(wrong).await.unwrap_err();
    assert!(error.to_string().contains("no version 7: valid versions are 1"), "{error}");
    let twice = f.api.create_service(service_using("three", &[&secret, &secret], &[])).await;
    assert!(twice.unwrap_err().to_string().contains("conflicting target"));

    for name in ["one", "two"] {
        f.api.remove_service(name).await.unwrap();
    }
    f.api.remove_secret("db").await.unwrap();
    let missing = f.api.create_service(service_using("three", &[&secret], &[])).await;
    assert_eq!(missing.unwrap_err().to_string(), "secret db not found");
}

#[tokio::test]
async fn new_content_updates_services_and_can_be_rolled_back() {
    let f = Fixture::single_manager().await;
    let secret = f.secret("db", "a").await;
    let other = f.secret("other", "o").await;
    for name in ["one", "two"] {
        f.api.create_service(service_using(name, &[&secret], &[])).await.unwrap();
    }
    f.api.create_service(service_using("unrelated", &[&other], &[])).await.unwrap();
    let unrelated = f.api.get_service("unrelated").unwrap().service;

    let same = f.update(&secret, "a").await.unwrap();
    assert!(same.services.is_empty());
    assert_eq!(same.content.versions.len(), 1, "the same content creates no version");

    let changed = f.update(&secret, "b").await.unwrap();
    assert_eq!((changed.services.len(), changed.content.newest()), (2, 2));
    assert_eq!((f.secret_version_of("one"), f.secret_version_of("two")), (2, 2));
    assert_eq!(f.api.get_service("unrelated").unwrap().service, unrelated);
    let stale = f.update(&secret, "c").await.unwrap_err();
    assert!(matches!(stale, Error::Stale { .. }), "{stale}");

    let service = f.api.get_service("one").unwrap().service;
    f.api.update_service(UpdateService::rollback(service.id, service.meta.version)).await.unwrap();
    assert_eq!((f.secret_version_of("one"), f.secret_version_of("two")), (1, 2));
    // The same content updates the service that was rolled back.
    let again = f.update(&changed.content, "b").await.unwrap();
    assert_eq!((again.services.len(), again.content.newest()), (1, 2));
    assert_eq!(f.secret_version_of("one"), 2);
}

#[tokio::test]
async fn updates_can_be_limited_to_services() {
    let f = Fixture::single_manager().await;
    let secret = f.secret("db", "a").await;
    for name in ["one", "two"] {
        let spec = service_using(name, &[&secret], &[]);
        f.api.create_service(spec).await.unwrap();
    }
    f.api.create_service(spec("other")).await.unwrap();
    let versions = || (f.secret_version_of("one"), f.secret_version_of("two"));

    let unused =
        f.update_limited_to(&secret, Some("b"), Some(&["other"])).await.unwrap_err().to_string();
    assert_eq!(unused, r#"service "other" does not use secret "db""#);
    let unknown = f.update_limited_to(&secret, Some("b"), Some(&["web"])).await;
    assert!(matches!(unknown, Err(Error::NotFound { .. })), "{unknown:?}");
    assert_eq!(f.api.get_secret("db").unwrap().newest(), 1);

    // An empty selection only stores the new version. A later update switches one service to it.
    let stored = f.update_limited_to(&secret, Some("b"), Some(&[])).await.unwrap();
    assert_eq!((stored.content.newest(), stored.services.len()), (2, 0));
    assert_eq!(versions(), (1, 1));
    let switched = f.update_limited_to(&stored.content, None, Some(&["two"])).await;
    assert_eq!(switched.unwrap().services.len(), 1);
    assert_eq!(versions(), (1, 2));
}

#[tokio::test]
async fn many_services_are_updated_in_several_transactions() {
    let f = Fixture::single_manager().await;
    let secret = f.secret("db", "a").await;
    // A transaction has at most 200 actions, so 230 services need two transactions.
    for number in 0..230 {
        let name = format!("s{number}");
        f.api.create_service(service_using(&name, &[&secret], &[])).await.unwrap();
    }
    let before = f.store.state().version().index;
    let changed = f.update(&secret, "b").await.unwrap();
    assert_eq!(changed.services.len(), 230);
    assert_eq!(f.store.state().version().index - before, 2);
}

#[tokio::test]
async fn large_configs_get_new_versions() {
    let f = Fixture::single_manager().await;
    let mut config = f.api.create_config(config_named("app"), vec![b'x'; 1_000_000]).await.unwrap();
    for number in 2..5 {
        let update = UpdateContent {
            id: config.id,
            version: config.meta.version,
            spec: config.spec.clone(),
            data: Some(vec![b'0' + number; 1_000_000]),
            services: None,
        };
        config = f.api.update_config(update).await.unwrap().content;
    }
    let stored = f.api.get_config("app").unwrap();
    let sizes: Vec<_> = stored.versions.iter().map(|version| version.data.len()).collect();
    assert_eq!(sizes, [1_000_000; 4]);
}

#[tokio::test]
async fn only_labels_and_content_can_change() {
    let f = Fixture::single_manager().await;
    let secret = f.secret("db", "a").await;
    let update = |spec| UpdateContent {
        id: secret.id,
        version: secret.meta.version,
        spec,
        data: None,
        services: None,
    };
    let renamed = f.api.update_secret(update(secret_named("web"))).await.unwrap_err();
    assert!(renamed.to_string().contains("only updates to Labels"), "{renamed}");
    let before = f.stored_secret("db").versions.clone();
    let mut labeled = secret_named("db");
    labeled.labels.insert("owner".into(), "ops".into());
    let changed = f.api.update_secret(update(labeled)).await.unwrap();
    assert_eq!(changed.content.spec.labels["owner"], "ops");
    assert_eq!(f.stored_secret("db").versions, before, "content stays");
}
