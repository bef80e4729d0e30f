//! The endpoint table: the networks, peers, and addresses of tasks and services that this node
//! knows. It is forwarded to the node's networks, and saved so that they work without managers.
//!
//! After a kill, the next daemon applies the saved table. If that table were older than the rules
//! in the kernel, connections would go to tasks that have stopped. So each change is appended to
//! the file before it is applied, and the file is compacted later.

use std::sync::Arc;
use std::time::Duration;

use executor::NodeNetworks;
use prost::Message as _;
use proto::ConvertError;
use proto::dispatcher::{self as wire, assignment_change::Change};
use tokio::sync::watch;
use tokio::time::Instant;
use types::endpoint_table::EndpointTable;

use crate::Files;
use crate::assignments::Effect;

/// Name of the file. It has the table as one `wire::Assignments` message, followed by such messages
/// with later changes. Protobuf reads concatenated messages as one.
const FILE: &str = "networks";

/// Delay for collecting changes before the file is rewritten.
const SAVE_DELAY: Duration = Duration::from_secs(1);

/// The current table, with its file and its subscribers.
pub(crate) struct EndpointStore {
    files: Files,
    networks: Arc<dyn NodeNetworks>,
    endpoints: EndpointTable,
    published: watch::Sender<Arc<EndpointTable>>,
    /// Time of the next write; `None` if the file has no appended changes.
    save_at: Option<Instant>,
    /// Whether this process has written the file and appended every change since, so that the file
    /// is a valid base for the next change.
    can_append: bool,
}

impl EndpointStore {
    /// Restores the table of the previous run.
    pub(crate) fn open(files: Files, networks: Arc<dyn NodeNetworks>) -> Self {
        let endpoints = saved_endpoints(&files);
        let this = Self {
            files,
            networks,
            endpoints: endpoints.clone().unwrap_or_default(),
            published: watch::Sender::default(),
            save_at: None,
            can_append: false,
        };
        if endpoints.is_some() {
            this.publish();
        }
        this
    }

    pub(crate) fn watch(&self) -> watch::Receiver<Arc<EndpointTable>> {
        self.published.subscribe()
    }

    fn publish(&self) {
        let endpoints = Arc::new(self.endpoints.clone());
        self.published.send_replace(Arc::clone(&endpoints));
        self.networks.set_endpoints(endpoints);
    }

    /// Applies the changes of an assignment set, saves them, and forwards the table to the
    /// networks.
    pub(crate) fn apply(&mut self, changes: Vec<Change>, effect: Effect) {
        let is_complete = effect == Effect::Replace;
        if changes.is_empty() && !is_complete {
            return;
        }
        let previous = self.endpoints.clone();
        if is_complete {
            self.endpoints = EndpointTable::default();
        } else if self.can_append {
            // If appending fails, the next complete write reports the error.
            self.can_append = self.files.append(FILE, &encode(changes.iter().cloned())).is_ok();
        }
        for change in changes {
            if let Err(error) = apply_change(&mut self.endpoints, change) {
                tracing::error!(%error, "failed to decode network update from manager");
            }
        }
        if !is_complete {
            self.save_at.get_or_insert_with(|| Instant::now() + SAVE_DELAY);
        } else if self.endpoints != previous || !self.can_append {
            self.write();
        }
        // An unchanged complete set is published too, because the networks wait for a first table.
        if is_complete || self.endpoints != previous {
            self.publish();
        }
    }

    /// Sum of the fingerprints of all records, for comparison with the managers' records.
    pub(crate) fn fingerprint(&self) -> u64 {
        let prints = as_changes(&self.endpoints).map(|change| proto::fingerprint(&change));
        prints.fold(0, u64::wrapping_add)
    }

    pub(crate) async fn save_due(&self) {
        match self.save_at {
            Some(at) => tokio::time::sleep_until(at).await,
            None => std::future::pending().await,
        }
    }

