//! Invalid and unknown fields.

use super::*;

#[test]
fn errors_name_the_invalid_field() {
    let service = Service::new(ServiceId::from_number(3), service_spec());
    let valid = objects::Service::from(&service);
    let invalid_field = |message: objects::Service| Service::try_from(message).unwrap_err().field;

    assert_eq!(invalid_field(objects::Service { id: "x".into(), ..valid.clone() }), "id");
    assert_eq!(invalid_field(objects::Service { spec: None, ..valid.clone() }), "spec");
    // A trace context has 24 bytes.
    assert_eq!(invalid_field(objects::Service { trace: vec![1; 23], ..valid.clone() }), "trace");
    let mut with_unknown_condition = valid.clone();
    let task = with_unknown_condition.spec.as_mut().unwrap().task.as_mut().unwrap();
    task.restart_policy.as_mut().unwrap().condition = 99;
    assert_eq!(invalid_field(with_unknown_condition), "spec.task.restart_policy.condition");
    let mut without_task = valid;
    without_task.spec.as_mut().unwrap().task = None;
    assert_eq!(invalid_field(without_task), "spec.task");
}

#[test]
fn unknown_task_states_are_refused() {
    // The numbers of the states have gaps: the first two are 0 and 64.
    let unknown = objects::TaskStatus { state: 1, ..objects::TaskStatus::default() };
    let error = TaskStatus::try_from(unknown).unwrap_err().to_string();
    assert_eq!(error, "state: 1 is not a task state");
}

#[test]
fn stored_specs_with_unknown_placement_and_networks_remain_readable() {
    // A newer daemon has stored an unknown operator (`~=`), a preference that is not a label, and
    // an unknown form of network target.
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
        ..objects::TaskSpec::from(&task_spec())
    };
    // Values that this daemon cannot parse are kept as text, and encoded again unchanged.
    let spec = TaskSpec::try_from(stored.clone()).unwrap();
    assert!(spec.placement.constraints[0].value().is_err());
    assert!(spec.placement.preferences[0].value().is_err());
    assert_eq!(spec.networks[0].target.id(), None);
    assert_eq!(objects::TaskSpec::from(&spec), stored);
}
