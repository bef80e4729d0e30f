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
    let mut f = Fixture::new();
    let create = |service| vec![Action::Create(Object::from(service))];
    let with_first_version = || with_secret(service(1, "web"), 1, 1);
    let refused = f.apply(create(with_first_version())).unwrap_err();
    assert_eq!((refused.reason, refused.object.as_str()), (RefusalReason::NotFound, "secret db"));
    f.apply(vec![Action::Create(secret(1, "db", vec![version(1, "a")]).into())]).unwrap();
    let unknown = create(with_secret(service(1, "web"), 1, 2));
    assert_eq!(f.refusal(unknown), RefusalReason::NotFound);
    f.apply(create(with_first_version())).unwrap();
    assert_eq!(f.refusal(vec![remove(1)]), RefusalReason::InUse);
    // A transaction may remove the secret after it has removed the service.
    let service = ObjectId::Service(ServiceId::from_number(1));
    let remove_service = Action::Remove { id: service, version: None };
    f.apply(vec![remove_service, remove(1)]).unwrap();
}

#[test]
fn update_keeps_data_and_referenced_versions() {
    let mut f = Fixture::new();
    let first = secret(1, "db", vec![version(1, "a")]);
    f.apply(vec![Action::Create(first.into())]).unwrap();
    let service = with_secret(service(1, "web"), 1, 1);
    f.apply(vec![Action::Create(service.into())]).unwrap();

    let stored = |f: &Fixture| Secret::clone(f.state.secret(SecretId::from_number(1)).unwrap());
    let update = |f: &Fixture, versions| {
        let changed = Secret { versions, ..stored(f) };
        vec![Action::Update(changed.into())]
    };
    let with_second_version = update(&f, vec![version(1, ""), version(2, "b")]);
    f.apply(with_second_version).unwrap();
    let data: Vec<_> = stored(&f).versions.iter().map(|v| v.data.bytes().to_vec()).collect();
    assert_eq!(data, [b"a", b"b"]);

    let unknown = update(&f, vec![version(1, ""), version(2, ""), version(3, "")]);
    assert_eq!(f.refusal(unknown), RefusalReason::Malformed);
    let disordered = update(&f, vec![version(2, ""), version(1, "")]);
    assert_eq!(f.refusal(disordered), RefusalReason::Malformed);
    let drop_first = update(&f, vec![version(2, "")]);
    assert_eq!(f.refusal(drop_first), RefusalReason::InUse);

    // Active tasks and the previous spec need the version, too.
    let mut upgraded = Service::clone(f.state.service(ServiceId::from_number(1)).unwrap());
    let before = upgraded.spec.clone();
    upgraded = with_secret(upgraded, 1, 2);
    upgraded.previous_spec = Some(before.clone());
    f.apply(vec![Action::Update(upgraded.into())]).unwrap();
    let drop_first = update(&f, vec![version(2, "")]);
    assert_eq!(f.refusal(drop_first), RefusalReason::InUse);
    let mut live = task(1, 1, TaskState::Running);
    live.spec = before.task.clone();
    let mut upgraded = Service::clone(f.state.service(ServiceId::from_number(1)).unwrap());
    upgraded.previous_spec = None;
    f.apply(vec![Action::Update(upgraded.into()), Action::Create(live.into())]).unwrap();
    let drop_first = update(&f, vec![version(2, "")]);
    assert_eq!(f.refusal(drop_first), RefusalReason::InUse);
    let ended = Action::TaskStatus {
        task: TaskId::from_number(1),
        status: TaskStatus { state: TaskState::Shutdown, ..TaskStatus::default() },
    };
    let drop_first = update(&f, vec![version(2, "")]);
    f.apply([vec![ended], drop_first].concat()).unwrap();
    assert_eq!(stored(&f).versions.len(), 1);
}
