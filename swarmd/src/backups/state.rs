//! The state of the cluster as backups contain it.

use std::sync::Arc;

use manager::store::{State, codec};
use proto::daemon as wire;
use types::{NodeId, Timestamp};

use crate::Error;

pub(crate) struct Backup {
    pub(crate) header: wire::BackupHeader,
    /// `state` as a snapshot.
    pub(crate) encoded: Vec<u8>,
    pub(crate) state: Arc<State>,
    /// The manager that has made it.
    pub(crate) node_id: NodeId,
}

impl Backup {
    /// Encodes a state that a quorum has confirmed.
    pub(crate) async fn of(state: Arc<State>, node_id: NodeId) -> Result<Self, Error> {
        let cluster = state.cluster().ok_or(Error::NoManagerToBackUp)?;
        let created_at = Timestamp::now().0;
        let state_to_encode = Arc::clone(&state);
        let encode = move || codec::encode_snapshot(&state_to_encode);
        let encoded = tokio::task::spawn_blocking(encode).await.map_err(|_| Error::Stopping)?;
        let header = wire::BackupHeader {
            cluster_id: cluster.id.to_string(),
            created_at,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            size_bytes: encoded.len() as u64,
            nodes: saturating_u32(state.nodes().count()),
            services: saturating_u32(state.services().count()),
            networks: saturating_u32(state.networks().count()),
            secrets: saturating_u32(state.secrets().count()),
            configs: saturating_u32(state.configs().count()),
            // The caller adds them if the user wants a backup with images.
            images: None,
        };
        Ok(Self { header, encoded, state, node_id })
    }
}

pub(crate) fn saturating_u32(number: usize) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}
