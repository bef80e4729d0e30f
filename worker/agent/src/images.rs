//! Requests to the leader about images: where to download one or its signatures, and which ones the
//! node can remove. Without a session, a request waits for the next one until its time limit.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use executor::{Contents, ImageSource, ImageSources, SignatureSources};
use proto::dispatcher as wire;
use seal::Plain;
use tokio::sync::{mpsc, oneshot, watch};
use types::image_copies::ImageCopy;
use types::node::NodeImage;
use types::trust::TrustedKey;
use types::{NodeId, TaskId};

use crate::NodeNotice;

const REQUESTS_MAX: usize = 256;
/// Time limit for a response. After it, as without managers, a node downloads from the registry.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// The executor's end of the channel: [`ImageSources`] that send their requests to the session.
#[derive(Clone)]
pub(crate) struct SessionSources {
    requests: mpsc::Sender<Request>,
    contents: Contents,
    /// The leader's latest settings for this node, which include the trusted keys.
    notices: watch::Receiver<Option<NodeNotice>>,
}

enum Request {
    /// Any request that expects a response. `wire::ImageSource` is the response to all of them.
    Query { message: wire::ImageRequest, task: TaskId, reply: oneshot::Sender<wire::ImageSource> },
    /// Reports that the download for this task has failed or was given up.
    Abandon(TaskId),
}

/// The session's end of the channel: queued requests, and sent ones that wait for a response.
pub(crate) struct ImageRequests {
    receiver: mpsc::Receiver<Request>,
    /// A task has at most one request, so a new one replaces the last.
    waiting: BTreeMap<TaskId, SentRequest>,
}

struct SentRequest {
    message: wire::ImageRequest,
    reply: oneshot::Sender<wire::ImageSource>,
}

/// Creates both ends. `contents` has the node's key, which decrypts credentials for registries.
pub(crate) fn channel(
    contents: Contents,
    notices: watch::Receiver<Option<NodeNotice>>,
) -> (SessionSources, ImageRequests) {
    let (sender, receiver) = mpsc::channel(REQUESTS_MAX);
    let sources = SessionSources { requests: sender, contents, notices };
    (sources, ImageRequests { receiver, waiting: BTreeMap::new() })
}

/// Decodes the images that the managers want on this node. Skips invalid entries.
pub(crate) fn decode_copies(copies: &[wire::ImageCopy]) -> Vec<ImageCopy> {
    let valid = copies.iter().filter_map(|copy| {
        Some(ImageCopy { name: copy.name.parse().ok()?, sources: decode_holders(&copy.sources) })
    });
    valid.collect()
}

/// Decodes the nodes that have an image. Skips invalid entries.
fn decode_holders(holders: &[wire::ImageHolder]) -> Vec<(NodeId, IpAddr)> {
    let valid = holders
        .iter()
        .filter_map(|holder| Some((holder.node_id.parse().ok()?, holder.addr.parse().ok()?)));
    valid.collect()
}

#[boxed::future]
impl ImageSources for SessionSources {
    async fn select(&self, task: TaskId, failed: &BTreeSet<NodeId>) -> ImageSource {
        let request = wire::ImageRequest {
            failed_node_ids: failed.iter().map(ToString::to_string).collect(),
            ..wire::ImageRequest::default()
        };
        match self.request(task, request).await {
            Some(source) => self.decode_source(task, source),
            None => ImageSource::Registry { credentials: None, lost_on: vec![] },
        }
    }

    async fn removable(&self, task: TaskId, images: &[NodeImage]) -> Vec<usize> {
        let request = wire::ImageRequest {
            unused_images: images.iter().map(Into::into).collect(),
            ..wire::ImageRequest::default()
        };
        // Without a response, the list is empty and no image is removed.
        let response = self.request(task, request).await.unwrap_or_default();
        response.removable_images.into_iter().map(|position| position as usize).collect()
    }

    fn abandon(&self, task: TaskId) {
        // If the queue is full, the managers only notice the failed download when it times out.
        drop(self.requests.try_send(Request::Abandon(task)));
    }

    async fn trusted_keys(&self) -> Vec<TrustedKey> {
        let mut notices = self.notices.clone();
        if let Ok(latest) = notices.wait_for(Option::is_some).await
            && let Some(notice) = latest.as_ref()
        {
            return notice.trusted_keys.clone();
        }
        // The node is stopping. This never returns, because an empty list permits all images.
        std::future::pending().await
    }

