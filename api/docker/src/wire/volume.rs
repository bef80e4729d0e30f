//! The volumes of this machine in Docker's requests and answers.

use docker_wire::volume::Usage;
pub(crate) use docker_wire::volume::{Create, Volume};
use types::Timestamp;
use types::volume::{DriverConfig, LOCAL_DRIVER};
use worker_api::volumes::{NewVolume, VolumeSummary};

pub(crate) fn described(summary: VolumeSummary) -> Volume {
    let volume = summary.volume;
    let mountpoint = summary.mountpoint.unwrap_or_default();
    // The files of the local driver can be shared, but each node has its own volume.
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
        tasks: None,
    }
}

pub(crate) fn with_usage(summary: VolumeSummary, size_bytes: Option<u64>) -> Volume {
    Volume {
        usage_data: Some(Usage {
            ref_count: summary.tasks.len(),
            size: size_bytes.map_or(-1, u64::cast_signed),
        }),
        ..described(summary)
    }
}

pub(crate) fn requested(create: Create) -> NewVolume {
    NewVolume {
        name: create.name,
        driver: DriverConfig { name: create.driver, options: create.driver_opts },
        labels: create.labels,
    }
}
