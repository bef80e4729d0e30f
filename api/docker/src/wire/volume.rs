//! The volumes of this machine in Docker's requests and answers.

use docker_wire::volume::Usage;
pub(crate) use docker_wire::volume::{Create, Volume};
use types::Timestamp;
use types::volume::{DriverConfig, LOCAL_DRIVER};
use worker_api::volumes::{NewVolume, VolumeSummary};

/// A volume as Docker shows it: `null` for no labels or options, and an empty path for no files.
pub(crate) fn to_wire(summary: VolumeSummary) -> Volume {
    let volume = summary.volume;
    let mountpoint = summary.mountpoint.unwrap_or_default();
    // Docker's scope `global` means that other nodes reach the same data. A volume of the local
    // driver exists once per node, even if its files are on shared storage.
    let is_global = volume.is_shared && volume.driver != LOCAL_DRIVER;
    Volume {
        created_at: Timestamp(volume.created_at),
        driver: volume.driver,
        labels: Some(volume.labels).filter(|labels| !labels.is_empty()),
        mountpoint: mountpoint.display().to_string(),
        name: volume.name,
        options: Some(volume.options).filter(|options| !options.is_empty()),
        scope: if is_global { "global" } else { "local" },
        usage_data: None,
        tasks: None, // Docker lacks this field, which is for `swarmctl`.
    }
}

/// A volume with its usage, for `docker system df`. An unknown size is -1, as in Docker.
pub(crate) fn with_usage(summary: VolumeSummary, size_bytes: Option<u64>) -> Volume {
    Volume {
        usage_data: Some(Usage {
            ref_count: summary.tasks.len(),
            size: size_bytes.map_or(-1, u64::cast_signed),
        }),
        ..to_wire(summary)
    }
}

pub(crate) fn new_volume(create: Create) -> NewVolume {
    NewVolume {
        name: create.name,
        driver: DriverConfig { name: create.driver, options: create.driver_opts },
        labels: create.labels,
    }
}
