//! Calls that use registries: pull, push, login, search, and the description of an image.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;
use oci::manifest::{Descriptor, Document, PlatformFields};
use parking_lot::Mutex;
use registry::{self, Client, Credentials};
use serde_json::{Value, json};
use tokio::sync::mpsc;
use types::image::Reference;
use worker_api::images::{Digest, ImageId, Images, Progress as PullProgress, PushedLayer};

use crate::Error;
use crate::credentials::{self, AuthConfig};
use crate::images::name;
use crate::progress::{self, Progress};
use crate::request::Request;
use crate::response::{Answer, ok};

/// Time limit for the description of an image. Clients wait for it before they create a service.
const DESCRIPTION_TIMEOUT: Duration = Duration::from_secs(10);
/// Default and maximum number of results of a search.
const RESULTS_DEFAULT: usize = 25;
const RESULTS_MAX: usize = 100;

pub(crate) async fn pull(request: Request) -> Answer {
    let name = name::parse(request.query.get("fromImage"), request.query.get("tag"))?;
    let images = request.api.machine.images.clone();
    let credentials = credentials::of(&request.headers);
    let mut names = vec![name.clone()];
    if name::is_repository(&name) {
        let listed = images.registry().tags(&name, credentials.as_ref()).await;
        let tags = listed.map_err(|cause| registry_error(&cause))?;
        // Some registries also list digests, which are not valid tags and are skipped.
        let tagged = tags.iter().filter_map(|tag| name.clone().with_tag(tag).ok());
        names = tagged.collect();
    }
    let pulling = progress::answer(|progress| async move {
        let mut is_newer = false;
        for name in &names {
            let previous_id = images.find(name);
            let id = pull_one(&images, name, credentials.as_ref(), &progress).await?;
            is_newer |= Some(id) != previous_id;
        }
        let status = if is_newer {
            format!("Status: Downloaded newer image for {name}")
        } else {
            format!("Status: Image is up to date for {name}")
        };
        progress.send(json!({"status": status})).await;
        Ok(())
    });
    pulling.await
}

async fn pull_one(
    images: &Images,
    name: &Reference,
    credentials: Option<&Credentials>,
    progress: &Progress,
) -> Result<ImageId, Error> {
    // The title is only sent with the first layer, so that an earlier error has its status code.
    let title = json!({
        "status": format!("Pulling from {}", name.path()),
        "id": name.digest().or(name.tag()),
    });
    let started_layers = Arc::new(Mutex::new(BTreeSet::new()));
    let layers = Arc::clone(&started_layers);
    let reporter = progress.clone();
    let first_message = title.clone();
    let on_progress = Arc::new(move |step| {
        let PullProgress::Unpacking { layer, bytes } = step else { return };
        let mut layers = layers.lock();
        if layers.is_empty() {
            reporter.offer(first_message.clone());
        }
        reporter.offer(if layers.insert(layer) {
            layer_message(layer, "Pulling fs layer", &json!({}))
        } else {
            layer_message(layer, "Extracting", &json!({"current": bytes}))
        });
    });
    let pulled = images.pull(name, credentials, on_progress).await?;
    let layers = std::mem::take(&mut *started_layers.lock());
    if layers.is_empty() {
        progress.send(title).await;
    }
    for layer in layers {
        let message = layer_message(layer, "Pull complete", &json!({}));
        progress.send(message).await;
    }
    let status = format!("Digest: {}", name.digest().unwrap_or(&pulled.digest));
    progress.send(json!({"status": status})).await;
    Ok(pulled.id)
}

fn layer_message(layer: Digest, status: &str, detail: &Value) -> Value {
    json!({"status": status, "progressDetail": detail, "id": layer.short()})
}

pub(crate) async fn push(request: Request) -> Answer {
    let name = name::parse(request.key(), request.query.get("tag"))?;
    let images = request.api.machine.images.clone();
    let credentials = credentials::of(&request.headers);
    let mut names = images.names_in(&name);
    names.retain(|known| name::is_repository(&name) || *known == name);
    for name in &names {
        let details = images.inspect(name.canonical()).await?;
        name::require_platform(&request.query, &details)?;
    }
    let api = Arc::clone(&request.api);
    let pushing = progress::answer(|progress| async move {
        let status = format!("The push refers to repository [{}/{}]", name.domain(), name.path());
        progress.send(json!({"status": status})).await;
        if names.is_empty() {
            let problem = format!("An image does not exist locally with the tag: {name}");
            return Err(Error::not_found(problem));
        }
        for name in &names {
            // An image that was built for several platforms is pushed with all of them.
            if let Some(all) = api.builds.platforms(&images, name) {
                let digest = images.push_index(name, &all, credentials.as_ref()).await?;
                let tag = name.tag().unwrap_or_default();
                progress.send(json!({"status": format!("{tag}: digest: {digest}")})).await;
                continue;
            }
            push_one(&images, name, credentials.as_ref(), &progress).await?;
        }
        Ok(())
    });
    pushing.await
}

async fn push_one(
    images: &Images,
    name: &Reference,
    credentials: Option<&Credentials>,
    progress: &Progress,
) -> Result<(), Error> {
    let config_digest = images.find(name).map(|id| id.0);
    let (sender, mut layers) = mpsc::channel::<PushedLayer>(1);
    let reporting = async {
        while let Some(layer) = layers.recv().await {
            // Docker prints "Layer already exists", and does not report the image's config blob.
            let status = layer.status.replace("Already", "Layer already");
            if Some(layer.digest) != config_digest {
                let message = layer_message(layer.digest, &status, &json!({}));
                progress.send(message).await;
            }
        }
    };
    let (pushed, ()) = tokio::join!(images.push(name, credentials, sender), reporting);
    let pushed = pushed?;
    let tag = name.tag().unwrap_or_default();
    let digest = pushed.digest;
    let size = pushed.size_bytes;
    let status = format!("{tag}: digest: {digest} size: {size}");
    progress.send(json!({"status": status})).await;
    let result = json!({"Tag": tag, "Digest": digest, "Size": size});
    progress.send(json!({"progressDetail": {}, "aux": result})).await;
    Ok(())
}

