//! Properties of a volume.

use std::collections::BTreeSet;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use types::volume::{DriverConfig, LOCAL_DRIVER, is_valid_volume_name, plugin_name};
use types::{FormatVersion, Labels, TaskId, Timestamp};

use crate::Error;

/// Settings of a new volume.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NewVolume {
    pub name: String,
    /// The driver and its options. The default also matches an existing volume of any other driver.
    pub driver: DriverConfig,
    pub labels: Labels,
}

impl NewVolume {
    /// Checks the name and the options of the built-in driver.
    pub(crate) fn check(&self) -> Result<(), Error> {
        if !is_valid_volume_name(&self.name) {
            return Err(Error::InvalidName(self.name.clone()));
        }
        self.driver
            .check()
            .map_err(|problem| Error::InvalidDriver { volume: self.name.clone(), problem })
    }
}

/// Version of the stored properties.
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
    /// Options of the driver.
    pub options: Labels,
    pub labels: Labels,
    /// Time of creation, in nanoseconds since 1970.
    pub created_at: u64,
    /// Whether other nodes reach the same data.
    pub is_shared: bool,
    /// Time at which it was restored from an archive, in nanoseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) imported_at: Option<u64>,
    /// Tasks for which the plugin has mounted it.
    #[serde(default)]
    pub(crate) mounted_for: BTreeSet<TaskId>,
    /// For an anonymous volume of a task, that task, with which the volume is removed.
    #[serde(skip)]
    pub(crate) owner: Option<TaskId>,
    /// Set during a move. It has a file of its own, so it also applies if `volume.json` is damaged.
    #[serde(skip)]
    pub(crate) fence: Option<Fence>,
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
    pub(crate) fn new(new: NewVolume) -> Self {
        let driver = if new.driver.is_local() { LOCAL_DRIVER.to_owned() } else { new.driver.name };
        Self {
            version: FormatVersion,
            name: new.name,
            driver,
            options: new.driver.options,
            labels: new.labels,
            created_at: Timestamp::now().0,
            is_shared: false,
            imported_at: None,
            mounted_for: BTreeSet::new(),
            owner: None,
            fence: None,
        }
    }

    /// Whether this volume satisfies a request for `driver`. The default driver matches any volume,
    /// and a driver without options matches whatever options the volume has.
    pub(crate) fn has_driver(&self, driver: &DriverConfig) -> bool {
        let is_same = if driver.is_local() {
            self.driver == LOCAL_DRIVER
        } else {
            self.driver == driver.name || plugin_name(&driver.name).as_ref() == Some(&self.driver)
        };
        *driver == DriverConfig::default()
            || is_same && (driver.options.is_empty() || driver.options == self.options)
    }

    /// Whether a plugin manages it.
    pub(crate) fn is_of_plugin(&self) -> bool {
        self.driver != LOCAL_DRIVER
    }

    /// Fails while a move forbids its use.
    pub(crate) fn check_unfenced(&self) -> Result<(), Error> {
        let Some(fence) = self.fence else { return Ok(()) };
        let direction = if fence.is_incoming { "from" } else { "to" };
        Err(Error::Busy {
            volume: self.name.clone(),
            reason: format!("it is being moved {direction} another node"),
        })
    }

    /// Fails unless its files are in the node's own directory of volumes.
    pub(crate) fn check_directory(&self) -> Result<(), Error> {
        if self.has_directory() { Ok(()) } else { Err(Error::External(self.name.clone())) }
    }

    /// Whether its files are in the node's own directory of volumes.
    pub fn has_directory(&self) -> bool {
        !self.is_of_plugin() && self.options.is_empty()
    }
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
