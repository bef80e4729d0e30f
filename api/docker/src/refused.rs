//! Fields of Docker's API that swarmd does not support, with the reason. A request that sets one is
//! rejected, because ignoring it would change the result. Only [`DISCARDED`] fields just warn.

use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use crate::{Error, request};

/// The path of a field, and the reason for refusing it. `[]` stands for each element of a list.
pub(crate) type Refused = (&'static str, &'static str);

const NO_LOG_DEFAULT: &str = "set the log driver with swarmd --log-driver, or for each service";
const NO_OWN_CA: &str = "create the swarm, then run `docker swarm ca --rotate` with your CA";
const NO_CREDENTIAL_SPECS: &str = "credential specs only exist on Windows";
const NO_REAL_TIME: &str =
    "cgroup version 2 has no limits for real-time processes: use the ulimit rtprio";
const ONLY_WINDOWS: &str = "it only exists on Windows";
const IMMUTABLE: &str = "it cannot change: create a new container";
// Other modules also use these reasons, for refused calls and query parameters.
pub(crate) const NO_CHECKPOINTS: &str = "there are no checkpoints of containers";
pub(crate) const ONLY_AGE_AND_SIZE: &str = "the cache is only pruned by age and size";
pub(crate) const NO_CLUSTER_VOLUMES: &str = "there are no cluster volumes: use a volume driver";

// Each table is named after the request whose body it concerns.
pub(crate) const SWARM_INIT: &[Refused] = &[
    (
        "ForceNewCluster",
        "recover the swarm with `swarmctl init --force-new-cluster`, which checks the other managers",
    ),
    ("Spec.TaskDefaults.LogDriver", NO_LOG_DEFAULT),
    ("Spec.CAConfig.SigningCACert", NO_OWN_CA),
    ("Spec.CAConfig.SigningCAKey", NO_OWN_CA),
];

pub(crate) const SWARM_UPDATE: &[Refused] = &[("TaskDefaults.LogDriver", NO_LOG_DEFAULT)];

pub(crate) const SERVICE: &[Refused] = &[
    (
        "TaskTemplate.PluginSpec",
        "there are no plugins that run as services: use `plugin install` on each node",
    ),
    (
        "TaskTemplate.NetworkAttachmentSpec",
        "only the daemon creates tasks for the networks of containers",
    ),
    (
        "TaskTemplate.Resources.Reservations.GenericResources[].NamedResourceSpec",
        "reserve an amount: the scheduler selects the resources",
    ),
    ("TaskTemplate.ContainerSpec.Privileges.CredentialSpec", NO_CREDENTIAL_SPECS),
    ("TaskTemplate.ContainerSpec.Configs[].Runtime", NO_CREDENTIAL_SPECS),
    ("TaskTemplate.ContainerSpec.Mounts[].ClusterOptions", NO_CLUSTER_VOLUMES),
];

pub(crate) const CONTAINER: &[Refused] = &[
    ("HostConfig.Cgroup", "each container has its own cgroup: use CgroupParent"),
    ("HostConfig.CpuRealtimePeriod", NO_REAL_TIME),
    ("HostConfig.CpuRealtimeRuntime", NO_REAL_TIME),
    ("HostConfig.CpuCount", ONLY_WINDOWS),
    ("HostConfig.CpuPercent", ONLY_WINDOWS),
    ("HostConfig.IOMaximumIOps", ONLY_WINDOWS),
    ("HostConfig.IOMaximumBandwidth", ONLY_WINDOWS),
    ("HostConfig.DeviceRequests[].Options", "the CDI specification of a device has its options"),
    ("HostConfig.Mounts[].ClusterOptions", NO_CLUSTER_VOLUMES),
];

pub(crate) const CONTAINER_UPDATE: &[Refused] = &[
    ("CpuRealtimePeriod", NO_REAL_TIME),
    ("CpuRealtimeRuntime", NO_REAL_TIME),
    ("CgroupParent", IMMUTABLE),
    ("Devices", IMMUTABLE),
    ("DeviceCgroupRules", IMMUTABLE),
    ("DeviceRequests", IMMUTABLE),
    ("Ulimits", IMMUTABLE),
];

pub(crate) const COMMIT: &[Refused] = &[
    ("OnBuild", "use an instruction in the parameter `changes`"),
    ("Shell", "use the instruction SHELL in a Dockerfile"),
];

/// Resources of a container that Docker discards with cgroup version 2.
const DISCARDED: &[Refused] = &[
    ("KernelMemoryTCP", "the limit Memory includes the memory of the kernel"),
    ("OomKillDisable", "cgroup version 2 cannot disable the OOM killer: set OomScoreAdj to -1000"),
];

/// A warning for each [`DISCARDED`] field in `object` below `prefix`: empty, or a path with a dot.
pub(crate) fn discard_warnings(object: &Map<String, Value>, prefix: &str) -> Vec<String> {
    let used = DISCARDED.iter().filter(|(name, _)| is_set(object, &format!("{prefix}{name}")));
    used.map(|(name, reason)| format!("{name} is discarded: {reason}")).collect()
}

/// Converts the object of a request, unless it sets one of these fields.
pub(crate) fn reject_or_decode<T: DeserializeOwned>(
    object: Map<String, Value>,
    refused: &[Refused],
) -> Result<T, Error> {
    for (path, reason) in refused {
        if is_set(&object, path) {
            return Err(Error::field(path, format!("not supported: {reason}")));
        }
    }
    request::decode(object)
}

/// Whether `object` has a value at `path` other than null, false, zero or an empty one.
fn is_set(object: &Map<String, Value>, path: &str) -> bool {
    let (segment, rest) = path.split_once('.').unwrap_or((path, ""));
    let is_list = segment.ends_with("[]");
    let name = segment.trim_end_matches("[]");
    let has_value = |value: &Value| match value {
        _ if rest.is_empty() => !is_zero_value(value),
        Value::Object(inner) => is_set(inner, rest),
        _ => false,
    };
    // Names are compared without case, so a request can contain the same field several times.
    let mut fields = object.iter().filter(|(key, _)| key.eq_ignore_ascii_case(name));
    fields.any(|(_, value)| match value {
        Value::Array(items) if is_list => items.iter().any(has_value),
        _ => !is_list && has_value(value),
    })
}

fn is_zero_value(value: &Value) -> bool {
    match value {
        Value::Object(fields) => fields.values().all(is_zero_value),
        other => docker_wire::is_blank(other),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_fields_with_a_value_are_refused() {
        let refused: &[Refused] = &[("A.B", "x"), ("List[].C", "y")];
        let decode = |value: Value| {
            let object = value.as_object().unwrap().clone();
            reject_or_decode::<Value>(object, refused).map_err(|error| error.message)
        };
        for allowed in [
            json!({}),
            json!({"A": {"B": null}, "List": null}),
            json!({"A": {"B": {"x": []}}, "List": [{"C": 0}, {"D": 1}]}),
            json!({"A": 5, "List": {"C": 1}}),
        ] {
            assert!(decode(allowed.clone()).is_ok(), "{allowed}");
        }
        for (value, message) in [
            (json!({"A": null, "a": {"b": "1"}}), "A.B: not supported: x"),
            (json!({"List": [{}, {"C": true}]}), "List[].C: not supported: y"),
        ] {
            assert_eq!(decode(value), Err(message.to_owned()));
        }
    }
}
