//! Requests to the leader about images: where to download one or its signatures, and which ones the
//! node can remove. Without a session, a request waits for the next one until its time limit.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use executor::{
    Contents, ImageSource, ImageSources, RemovableImage, SignatureSources, WantedImage,
};
use proto::dispatcher as wire;
use tokio::sync::{mpsc, oneshot, watch};
use types::image::Reference;
use types::image_copies::{CopyNeed, ImageCopy};
use types::login::{Login, LoginOwner};
use types::node::NodeImage;
use types::trust::TrustedKey;
use types::{NodeId, TaskId};

use crate::NodeNotice;

const REQUESTS_MAX: usize = 256;
/// Time limit for a response. After it, as without managers, a node downloads from the registry.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Time limit for the managers to confirm new tags. Builds must also work without managers.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(2);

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
    /// Reports that a download has failed or was given up.
    Abandon(wire::ImageRequest),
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
        let need = if copy.is_spare { CopyNeed::Spare } else { CopyNeed::Required };
        Some(ImageCopy {
            need,
            name: copy.name.parse().ok()?,
            sources: decode_holders(&copy.sources),
        })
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

fn request_for(image: &WantedImage<'_>) -> wire::ImageRequest {
    let other_image = match image {
        WantedImage::OfTask(..) => String::new(),
        WantedImage::Other(_, name) => name.canonical(),
    };
    let task_id = image.task().to_string();
    wire::ImageRequest { task_id, other_image, ..wire::ImageRequest::default() }
}

#[boxed::future]
impl ImageSources for SessionSources {
    async fn select(&self, image: &WantedImage<'_>, failed: &BTreeSet<NodeId>) -> ImageSource {
        let request = wire::ImageRequest {
            failed_node_ids: failed.iter().map(ToString::to_string).collect(),
            ..request_for(image)
        };
        match self.request(image.task(), request).await {
            Some(source) => self.decode_source(image, source),
            None => ImageSource::Registry { logins: vec![], lost_on: vec![] },
        }
    }

    async fn removable(&self, id: TaskId, images: &[NodeImage]) -> Vec<RemovableImage> {
        let request = wire::ImageRequest {
            unused_images: images.iter().map(Into::into).collect(),
            ..wire::ImageRequest::default()
        };
        // Without a response, the list is empty and no image is removed.
        let response = self.request(id, request).await.unwrap_or_default();
        let removable = response.removable_images.iter().map(|position| RemovableImage {
            position: *position as usize,
            is_superseded: response.superseded_images.contains(position),
        });
        removable.collect()
    }

    fn abandon(&self, image: &WantedImage<'_>) {
        let message = wire::ImageRequest { is_abandoned: true, ..request_for(image) };
        // If the queue is full, the managers only notice the failed download when it times out.
        drop(self.requests.try_send(Request::Abandon(message)));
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

    async fn signature_sources(&self, image: &WantedImage<'_>) -> SignatureSources {
        let request = wire::ImageRequest { needs_signatures: true, ..request_for(image) };
        // Without a response, only the registry remains, and without credentials.
        let response = self.request(image.task(), request).await.unwrap_or_default();
        SignatureSources {
            nodes: decode_holders(&response.holders),
            logins: self.decrypt_logins(image, &response),
        }
    }

    async fn tagged(&self, id: TaskId, tag: &Reference) -> Option<(ImageCopy, Vec<String>)> {
        let message =
            wire::ImageRequest { needs_tag: true, ..request_for(&WantedImage::Other(id, tag)) };
        let response = self.request(id, message).await?;
        // The answer has no digest if the swarm does not know the tag.
        let name =
            response.image.parse::<Reference>().ok().filter(|name| name.digest().is_some())?;
        let sources = decode_holders(&response.holders);
        Some((ImageCopy { name, sources, need: CopyNeed::Required }, response.lost_on))
    }

    async fn await_stored(&self, images: &[NodeImage]) {
        let is_confirmed = |notice: &NodeNotice| {
            images.iter().all(|image| {
                let mut stored = notice.node.images().iter();
                stored.any(|known| known.id == image.id && known.tags == image.tags)
            })
        };
        let mut notices = self.notices.clone();
        let confirmed = notices.wait_for(|latest| latest.as_ref().is_none_or(is_confirmed));
        // The queue closes when the node leaves the swarm. After a timeout, the managers get the
        // tags with the next session.
        tokio::select! {
            () = self.requests.closed() => {}
            _ = tokio::time::timeout(CONFIRMATION_TIMEOUT, confirmed) => {}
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
    fn decode_source(&self, image: &WantedImage<'_>, source: wire::ImageSource) -> ImageSource {
        if let (Ok(id), Ok(addr)) = (source.node_id.parse(), source.addr.parse()) {
            return ImageSource::Node { id, addr };
        }
        ImageSource::Registry {
            logins: self.decrypt_logins(image, &source),
            lost_on: source.lost_on,
        }
    }

    /// The logins in a response. They belong to the image that it names, because it can be the late
    /// response to another request for the same task.
    fn decrypt_logins(&self, wanted: &WantedImage<'_>, source: &wire::ImageSource) -> Vec<Login> {
        let Ok(image) = source.image.parse() else { return vec![] };
        let task = wanted.task();
        let mut logins = vec![];
        let sent = [
            (LoginOwner::Service, &source.service_login),
            (LoginOwner::Swarm, &source.swarm_login),
        ];
        for (owner, sealed) in sent.into_iter().filter(|(_, sealed)| !sealed.is_empty()) {
            match self.contents.open_credentials(task, sealed) {
                Ok(json) => logins.push(Login::new(owner, &image, &json)),
                Err(error) => tracing::warn!(%task, %error, "failed to decrypt credentials"),
            }
        }
        logins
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
            Some(Request::Abandon(message)) => message,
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
        let name = "web:1".parse().unwrap();
        let image = WantedImage::OfTask(task, &name);
        let select = sources.select(&image, &failed);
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
        let name = "web:1".parse().unwrap();
        let image = WantedImage::OfTask(TaskId::from_number(7), &name);
        let source = sources.select(&image, &failed);
        assert!(matches!(source.await, ImageSource::Registry { logins, .. } if logins.is_empty()));
        let unused = [NodeImage::default()];
        let removable = sources.removable(TaskId::from_number(7), &unused).await;
        assert!(removable.is_empty(), "an image is kept unless the leader permits its removal");
        let keys = tokio::time::timeout(RESPONSE_TIMEOUT, sources.trusted_keys()).await;
        assert!(keys.is_err(), "without a notice, it waits instead of trusting all images");
    }
}
