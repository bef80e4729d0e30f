//! Builds an image for each platform, and delivers the results to registries and the client.

use builder::{
    BuildRequest, Builder, Built, CacheTarget, Client as _, Error, Event, StepState, parse_platform,
};
use image::{Digest, ImageId, Reference};
use proto::builds as wire;
use proto::builds::build_response::Response;
use proto::builds::export::Kind;
use serde_json::json;
use tokio::sync::mpsc;
use types::Platform;

use super::client::RemoteClient;
use super::{convert, send_written};
use crate::NodeImages;

/// Number of the steps after a build, which run one after the other.
const STEP: u32 = 1_000_000;
const INDEX: &str = "application/vnd.oci.image.index.v1+json";

/// A request with its destinations.
pub(super) struct Delivery {
    builder: Builder,
    images: NodeImages,
    request: BuildRequest,
    /// Platforms besides that of the request. Their images have no name on this node.
    other_platforms: Vec<Platform>,
    pushes: bool,
    exports: Vec<Kind>,
}

impl Delivery {
    pub(super) fn new(
        builder: Builder,
        images: NodeImages,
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
        digest.map_err(|status| Error::Refused(status.message().to_owned()))
    }

    /// Uploads images by their digests, and their list under the name.
    async fn push_index(&self, name: &Reference, images: &[ImageId]) -> Result<String, Error> {
        let mut manifests = Vec::new();
        for &id in images {
            let store = self.images.store().clone();
            let read =
                move || Ok::<_, Error>((store.upload(&id.to_string())?, store.parts(id)?.platform));
            let (upload, platform) = background::blocking(read).await?;
            let digest = Digest::of(&upload.manifest).to_string();
            let pinned = name.clone().with_digest(&digest);
            self.push(&pinned.map_err(|error| Error::Refused(error.to_string()))?)
                .await?;
            let mut fields = json!({"os": platform.os, "architecture": platform.architecture});
            if !platform.variant.is_empty() {
                fields["variant"] = platform.variant.into();
            }
            manifests.push(json!({
                "mediaType": upload.media_type,
                "digest": digest,
                "size": upload.manifest.len(),
                "platform": fields,
            }));
        }
        let index =
            json!({"schemaVersion": 2, "mediaType": INDEX, "manifests": manifests}).to_string();
        let credentials = self.request.credentials.get(name.domain());
        let put = self
            .images
            .registry()
            .put_manifest(name, INDEX, index.as_bytes(), credentials);
        put.await
            .map_err(|error| Error::Refused(failure::chain(&error)))?;
        Ok(Digest::of(index.as_bytes()).to_string())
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
        let (builder, store) = (self.builder.clone(), self.images.store().clone());
        let sending = send_written(client.responses.clone(), message, move |out| match kind {
            Kind::Files => builder.write_files(image, out),
            Kind::Image | Kind::Cache => Ok(store.save(&[image.to_string()], out)?),
        });
        sending.await?;
        client.send(part(Vec::new())).await;
        Ok(())
    }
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
