//! Conversions of nodes.

use types::drain::{Drain, DrainPhase};
use types::fitness::{CgroupController, DiskState};
use types::image_tag::{ImageTag, NodeTag, TagOrigin, Visibility};
use types::node::{
    Availability, ManagerAddresses, ManagerStatus, NodeCertificate, NodeDescription, NodeImage,
    NodeNetwork, NodeState, NodeStatus, NodeVolume, SlotName, TlsInfo,
};
use types::reboot::BootId;
use types::resources::Resources;
use types::volume_layout::{DataPaths, Layout, UsedPath};
use types::{Node, NodeRole, NodeSpec, Platform};

use super::Field;
use super::message::{enums, messages, plain_messages};
use crate::{ConvertError, objects};

enums! {
    DiskState = objects::DiskState { Usable, Full, ReadOnly, Unfit }
    CgroupController = objects::CgroupController { Cpu, Memory, Pids }
    TagOrigin = objects::TagOrigin { Unknown, Local, Pulled, Resolved }
    Visibility = objects::Visibility { Unknown, Public, Private }
    NodeRole = objects::NodeRole { Worker, Manager }
    Availability = objects::Availability { Active, Pause, Drain }
    NodeState = objects::NodeState { Unknown, Down, Ready, Disconnected }
    DrainPhase = objects::DrainPhase {
        Waiting, Moving, Spreading, Stopping, Rebooting, Recovering, Done, Failed,
    }
}

/// Empty stands for `None`.
impl Field<String> for Option<BootId> {
    fn encode(&self) -> String {
        self.as_ref().map(ToString::to_string).unwrap_or_default()
    }

    fn decode(wire: String) -> Result<Self, ConvertError> {
        Ok(BootId::new(&wire))
    }
}

// `Domain = Message { fields }` converts both ways. If the message is absent, `required` fails, and
// `default` gives the default. `+ variant: String {}` is a field that is not sent, and decodes as
// its default.
messages! {
    required Node = objects::Node {
        id, meta, spec, role, description, status, manager_status, network_index, certificate, drain,
    }
    default Drain = objects::Drain {
        phase, since, error, moves_volumes, stops_anyway, boot_id, step_timeout, moves, replicas,
        recovered_at,
    }
    required NodeSpec = objects::NodeSpec { name, labels, role, availability }
    default NodeDescription = objects::NodeDescription {
        hostname, platform, resources, engine_version, engine_labels, network, tls, images, volumes,
        used_paths, given_up_volumes, pruned_volumes, shared_paths,
        feature_level, has_unreadable_logs, volume_moves, removed_volumes, missing_volumes, volume_drivers,
        unlisted_volumes, disk, is_disk_filling, missing_controllers,
    }
    default NodeStatus = objects::NodeStatus { state, message, addr, is_unreachable, is_awaited, copies }
    default NodeCertificate = objects::NodeCertificate { keys, renew_now }
    default NodeNetwork = objects::NodeNetwork {
        data_path, wireguard_keys, machine_subnets, proxy_problem, public_addresses, addresses,
        listed_addrs,
    }
    required ManagerAddresses = objects::ManagerAddresses {
        advertised, others;
        node = node_id
    }
    default NodeImage = objects::NodeImage {
        names, digests, id, signatures, tags, created, visibility, volumes, data_variables,
    }
    default NodeTag = objects::NodeTag { position, origin, tagged_at }
    default ImageTag = objects::ImageTag { digest, origin, platforms, tagged_at }
    default NodeVolume = objects::NodeVolume {
        name, is_shared, is_tmpfs, imported_at, slots, has_local_writer, layouts,
    }
    default Layout = objects::VolumeLayout { service, target, subpath, spec, image }
    default UsedPath = objects::UsedPath { source, layout }
    default DataPaths = objects::DataPaths { mounts, settings }
    default SlotName = objects::SlotName { service, slot }
    default TlsInfo = objects::TlsInfo {
        trust_root_digest, cert_issuer_subject, cert_issuer_public_key,
    }
    default Platform = objects::Platform { architecture, os } + variant: String {}
    default Resources = objects::Resources { nano_cpus, memory_bytes, generic }
}

// This has the same field types on both sides, so decoding cannot fail.
plain_messages! {
    ManagerStatus = objects::ManagerStatus { raft_id, addr }
}
