//! Calls that use registries: pull, push, login, search, and the description of an image.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;
use oci::manifest::{Descriptor, Document, PlatformFields};
use parking_lot::Mutex;
use registry::{Client, Credentials};
use serde_json::{Value, json};
use tokio::sync::mpsc;
use types::image::Reference;
use worker_api::images::{
    Digest, ImageId, Images, Progress as PullProgress, PushCompression, PushedLayer,
};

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

/// `POST /images/create?fromImage=…`. A name without a tag pulls all tags.
pub(crate) async fn pull(request: Request) -> Answer {
    let name = name::parse(request.query.get("fromImage"), request.query.get("tag"))?;
    let images = request.api.machine.images.clone();
    let credentials = credentials::of(&request.headers);
    let names = if name::is_repository(&name) {
        let listed = images.registry().tags(&name, credentials.as_ref()).await;
        let tags = listed.map_err(|cause| registry_error(&cause))?;
        // Some registries also list digests, which are not valid tags and are skipped.
        tags.iter().filter_map(|tag| name.clone().with_tag(tag).ok()).collect()
    } else {
        vec![name.clone()]
    };
    progress::answer(|progress| async move {
        let mut is_newer = false;
        for tagged in &names {
            let previous_id = images.find(tagged);
            let id = pull_one(&images, tagged, credentials.as_ref(), &progress).await?;
            is_newer |= Some(id) != previous_id;
        }
        let status = if is_newer {
            format!("Status: Downloaded newer image for {name}")
        } else {
            format!("Status: Image is up to date for {name}")
        };
        progress.send(json!({"status": status})).await;
        Ok(())
    })
    .await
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
    let on_progress = {
        let started_layers = Arc::clone(&started_layers);
        let progress = progress.clone();
        let title = title.clone();
        // The callback cannot wait, so it uses `offer`, which drops messages for a slow client.
        Arc::new(move |step| {
            let PullProgress::Unpacking { layer, bytes } = step else { return };
            let mut layers = started_layers.lock();
            if layers.is_empty() {
                progress.offer(title.clone());
            }
            progress.offer(if layers.insert(layer) {
                layer_message(layer, "Pulling fs layer", &json!({}))
            } else {
                layer_message(layer, "Extracting", &json!({"current": bytes}))
            });
        })
    };
    let pulled = images.pull(name, credentials, on_progress).await?;
    let layers = std::mem::take(&mut *started_layers.lock());
    if layers.is_empty() {
        progress.send(title).await;
    }
    for layer in layers {
        progress.send(layer_message(layer, "Pull complete", &json!({}))).await;
    }
    let status = format!("Digest: {}", name.digest().unwrap_or(&pulled.digest));
    progress.send(json!({"status": status})).await;
    Ok(pulled.id)
}

fn layer_message(layer: Digest, status: &str, detail: &Value) -> Value {
    json!({"status": status, "progressDetail": detail, "id": layer.short()})
}

/// `POST /images/{name}/push`. A name without a tag pushes all tags.
pub(crate) async fn push(request: Request) -> Answer {
    let name = name::parse(request.key(), request.query.get("tag"))?;
    let images = request.api.machine.images.clone();
    let credentials = credentials::of(&request.headers);
    let mut names = images.names_in(&name);
    if !name::is_repository(&name) {
        names.retain(|known| *known == name);
    }
    for tagged in &names {
        let details = images.inspect(tagged.canonical()).await?;
        name::require_image_platform(&request.query, &details)?;
    }
    let api = Arc::clone(&request.api);
    progress::answer(|progress| async move {
        let status = format!("The push refers to repository [{}/{}]", name.domain(), name.path());
        progress.send(json!({"status": status})).await;
        if names.is_empty() {
            let problem = format!("An image does not exist locally with the tag: {name}");
            return Err(Error::not_found(problem));
        }
        for tagged in &names {
            // An image that was built for several platforms is pushed with all of them.
            if let Some(ids) = api.builds.platform_images(&images, tagged) {
                let compression = PushCompression::Automatic;
                let digest =
                    images.push_index(tagged, &ids, compression, credentials.as_ref()).await?;
                let tag = tagged.tag().unwrap_or_default();
                progress.send(json!({"status": format!("{tag}: digest: {digest}")})).await;
                continue;
            }
            push_one(&images, tagged, credentials.as_ref(), &progress).await?;
        }
        Ok(())
    })
    .await
}

