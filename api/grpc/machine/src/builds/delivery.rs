//! Builds an image for each platform, and delivers the results to registries and the client.

use proto::builds as wire;
use proto::builds::build_response::Response;
use proto::builds::export::Kind;
use tokio::sync::mpsc;
use types::Platform;
use types::image::Reference;
use worker_api::builds::{
    BuildRequest, Builder, Built, CacheTarget, Client as _, Error, Event, StepState, parse_platform,
};
use worker_api::images::{ImageId, Images};

use super::client::RemoteClient;
use super::{convert, send_written};

/// Number of the steps after a build, which run one after the other.
const STEP: u32 = 1_000_000;

/// A request with its destinations.
pub(super) struct Delivery {
    builder: Builder,
    images: Images,
    request: BuildRequest,
    /// Platforms besides that of the request. Their images have no name on this node.
    other_platforms: Vec<Platform>,
    pushes: bool,
    exports: Vec<Kind>,
}

impl Delivery {
    pub(super) fn new(
        builder: Builder,
        images: Images,
        start: &wire::Start,
    ) -> Result<Self, String> {
        let texts = start.platform.split(',').filter(|text| !text.is_empty());
        let mut platforms = texts.map(parse_platform).collect::<Result<Vec<_>, _>>()?;
        platforms.sort_by_key(|it| std::cmp::Reverse(Platform::current().fit(it)));
        let mut platforms = platforms.into_iter();
        let request = BuildRequest {
            platform: platforms.next(),
            ..convert::request(start.clone())?
        };
        let has_cache_image = matches!(request.cache_to, Some(CacheTarget::Image(_)));
        let is_single_only = !start.exports.is_empty()
            || has_cache_image
            || start.source == Some(wire::start::Source::IsArchive(true));
        if platforms.len() > 0 && is_single_only {
            return Err("archives, --output and --cache-to need a single platform: only --push and the inline cache have several".to_owned());
        }
        if start.pushes && request.names.is_empty() {
            return Err("--push needs the name of the image: add --tag".to_owned());
        }
        Ok(Self {
            builder,
            images,
            request,
            other_platforms: platforms.collect(),
            pushes: start.pushes,
            exports: start
                .exports()
                .filter(|kind| *kind != Kind::Cache)
                .collect(),
        })
    }

    pub(super) async fn run(&self, client: &RemoteClient) -> Result<Built, Error> {
        let mut others = Vec::new();
        // The names only change if all platforms succeed.
        for platform in self
            .other_platforms
            .iter()
            .filter(|_| !self.request.only_checks)
        {
            let request = BuildRequest {
                platform: Some(platform.clone()),
                names: Vec::new(),
                ..self.request.clone()
            };
            others.extend(self.builder.build(request, client).await?.image);
        }
        let mut built = self.builder.build(self.request.clone(), client).await?;
        let Some(image) = built.image else {
            return Ok(built);
        };
        if let Some(cache) = built.cache {
            step(
                client,
                "export the cache",
                self.deliver_cache(client, cache),
            )
            .await?;
        }
        for name in self.request.names.iter().filter(|_| self.pushes) {
            let name = name.clone().with_default_tag();
            let pushing = async {
                match others.is_empty() {
                    true => self.push(&name).await,
                    false => {
                        self.push_index(&name, &[&[image], &others[..]].concat())
                            .await
                    }
                }
            };
            built.digest = step(client, &format!("push {name}"), Box::pin(pushing)).await?;
        }
        for &kind in &self.exports {
            step(client, "export the image", self.export(client, kind, image)).await?;
        }
        Ok(built)
    }

    async fn deliver_cache(&self, client: &RemoteClient, cache: ImageId) -> Result<(), Error> {
        let delivered = match &self.request.cache_to {
            Some(CacheTarget::Image(Some(name))) => {
                let name = name.clone().with_default_tag();
                Box::pin(self.push(&name)).await.map(drop)
            }
            Some(_) | None => self.export(client, Kind::Cache, cache).await,
        };
        // Another build may have removed the same image.
        drop(self.images.remove(cache.to_string(), true).await);
        delivered
    }

    /// Returns the digest in the registry.
    async fn push(&self, name: &Reference) -> Result<String, Error> {
        let (layers, _) = mpsc::channel(1);
        let credentials = self.request.credentials.get(name.domain());
        let pushed = self.images.push(name, credentials, layers).await;
        let digest = pushed.map(|pushed| pushed.digest.to_string());
        digest.map_err(refused)
    }

    /// Uploads images by their digests, and their list under the name.
    async fn push_index(&self, name: &Reference, images: &[ImageId]) -> Result<String, Error> {
        let credentials = self.request.credentials.get(name.domain());
        let digest = self.images.push_index(name, images, credentials).await;
        digest.map(|digest| digest.to_string()).map_err(refused)
    }

    async fn export(&self, client: &RemoteClient, kind: Kind, image: ImageId) -> Result<(), Error> {
        let part = move |data| {
            Response::Export(wire::Export {
                kind: kind.into(),
                data,
            })
        };
        let message = move |data| wire::BuildResponse {
            response: Some(part(data)),
        };
        let (builder, images) = (self.builder.clone(), self.images.clone());
        let sending = send_written(client.responses.clone(), message, move |out| match kind {
            Kind::Files => builder.write_files(image, out),
            Kind::Image | Kind::Cache => images
                .write_archive(&[image.to_string()], out)
                .map_err(refused),
        });
        sending.await?;
        client.send(part(Vec::new())).await;
        Ok(())
    }
}

fn refused(error: worker_api::Error) -> Error {
    Error::Refused(error.message)
}

/// Reports the start and the end of some work.
async fn step<T>(
    client: &RemoteClient,
    title: &str,
    work: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    let event = |state| Event::Step {
        number: STEP,
        title: format!("[internal] {title}").into(),
        state,
    };
    client.report(event(StepState::Started)).await;
    let result = work.await;
    let state = match &result {
        Ok(_) => StepState::Completed,
        Err(error) => StepState::Failed(failure::chain(error)),
    };
    client.report(event(state)).await;
    result
}
