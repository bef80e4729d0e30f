//! Consistency of secrets, configs and references to them. In an update, a version with empty data
//! stands for the stored version with that number.

use types::secret::{ContentVersion, FileTarget, ReferenceTarget, SecretReference};
use types::{Secret, SecretBytes, SecretId, SecretSpec};

use super::*;
use crate::Object;

fn version(number: u64, data: &str) -> ContentVersion {
    ContentVersion { number, created_at: NOW, data: SecretBytes::new(data.as_bytes().to_vec()) }
}

fn secret(id: u128, name: &str, versions: Vec<ContentVersion>) -> Secret {
    Secret {
        id: SecretId::from_number(id),
        meta: Meta::default(),
        spec: SecretSpec { name: name.into(), ..SecretSpec::default() },
        versions,
    }
}

/// The service with a reference to the secret with this number, in this version.
fn with_secret(mut service: Service, secret: u128, version: u64) -> Service {
    let reference = SecretReference {
        secret_id: SecretId::from_number(secret),
        secret_name: "db".into(),
        version,
        target: ReferenceTarget::File(FileTarget { name: "db".into(), ..FileTarget::default() }),
    };
    Arc::make_mut(&mut service.spec.task).container.secrets = vec![reference];
    service
}

fn remove(id: u128) -> Action {
    Action::Remove { id: ObjectId::Secret(SecretId::from_number(id)), version: None }
}

#[test]
fn services_reference_only_existing_versions() {
    let mut fixture = Fixture::new();
    let create = |service| vec![Action::Create(Object::from(service))];
    let with_first_version = || with_secret(service(1, "web"), 1, 1);
    let refused = fixture.apply(create(with_first_version())).unwrap_err();
    assert_eq!((refused.reason, refused.object.as_str()), (RefusalReason::NotFound, "secret db"));
    fixture.create(vec![secret(1, "db", vec![version(1, "a")]).into()]);
    let unknown = create(with_secret(service(1, "web"), 1, 2));
    assert_eq!(fixture.refusal(unknown), RefusalReason::NotFound);
    fixture.apply(create(with_first_version())).unwrap();
    assert_eq!(fixture.refusal(vec![remove(1)]), RefusalReason::InUse);
    // A transaction may remove the secret after it has removed the service.
    let service = ObjectId::Service(ServiceId::from_number(1));
    let remove_service = Action::Remove { id: service, version: None };
    fixture.apply(vec![remove_service, remove(1)]).unwrap();
}

#[test]
fn update_keeps_data_and_referenced_versions() {
    let mut fixture = Fixture::new();
    let first = secret(1, "db", vec![version(1, "a")]);
    fixture.create(vec![first.into()]);
    let service = with_secret(service(1, "web"), 1, 1);
    fixture.create(vec![service.into()]);

    let stored =
        |fixture: &Fixture| Secret::clone(fixture.state.secret(SecretId::from_number(1)).unwrap());
    let update = |fixture: &Fixture, versions| {
        let changed = Secret { versions, ..stored(fixture) };
        vec![Action::Update(changed.into())]
    };
    let drop_first = |fixture: &Fixture| update(fixture, vec![version(2, "")]);
    let with_second_version = update(&fixture, vec![version(1, ""), version(2, "b")]);
    fixture.apply(with_second_version).unwrap();
    let data: Vec<_> =
        stored(&fixture).versions.iter().map(|kept| kept.data.bytes().to_vec()).collect();
    assert_eq!(data, [b"a", b"b"]);

    let unknown = update(&fixture, vec![version(1, ""), version(2, ""), version(3, "")]);
    assert_eq!(fixture.refusal(unknown), RefusalReason::Malformed);
    let disordered = update(&fixture, vec![version(2, ""), version(1, "")]);
    assert_eq!(fixture.refusal(disordered), RefusalReason::Malformed);
    assert_eq!(fixture.refusal(drop_first(&fixture)), RefusalReason::InUse);

    // Active tasks and the previous spec need the version, too.
    let mut upgraded = Service::clone(fixture.state.service(ServiceId::from_number(1)).unwrap());
    let before = upgraded.spec.clone();
    upgraded = with_secret(upgraded, 1, 2);
    upgraded.previous_spec = Some(before.clone());
    fixture.apply(vec![Action::Update(upgraded.into())]).unwrap();
    assert_eq!(fixture.refusal(drop_first(&fixture)), RefusalReason::InUse);
    let mut live = task(1, 1, TaskState::Running);
    live.spec = before.task.clone();
    let mut upgraded = Service::clone(fixture.state.service(ServiceId::from_number(1)).unwrap());
    upgraded.previous_spec = None;
    fixture.apply(vec![Action::Update(upgraded.into()), Action::Create(live.into())]).unwrap();
    assert_eq!(fixture.refusal(drop_first(&fixture)), RefusalReason::InUse);
    let ended = Action::TaskStatus {
        task: TaskId::from_number(1),
        status: TaskStatus { state: TaskState::Shutdown, ..TaskStatus::default() },
    };
    fixture.apply([vec![ended], drop_first(&fixture)].concat()).unwrap();
    assert_eq!(stored(&fixture).versions.len(), 1);
}
