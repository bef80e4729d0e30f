//! The template for the tasks of a service in Docker's JSON, converted to and from the stored spec.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use types::network::NetworkAttachmentSpec;
use types::resources::ResourceRequirements;
use types::task::{Placement as StoredPlacement, RestartPolicy};
use types::{Labels, LogDriver, Platform, TaskSpec as StoredSpec};

use crate::container_spec::ContainerSpec;
use crate::{Error, is_default, keep_if_unset};

/// The only runtime of tasks.
const RUNTIME: &str = "container";

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct TaskSpec {
    #[serde(skip_serializing_if = "is_default")]
    container_spec: Option<ContainerSpec>,
    #[serde(skip_serializing_if = "is_default", serialize_with = "crate::omitted::resources")]
    resources: Option<ResourceRequirements>,
    #[serde(skip_serializing_if = "is_default")]
    restart_policy: Option<RestartPolicy>,
    #[serde(skip_serializing_if = "is_default")]
    placement: Option<Placement>,
    #[serde(skip_serializing_if = "is_default")]
    pub networks: Vec<Network>,
    #[serde(skip_serializing_if = "is_default")]
    log_driver: Option<LogDriver>,
    /// A counter whose change replaces the tasks.
    force_update: u64,
    /// Empty stands for the default. `Task::new` clears it, because only services show it.
    #[serde(skip_serializing_if = "is_default")]
    pub runtime: String,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Placement {
    #[serde(skip_serializing_if = "is_default")]
    constraints: Vec<String>,
    #[serde(skip_serializing_if = "is_default")]
    preferences: Vec<Preference>,
    #[serde(skip_serializing_if = "is_default")]
    max_replicas: u64,
    #[serde(skip_serializing_if = "is_default")]
    platforms: Vec<Platform>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Preference {
    spread: Spread,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Spread {
    spread_descriptor: String,
}

/// A network of the tasks, by name or ID.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Network {
    target: String,
    #[serde(skip_serializing_if = "is_default")]
    aliases: Vec<String>,
    #[serde(skip_serializing_if = "is_default")]
    driver_opts: Labels,
}

impl TaskSpec {
    /// Replaces the settings of `spec` with these, and keeps those that Docker does not have.
    pub fn apply(self, spec: &mut Arc<StoredSpec>) -> Result<(), Error> {
        if !matches!(self.runtime.as_str(), "" | RUNTIME) {
            return Err(Error::invalid("unsupported runtime"));
        }
        // This is Docker's text for a missing `ContainerSpec`, which it counts among the runtimes.
        let missing = "rpc error: code = InvalidArgument desc = TaskSpec: missing runtime";
        let stored = Arc::make_mut(spec);
        let mut container = stored.container.clone();
        self.container_spec.ok_or_else(|| Error::invalid(missing))?.apply(&mut container)?;
        *stored = StoredSpec {
            container,
            resources: merge_resources(self.resources.unwrap_or_default(), &stored.resources),
            restart_policy: self.restart_policy.unwrap_or_default(),
            placement: self.placement.unwrap_or_default().into(),
            networks: self.networks.into_iter().map(Into::into).collect(),
            force_update: self.force_update,
            compose: None,
            log_driver: self.log_driver,
        };
        Ok(())
    }
}

/// The requested resources, plus the stored settings that Docker's clients do not know.
fn merge_resources(
    mut requested: ResourceRequirements,
    stored: &ResourceRequirements,
) -> ResourceRequirements {
    // All fields are named, so that a new one does not compile until it is handled here.
    let ResourceRequirements {
        limits: _,
        reservations: _,
        swap_bytes,
        memory_swappiness,
        cpu,
        block_io,
    } = stored.clone();
    // An update that removes the memory limit also removes the swap limit, which requires it.
    if requested.limits.memory_bytes > 0 {
        keep_if_unset(&mut requested.swap_bytes, swap_bytes);
    }
    keep_if_unset(&mut requested.memory_swappiness, memory_swappiness);
    keep_if_unset(&mut requested.cpu, cpu);
    keep_if_unset(&mut requested.block_io, block_io);
    requested
}

impl From<&StoredSpec> for TaskSpec {
    fn from(spec: &StoredSpec) -> Self {
        Self {
            container_spec: Some((&spec.container).into()),
            resources: Some(spec.resources.clone()),
            restart_policy: Some(spec.restart_policy.clone()),
            placement: Some((&spec.placement).into()),
            networks: spec.networks.iter().map(Into::into).collect(),
            log_driver: spec.log_driver.clone(),
            force_update: spec.force_update,
            runtime: RUNTIME.to_owned(),
        }
    }
}

impl From<Placement> for StoredPlacement {
    fn from(placement: Placement) -> Self {
        let spreads = placement.preferences.into_iter().map(|preference| preference.spread);
        Self {
            constraints: placement.constraints.into_iter().map(Into::into).collect(),
            preferences: spreads.map(|spread| spread.spread_descriptor.into()).collect(),
            max_replicas: placement.max_replicas,
            platforms: placement.platforms,
        }
    }
}

impl From<&StoredPlacement> for Placement {
    fn from(placement: &StoredPlacement) -> Self {
        let preferences = placement.preferences.iter().map(|preference| Preference {
            spread: Spread { spread_descriptor: preference.to_string() },
        });
        Self {
            constraints: placement.constraints.iter().map(ToString::to_string).collect(),
            preferences: preferences.collect(),
            max_replicas: placement.max_replicas,
            platforms: placement.platforms.clone(),
        }
    }
}

impl From<Network> for NetworkAttachmentSpec {
    fn from(network: Network) -> Self {
        Self {
            target: network.target.into(),
            aliases: network.aliases,
            driver_options: network.driver_opts,
            addresses: vec![],
        }
    }
}

impl From<&NetworkAttachmentSpec> for Network {
    fn from(network: &NetworkAttachmentSpec) -> Self {
        Self {
            target: network.target.to_string(),
            aliases: network.aliases.clone(),
            driver_opts: network.driver_options.clone(),
        }
    }
}
