//! Conversions of tasks, their resources and their placement.

use std::sync::Arc;

use types::resources::{
    BlockIo, BlockIoKind, BlockIoLimit, CpuOptions, Limits, ResourceRequirements,
};
use types::task::{ContainerStatus, Placement, RestartCondition, RestartPolicy};
use types::{LogDriver, Task, TaskSpec};

use super::message::{enums, messages};
use super::{ConvertError, Field, decode};
use crate::objects;

enums! {
    RestartCondition = objects::RestartCondition { Any, OnFailure, None }
    BlockIoKind = objects::BlockIoKind {
        ReadBytes, WriteBytes, ReadOperations, WriteOperations, Weight,
    }
}

// `Domain = Message { fields }` converts both ways. If the message is absent, `required` fails, and
// `default` and `omitted` give the default. `omitted` does not send a default value.
// `+ field: Type { domain = wire }` flattens a nested struct into the message.
messages! {
    required Task = objects::Task {
        id, meta, service_id, service_name, slot, node_id, spec, spec_version, status,
        desired_state, attachments, host_ports, service_labels, job_iteration, routes, listen_timeout,
        start_period_min, has_service_names, ignores_exposed_ports, quick_failures, is_stand_in,
        may_be_unhealthy,
    }
    default ContainerStatus = objects::ContainerStatus {
        container_id, pid, exit_code, oom_killed, ports, regular_check_after, is_unhealthy,
        healthy_after, has_kept_data,
    }
    required TaskSpec = objects::TaskSpec {
        container, restart_policy, placement, networks, force_update, log_driver, compose,
    } + resources: ResourceRequirements {
        limits = limits,
        reservations = reservations,
        swap_bytes = swap_bytes,
        memory_swappiness = memory_swappiness,
        cpu = cpu,
        block_io = block_io,
    }
    default LogDriver = objects::LogDriver { name, options }
    default Limits = objects::Limits { nano_cpus, memory_bytes, pids }
    omitted CpuOptions = objects::CpuOptions { shares, cpuset_cpus, cpuset_mems }
    omitted BlockIo = objects::BlockIo { weight, limits }
    default BlockIoLimit = objects::BlockIoLimit { path, kind, rate }
    default RestartPolicy = objects::RestartPolicy { condition, delay, max_attempts, window }
    default Placement = objects::Placement { constraints, preferences, max_replicas, platforms }
}

/// Defines conversions of a task without its spec, for receivers that already have it. The spec is
/// most of the size of a task. The arguments are all other fields.
macro_rules! without_spec {
    ($($field:ident),+ $(,)?) => {
        #[must_use]
        pub fn encode_task_without_spec(task: &Task) -> objects::Task {
            objects::Task { spec: None, $($field: Field::encode(&task.$field)),+ }
        }

        /// Decodes a task with `spec` in place of the spec in the message.
        pub fn decode_task_with_spec(
            message: objects::Task,
            spec: Arc<TaskSpec>,
        ) -> Result<Task, ConvertError> {
            Ok(Task { spec, $($field: decode(stringify!($field), message.$field)?),+ })
        }
    };
}
without_spec! {
    id, meta, service_id, service_name, slot, node_id, spec_version, status, desired_state,
    attachments, host_ports, service_labels, job_iteration, routes, listen_timeout,
    start_period_min, has_service_names, ignores_exposed_ports, quick_failures, is_stand_in,
    may_be_unhealthy,
}
