//! Snapshots of the complete state. Their tasks are encoded and decoded on all cores.
//!
//! From [`SHARED_SPEC_LEVEL`] on, a task omits its spec if that is the current one of its service.

use std::collections::HashMap;
use std::sync::Arc;

use prost::Message as _;
use prost::bytes::Bytes;
use proto::{objects, store as wire};
use types::feature_level::{SHARED_SPEC_LEVEL, check_support};
use types::{ServiceId, Task, TaskSpec, Version};

use super::{DecodeError, object_from_wire, object_to_wire, parse, parse_id};
use crate::cores::in_parts;
use crate::{RestoreError, State};

/// Number of tasks whose bytes exist twice during the encoding.
const TASKS_AT_ONCE: usize = 1 << 15;

/// The objects of a [`wire::Snapshot`]. Concatenated messages are one message.
#[derive(prost::Message)]
struct Objects {
    #[prost(bytes = "bytes", repeated, tag = "2")]
    objects: Vec<Bytes>,
}

/// Encodes the complete state as a snapshot.
#[must_use]
pub fn encode_snapshot(state: &State) -> Vec<u8> {
    let last_allocated = state.allocations().all_last_allocated();
    let last_allocated = last_allocated.map(|(network, subnet, address)| wire::LastAllocated {
        network_id: network.to_string(),
        subnet: subnet.to_string(),
        address: address.to_string(),
    });
    let feature_level = state.cluster().map_or(0, |it| it.feature_level);
    let others = state.objects().take_while(|it| it.as_task().is_none());
    let mut bytes = wire::Snapshot {
        index: state.version().index,
        objects: others
            .map(|it| object_to_wire(&it).encode_to_vec())
            .collect(),
        last_allocated: last_allocated.collect(),
        feature_level,
    }
    .encode_to_vec();
    let shares_specs = feature_level >= SHARED_SPEC_LEVEL;
    let mut tasks = state.tasks().peekable();
    while tasks.peek().is_some() {
        let batch: Vec<_> = tasks.by_ref().take(TASKS_AT_ONCE).collect();
        for part in in_parts(&batch, |part| encode_tasks(state, part, shares_specs)) {
            bytes.extend_from_slice(&part);
        }
    }
    bytes
}

fn encode_tasks(state: &State, tasks: &[&Arc<Task>], shares_specs: bool) -> Vec<u8> {
    let empty = Arc::new(TaskSpec::default());
    let encode = |task: &&Arc<Task>| {
        let service = state.service(task.service_id).filter(|_| shares_specs);
        let task = match service {
            Some(service) if Arc::ptr_eq(&service.spec.task, &task.spec) => {
                let spec = empty.clone();
                let task = objects::Task::from(&Task {
                    spec,
                    ..Task::clone(task)
                });
                objects::Task { spec: None, ..task }
            }
            Some(_) | None => (&***task).into(),
        };
        let object = Some(wire::object::Object::Task(task));
        wire::Object { object }.encode_to_vec().into()
    };
    let objects = tasks.iter().map(encode).collect();
    Objects { objects }.encode_to_vec()
}

/// Decodes a snapshot.
///
/// # Errors
/// The bytes are not a valid snapshot, an object is invalid, or the cluster uses features of a newer
/// version.
pub fn decode_snapshot(bytes: &[u8]) -> Result<State, RestoreError> {
    let wrong = |error: DecodeError| RestoreError::Invalid(error.to_string());
    let message = wire::Snapshot::decode(bytes).map_err(|e| wrong(e.into()))?;
    check_support(message.feature_level).map_err(RestoreError::Newer)?;
    decode_state(message).map_err(wrong)
}

fn decode_state(message: wire::Snapshot) -> Result<State, DecodeError> {
    let mut state = State::default();
    let mut objects = message.objects.into_iter().peekable();
    // All other objects precede the tasks.
    while let Some(bytes) = objects.peek() {
        let object = wire::Object::decode(&**bytes)?;
        if matches!(object.object, Some(wire::object::Object::Task(_))) {
            break;
        }
        state.put(object_from_wire(object)?);
        objects.next();
    }
    let (mut tasks, mut specs) = (Vec::with_capacity(objects.len()), Specs::new());
    while objects.peek().is_some() {
        let batch: Vec<_> = objects.by_ref().take(TASKS_AT_ONCE).collect();
        for part in in_parts(&batch, |part| decode_tasks(&state, part)) {
            let part = part?.into_iter();
            tasks.extend(part.map(|task| with_shared_spec(task, &mut specs)));
        }
    }
    if !state.add_tasks(tasks) {
        return Err(DecodeError::Missing("the order of the tasks"));
    }
    for last in message.last_allocated {
        state.allocations.record_allocation(
            parse_id("last_allocated.network_id", &last.network_id)?,
            parse("last_allocated.subnet", &last.subnet)?,
            parse("last_allocated.address", &last.address)?,
        );
    }
    state.version = Version {
        index: message.index,
    };
    Ok(state)
}

fn decode_tasks(state: &State, objects: &[Vec<u8>]) -> Result<Vec<Arc<Task>>, DecodeError> {
    let empty = objects::TaskSpec::from(&TaskSpec::default());
    let decode = |bytes: &Vec<u8>| {
        let Some(wire::object::Object::Task(mut task)) = wire::Object::decode(&**bytes)?.object
        else {
            return Err(DecodeError::Missing("task"));
        };
        let is_omitted = task.spec.is_none();
        task.spec.get_or_insert_with(|| empty.clone());
        let mut task = Task::try_from(task)?;
        match state.service(task.service_id).map(|it| &it.spec.task) {
            Some(spec) if is_omitted || *spec == task.spec => task.spec = spec.clone(),
            None if is_omitted => return Err(DecodeError::Missing("task.spec")),
            Some(_) | None => {}
        }
        Ok(Arc::new(task))
    };
    objects.iter().map(decode).collect()
}

type Specs = HashMap<(ServiceId, Version), Arc<TaskSpec>>;

/// Tasks of an earlier version of their service share its spec as well.
fn with_shared_spec(mut task: Arc<Task>, specs: &mut Specs) -> Arc<Task> {
    if Arc::strong_count(&task.spec) == 1 {
        let shared = specs.entry((task.service_id, task.spec_version));
        let shared = shared.or_insert_with(|| task.spec.clone());
        if *shared == task.spec {
            Arc::make_mut(&mut task).spec = shared.clone();
        }
    }
    task
}