    /// Compacts the file if it has appended changes. It is called when [`Self::save_due`] returns.
    pub(crate) fn save(&mut self) {
        if self.save_at.take().is_some() {
            self.write();
        }
    }

    fn write(&mut self) {
        let written = self.files.write(FILE, &encode(as_changes(&self.endpoints)));
        self.can_append = written.is_ok();
        if let Err(error) = written {
            tracing::error!(%error, "failed to write network records");
        }
    }
}

/// Applies a change to the table. Changes of tasks, secrets and configs are ignored.
fn apply_change(endpoints: &mut EndpointTable, change: Change) -> Result<(), ConvertError> {
    let invalid_id =
        |field| move |error: types::id::ParseIdError| ConvertError::new(field, error.to_string());
    match change {
        Change::UpdateNetwork(network) => {
            let network = types::Network::try_from(network)?;
            endpoints.networks.insert(network.id, Arc::new(network));
        }
        Change::RemoveNetwork(text) => {
            endpoints.networks.remove(&text.parse().map_err(invalid_id("remove_network"))?);
        }
        Change::UpdateEndpoint(endpoint) => {
            let endpoint = types::endpoint_table::TaskEndpoint::try_from(endpoint)?;
            endpoints.tasks.insert(endpoint.task, Arc::new(endpoint));
        }
        Change::RemoveEndpoint(text) => {
            endpoints.tasks.remove(&text.parse().map_err(invalid_id("remove_endpoint"))?);
        }
        Change::UpdateService(service) => {
            let service = types::endpoint_table::ServiceEndpoint::try_from(service)?;
            endpoints.services.insert(service.service, Arc::new(service));
        }
        Change::RemoveService(text) => {
            endpoints.services.remove(&text.parse().map_err(invalid_id("remove_service"))?);
        }
        Change::UpdatePeer(peer) => {
            let peer = types::endpoint_table::Peer::try_from(peer)?;
            endpoints.peers.insert(peer.node, Arc::new(peer));
        }
        Change::RemovePeer(text) => {
            endpoints.peers.remove(&text.parse().map_err(invalid_id("remove_peer"))?);
        }
        Change::NetworkSettings(settings) => endpoints.settings = Some(settings.try_into()?),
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
pub fn saved_endpoints(state: &Files) -> Option<EndpointTable> {
    read(state).unwrap_or_else(|problem| {
        tracing::warn!(error = problem, "ignored unreadable network records");
        None
    })
}

fn read(files: &Files) -> Result<Option<EndpointTable>, String> {
    let Some(bytes) = files.read(FILE).map_err(|error| error.to_string())? else { return Ok(None) };
    let mut set = wire::Assignments::default();
    let decoded = set.merge(bytes.as_slice());
    let mut endpoints = EndpointTable::default();
    for change in set.changes.into_iter().filter_map(|change| change.change) {
        apply_change(&mut endpoints, change).map_err(|error| error.to_string())?;
    }
    // The settings are the last record of the complete table. If they were read, only appended
    // changes are cut off, as after a power loss or on a full disk.
    match decoded {
        Err(error) if endpoints.settings.is_none() => Err(error.to_string()),
        Ok(()) | Err(_) => Ok(Some(endpoints)),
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
fn as_changes(endpoints: &EndpointTable) -> impl Iterator<Item = Change> {
    let settings =
        endpoints.settings.as_ref().map(|settings| Change::NetworkSettings(settings.into()));
    endpoints
        .networks
        .values()
        .map(|record| Change::UpdateNetwork((&**record).into()))
        .chain(endpoints.tasks.values().map(|record| Change::UpdateEndpoint((&**record).into())))
        .chain(endpoints.services.values().map(|record| Change::UpdateService((&**record).into())))
        .chain(endpoints.peers.values().map(|record| Change::UpdatePeer((&**record).into())))
        .chain(settings)
}

#[cfg(test)]
mod tests;
