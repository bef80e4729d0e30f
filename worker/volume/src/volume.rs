//! Properties of a volume.

use std::collections::BTreeSet;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use types::volume::{DriverConfig, LOCAL_DRIVER, is_valid_volume_name, plugin_name};
use types::volume_owner::Ownership;
use types::volume_trash::Disposal;
use types::{FormatVersion, Labels, TaskId, Timestamp};

use crate::Error;
use crate::owner_record::OwnerRecord;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NewVolume {
    pub name: String,
    /// The driver and its options. If the name exists already, the default accepts any driver.
    pub driver: DriverConfig,
    pub labels: Labels,
}

impl NewVolume {
    /// Checks the volume's name and, for the built-in driver, the driver's options.
    pub(crate) fn check(&self) -> Result<(), Error> {
        if !is_valid_volume_name(&self.name) {
            return Err(Error::InvalidName(self.name.clone()));
        }
        self.driver
            .check()
            .map_err(|problem| Error::InvalidDriver { volume: self.name.clone(), problem })
    }
}

pub(crate) const VERSION: u32 = 1;

/// A volume, as it is stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Volume {
    #[serde(default)]
    pub(crate) version: FormatVersion<VERSION>,
    /// Not serialized, because the volume's directory has this name.
    #[serde(skip)]
    pub name: String,
    pub driver: String,
    pub options: Labels,
    pub labels: Labels,
    /// Time of creation, in nanoseconds since 1970. A `Timestamp` would be stored as text.
    pub created_at: u64,
    /// Whether other nodes reach the same data.
    pub is_shared: bool,
    /// Time at which it was restored from an archive, in nanoseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) imported_at: Option<u64>,
    /// Whether the stack that has created it has since declared it as external.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_external: bool,
    /// Identifies the directory of its Compose project, also after that was renamed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project_directory: Option<u32>,
    /// Tasks for which the plugin has mounted it.
    #[serde(default)]
    pub(crate) mounted_for: BTreeSet<TaskId>,
    /// The task with which an anonymous volume is removed. The path of the volume contains it.
    #[serde(skip)]
    pub(crate) task: Option<TaskId>,
    /// Set during a move. The fence has its own file, which survives damage to `volume.json`.
    #[serde(skip)]
    pub(crate) fence: Option<Fence>,
    /// It has its own file too.
    #[serde(skip)]
    pub(crate) owners: OwnerRecord,
}

/// While a volume moves between nodes, both have a copy. A fence forbids containers to use a copy
/// until the managers have decided which one is valid.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Fence {
    /// ID of the move.
    pub(crate) id: u64,
    /// Whether the volume moves to this node, and not away from it.
    pub(crate) is_incoming: bool,
}

impl Volume {
    pub(crate) fn new(NewVolume { name, driver, labels }: NewVolume) -> Self {
        Self {
            version: FormatVersion,
            name,
            driver: if driver.is_local() { LOCAL_DRIVER.to_owned() } else { driver.name },
            options: driver.options,
            labels,
            created_at: Timestamp::now().0,
            is_shared: false,
            imported_at: None,
            is_external: false,
            project_directory: None,
            mounted_for: BTreeSet::new(),
            task: None,
            fence: None,
            owners: OwnerRecord::NONE,
        }
    }

    pub fn ownership(&self) -> &Ownership {
        &self.owners.ownership
    }

    /// Whether it may have the data of a service, so that only a removal by name deletes it.
    pub fn is_kept(&self) -> bool {
        self.ownership().keeps(&self.labels)
    }

    /// Whether a slot of a service may use this copy, or wait for it.
    pub fn may_have_slots(&self) -> bool {
        match self.ownership() {
            Ownership::Unknown => true,
            Ownership::Former => false,
            Ownership::Known(owners) => owners.iter().any(|owner| !owner.slots.is_empty()),
        }
    }

    /// Names its owners, such as `service shop_db`.
    pub fn holder(&self) -> Option<String> {
        self.ownership().holder(&self.labels)
    }

    /// Whether a project of Docker Compose probably mounts it as its own, and not as an external one.
    pub fn is_of_project(&self, project: &str) -> bool {
        self.ownership().is_of_project(&self.name, &self.labels, project)
    }

    pub(crate) fn driver_config(&self) -> DriverConfig {
        DriverConfig { name: self.driver.clone(), options: self.options.clone() }
    }

    /// Whether this volume satisfies a request for `driver`. The default driver matches any volume,
    /// and a driver without options matches whatever options the volume has.
    pub(crate) fn has_driver(&self, driver: &DriverConfig) -> bool {
        let is_same_driver = if driver.is_local() {
            self.driver == LOCAL_DRIVER
        } else {
            // The name of a managed plugin can be given without its default tag.
            self.driver == driver.name || plugin_name(&driver.name).as_ref() == Some(&self.driver)
        };
        let options_match = driver.options.is_empty() || driver.options == self.options;
        *driver == DriverConfig::default() || (is_same_driver && options_match)
    }

    pub(crate) fn is_of_plugin(&self) -> bool {
        self.driver != LOCAL_DRIVER
    }

    /// Fails while a move forbids its use.
    pub(crate) fn check_unfenced(&self) -> Result<(), Error> {
        let Some(fence) = self.fence else { return Ok(()) };
        let direction = if fence.is_incoming { "from" } else { "to" };
        Err(Error::busy(&self.name, format!("it is being moved {direction} another node")))
    }

    /// Fails unless its files are in the node's own directory of volumes.
    pub(crate) fn check_directory(&self) -> Result<(), Error> {
        if self.has_directory() { Ok(()) } else { Err(Error::External(self.name.clone())) }
    }

    /// Whether its files are in the node's own directory of volumes. Options name another place.
    pub fn has_directory(&self) -> bool {
        !self.is_of_plugin() && self.options.is_empty()
    }
}

/// Whether a name has the form that a volume gets if its user gives it none.
pub(crate) fn is_random_name(name: &str) -> bool {
    name.len() == 64 && name.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// A volume with its users.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VolumeSummary {
    pub volume: Volume,
    /// Directory with its files, if they are on this node.
    pub mountpoint: Option<PathBuf>,
    /// Names of the tasks that use it.
    pub tasks: Vec<String>,
}

/// A volume that was removed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Removed {
    pub name: String,
    /// Its last owners, such as `service shop_db`.
    pub(crate) holder: Option<String>,
    pub disposal: Disposal,
}

impl Removed {
    /// A warning if a service has owned the volume.
    #[must_use]
    pub fn warning(&self) -> Option<String> {
        let name = &self.name;
        let holder = self.holder.as_ref()?;
        Some(format!(
            "the removed volume {name} belonged to {holder}; any copies on other nodes stay"
        ))
    }
}
