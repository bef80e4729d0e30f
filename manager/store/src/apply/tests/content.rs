//! Consistency between the versions of a secret and the services that reference them.

use types::secret::{ContentVersion, FileTarget, ReferenceTarget, SecretReference};
use types::{Secret, SecretBytes, SecretId, SecretSpec};

use super::*;
use crate::Object;

fn secret_id() -> SecretId {
    SecretId::from_number(1)
}

fn version(number: u64, data: &str) -> ContentVersion {
    ContentVersion { number, created_at: NOW, data: SecretBytes::new(data.as_bytes().to_vec()) }
}

/// A version without data, which in an update stands for the stored one.
fn kept(number: u64) -> ContentVersion {
    version(number, "")
}

fn secret(versions: Vec<ContentVersion>) -> Secret {
    Secret {
        id: secret_id(),
        meta: Meta::default(),
        spec: SecretSpec { name: "db".into(), ..SecretSpec::default() },
        versions,
    }
}

fn with_secret_version(mut service: Service, version_number: u64) -> Service {
    let reference = SecretReference {
        secret_id: secret_id(),
        secret_name: "db".into(),
        version: version_number,
        target: ReferenceTarget::File(FileTarget { name: "db".into(), ..FileTarget::default() }),
    };
    Arc::make_mut(&mut service.spec.task).container.secrets = vec![reference];
    service
}

#[test]
fn services_reference_only_existing_versions() {
    let mut fixture = Fixture::new();
    let creation = |service| vec![Action::Create(Object::from(service))];
    let web = with_secret_version(service(1, "web"), 1);
    let refused = fixture.apply(creation(web.clone())).unwrap_err();
    assert_eq!((refused.reason, refused.object.as_str()), (RefusalReason::NotFound, "secret db"));
    fixture.create(vec![secret(vec![version(1, "a")]).into()]);
    let with_unknown_version = creation(with_secret_version(web.clone(), 2));
    assert_eq!(fixture.refusal(with_unknown_version), RefusalReason::NotFound);
    fixture.apply(creation(web.clone())).unwrap();
    let remove_secret = Action::Remove { id: ObjectId::Secret(secret_id()), version: None };
    assert_eq!(fixture.refusal(vec![remove_secret.clone()]), RefusalReason::InUse);
    // A transaction may remove the secret after it has removed the service.
    let remove_service = Action::Remove { id: ObjectId::Service(web.id), version: None };
    fixture.apply(vec![remove_service, remove_secret]).unwrap();
}

#[test]
fn update_keeps_data_and_referenced_versions() {
    let mut fixture = Fixture::new();
    fixture.create(vec![secret(vec![version(1, "a")]).into()]);
    fixture.create(vec![with_secret_version(service(1, "web"), 1).into()]);

    let stored = |fixture: &Fixture| Secret::clone(fixture.state.secret(secret_id()).unwrap());
    let update = |fixture: &Fixture, versions| {
        let changed = Secret { versions, ..stored(fixture) };
        vec![Action::Update(changed.into())]
    };
    let drop_first = |fixture: &Fixture| update(fixture, vec![kept(2)]);
    let with_second_version = update(&fixture, vec![kept(1), version(2, "b")]);
    fixture.apply(with_second_version).unwrap();
    let data: Vec<_> =
        stored(&fixture).versions.iter().map(|entry| entry.data.bytes().to_vec()).collect();
    assert_eq!(data, [b"a", b"b"]);

    let unknown = update(&fixture, vec![kept(1), kept(2), kept(3)]);
    assert_eq!(fixture.refusal(unknown), RefusalReason::Malformed);
    let disordered = update(&fixture, vec![kept(2), kept(1)]);
    assert_eq!(fixture.refusal(disordered), RefusalReason::Malformed);
    assert_eq!(fixture.refusal(drop_first(&fixture)), RefusalReason::InUse);

    // Active tasks and the previous spec need the version, too.
    let stored_service =
        |fixture: &Fixture| Service::clone(fixture.state.services().next().unwrap());
    let old_spec = stored_service(&fixture).spec;
    let mut upgraded = with_secret_version(stored_service(&fixture), 2);
    upgraded.previous_spec = Some(old_spec.clone());
    fixture.apply(vec![Action::Update(upgraded.into())]).unwrap();
    assert_eq!(fixture.refusal(drop_first(&fixture)), RefusalReason::InUse);
    let live = Task { spec: old_spec.task, ..task(1, 1, TaskState::Running) };
    let settled = Service { previous_spec: None, ..stored_service(&fixture) };
    fixture.apply(vec![Action::Update(settled.into()), Action::Create(live.into())]).unwrap();
    assert_eq!(fixture.refusal(drop_first(&fixture)), RefusalReason::InUse);
    let ended = Action::TaskStatus {
        task: TaskId::from_number(1),
        status: TaskStatus { state: TaskState::Shutdown, ..TaskStatus::default() },
    };
    fixture.apply([vec![ended], drop_first(&fixture)].concat()).unwrap();
    assert_eq!(stored(&fixture).versions.len(), 1);
}
