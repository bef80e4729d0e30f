//! The endpoint table: the networks, peers, and addresses of tasks and services that this node
//! knows. It is forwarded to the node's networks, and saved so that they work without managers.
//!
//! After a kill, the next daemon applies the saved table. If that table were older than the rules
//! in the kernel, connections would go to tasks that have stopped. So each change is appended to
//! the file before it is applied, and the file is compacted later. Only a disk that stalls is not
//! awaited: heartbeats and visitors matter more, and the file is rewritten when the disk responds.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use background::joined;
use executor::NodeNetworks;
use prost::Message as _;
use proto::ConvertError;
use proto::dispatcher::{self as wire, assignment_change::Change};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;
use types::endpoint_table::EndpointTable;
use types::id::ParseIdError;

use crate::Files;
use crate::assignments::ApplyMode;

/// Name of the table's file. It has the table as one `wire::Assignments` message, followed by such
/// messages with later changes. Protobuf reads concatenated messages as one.
const FILE: &str = "networks";

/// Delay for collecting changes that could not be appended, before the file is rewritten.
const SAVE_DELAY: Duration = Duration::from_secs(1);
/// Delay of the compaction after an appended change. It costs as much as the whole table.
const COMPACTION_DELAY: Duration = Duration::from_secs(60);
/// Time after which a write is left to finish in the background.
const WRITE_WAIT_MAX: Duration = Duration::from_millis(100);

/// The current table, with its file and its subscribers.
pub(crate) struct EndpointStore {
    files: Files,
    networks: Arc<dyn NodeNetworks>,
    table: EndpointTable,
    published: watch::Sender<Arc<EndpointTable>>,
    /// Time of the next write; `None` if the file has no appended changes.
    save_at: Option<Instant>,
    /// Whether this process has written the file and appended every change since, so that the file
    /// is a valid base for the next change.
    can_append: bool,
    /// The write in progress. There is at most one, so that none overtakes another.
    writing: JoinSet<io::Result<()>>,
}

impl EndpointStore {
    /// Restores the table of the previous run.
    pub(crate) fn open(files: Files, networks: Arc<dyn NodeNetworks>) -> Self {
        let saved = saved_endpoints(&files);
        let has_saved = saved.is_some();
        let this = Self {
            files,
            networks,
            table: saved.unwrap_or_default(),
            published: watch::Sender::default(),
            save_at: None,
            can_append: false,
            writing: JoinSet::new(),
        };
        if has_saved {
            this.publish();
        }
        this
    }

    pub(crate) fn watch(&self) -> watch::Receiver<Arc<EndpointTable>> {
        self.published.subscribe()
    }

    fn publish(&self) {
        let table = Arc::new(self.table.clone());
        self.published.send_replace(Arc::clone(&table));
        self.networks.set_endpoints(table);
    }

    /// Applies the changes from one message of the leader, saves them, and forwards the table to
    /// the networks. With `Replace`, they are a complete set, which describes the whole table.
    pub(crate) async fn apply(&mut self, changes: Vec<Change>, mode: ApplyMode) {
        let is_complete = mode == ApplyMode::Replace;
        if changes.is_empty() && !is_complete {
            return;
        }
        let previous = Arc::clone(&self.published.borrow());
        if is_complete {
            self.table = EndpointTable::default();
        } else if self.can_append {
            self.save(Files::append, encode(changes.iter().cloned())).await;
        }
        for change in changes {
            if let Err(error) = apply_change(&mut self.table, change) {
                tracing::error!(%error, "failed to decode network update from manager");
            }
        }
        if !is_complete {
            self.rewrite_within(if self.can_append { COMPACTION_DELAY } else { SAVE_DELAY });
        } else if self.table != *previous || !self.can_append {
            self.rewrite().await;
        }
        // An unchanged complete set is published too, because the networks wait for a first table.
        if is_complete || self.table != *previous {
            self.publish();
        }
    }

    /// Sum of the fingerprints of all records, for comparison with the managers' records.
    pub(crate) fn fingerprint(&self) -> u64 {
        as_changes(&self.table).map(|change| proto::fingerprint(&change)).fold(0, u64::wrapping_add)
    }

    pub(crate) async fn wait_until_compaction_is_due(&self) {
        match self.save_at {
            Some(at) => tokio::time::sleep_until(at).await,
            None => std::future::pending().await,
        }
    }

    /// Rewrites the file as one complete table, if it has appended changes.
    pub(crate) async fn compact(&mut self) {
        if self.save_at.take().is_some() {
            self.rewrite().await;
        }
    }

    /// Saves the table, however long the disk takes. A late write could overwrite the next agent's.
    pub(crate) async fn close(&mut self) {
        self.finish_write().await;
        self.compact().await;
        self.finish_write().await;
    }

    fn rewrite_within(&mut self, delay: Duration) {
        let due = Instant::now() + delay;
        self.save_at = Some(self.save_at.map_or(due, |earlier| earlier.min(due)));
    }

    async fn rewrite(&mut self) {
        self.save(Files::write, encode(as_changes(&self.table))).await;
    }