    async fn signature_sources(&self, task: TaskId) -> SignatureSources {
        let request =
            wire::ImageRequest { needs_signatures: true, ..wire::ImageRequest::default() };
        // Without a response, only the registry remains, and without credentials.
        let response = self.request(task, request).await.unwrap_or_default();
        SignatureSources {
            nodes: decode_holders(&response.holders),
            credentials: self.decrypt_credentials(task, &response.credentials),
        }
    }
}

impl SessionSources {
    /// Sends a request. Returns `None` if the managers do not respond.
    async fn request(
        &self,
        task: TaskId,
        request: wire::ImageRequest,
    ) -> Option<wire::ImageSource> {
        let (reply, response) = oneshot::channel();
        let message = wire::ImageRequest { task_id: task.to_string(), ..request };
        let exchange = async {
            self.requests.send(Request::Query { message, task, reply }).await.ok()?;
            response.await.ok()
        };
        tokio::time::timeout(RESPONSE_TIMEOUT, exchange).await.ok()?
    }

    /// Decodes a response. One that names no valid node selects the registry.
    fn decode_source(&self, task: TaskId, source: wire::ImageSource) -> ImageSource {
        if let (Ok(id), Ok(addr)) = (source.node_id.parse(), source.addr.parse()) {
            return ImageSource::Node { id, addr };
        }
        let credentials = self.decrypt_credentials(task, &source.credentials);
        ImageSource::Registry { credentials, lost_on: source.lost_on }
    }

    fn decrypt_credentials(&self, task: TaskId, sealed: &[u8]) -> Option<Plain> {
        if sealed.is_empty() {
            return None;
        }
        let opened = self.contents.open_credentials(task, sealed);
        opened
            .inspect_err(|error| tracing::warn!(%task, %error, "failed to decrypt credentials"))
            .ok()
    }
}

impl ImageRequests {
    /// Waits for the next message to the managers. Cancel safe.
    pub(crate) async fn next(&mut self) -> wire::ImageRequest {
        match self.receiver.recv().await {
            Some(Request::Query { message, task, reply }) => {
                // Removes the requests whose caller has given up.
                self.waiting.retain(|_, sent| !sent.reply.is_closed());
                self.waiting.insert(task, SentRequest { message: message.clone(), reply });
                message
            }
            Some(Request::Abandon(task)) => wire::ImageRequest {
                task_id: task.to_string(),
                is_abandoned: true,
                ..wire::ImageRequest::default()
            },
            // The executor has dropped its end.
            None => std::future::pending().await,
        }
    }

    /// The requests that have no response yet, which a new session sends again.
    pub(crate) fn waiting(&self) -> Vec<wire::ImageRequest> {
        self.waiting.values().map(|sent| sent.message.clone()).collect()
    }

    /// Passes a response to its caller.
    pub(crate) fn respond(&mut self, source: wire::ImageSource) {
        let task = source.task_id.parse::<TaskId>().ok();
        if let Some(SentRequest { reply, .. }) = task.and_then(|task| self.waiting.remove(&task)) {
            // The caller may have given up.
            drop(reply.send(source));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn requests_survive_the_session_that_lost_them() {
        let (sources, mut requests) = channel(Contents::new(), watch::channel(None).1);
        let task = TaskId::from_number(7);
        let node = NodeId::from_number(1);
        let failed = BTreeSet::new();
        let select = sources.select(task, &failed);
        let respond = async {
            let message = requests.next().await;
            assert_eq!(requests.waiting(), std::slice::from_ref(&message));
            requests.respond(wire::ImageSource {
                task_id: message.task_id,
                node_id: node.to_string(),
                addr: "192.0.2.1".to_owned(),
                ..wire::ImageSource::default()
            });
            assert_eq!(requests.waiting(), []);
        };
        let (source, ()) = tokio::join!(select, respond);
        assert!(matches!(source, ImageSource::Node { id, .. } if id == node));
    }

    #[tokio::test(start_paused = true)]
    async fn requests_without_managers_have_safe_results() {
        let (sources, _requests) = channel(Contents::new(), watch::channel(None).1);
        let failed = BTreeSet::new();
        let source = sources.select(TaskId::from_number(7), &failed);
        assert!(matches!(source.await, ImageSource::Registry { credentials: None, .. }));
        let unused = [NodeImage::default()];
        let removable = sources.removable(TaskId::from_number(7), &unused).await;
        assert!(removable.is_empty(), "an image is kept unless the leader permits its removal");
        let keys = tokio::time::timeout(RESPONSE_TIMEOUT, sources.trusted_keys()).await;
        assert!(keys.is_err(), "without a notice, it waits instead of trusting all images");
    }
}
