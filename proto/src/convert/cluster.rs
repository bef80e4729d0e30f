//! Conversions of the cluster object.

use types::cluster::{
    ClusterLock, ClusterNetworkSpec, ExternalCa, LostImage, LostVolume, Notifications, RootCaState,
    RootRotation, SubnetPool,
};
use types::trust::{Signature, TrustedKey};
use types::{Cluster, ClusterSpec};

use super::message::messages;
use crate::objects;

// `Domain = Message { fields }` generates the conversions in both directions; see `message.rs`.
// Decoding fails for an unset field of a `required` type, and uses `Default` for a `default` one.
messages! {
    required Cluster = objects::Cluster {
        id, meta, spec, root_ca, revoked, gossip_keys, gossip_keys_at, access, lock, content_key,
        feature_level, is_settled, timeout_factor, lost_volumes, lost_images, volume_moves, acme_account,
        backups, notifications,
    }
    omitted Notifications = objects::Notifications { announced, errors, sent_at, failure }
    required LostImage = objects::LostImage { digest, hostname }
    required LostVolume = objects::LostVolume { name, node, hostname }
    required ClusterSpec = objects::ClusterSpec {
        labels, task_history_limit, heartbeat_period, disconnect_grace, snapshot_interval,
        node_cert_expiry, autolock_managers, network, external_cas, trusted_keys, replace_after,
        routes, verify_local_images, notify_secret, heartbeat_secret,
        log_retention,
    }
    default TrustedKey = objects::TrustedKey { scope, public_key }
    default Signature = objects::Signature { message, value }
    default ClusterNetworkSpec = objects::ClusterNetworkSpec {
        pools, data_path_port, encrypt_all, mesh, wireguard_port,
    }
    required SubnetPool = objects::SubnetPool { base, size }
    default ExternalCa = objects::ExternalCa { protocol, url, options, ca_cert_pem }
    required RootCaState = objects::RootCaState {
        cert_pem, key_pem, worker_token, manager_token, rotation, lineage,
    }
    default RootRotation = objects::RootRotation {
        cert_pem, key_pem, cross_signed_pem, skip_unreachable, started_at,
    }
    default ClusterLock = objects::ClusterLock { unlock_key, key_version, data_key_epoch }
}
