//! The states of volumes in lists.

use types::Node;
use types::node::NodeState;
use types::volume::is_old_copy_name;
use types::volume_view::{VolumeState, VolumeView};

/// Whether only a node that is not ready has the data. `node` is that of the volume.
#[must_use]
pub fn is_unreachable(volume: &VolumeView, node: Option<&Node>) -> bool {
    volume.state == VolumeState::Present
        && !volume.is_shared
        && node.is_none_or(|node| node.status.state != NodeState::Ready)
}

#[must_use]
pub fn state(volume: &VolumeView, node: Option<&Node>) -> &'static str {
    match volume.state {
        _ if is_unreachable(volume, node) => "unreachable",
        VolumeState::Present if volume.is_tmpfs => "tmpfs",
        VolumeState::Present if volume.former_node.is_some() => "rejoined",
        VolumeState::Present if volume.is_shared => "shared",
        VolumeState::Present if is_old_copy_name(&volume.name) => "old copy",
        VolumeState::Present if is_spare(volume) => "spare",
        state => state.as_str(),
    }
}

/// Whether services name the volume, but none of their slots uses this copy.
fn is_spare(volume: &VolumeView) -> bool {
    !volume.owners.is_empty() && volume.owners.iter().all(|owner| owner.slots.is_empty())
}
