//! Conversions of the list of all volumes.

use types::volume_view::{Owner, SwarmVolumes, VolumeState, VolumeView};

use super::message::{enums, messages};
use crate::control;

enums! {
    VolumeState = control::VolumeState { New, Present, Moving, Restoring, Missing, Lost }
}

messages! {
    default SwarmVolumes = control::ListSwarmVolumesResponse { volumes, risks, failed_returns }
    required VolumeView = control::VolumeView {
        name, hostname, state, is_shared, is_tmpfs, imported_at, saved_at, owners;
        node = node_id, former_node = former_node_id
    }
    required Owner = control::volume_view::Owner { service_name, stack, slots; service = service_id }
}
