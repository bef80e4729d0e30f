//! Notices from the managers to a node.

use std::sync::Arc;

use proto::ConvertError;
use proto::dispatcher as wire;
use types::Node;
use types::backup::{BackupOrder, Lease, LogOrder, TestOrder};
use types::node::ManagerAddresses;
use types::reboot::BootId;
use types::trust::TrustedKey;
use types::volume_move::MoveOrder;
use types::volume_owner::OwnerList;

/// The settings and orders of the cluster for one node, apart from its assignments.
#[derive(Clone, Debug, PartialEq)]
pub struct NodeNotice {
    /// The node as the managers see it. Its role can differ from its certificate's until renewal.
    pub node: Arc<Node>,
    /// `host:port` of each manager.
    pub managers: Vec<String>,
    pub manager_addresses: Vec<ManagerAddresses>,
    /// PEM bundle of the trusted root CAs; empty if unchanged.
    pub root_bundle_pem: String,
    /// Whether autolock is enabled: data of the swarm must then be encrypted on disk.
    pub is_locked: bool,
    /// Public keys, one of which must have signed the image of a task. Empty permits all images.
    pub trusted_keys: Vec<TrustedKey>,
    /// The moves of volumes that this node has not finished.
    pub volume_moves: Vec<MoveOrder>,
    /// The slots whose volumes this node saves.
    pub backups: Vec<BackupOrder>,
    pub restore_tests: Vec<TestOrder>,
    pub logs: Vec<LogOrder>,
    /// The leases that this node renews, or ends if their duration is zero.
    pub leases: Vec<Lease>,
    pub volume_owners: Arc<OwnerList>,
    /// The machine must reboot if this is its boot ID.
    pub ending_boot: Option<BootId>,
}

impl TryFrom<wire::NodeNotice> for NodeNotice {
    type Error = ConvertError;

    fn try_from(notice: wire::NodeNotice) -> Result<Self, ConvertError> {
        // A missing node becomes an empty message, whose conversion fails below.
        let node = notice.node.unwrap_or_default();
        Ok(Self {
            node: Arc::new(Node::try_from(node)?),
            managers: notice.managers,
            manager_addresses: decode_all(notice.manager_addresses)?,
            root_bundle_pem: notice.root_bundle_pem,
            is_locked: notice.locked,
            ending_boot: BootId::new(&notice.ending_boot_id),
            trusted_keys: decode_all(notice.trusted_keys)?,
            volume_moves: decode_all(notice.volume_moves)?,
            backups: decode_all(notice.backups)?,
            restore_tests: decode_all(notice.restore_tests)?,
            logs: decode_all(notice.logs)?,
            leases: decode_all(notice.leases)?,
            volume_owners: Arc::new(notice.volume_owners.unwrap_or_default().into()),
        })
    }
}

fn decode_all<W, T: TryFrom<W>>(messages: Vec<W>) -> Result<Vec<T>, T::Error> {
    messages.into_iter().map(T::try_from).collect()
}
