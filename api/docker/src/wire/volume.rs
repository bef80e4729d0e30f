//! Volumes.

use serde::{Deserialize, Serialize};
use types::volume::DriverConfig;
use types::{Labels, Timestamp};
use worker::volume::{NewVolume, VolumeSummary};

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Volume {
    created_at: Timestamp,
    driver: String,
    labels: Option<Labels>,
    mountpoint: String,
    name: String,
    options: Option<Labels>,
    scope: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    usage_data: Option<Usage>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Usage {
    ref_count: usize,
    /// -1 if the files are not on this node.
    size: i64,
}

impl Volume {
    pub(crate) fn new(summary: VolumeSummary) -> Self {
        let volume = summary.volume;
        let mountpoint = summary.mountpoint.unwrap_or_default();
        Self {
            created_at: Timestamp(volume.created_at),
            driver: volume.driver,
            labels: Some(volume.labels).filter(|labels| !labels.is_empty()),
            mountpoint: mountpoint.display().to_string(),
            name: volume.name,
            options: Some(volume.options).filter(|options| !options.is_empty()),
            scope: if volume.is_shared { "global" } else { "local" },
            usage_data: None,
        }
    }

    pub(crate) fn with_usage(summary: VolumeSummary, size_bytes: Option<u64>) -> Self {
        Self {
            usage_data: Some(Usage {
                ref_count: summary.tasks.len(),
                size: size_bytes.map_or(-1, u64::cast_signed),
            }),
            ..Self::new(summary)
        }
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(crate) struct Create {
    name: String,
    driver: String,
    driver_opts: Labels,
    labels: Labels,
}

impl From<Create> for NewVolume {
    fn from(create: Create) -> Self {
        Self {
            name: create.name,
            driver: DriverConfig {
                name: create.driver,
                options: create.driver_opts,
            },
            labels: create.labels,
        }
    }
}
