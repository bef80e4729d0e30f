//! Volumes in the requests and answers of Docker's API.

use serde::{Deserialize, Serialize};
use types::{Labels, Timestamp};

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Volume {
    pub created_at: Timestamp,
    pub driver: String,
    pub labels: Option<Labels>,
    pub mountpoint: String,
    pub name: String,
    pub options: Option<Labels>,
    pub scope: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub usage_data: Option<Usage>,
    /// The tasks that use the volume. Docker lacks this field, and only `swarmctl` sets it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tasks: Option<Vec<String>>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Usage {
    /// The number of containers that use the volume.
    pub ref_count: usize,
    /// In bytes; -1 if the files are not on this node.
    pub size: i64,
}

/// The body of `POST /volumes/create`.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Create {
    pub name: String,
    pub driver: String,
    pub driver_opts: Labels,
    pub labels: Labels,
}
