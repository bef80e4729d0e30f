//! Containers without a service on networks of the swarm: the managers allocate their addresses.
//!
//! The node publishes the set of all such containers, and the managers respond to that set. A
//! response only counts for a container whose request has not changed since.
//!
//! ```text
//! resume([])     the daemon has started: from now on the set is published
//! attach(web)    publishes {web}, and waits for the response
//! respond(...)   the managers have allocated 10.0.1.5: `attach` returns it
//! detach(web)    publishes the empty set, which releases the address
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use executor::{ConnectedContainers, Error};
use parking_lot::Mutex;
use tokio::sync::watch;
use types::TaskId;
use types::local::{ConnectedContainer, ContainerAttachments};
use types::network::NetworkAttachment;

const MANAGERS_TIMEOUT: Duration = Duration::from_secs(20);

/// For each container, its request and the managers' response to that request.
type Responses = BTreeMap<TaskId, (ConnectedContainer, ContainerAttachments)>;

#[derive(Debug, Default)]
pub(crate) struct SwarmAttachments {
    /// A copy of `requested`. `None` before [`Self::resume`], because the managers would release
    /// the addresses of running containers that an incomplete set omits.
    published: watch::Sender<ConnectedContainers>,
    requested: Mutex<BTreeMap<TaskId, ConnectedContainer>>,
    responses: watch::Sender<Responses>,
}

impl SwarmAttachments {
    /// Subscribes to the set of containers that the agent sends to the managers.
    pub(crate) fn watch(&self) -> watch::Receiver<ConnectedContainers> {
        self.published.subscribe()
    }

    /// Adds the running containers of an earlier daemon. From now on, the set is published.
    pub(crate) fn resume(&self, running: impl Iterator<Item = ConnectedContainer>) {
        // One lock covers all of them, so that a container that is detached meanwhile stays so.
        let mut requested = self.requested.lock();
        for container in running {
            requested.entry(container.id).or_insert(container);
        }
        drop(requested);
        // This enables `publish`, which does nothing while the value is `None`.
        self.published.send_replace(Some(Arc::default()));
        self.publish();
    }

    fn publish(&self) {
        let requested = self.requested.lock().clone();
        self.published.send_if_modified(|published| match published {
            Some(published) if **published != requested => {
                *published = Arc::new(requested);
                true
            }
            _ => false,
        });
    }

    /// Requests the attachments of a container, in the order of its networks.
    ///
    /// # Errors
    /// If the managers refuse or do not respond in time. The request is withdrawn then.
    pub(crate) async fn attach(
        &self,
        container: ConnectedContainer,
    ) -> Result<Vec<NetworkAttachment>, Error> {
        let id = container.id;
        let mut responses = self.responses.subscribe();
        self.requested.lock().insert(id, container.clone());
        self.publish();
        let has_response =
            |all: &Responses| all.get(&id).is_some_and(|(request, _)| *request == container);
        let waiting = responses.wait_for(has_response);
        let response = match tokio::time::timeout(MANAGERS_TIMEOUT, waiting).await {
            Ok(Ok(responses)) => responses.get(&id).map(|(_, response)| response.clone()),
            // Only the timeout occurs, because this object owns the sender.
            Ok(Err(_)) | Err(_) => None,
        };
        let problem = match response {
            Some(response) if response.problem.is_empty() => return Ok(response.attachments),
            Some(response) => response.problem,
            None => format!(
                "no manager has attached the container to its networks within {} s: check \
                 `swarmctl info`",
                MANAGERS_TIMEOUT.as_secs()
            ),
        };
        self.detach(id);
        Err(Error::Fatal(problem))
    }

    /// Releases the attachments of a container. Idempotent.
    pub(crate) fn detach(&self, id: TaskId) {
        self.responses.send_if_modified(|responses| responses.remove(&id).is_some());
        self.requested.lock().remove(&id);
        self.publish();
    }

    /// Handles the managers' response `attached` to a set that was `published` earlier.
    pub(crate) fn respond(
        &self,
        published: &ConnectedContainers,
        attached: Vec<ContainerAttachments>,
    ) {
        let requested = self.requested.lock().clone();
        let mut received = Responses::new();
        for response in attached {
            let answered = published.as_ref().and_then(|all| all.get(&response.id));
            // A response to a request that has changed since is ignored.
            let current = answered.filter(|&request| requested.get(&request.id) == Some(request));
            let Some(request) = current else { continue };
            if !response.problem.is_empty() {
                let container = &request.name;
                let problem = &response.problem;
                tracing::warn!(container, problem, "failed to attach a container to the swarm");
            }
            received.insert(response.id, (request.clone(), response));
        }
        self.responses.send_modify(|all| all.extend(received));
    }
}

#[cfg(test)]
mod tests {
    use types::local::NetworkEndpoint;

    use super::*;

    /// The request to attach the container `db` to this network.
    fn container(network: &str) -> ConnectedContainer {
        ConnectedContainer {
            id: TaskId::from_number(1),
            name: "db".to_owned(),
            networks: vec![NetworkEndpoint {
                network: network.to_owned(),
                ..NetworkEndpoint::default()
            }],
        }
    }

    /// An empty `problem` means success.
    fn responses(problem: &str) -> Vec<ContainerAttachments> {
        let id = TaskId::from_number(1);
        vec![ContainerAttachments { id, attachments: vec![], problem: problem.to_owned() }]
    }

    #[tokio::test]
    async fn responses_belong_to_the_latest_request() {
        let attachments = SwarmAttachments::default();
        let mut sent = attachments.watch();
        let managers = async {
            // Nothing is sent before the containers of the earlier daemon are known.
            assert!(!sent.has_changed().unwrap());
            attachments.resume(std::iter::empty());
            let request_a = sent.borrow_and_update().clone();
            assert_eq!(request_a.as_ref().unwrap()[&TaskId::from_number(1)], container("a"));
            // A refusal for another network is ignored, so the following success counts.
            let other = BTreeMap::from([(TaskId::from_number(1), container("b"))]);
            attachments.respond(&Some(Arc::new(other)), responses("of another request"));
            attachments.respond(&request_a, responses(""));
        };
        let (attached, ()) = tokio::join!(attachments.attach(container("a")), managers);
        assert_eq!(attached, Ok(vec![]));

        let managers = async {
            sent.changed().await.unwrap();
            let request_b = sent.borrow_and_update().clone();
            attachments.respond(&request_b, responses("not attachable"));
        };
        let (refused, ()) = tokio::join!(attachments.attach(container("b")), managers);
        assert_eq!(refused, Err(Error::Fatal("not attachable".to_owned())));
        assert!(sent.borrow().as_ref().unwrap().is_empty(), "a refused request is withdrawn");
    }
}
