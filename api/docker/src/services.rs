//! Calls about services. To *pin* an image is to add its digest to its name, so that all nodes run
//! the same image. The option `no_resolve` turns that off.

use control_api::{ControlApi, ImageOptions, ImageSource, UpdateService, UpdateTo};
use http::StatusCode;
use seal::Plain;
use serde_json::json;
use types::image::{ImageName, Reference};

use crate::credentials;
use crate::filters::is_selected;
use crate::request::Request;
use crate::response::{Answer, empty, json as json_response, null_if_empty, ok, ok_list};
use crate::version::Version;
use crate::wire::cluster;
use crate::wire::service::{Service, ServiceSpec};
use crate::{Error, refused};

/// From API 1.30 on, clients pin images to digests themselves, unless users opt out.
const CLIENTS_PIN_SINCE: Version = Version(30);

pub(crate) async fn list(request: Request) -> Answer {
    let api = request.cluster().await?;
    let mut filters = request.query.filters()?;
    let runtimes = filters.take("runtime"); // All services here have the runtime `container`.
    let services = if is_selected(&runtimes, |runtime| runtime == "container") {
        api.list_services(filters.as_slice())?
    } else {
        vec![]
    };
    let with_status = request.query.strict_flag("status")?;
    ok_list(services.iter().map(|view| cluster::service(view, with_status)))
}

pub(crate) async fn inspect(request: Request) -> Answer {
    let view = request.cluster().await?.get_service(request.key())?;
    if request.query.flag("insertDefaults") {
        return ok(&Service::with_defaults(&view.service));
    }
    let task_counts = None;
    ok(&Service::new(&view.service, task_counts))
}

pub(crate) async fn create(mut request: Request) -> Answer {
    let api = request.cluster().await?.for_docker_spec();
    let spec = apply_body(&mut request, types::ServiceSpec::default()).await?;
    let requested = image_options(&api, &request, &spec)?;
    // The manager pins an image that the client could not pin, even without a request for that. If
    // it finds no such image, the service is created as requested.
    let is_pinning_forced =
        requested.no_resolve && (has_image_id(&spec) || api.take_failed_lookup(&spec));
    let mut first_attempt = requested.clone();
    if is_pinning_forced {
        first_attempt.no_resolve = false;
    }
    let created = match Box::pin(api.create_service_with(spec.clone(), first_attempt)).await {
        Err(control_api::Error::NoImage { .. }) if is_pinning_forced => {
            Box::pin(api.create_service_with(spec, requested)).await?
        }
        created => created?,
    };
    let answer = json!({"ID": created.service.id, "Warnings": null_if_empty(created.warnings)});
    Ok(json_response(StatusCode::CREATED, &answer))
}

pub(crate) async fn update(mut request: Request) -> Answer {
    let api = request.cluster().await?.for_docker_spec();
    let version = request.query.object_version("service")?;
    let stored = api.get_service(request.key())?.service;
    // Docker answers invalid values of `rollback` and `registryAuthFrom` with status 500.
    let mut update = match request.query.get("rollback") {
        "" | "none" => {
            let spec = apply_body(&mut request, stored.spec.clone()).await?;
            UpdateService::to(stored.id, version, spec)
        }
        "previous" => UpdateService::rollback(stored.id, version),
        other => {
            return Err(Error::internal(format!("unrecognized rollback option {other}")));
        }
    };
    // This parameter is only validated: a service always keeps its newest credentials.
    if !matches!(request.query.get("registryAuthFrom"), "" | "spec" | "previous-spec") {
        return Err(Error::internal("unsupported registryAuthFrom value"));
    }
    let requested_spec = if let UpdateTo::Spec(spec) = &update.to { spec } else { &stored.spec };
    update.image = image_options(&api, &request, requested_spec)?;
    // As in `create`, an attempt to pin the image that was not requested must not fail the update.
    let must_pin = api.take_failed_lookup(requested_spec)
        || matches!(&update.to, UpdateTo::Spec(spec) if needs_pinning(&api, &request, &stored.spec, spec));
    let is_pinning_forced = update.image.no_resolve && must_pin;
    let mut first_attempt = update.clone();
    if is_pinning_forced {
        first_attempt.image.no_resolve = false;
    }
    let changed = match Box::pin(api.update_service(first_attempt)).await {
        Err(control_api::Error::NoImage { .. }) if is_pinning_forced => {
            Box::pin(api.update_service(update)).await?
        }
        changed => changed?,
    };
    ok(&json!({"Warnings": null_if_empty(changed.warnings)}))
}