/// `POST /auth`, which checks credentials. The client stores them.
pub(crate) async fn login(mut request: Request) -> Answer {
    let config: AuthConfig = request.json().await?;
    let server = config.server.clone();
    let credentials = config.into_credentials().ok_or_else(|| {
        let problem = "username and password, or a token are required";
        Error::new(StatusCode::UNAUTHORIZED, problem)
    })?;
    let checked = request.api.machine.images.registry().login(&server, &credentials).await;
    let token = match &checked.map_err(|cause| registry_error(&cause))? {
        Credentials::IdentityToken { token, .. } => token.clone(),
        Credentials::Password { .. } | Credentials::RegistryToken(_) => String::new(),
    };
    ok(&json!({"IdentityToken": token, "Status": "Login Succeeded"}))
}

/// `GET /distribution/{name}/json`: the digest and the platforms of an image in its registry. If
/// the registry fails, returns the digest on the nodes, so clients can pin a locally built image.
pub(crate) async fn describe(request: Request) -> Answer {
    let name = name::parse(request.key(), "")?;
    let client = request.api.machine.images.registry().clone().with_single_attempt();
    let credentials = credentials::of(&request.headers);
    let describing = description(&client, &name, credentials.as_ref());
    let described = tokio::time::timeout(DESCRIPTION_TIMEOUT, describing).await.map_err(|_| {
        let registry = name.domain();
        Error::internal(format!(
            "registry {registry} did not answer within {DESCRIPTION_TIMEOUT:?}"
        ))
    });
    let failure = match described.and_then(|result| result.map_err(|cause| registry_error(&cause)))
    {
        Ok((descriptor, platforms)) => {
            return ok(&json!({"Descriptor": descriptor, "Platforms": platforms}));
        }
        Err(failure) => failure,
    };
    let digest = match request.cluster_of_manager().await? {
        Some(cluster) => cluster.digest_on_nodes(name).await,
        None => None,
    };
    let descriptor = json!({"mediaType": "", "digest": digest.ok_or(failure)?, "size": 0});
    ok(&json!({"Descriptor": descriptor, "Platforms": []}))
}

async fn description(
    client: &Client,
    name: &Reference,
    credentials: Option<&Credentials>,
) -> Result<(Descriptor, Vec<PlatformFields>), registry::Error> {
    let descriptor = client.resolve(name, credentials).await?;
    let bytes = client.manifest(name, &descriptor, credentials).await?;
    let platforms = match Document::parse(&bytes, &descriptor.media_type, &name.to_string())? {
        Document::Index(index) => {
            index.images().filter_map(|image| image.platform.clone()).collect()
        }
        Document::Manifest(manifest) => {
            let config = client.document(name, &manifest.config, credentials).await?;
            let platform = serde_json::from_slice::<PlatformFields>(&config).ok();
            platform.filter(|platform| !platform.os.is_empty()).into_iter().collect()
        }
    };
    Ok((descriptor, platforms))
}

pub(crate) async fn search(request: Request) -> Answer {
    let mut filters = request.query.filters()?;
    let is_official = filters.take_flag("is-official")?;
    // Registries no longer mark automated builds, so this filter matches nothing.
    let is_automated = filters.take_flag("is-automated")? == Some(true);
    let mut stars_min = 0;
    for text in filters.take("stars") {
        let invalid = |_| Error::invalid(format!("invalid filter 'stars={text}'"));
        stars_min = text.parse::<u64>().map_err(invalid)?.max(stars_min);
    }
    filters.allow(&[])?; // Any remaining filter is unknown.
    let limit = match request.query.get("limit") {
        "" | "0" => RESULTS_DEFAULT,
        text => text.parse().ok().filter(|limit| *limit <= RESULTS_MAX).ok_or_else(|| {
            Error::field("limit", format!("{text:?} is not a number from 1 to {RESULTS_MAX}"))
        })?,
    };
    let term = request.query.get("term");
    let (registry, text) = match term.split_once('/') {
        Some((host, text)) if host.contains(['.', ':']) || host == "localhost" => (host, text),
        _ if term.is_empty() => return Err(Error::field("term", "it must not be empty")),
        _ => ("docker.io", term),
    };
    let client = request.api.machine.images.registry();
    let credentials = credentials::of(&request.headers);
    let found = client
        .search(registry, text, limit, credentials.as_ref())
        .await
        .map_err(|cause| registry_error(&cause))?
        .into_iter()
        .filter(|hit| {
            !is_automated
                && hit.star_count >= stars_min
                && is_official.is_none_or(|wanted| wanted == hit.is_official)
        })
        .map(|hit| {
            json!({
                "name": hit.name, "description": hit.description, "star_count": hit.star_count,
                "is_official": hit.is_official, "is_automated": false,
            })
        });
    ok(&found.collect::<Vec<_>>())
}

fn registry_error(error: &registry::Error) -> Error {
    let status = match error {
        registry::Error::InvalidRegistry(_) => StatusCode::BAD_REQUEST,
        _ if error.is_not_found() => StatusCode::NOT_FOUND,
        _ if error.is_denied() => StatusCode::UNAUTHORIZED,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    };
    Error::new(status, failure::chain(error))
}
