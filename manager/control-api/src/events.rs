//! Events of the cluster, and the audit log.

use std::sync::Arc;

use event_log::EventStream;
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
        let watch = |query| self.events.watch(query, self.system.now());
        let events = crate::watch_as(self.caller, query, watch);
        events.map_err(|deleted| Error::Precondition(deleted.to_string()))
    }

    /// The API on behalf of the caller of a request. The audit log names this caller with each
    /// change.
    pub fn on_behalf_of(&self, origin: &Origin, request: &str) -> Self {
        Self {
            author: Some(Arc::new(self.author(origin, request))),
            ..self.as_caller(origin.peer.caller())
        }
    }

    /// Describes the caller for the audit log. `request` names the operation that was called.
    pub fn author(&self, origin: &Origin, request: &str) -> Author {
        let state = self.state();
        let hostname = |id| state.node(id).map(|node| node.hostname()).unwrap_or_default();
        let addr = origin.remote_addr.map(|addr| addr.to_string()).unwrap_or_default();
        // `source` is a hostname or an address. `certificate` is the ID in the certificate.
        let (user, source, certificate) = match &origin.peer {
            CallerIdentity::Local(user) => {
                (format!("user {}", user.uid), hostname(self.status.self_id()), String::new())
            }
            CallerIdentity::Client(client) => {
                let id = client.client_id.to_string();
                let name = self.client_name(client.client_id);
                (format!("client {}", name.as_ref().unwrap_or(&id)), addr, id)
            }
            CallerIdentity::Node(node) => {
                (format!("node {}", hostname(node.node_id)), addr, node.node_id.to_string())
            }
            CallerIdentity::Anonymous => ("unknown".to_owned(), addr, String::new()),
        };
        Author { user, origin: source, certificate, request: request.to_owned() }
    }
}