async fn push_one(
    images: &Images,
    name: &Reference,
    credentials: Option<&Credentials>,
    progress: &Progress,
) -> Result<(), Error> {
    let config_digest = images.find(name).map(|id| id.0); // An image's ID is its config's digest.
    let (sender, mut layers) = mpsc::channel::<PushedLayer>(1);
    let reporting = async {
        while let Some(layer) = layers.recv().await {
            // Docker prints "Layer already exists", and does not report the image's config blob.
            let status = layer.status.replace("Already", "Layer already");
            if Some(layer.digest) != config_digest {
                progress.send(layer_message(layer.digest, &status, &json!({}))).await;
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
    let accepted = checked.map_err(|cause| registry_error(&cause))?;
    let token = match &accepted {
        Credentials::IdentityToken { token, .. } => token.clone(),
        Credentials::Password { .. } | Credentials::RegistryToken(_) => String::new(),
    };
    ok(&json!({"IdentityToken": token, "Status": "Login Succeeded"}))
}

/// `GET /distribution/{name}/json`: the digest and the platforms of an image in its registry. If
/// the registry fails, returns the digest on the nodes, so clients can pin a locally built image.
pub(crate) async fn describe(request: Request) -> Answer {
    let name = name::parse(request.key(), "")?;
    // Clients pin services to the result, so a needless new digest would replace their tasks.
    let tag = name.clone().with_default_tag();
    let of_swarm = request.api.daemon.cluster().and_then(|swarm| swarm.registry_for(&tag, None));
    let of_machine = || request.api.machine.images.registry().clone();
    let client = of_swarm.unwrap_or_else(of_machine).with_single_attempt();
    let credentials = credentials::for_image(&request.headers, &name);
    let describing = description(&client, &name, credentials.as_ref());
    let registry_failure = match tokio::time::timeout(DESCRIPTION_TIMEOUT, describing).await {
        Ok(Ok((descriptor, document, platforms))) => {
            if let Some(cluster) = request.api.daemon.cluster() {
                let digest = descriptor.digest.to_string();
                let supported = platforms.iter().cloned().map(Into::into).collect();
                cluster
                    .note_declared_volumes(&name, &digest, &document, credentials.as_ref())
                    .await;
                cluster.record_lookup(&name.with_default_tag(), &digest, supported).await?;
            }
            return ok(&json!({"Descriptor": descriptor, "Platforms": platforms}));
        }
        Ok(Err(cause)) => registry_error(&cause),
        Err(_) => Error::internal(format!(
            "registry {} did not answer within {DESCRIPTION_TIMEOUT:?}",
            name.domain()
        )),
    };
    let digest = match request.cluster_if_manager().await? {
        Some(cluster) => cluster.digest_on_nodes(name).await,
        None => None,
    };
    let descriptor = json!({"mediaType": "", "digest": digest.ok_or(registry_failure)?, "size": 0});
    ok(&json!({"Descriptor": descriptor, "Platforms": []}))
}

async fn description(
    client: &Client,
    name: &Reference,
    credentials: Option<&Credentials>,
) -> Result<(Descriptor, Document, Vec<PlatformFields>), registry::Error> {
    let descriptor = Box::pin(client.resolve_unless_unmoved(name, credentials)).await?;
    let bytes = client.manifest(name, &descriptor, credentials).await?;
    let document = Document::parse(&bytes, &descriptor.media_type, &name.to_string())?;
    let platforms = match &document {
        Document::Index(index) => {
            index.images().filter_map(|image| image.platform.clone()).collect()
        }
        Document::Manifest(manifest) => {
            let config = client.document(name, &manifest.config, credentials).await?;
            // The platform is optional, so a config that states no valid one yields an empty list.
            let platform = serde_json::from_slice::<PlatformFields>(&config).ok();
            platform.filter(|platform| !platform.os.is_empty()).into_iter().collect()
        }
    };
    Ok((descriptor, document, platforms))
}

/// `GET /images/search`
pub(crate) async fn search(request: Request) -> Answer {
    let mut filters = request.query.filters()?;
    let is_official = filters.take_flag("is-official")?;
    // Registries no longer mark automated builds, so `is-automated=true` matches nothing.
    let is_automated = filters.take_flag("is-automated")? == Some(true);
    let mut stars_min = 0;
    for text in filters.take("stars") {
        let invalid = |_| Error::invalid(format!("invalid filter 'stars={text}'"));
        stars_min = text.parse::<u64>().map_err(invalid)?.max(stars_min);
    }
    filters.with_known_keys(&[])?; // Any remaining filter is unknown.
    let limit = match request.query.get("limit") {
        "" | "0" => RESULTS_DEFAULT,
        text => text.parse().ok().filter(|limit| *limit <= RESULTS_MAX).ok_or_else(|| {
            Error::field("limit", format!("{text:?} is not a number from 1 to {RESULTS_MAX}"))
        })?,
    };
    let term = request.query.get("term");
    // As in the names of images, a first part with a dot or a port, or `localhost`, is a registry.
    let (registry, words) = match term.split_once('/') {
        Some((host, rest)) if host.contains(['.', ':']) || host == "localhost" => (host, rest),
        _ if term.is_empty() => return Err(Error::field("term", "it must not be empty")),
        _ => ("docker.io", term),
    };
    let client = request.api.machine.images.registry();
    let credentials = credentials::of(&request.headers);
    let searched = client.search(registry, words, limit, credentials.as_ref()).await;
    let mut hits = searched.map_err(|cause| registry_error(&cause))?;
    hits.retain(|hit| {
        !is_automated
            && hit.star_count >= stars_min
            && is_official.is_none_or(|wanted| wanted == hit.is_official)
    });
    let entries = hits.into_iter().map(|hit| {
        json!({
            "name": hit.name, "description": hit.description, "star_count": hit.star_count,
            "is_official": hit.is_official, "is_automated": false,
        })
    });
    ok(&entries.collect::<Vec<_>>())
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
