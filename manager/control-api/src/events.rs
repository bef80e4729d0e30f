//! Streams the events of the cluster, and describes callers for the audit log.

use std::sync::Arc;

use event_log::EventStream;
use futures::StreamExt as _;
use transport::authorize::{CallerIdentity, Origin};
use types::{Author, EventQuery};

use crate::{ControlApi, Error};

impl ControlApi {
    /// The events of the cluster and of all nodes that match a query, in the same order on every
    /// manager, as far as the caller may see them.
    ///
    /// # Errors
    /// Fails if the first requested events were already deleted.
    pub fn watch_events(&self, query: EventQuery) -> Result<EventStream, Error> {
        let open = |query| self.events.watch(query, self.system.now());
        let batches = crate::watch_as(self.caller, query, open)
            .map_err(|deleted| Error::Precondition(deleted.to_string()))?;
        if self.deployer.is_none() {
            return Ok(batches);
        }
        let api = self.clone();
        let confined = batches.filter_map(move |mut batch| {
            let state = api.state();
            batch.events.retain(|event| state.services().any(|service| event.concerns(service)));
            std::future::ready((batch.missed > 0 || !batch.events.is_empty()).then_some(batch))
        });
        Ok(confined.boxed())
    }

    /// The API for the caller of a request. The audit log names this caller with each change.
    pub fn on_behalf_of(&self, origin: &Origin, operation: &str) -> Self {
        let mut api = self.as_caller(origin.peer.caller());
        api.only_reads = crate::deployer::READING.split(' ').any(|name| name == operation);
        api.author = Some(Arc::new(self.author(origin, operation)));
        if let (Some(deployer), CallerIdentity::Client(client)) = (&mut api.deployer, &origin.peer)
            && let Ok(cluster) = self.stored_cluster()
            && let Some(stored) = cluster.access.clients.get(&client.client_id)
        {
            *deployer = Arc::new(stored.confinement.clone().unwrap_or_default());
        }
        api
    }

    /// Describes the caller of an operation. [`Author`] stores unknown parts as empty texts.
    pub fn author(&self, origin: &Origin, operation: &str) -> Author {
        let state = self.state();
        let hostname = |id| state.node(id).map(|node| node.hostname()).unwrap_or_default();
        let addr = origin.remote_addr.map(|addr| addr.to_string()).unwrap_or_default();
        let base = Author { origin: addr, request: operation.to_owned(), ..Author::default() };
        match &origin.peer {
            CallerIdentity::Local(user) => {
                let this_host = hostname(self.membership.self_id());
                Author { user: user.author(), origin: this_host, ..base }
            }
            CallerIdentity::Client(client) => {
                let id = client.client_id.to_string();
                let name = self.client_name(client.client_id).unwrap_or_else(|| id.clone());
                Author { user: format!("client {name}"), certificate: id, ..base }
            }
            CallerIdentity::Node(node) => {
                let user = format!("node {}", hostname(node.node_id));
                Author { user, certificate: node.node_id.to_string(), ..base }
            }
            CallerIdentity::Anonymous => Author { user: "unknown".to_owned(), ..base },
        }
    }
}
