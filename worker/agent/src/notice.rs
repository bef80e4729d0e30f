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
        let trusted_keys = notice.trusted_keys.into_iter().map(TryInto::try_into);
        let volume_moves = notice.volume_moves.into_iter().map(TryInto::try_into);
        let manager_addresses = notice.manager_addresses.into_iter().map(TryInto::try_into);
        Ok(Self {
            node: Arc::new(Node::try_from(node)?),
            managers: notice.managers,
            manager_addresses: manager_addresses.collect::<Result<_, _>>()?,
            root_bundle_pem: notice.root_bundle_pem,
            is_locked: notice.locked,
            ending_boot: BootId::new(&notice.ending_boot_id),
            trusted_keys: trusted_keys.collect::<Result<_, _>>()?,
            volume_moves: volume_moves.collect::<Result<_, _>>()?,
            backups: notice.backups.into_iter().map(TryInto::try_into).collect::<Result<_, _>>()?,
            restore_tests: notice
                .restore_tests
                .into_iter()
                .map(TryInto::try_into)
                .collect::<Result<_, _>>()?,
            logs: notice.logs.into_iter().map(TryInto::try_into).collect::<Result<_, _>>()?,
            leases: notice.leases.into_iter().map(TryInto::try_into).collect::<Result<_, _>>()?,
            volume_owners: Arc::new(notice.volume_owners.unwrap_or_default().into()),
        })
    }
}