pub(crate) async fn remove(request: Request) -> Answer {
    let api = request.cluster().await?;
    let risks = api.risks_of_service_removal(request.key())?;
    let service = api.remove_service(request.key()).await?;
    // Docker's clients show nothing of a successful response to this call.
    if !risks.is_empty() {
        let deleted = Vec::from_iter(risks.iter().map(|risk| &risk.subject));
        tracing::info!(%service, ?deleted, "removed a service with data");
    }
    Ok(empty(StatusCode::OK))
}

/// Applies the body of a request to a spec, and keeps the client's spelling of its values.
async fn apply_body(
    request: &mut Request,
    mut spec: types::ServiceSpec,
) -> Result<types::ServiceSpec, Error> {
    let object = request.object().await?;
    let wire: ServiceSpec = refused::reject_or_decode(object.clone(), refused::SERVICE)?;
    wire.apply_as_written(&object, &mut spec)?;
    Ok(spec)
}

/// Whether the image is given by ID. Clients cannot pin an ID to a digest, so the manager must:
/// other nodes only receive images that are pinned.
fn has_image_id(spec: &types::ServiceSpec) -> bool {
    matches!(spec.task.container.image.value(), Ok(ImageName::Id(_)))
}

fn pinned_image(spec: &types::ServiceSpec) -> Option<&Reference> {
    match spec.task.container.image.value() {
        Ok(ImageName::Reference(name)) if name.digest().is_some() => Some(name),
        Ok(_) | Err(_) => None,
    }
}

/// Whether the manager must pin the image of an update, even if the client has not requested that.
fn needs_pinning(
    api: &ControlApi,
    request: &Request,
    stored: &types::ServiceSpec,
    spec: &types::ServiceSpec,
) -> bool {
    let Some(name) = pinned_image(spec) else {
        // Docker CLI 29 sends a pinned image as a bare tag, whose image can differ between nodes.
        return pinned_image(stored).is_some() || has_image_id(spec);
    };
    // When a service changes to a locally built image, earlier CLIs keep the previous platforms.
    // The image would then seem to come from a registry, and not be copied to other nodes.
    let platforms = &spec.task.placement.platforms;
    let keeps_platforms = !platforms.is_empty() && *platforms == stored.task.placement.platforms;
    keeps_platforms && (request.api.machine.images.find(name).is_some() || api.is_local_image(name))
}

/// The options for pinning the image. The request's credentials are stored with the service.
fn image_options(
    api: &ControlApi,
    request: &Request,
    spec: &types::ServiceSpec,
) -> Result<ImageOptions, Error> {
    let image = spec.task.container.image.reference();
    let sent = image.and_then(|image| credentials::for_image(&request.headers, image));
    let sealed_credentials = sent.map(|credentials| {
        let json = serde_json::to_vec(&credentials).expect("texts become JSON");
        let sealed = api.seal_key().seal(seal::CREDENTIALS_CONTEXT.as_bytes(), Plain::new(json));
        sealed.map_err(|error| Error::internal(error.to_string()))
    });
    Ok(ImageOptions {
        source: ImageSource::Any,
        no_resolve: request.version >= CLIENTS_PIN_SINCE,
        credentials: sealed_credentials.transpose()?,
        store_credentials: true,
    })
}