    /// Writes to the file, unless an earlier write still waits for the disk.
    async fn save(&mut self, write: fn(&Files, &str, &[u8]) -> io::Result<()>, bytes: Vec<u8>) {
        self.can_append = false;
        if let Some(late) = self.writing.try_join_next().and_then(joined) {
            has_succeeded(late);
        }
        if !self.writing.is_empty() {
            self.rewrite_within(SAVE_DELAY);
        } else if self.files.is_on_disk() {
            let files = self.files.clone();
            self.writing.spawn_blocking(move || write(&files, FILE, &bytes));
            let finished = tokio::time::timeout(WRITE_WAIT_MAX, self.finish_write()).await;
            self.can_append = finished == Ok(true);
        } else {
            // A thread would make the order of events in a simulation depend on real time.
            self.can_append = has_succeeded(write(&self.files, FILE, &bytes));
        }
    }

    /// Waits for the write in progress, and returns whether there was one that succeeded.
    async fn finish_write(&mut self) -> bool {
        self.writing.join_next().await.and_then(joined).is_some_and(has_succeeded)
    }
}

/// Logs a failure. The next change of the table causes another attempt.
fn has_succeeded(written: io::Result<()>) -> bool {
    written.inspect_err(|error| tracing::error!(%error, "failed to write network records")).is_ok()
}

fn invalid_id(field: &'static str) -> impl Fn(ParseIdError) -> ConvertError {
    move |error| ConvertError::new(field, error.to_string())
}

/// Applies a change to the table. Changes of tasks, secrets and configs are ignored.
fn apply_change(table: &mut EndpointTable, change: Change) -> Result<(), ConvertError> {
    match change {
        Change::UpdateNetwork(network) => {
            let network = types::Network::try_from(network)?;
            table.networks.insert(network.id, Arc::new(network));
        }
        Change::RemoveNetwork(text) => {
            table.networks.remove(&text.parse().map_err(invalid_id("remove_network"))?);
        }
        Change::UpdateEndpoint(endpoint) => {
            let endpoint = types::endpoint_table::TaskEndpoint::try_from(endpoint)?;
            table.tasks.insert(endpoint.task, Arc::new(endpoint));
        }
        Change::RemoveEndpoint(text) => {
            table.tasks.remove(&text.parse().map_err(invalid_id("remove_endpoint"))?);
        }
        Change::UpdateService(service) => {
            let service = types::endpoint_table::ServiceEndpoint::try_from(service)?;
            table.services.insert(service.service, Arc::new(service));
        }
        Change::RemoveService(text) => {
            table.services.remove(&text.parse().map_err(invalid_id("remove_service"))?);
        }
        Change::UpdatePeer(peer) => {
            let peer = types::endpoint_table::Peer::try_from(peer)?;
            table.peers.insert(peer.node, Arc::new(peer));
        }
        Change::RemovePeer(text) => {
            table.peers.remove(&text.parse().map_err(invalid_id("remove_peer"))?);
        }
        Change::NetworkSettings(settings) => table.settings = Some(settings.try_into()?),
        Change::UpdateTask(_)
        | Change::RemoveTask(_)
        | Change::UpdateSecret(_)
        | Change::RemoveSecret(_)
        | Change::UpdateConfig(_)
        | Change::RemoveConfig(_) => {}
    }
    Ok(())
}

/// The endpoint table of the previous run, in the directory for the agent's state.
pub fn saved_endpoints(files: &Files) -> Option<EndpointTable> {
    read(files).unwrap_or_else(|problem| {
        tracing::warn!(error = problem, "ignored unreadable network records");
        None
    })
}

fn read(files: &Files) -> Result<Option<EndpointTable>, String> {
    let Some(bytes) = files.read(FILE).map_err(|error| error.to_string())? else {
        return Ok(None);
    };
    let mut assignments = wire::Assignments::default();
    // After an error, `merge` keeps the changes that it has read before.
    let decoded = assignments.merge(bytes.as_slice());
    let mut table = EndpointTable::default();
    for change in assignments.changes.into_iter().filter_map(|change| change.change) {
        apply_change(&mut table, change).map_err(|error| error.to_string())?;
    }
    // The settings are the last record of the complete table. If they were read, only appended
    // changes are cut off, as after a power loss or on a full disk.
    match decoded {
        Err(error) if table.settings.is_none() => Err(error.to_string()),
        Ok(()) | Err(_) => Ok(Some(table)),
    }
}

fn encode(changes: impl Iterator<Item = Change>) -> Vec<u8> {
    let changes = changes.map(|mut change| {
        if let Change::NetworkSettings(settings) = &mut change {
            // Keys are not stored on disk; the managers send them again.
            settings.gossip_keys.clear();
        }
        wire::AssignmentChange { change: Some(change) }
    });
    wire::Assignments { changes: changes.collect(), ..Default::default() }.encode_to_vec()
}

/// The changes that build this table from an empty one. The settings come last.
fn as_changes(table: &EndpointTable) -> impl Iterator<Item = Change> {
    let settings = table.settings.as_ref().map(|settings| Change::NetworkSettings(settings.into()));
    table
        .networks
        .values()
        .map(|record| Change::UpdateNetwork(record.as_ref().into()))
        .chain(table.tasks.values().map(|record| Change::UpdateEndpoint(record.as_ref().into())))
        .chain(table.services.values().map(|record| Change::UpdateService(record.as_ref().into())))
        .chain(table.peers.values().map(|record| Change::UpdatePeer(record.as_ref().into())))
        .chain(settings)
}

#[cfg(test)]
mod tests;
