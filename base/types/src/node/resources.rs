//! Resources that nodes provide and containers use.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Default limit for the processes and threads of a container. It only has to stop fork bombs, so
/// it is more generous than the defaults of Podman (2,048) and OpenShift (4,096).
pub const PIDS_DEFAULT: u64 = 16_384;

/// Minimum memory limit in bytes, as in Docker. No container can start with less.
pub const MEMORY_LIMIT_MIN: u64 = 6 << 20;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ResourceRequirements {
    pub limits: Limits,
    /// Resources that the scheduler reserves on the node.
    pub reservations: Resources,
    /// Swap in addition to the memory limit; -1 means unlimited, and `None` as much as that limit.
    pub swap_bytes: Option<i64>,
    /// Tendency to swap, from 0 to 100; `None` means the node's setting.
    pub memory_swappiness: Option<u8>,
    #[serde(rename = "CPU")]
    pub cpu: CpuOptions,
    #[serde(rename = "BlockIO")]
    pub block_io: BlockIo,
}

/// Upper limits, enforced by cgroups. Zero means no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Limits {
    /// CPU time in units of 10⁻⁹ processors.
    #[serde(rename = "NanoCPUs")]
    pub nano_cpus: u64,
    pub memory_bytes: u64,
    /// Number of processes and threads.
    pub pids: u64,
}

/// Resources that a node provides or a task reserves.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Resources {
    /// CPU time in units of 10⁻⁹ processors.
    #[serde(rename = "NanoCPUs")]
    pub nano_cpus: u64,
    pub memory_bytes: u64,
    #[serde(rename = "GenericResources")]
    pub generic: GenericResources,
}

impl Resources {
    /// Whether these resources are sufficient for `requested`.
    pub fn cover(&self, requested: &Self) -> bool {
        let available = |kind| self.generic.0.get(kind).copied().unwrap_or(0);
        self.nano_cpus >= requested.nano_cpus
            && self.memory_bytes >= requested.memory_bytes
            && requested.generic.0.iter().all(|(kind, amount)| available(kind) >= *amount)
    }

    pub fn add(&mut self, added: &Self) {
        self.nano_cpus = self.nano_cpus.saturating_add(added.nano_cpus);
        self.memory_bytes = self.memory_bytes.saturating_add(added.memory_bytes);
        for (kind, amount) in &added.generic.0 {
            let sum = self.generic.0.entry(kind.clone()).or_default();
            *sum = sum.saturating_add(*amount);
        }
    }

    /// Subtracts resources, saturating at zero.
    pub fn subtract(&mut self, removed: &Self) {
        self.nano_cpus = self.nano_cpus.saturating_sub(removed.nano_cpus);
        self.memory_bytes = self.memory_bytes.saturating_sub(removed.memory_bytes);
        for (kind, amount) in &removed.generic.0 {
            if let Some(rest) = self.generic.0.get_mut(kind) {
                *rest = rest.saturating_sub(*amount);
            }
        }
        self.generic.0.retain(|_, amount| *amount > 0);
    }
}

/// Countable resources by kind, such as `gpu`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "Vec<GenericResource>", from = "Vec<GenericResource>")]
pub struct GenericResources(pub BTreeMap<String, u64>);

/// An amount of a kind, in the format of Docker's API.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct GenericResource {
    discrete_resource_spec: DiscreteResource,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct DiscreteResource {
    kind: String,
    value: u64,
}

impl From<GenericResources> for Vec<GenericResource> {
    fn from(resources: GenericResources) -> Self {
        let entry = |(kind, value)| GenericResource {
            discrete_resource_spec: DiscreteResource { kind, value },
        };
        resources.0.into_iter().map(entry).collect()
    }
}

impl From<Vec<GenericResource>> for GenericResources {
    fn from(entries: Vec<GenericResource>) -> Self {
        let entries = entries.into_iter().map(|entry| entry.discrete_resource_spec);
        Self(entries.map(|entry| (entry.kind, entry.value)).collect())
    }
}

/// Processors of a container and its share of their time. Zero and empty values keep the default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct CpuOptions {
    /// Relative weight when processors are busy, usually 1024.
    pub shares: u64,
    /// Processors that the container can use, such as `0-2,4`.
    pub cpuset_cpus: String,
    /// NUMA memory nodes that the container can use.
    pub cpuset_mems: String,
}

/// Limits for block devices of the node. A weight of zero keeps the default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct BlockIo {
    /// Relative weight, from 10 to 1000.
    pub weight: u16,
    pub limits: Vec<BlockIoLimit>,
}

/// A limit for a block device.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct BlockIoLimit {
    /// Path of the device on the node.
    pub path: String,
    pub kind: BlockIoKind,
    /// Bytes or operations per second, or a weight, depending on `kind`.
    pub rate: u64,
}

/// The quantity that a [`BlockIoLimit`] sets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum BlockIoKind {
    /// Bytes read per second.
    #[default]
    ReadBytes,
    /// Bytes written per second.
    WriteBytes,
    /// Read operations per second.
    ReadOperations,
    /// Write operations per second.
    WriteOperations,
    /// Relative weight when the device is busy, from 10 to 1000, instead of [`BlockIo::weight`].
    Weight,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generic_resources_have_dockers_json() {
        let resources = GenericResources([("gpu".to_owned(), 2)].into());
        let json = r#"[{"DiscreteResourceSpec":{"Kind":"gpu","Value":2}}]"#;
        assert_eq!(serde_json::to_string(&resources).unwrap(), json);
        assert_eq!(serde_json::from_str::<GenericResources>(json).unwrap(), resources);
    }
}
