//! Runs a build, and delivers the results to registries and the client.

use proto::builds as wire;
use proto::builds::build_response::Response;
use proto::builds::export::Kind;
use types::image::Reference;
use worker_api::builds::{
    BuildRequest, Builder, Built, CacheTarget, Client as _, Error, Event, StepState,
};
use worker_api::images::{ImageId, Images};

use super::client::RemoteClient;
use super::{convert, send_written};

/// The step number under which pushes and exports report their progress, far above the numbers of
/// the Dockerfile's steps. They can share it, because they run one after the other.
const DELIVERY_STEP: u32 = 1_000_000;

/// A build request with the destinations of its image.
pub(super) struct Delivery {
    builder: Builder,
    images: Images,
    request: BuildRequest,
    pushes: bool,
    /// The archives for the client, except the cache, for which `request.cache_to` is responsible.
    exports: Vec<Kind>,
}

impl Delivery {
    pub(super) fn new(
        builder: Builder,
        images: Images,
        start: &wire::Start,
    ) -> Result<Self, String> {
        let mut request = convert::request(start.clone())?;
        request.set_platforms(&start.platform)?;
        if !request.other_platforms.is_empty() && start.exports().any(|kind| kind != Kind::Cache) {
            return Err("--output needs a single platform: only --push has several".to_owned());
        }
        if start.pushes && request.names.is_empty() {
            return Err("--push needs the name of the image: add --tag".to_owned());
        }
        Ok(Self {
            builder,
            images,
            request,
            pushes: start.pushes,
            exports: start.exports().filter(|kind| *kind != Kind::Cache).collect(),
        })
    }

    pub(super) async fn run(&self, client: &RemoteClient) -> Result<Built, Error> {
        let mut built = self.builder.build(self.request.clone(), client).await?;
        // A build that only checks its Dockerfile has no image.
        let Some(image) = built.image else { return Ok(built) };
        if let Some(cache) = built.cache {
            run_as_step(client, "export the cache", self.deliver_cache(client, cache)).await?;
        }
        if self.pushes {
            for name in &self.request.names {
                let name = name.clone().with_default_tag();
                let images = built.images();
                built.digest =
                    run_as_step(client, &format!("push {name}"), self.push(&name, &images)).await?;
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
            Some(_) | None => self.export(client, Kind::Cache, cache).await,
        };
        // A failure is ignored, because another build may have removed the same cache image.
        let force = true;
        drop(self.images.remove(cache.to_string(), force).await);
        delivered
    }

    /// Pushes the images, one for each platform, under one name. Returns the registry's digest.
    async fn push(&self, name: &Reference, images: &[ImageId]) -> Result<String, Error> {
        let credentials = self.request.credentials.get(name.domain());
        let digest = self.images.push_built(name, images, credentials).await;
        digest.map(|digest| digest.to_string()).map_err(refused)
    }

    async fn export(&self, client: &RemoteClient, kind: Kind, image: ImageId) -> Result<(), Error> {
        let part = move |data| Response::Export(wire::Export { kind: kind.into(), data });
        let message = move |data| wire::BuildResponse { response: Some(part(data)) };
        let builder = self.builder.clone();
        let images = self.images.clone();
        let sending = send_written(client.responses.clone(), message, move |out| match kind {
            Kind::Files => builder.write_files(image, out),
            Kind::Image | Kind::Cache => {
                images.write_archive(&[image.to_string()], out).map_err(refused)
            }
        });
        sending.await?;
        // An empty part marks the end of the archive.
        client.send(part(Vec::new())).await;
        Ok(())
    }
}

fn refused(error: worker_api::Error) -> Error {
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
