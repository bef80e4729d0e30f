//! State machine for openraft: applies entries, tracks the membership, creates and installs
//! snapshots.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use futures::{Stream, StreamExt as _};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder};
use parking_lot::Mutex;
use proto::raft as pb;

use super::codec;
use super::shared_state::SharedState;
use super::types::{
    Command, LogId, Membership, Response, SnapshotMeta, StoredMembership, TypeConfig,
};
use crate::snapshot::{Snapshot, SnapshotFile};
use crate::{Error, StateMachine};

/// Encodes a state that was captured earlier.
type Encode = Box<dyn FnOnce() -> Vec<u8> + Send>;
type OpenraftSnapshot = openraft::alias::SnapshotOf<TypeConfig, Snapshot>;

/// Wraps the [`StateMachine`] of the application, and adds the metadata that snapshots need.
pub(crate) struct StateMachineAdapter {
    app: Arc<dyn StateMachine>,
    snapshots: SnapshotFile,
    shared: Arc<SharedState>,
    /// Entries between snapshots, unless [`StateMachine::snapshot_interval`] overrides it.
    snapshot_interval: u64,
    last_applied: Option<LogId>,
    membership: StoredMembership,
    /// IDs of all members that were removed from the group.
    removed: BTreeSet<u64>,
}

impl StateMachineAdapter {
    pub(crate) fn new(
        app: Arc<dyn StateMachine>,
        snapshots: SnapshotFile,
        shared: Arc<SharedState>,
        snapshot_interval: u64,
    ) -> Self {
        Self {
            app,
            snapshots,
            shared,
            snapshot_interval,
            last_applied: None,
            membership: StoredMembership::default(),
            removed: BTreeSet::new(),
        }
    }

    /// Applies a new membership. Members that it no longer contains are recorded as removed,
    /// permanently.
    fn apply_membership(&mut self, log_id: LogId, membership: Membership) {
        let previous_ids = self.membership.nodes().map(|(id, _)| *id);
        let departed: Vec<u64> =
            previous_ids.filter(|id| membership.get_node(id).is_none()).collect();
        if !departed.is_empty() {
            self.removed.extend(departed);
            self.shared.set_removed(&self.removed);
        }
        self.membership = StoredMembership::new(Some(log_id), membership);
        self.remember_addrs();
    }

    /// Applies proposed data, and counts it toward the next snapshot.
    fn apply_command(&self, index: u64, data: &[u8]) -> io::Result<Response> {
        let response = self.app.apply(index, data).map_err(|error| {
            let reason = error.to_string();
            self.shared.set_fault(Error::Failed { reason: reason.clone() });
            io::Error::other(reason)
        })?;
        let interval = self.app.snapshot_interval().unwrap_or(self.snapshot_interval);
        self.shared.record_entry(data.len(), interval);
        Ok(Response(response))
    }

    fn remember_addrs(&self) {
        for (id, node) in self.membership.nodes() {
            self.shared.set_addr(*id, &node.addr);
        }
    }

    /// Replaces the state with a snapshot. One without entries counts as index 0.
    async fn restore(&mut self, meta: &SnapshotMeta, snapshot: Snapshot) -> Result<(), Error> {
        let snapshots = self.snapshots.clone();
        let app = Arc::clone(&self.app);
        let index = meta.last_log_id.map_or(0, |id| id.index);
        let removed: BTreeSet<u64> = snapshot.header.removed.iter().copied().collect();
        if let Some(size_bytes) = snapshot.bytes_in_memory() {
            snapshots.wait_for_disk_space(size_bytes).await;
        }
        let restore_and_store = move || -> Result<(), Error> {
            let state = snapshots.state(&snapshot)?;
            app.restore(index, &state).map_err(|error| Error::Failed {
                reason: format!("the state machine rejected the snapshot at {index}: {error}"),
            })?;
            // A snapshot from the leader is only in memory so far.
            if !snapshots.holds(&snapshot) {
                let header = snapshot.header.clone();
                // `snapshot` shares the state: after the drop, `unwrap_or_clone` need not copy it.
                drop(snapshot);
                snapshots.write(header, Arc::unwrap_or_clone(state))?;
            }
            Ok(())
        };
        tokio::task::spawn_blocking(restore_and_store).await.map_err(|error| Error::Failed {
            reason: format!("failed to restore a snapshot: {error}"),
        })??;
        self.last_applied = meta.last_log_id;
        self.membership = meta.last_membership.clone();
        self.removed = removed;
        self.remember_addrs();
        self.shared.set_removed(&self.removed);
        self.shared.set_applied(index);
        Ok(())
    }
}

