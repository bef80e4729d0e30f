//! Invalid and unknown fields.

use super::*;

#[test]
fn errors_name_the_invalid_field() {
    let service = Service {
        id: ServiceId::from_number(3),
        meta: meta(),
        spec: service_spec(),
        spec_version: Version::default(),
        previous_spec: None,
        update_status: None,
        job_status: None,
        registry_auth: types::SecretBytes::default(),
        endpoint: types::network::Endpoint::default(),
        trace: None,
        deployment: None,
        rollout: None,
        trial: None,
        scaling: None,
        rebalancing: Default::default(),
    };
    let valid = objects::Service::from(&service);
    let invalid_field = |message: objects::Service| Service::try_from(message).unwrap_err().field;

    assert_eq!(invalid_field(objects::Service { id: "x".into(), ..valid.clone() }), "id");
    assert_eq!(invalid_field(objects::Service { spec: None, ..valid.clone() }), "spec");
    // A trace context has 24 bytes.
    assert_eq!(invalid_field(objects::Service { trace: vec![1; 23], ..valid.clone() }), "trace");
    let mut invalid = valid.clone();
    let task = invalid.spec.as_mut().unwrap().task.as_mut().unwrap();
    let unknown_condition = 99;
    task.restart_policy.as_mut().unwrap().condition = unknown_condition;
    assert_eq!(invalid_field(invalid), "spec.task.restart_policy.condition");
    let mut invalid = valid;
    invalid.spec.as_mut().unwrap().task = None;
    assert_eq!(invalid_field(invalid), "spec.task");
    let no_state = 1;
    let unknown = objects::TaskStatus { state: no_state, ..objects::TaskStatus::default() };
    let error = TaskStatus::try_from(unknown).unwrap_err().to_string();
    assert_eq!(error, "state: 1 is not a task state");
}

#[test]
fn stored_specs_with_unknown_placement_and_networks_remain_readable() {
    // A newer daemon has stored an unknown operator (`~=`), preference and network target.
    let stored = objects::TaskSpec {
        placement: Some(objects::Placement {
            constraints: vec!["node.role~=worker".into(), "node.role==worker".into()],
            preferences: vec!["node.hostname".into()],
            ..Default::default()
        }),
        networks: vec![objects::NetworkAttachmentSpec {
            target: "a network of another version".into(),
            ..Default::default()
        }],
        ..(&task_spec()).into()
    };
    // Values that this daemon cannot parse are kept as text, and encoded again unchanged.
    let spec = TaskSpec::try_from(stored.clone()).unwrap();
    assert!(spec.placement.constraints[0].value().is_err());
    assert!(spec.placement.preferences[0].value().is_err());
    assert_eq!(spec.networks[0].target.id(), None);
    assert_eq!(objects::TaskSpec::from(&spec), stored);
}
