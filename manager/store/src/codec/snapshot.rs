//! Snapshots of the complete state. Their tasks are encoded and decoded on all cores.
//!
//! A task omits its spec if that is the current one of its service.

use std::collections::HashMap;
use std::sync::Arc;

use prost::Message as _;
use prost::encoding::{self, DecodeContext, WireType};
use proto::convert::{decode_task_with_spec, encode_task_without_spec};
use proto::store as wire;
use types::feature_level::check_support;
use types::{Service, ServiceId, Task, TaskSpec, Version};

use super::history::{decode_history, encode_histories};
use super::{DecodeError, migrate, object_from_wire, object_to_wire, parse_field, parse_id};
use crate::cores::in_parts;
use crate::{RestoreError, State};

/// Number of tasks per batch. It limits the memory for temporary copies of their bytes and specs.
const TASKS_AT_ONCE: usize = 1 << 15;

/// Number of the field `objects` in [`wire::Snapshot`]. Its values are written and read one by one.
const OBJECTS_FIELD: u32 = 2;

/// Encodes the complete state as a snapshot.
#[must_use]
pub fn encode_snapshot(state: &State) -> Vec<u8> {
    let last_allocated =
        state.allocations().all_last_allocated().map(|(network, subnet, address)| {
            wire::LastAllocated {
                network_id: network.to_string(),
                subnet: subnet.to_string(),
                address: address.to_string(),
            }
        });
    let feature_level = state.cluster().map_or(0, |cluster| cluster.feature_level);
    // `objects` yields the tasks last.
    let non_tasks = state.objects().take_while(|object| object.as_task().is_none());
    let mut bytes = wire::Snapshot {
        index: state.version().index,
        objects: non_tasks.map(|object| object_to_wire(&object).encode_to_vec()).collect(),
        last_allocated: last_allocated.collect(),
        feature_level,
        histories: encode_histories(state),
        image_tags: state.image_tags.iter().map(|(name, tag)| (name.clone(), tag.into())).collect(),
    }
    .encode_to_vec();
    let mut tasks = state.tasks().peekable();
    while tasks.peek().is_some() {
        let batch: Vec<_> = tasks.by_ref().take(TASKS_AT_ONCE).collect();
        for encoded in in_parts(&batch, |part| encode_tasks(state, part)) {
            bytes.extend_from_slice(&encoded);
        }
    }
    bytes
}

/// Encodes a snapshot with only these tasks. It can be appended to another encoded snapshot,
/// because protobuf merges concatenated messages.
fn encode_tasks(state: &State, tasks: &[&Arc<Task>]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for &task in tasks {
        // The store shares equal specs, so comparing pointers is sufficient.
        let has_same_spec = |service: &Arc<Service>| Arc::ptr_eq(&service.spec.task, &task.spec);
        let message = if state.service(task.service_id).is_some_and(has_same_spec) {
            encode_task_without_spec(task)
        } else {
            (&**task).into()
        };
        let object = Some(wire::object::Object::Task(message));
        encoding::message::encode(OBJECTS_FIELD, &wire::Object { object }, &mut bytes);
    }
    bytes
}

/// Decodes a snapshot.
///
/// # Errors
/// The bytes are not a valid snapshot, an object is invalid, or the cluster uses features of a
/// newer daemon.
pub fn decode_snapshot(bytes: &[u8]) -> Result<State, RestoreError> {
    let invalid = |error: DecodeError| RestoreError::Invalid(error.to_string());
    let (message, objects) = split_off_objects(bytes).map_err(invalid)?;
    check_support(message.feature_level).map_err(RestoreError::Newer)?;
    decode_state(message, &objects).map_err(invalid)
}

/// Decodes all fields except the objects, and returns those as slices of the input.
fn split_off_objects(mut bytes: &[u8]) -> Result<(wire::Snapshot, Vec<&[u8]>), DecodeError> {
    let mut message = wire::Snapshot::default();
    let mut objects = Vec::new();
    while !bytes.is_empty() {
        match encoding::decode_key(&mut bytes)? {
            (OBJECTS_FIELD, WireType::LengthDelimited) => {
                let length = prost::decode_length_delimiter(&mut bytes)?;
                let object = bytes.split_off(..length);
                objects.push(object.ok_or(DecodeError::Missing("the end of an object"))?);
            }
            (tag, kind) => message.merge_field(tag, kind, &mut bytes, DecodeContext::default())?,
        }
    }
    Ok((message, objects))
}

fn decode_state(message: wire::Snapshot, mut objects: &[&[u8]]) -> Result<State, DecodeError> {
    let mut state = State::default();
    // All other objects precede the tasks.
    while let Some((bytes, rest)) = objects.split_first() {
        let object = wire::Object::decode(*bytes)?;
        if matches!(object.object, Some(wire::object::Object::Task(_))) {
            break;
        }
        state.put(object_from_wire(object)?);
        objects = rest;
    }
    let mut tasks = Vec::with_capacity(objects.len());
    let mut specs = EarlierSpecs::new();
    for batch in objects.chunks(TASKS_AT_ONCE) {
        for decoded in in_parts(batch, |part| decode_tasks(&state, part)) {
            tasks.extend(decoded?.into_iter().map(|task| with_shared_spec(task, &mut specs)));
        }
    }
    if !state.add_tasks_if_sorted(tasks) {
        return Err(DecodeError::Missing("the order of the tasks"));
    }
    for history in message.histories {
        decode_history(&mut state, history).ok_or(DecodeError::Missing("a part of a history"))?;
    }
    for (name, tag) in message.image_tags {
        state.image_tags.insert(name, tag.try_into()?);
    }
    for last in message.last_allocated {
        state.allocations.record_allocation(
            parse_id("last_allocated.network_id", &last.network_id)?,
            parse_field("last_allocated.subnet", &last.subnet)?,
            parse_field("last_allocated.address", &last.address)?,
        );
    }
    state.version = Version { index: message.index };
    Ok(state)
}

fn decode_tasks(state: &State, objects: &[&[u8]]) -> Result<Vec<Arc<Task>>, DecodeError> {
    let decode = |bytes: &&[u8]| {
        let Some(wire::object::Object::Task(mut message)) = wire::Object::decode(*bytes)?.object
        else {
            return Err(DecodeError::Missing("task"));
        };
        message.status.iter_mut().for_each(migrate::task_status);
        let service = state.service(parse_id("service_id", &message.service_id)?);
        let service_spec = service.map(|service| service.spec.task.clone());
        if message.spec.is_none() {
            let spec = service_spec.ok_or(DecodeError::Missing("task.spec"))?;
            return Ok(Arc::new(decode_task_with_spec(message, spec)?));
        }
        let mut task = Task::try_from(message)?;
        // An equal spec is shared with the service, to save memory.
        if let Some(spec) = service_spec.filter(|spec| *spec == task.spec) {
            task.spec = spec;
        }
        Ok(Arc::new(task))
    };
    objects.iter().map(decode).collect()
}

/// Task specs that their service no longer has, by service and version of the spec.
type EarlierSpecs = HashMap<(ServiceId, Version), Arc<TaskSpec>>;

/// Makes tasks of an earlier version of their service share one spec. Such a spec has a single
/// reference, because tasks with the current one already share that of their service.
fn with_shared_spec(mut task: Arc<Task>, specs: &mut EarlierSpecs) -> Arc<Task> {
    if Arc::strong_count(&task.spec) == 1 {
        let shared =
            specs.entry((task.service_id, task.spec_version)).or_insert_with(|| task.spec.clone());
        if *shared == task.spec {
            Arc::make_mut(&mut task).spec = shared.clone();
        }
    }
    task
}