impl RaftStateMachine<TypeConfig> for StateMachineAdapter {
    type SnapshotData = Snapshot;
    type SnapshotBuilder = SnapshotWriter;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        Ok((self.last_applied, self.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        while let Some(item) = entries.next().await {
            let (entry, responder) = item?;
            let log_id = entry.log_id;
            assert!(
                self.last_applied.is_none_or(|last| last.index < log_id.index),
                "entries are applied once and in order"
            );
            let response = match entry.payload {
                EntryPayload::Blank => Response::default(),
                EntryPayload::Normal(Command(data)) => self.apply_command(log_id.index, &data)?,
                EntryPayload::Membership(membership) => {
                    self.apply_membership(log_id, membership);
                    Response::default()
                }
            };
            self.last_applied = Some(log_id);
            self.shared.set_applied(log_id.index);
            if let Some(responder) = responder {
                responder.send(response);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotWriter {
        // The entries and bytes until the next snapshot are counted from here.
        self.shared.reset_growth();
        SnapshotWriter {
            encode: Mutex::new(Some(self.app.snapshot())),
            snapshots: self.snapshots.clone(),
            meta: SnapshotMeta {
                last_log_id: self.last_applied,
                last_membership: self.membership.clone(),
            },
            removed: self.removed.clone(),
        }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, data: Snapshot) -> io::Result<()> {
        self.restore(meta, data).await.map_err(|error| {
            // openraft only passes on the text, so the error itself is kept for `Raft::start`.
            let io_error = io::Error::other(error.to_string());
            self.shared.set_fault(error);
            io_error
        })
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<OpenraftSnapshot>> {
        let Some(snapshot) = self.snapshots.current() else { return Ok(None) };
        let meta = codec::meta_from_header(&snapshot.header).map_err(io::Error::other)?;
        Ok(Some(openraft::Snapshot { meta, snapshot }))
    }
}

/// Writes a captured state to the snapshot file.
pub(crate) struct SnapshotWriter {
    /// Taken by the first build. The lock only makes the builder `Sync`, as openraft requires.
    encode: Mutex<Option<Encode>>,
    snapshots: SnapshotFile,
    meta: SnapshotMeta,
    removed: BTreeSet<u64>,
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotWriter {
    type SnapshotData = Snapshot;

    async fn build_snapshot(&mut self) -> io::Result<OpenraftSnapshot> {
        let encode = self
            .encode
            .lock()
            .take()
            .ok_or_else(|| io::Error::other("the snapshot has already been built"))?;
        let header = pb::SnapshotHeader {
            last_log_id: self.meta.last_log_id.as_ref().map(codec::log_id_to_pb),
            membership: Some(codec::stored_membership_to_pb(&self.meta.last_membership)),
            removed: self.removed.iter().copied().collect(),
            // `SnapshotFile::write` sets the size.
            size_bytes: 0,
        };
        let state = tokio::task::spawn_blocking(encode).await.map_err(io::Error::other)?;
        let snapshots = self.snapshots.clone();
        snapshots.wait_for_disk_space(state.len()).await;
        let snapshot = tokio::task::spawn_blocking(move || snapshots.write(header, state))
            .await
            .map_err(io::Error::other)?
            .map_err(io::Error::other)?;
        let meta = codec::meta_from_header(&snapshot.header).map_err(io::Error::other)?;
        Ok(openraft::Snapshot { meta, snapshot })
    }
}
