//! Runs a build, and delivers the results to registries and the client.

use proto::builds as wire;
use proto::builds::build_response::Response;
use proto::builds::export::Kind as Archive;
use types::image::Reference;
use worker_api::builds::{
    BuildRequest, Builder, Built, CacheTarget, Client as _, Error, Event, StepState,
};
use worker_api::images::{ImageId, Images, PushCompression};

use super::client::RemoteClient;
use super::{convert, send_output};

/// The step number under which pushes and exports report their progress, far above the numbers of
/// the Dockerfile's steps. They can share it, because they run one after the other.
const DELIVERY_STEP: u32 = 1_000_000;

/// A build request with the destinations of its image.
pub(super) struct Delivery {
    builder: Builder,
    images: Images,
    pub(super) request: BuildRequest,
    should_push: bool,
    /// The archives of the image that the client receives. [`Self::deliver_cache`] sends the cache.
    exports: Vec<Archive>,
}

impl Delivery {
    pub(super) fn new(
        builder: Builder,
        images: Images,
        start: &wire::Start,
    ) -> Result<Self, String> {
        let mut request = convert::request_from_wire(start.clone())?;
        request.set_platforms(&start.platform)?;
        let exports: Vec<_> = start.exports().filter(|kind| *kind != Archive::Cache).collect();
        if !request.other_platforms.is_empty() && !exports.is_empty() {
            return Err("--output needs a single platform: only --push has several".to_owned());
        }
        if start.pushes && request.names.is_empty() {
            return Err("--push needs the name of the image: add --tag".to_owned());
        }
        Ok(Self { builder, images, request, should_push: start.pushes, exports })
    }

    pub(super) async fn run(&self, client: &RemoteClient) -> Result<Built, Error> {
        let mut built = self.builder.build(self.request.clone(), client).await?;
        // A build that only checks its Dockerfile has no image.
        let Some(image) = built.image else { return Ok(built) };
        if let Some(cache) = built.cache {
            run_as_step(client, "export the cache", self.deliver_cache(client, cache)).await?;
        }
        if self.should_push {
            let image_ids = built.images();
            for name in &self.request.names {
                let name = name.clone().with_default_tag();
                let pushing = self.push(&name, &image_ids);
                built.digest = run_as_step(client, &format!("push {name}"), pushing).await?;
            }
        }
        for &kind in &self.exports {
            run_as_step(client, "export the image", self.export(client, kind, image)).await?;
        }
        Ok(built)
    }

    /// Pushes the cache image or sends it to the client, and then removes it from this node.
    async fn deliver_cache(&self, client: &RemoteClient, cache: ImageId) -> Result<(), Error> {
        let delivered = match &self.request.cache_to {
            Some(CacheTarget::Image(Some(name))) => {
                let name = name.clone().with_default_tag();
                self.push(&name, &[cache]).await.map(drop)
            }
            Some(_) | None => self.export(client, Archive::Cache, cache).await,
        };
        // A failure is ignored, because another build may have removed the same cache image.
        let force = true;
        drop(self.images.remove(cache.to_string(), force).await);
        delivered
    }

    /// Pushes the images, one for each platform, under one name. Returns the registry's digest.
    async fn push(&self, name: &Reference, ids: &[ImageId]) -> Result<String, Error> {
        let credentials = self.request.credentials.get(name.domain());
        let digest =
            self.images.push_built(name, ids, PushCompression::Automatic, credentials).await;
        digest.map(|digest| digest.to_string()).map_err(to_build_error)
    }

    async fn export(&self, client: &RemoteClient, kind: Archive, id: ImageId) -> Result<(), Error> {
        let export_part = move |data| Response::Export(wire::Export { kind: kind.into(), data });
        let message = move |data| wire::BuildResponse { response: Some(export_part(data)) };
        let builder = self.builder.clone();
        let images = self.images.clone();
        let sending = send_output(client.responses.clone(), message, move |out| match kind {
            Archive::Files => builder.write_files(id, out),
            Archive::Image | Archive::Cache => {
                images.write_archive(&[id.to_string()], out).map_err(to_build_error)
            }
        });
        sending.await?;
        // An empty part marks the end of the archive.
        client.send(export_part(Vec::new())).await;
        Ok(())
    }
}

fn to_build_error(error: worker_api::Error) -> Error {
    Error::Refused(error.message)
}

/// Runs `work`, and reports its start and its end to the client like a step of the build.
async fn run_as_step<T>(
    client: &RemoteClient,
    title: &str,
    work: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    let title = format!("[internal] {title}");
    let event = |state| Event::Step { number: DELIVERY_STEP, title: title.clone().into(), state };
    client.report(event(StepState::Started)).await;
    let result = work.await;
    let state = match &result {
        Ok(_) => StepState::Completed,
        Err(error) => StepState::Failed(failure::chain(error)),
    };
    client.report(event(state)).await;
    result
}
