//! Calls about services. To *pin* or *resolve* an image is to add its digest to its name, so that
//! all nodes run the same image.

use control_api::{ControlApi, ImageOptions, UpdateService, UpdateTo};
use http::StatusCode;
use seal::Plain;
use serde_json::json;
use types::image::{ImageName, Reference};

use crate::credentials;
use crate::filters::is_selected;
use crate::request::Request;
use crate::response::{Answer, empty, json as json_response, ok, ok_list};
use crate::version::Version;
use crate::wire::cluster;
use crate::wire::service::{Service, ServiceSpec};
use crate::{Error, refused};

/// From this API version on, clients pin images to digests themselves, unless users opt out.
const CLIENTS_PIN_SINCE: Version = Version(30);

pub(crate) async fn list(request: Request) -> Answer {
    let api = request.cluster().await?;
    let mut filters = request.query.filters()?;
    let runtimes = filters.take("runtime");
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
    ok(&Service::new(&view.service, None))
}

pub(crate) async fn create(mut request: Request) -> Answer {
    let api = request.cluster().await?;
    let spec = apply_body(&mut request, types::ServiceSpec::default()).await?;
    let image = image_options(&api, &request)?;
    // The manager pins an image ID even if the client has not requested that. If it finds no such
    // image, the service is created as requested.
    let mut pinning = image.clone();
    if has_image_id(&spec) {
        pinning.no_resolve = false;
    }
    let is_pinning_forced = pinning.no_resolve != image.no_resolve;
    let created = match Box::pin(api.create_service_with(spec.clone(), pinning)).await {
        Err(control_api::Error::NoImage { .. }) if is_pinning_forced => {
            Box::pin(api.create_service_with(spec, image)).await?
        }
        created => created?,
    };
    let warnings = (!created.warnings.is_empty()).then_some(created.warnings);
    let answer = json!({"ID": created.service.id, "Warnings": warnings});
    Ok(json_response(StatusCode::CREATED, &answer))
}

pub(crate) async fn update(mut request: Request) -> Answer {
    let api = request.cluster().await?;
    let version = request.query.version("service")?;
    let stored = api.get_service(request.key())?.service;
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
    if !matches!(request.query.get("registryAuthFrom"), "" | "spec" | "previous-spec") {
        return Err(Error::internal("unsupported registryAuthFrom value"));
    }
    update.image = image_options(&api, &request)?;
    // As in `create`, an attempt to pin the image that was not requested must not fail the update.
    let mut pinning = update.clone();
    if let UpdateTo::Spec(spec) = &update.to
        && needs_resolving(&request, &stored.spec, spec)
    {
        pinning.image.no_resolve = false;
    }
    let is_pinning_forced = pinning.image.no_resolve != update.image.no_resolve;
    let changed = match Box::pin(api.update_service(pinning)).await {
        Err(control_api::Error::NoImage { .. }) if is_pinning_forced => {
            Box::pin(api.update_service(update)).await?
        }
        changed => changed?,
    };
    let warnings = (!changed.warnings.is_empty()).then_some(changed.warnings);
    ok(&json!({"Warnings": warnings}))
}

/// Applies the body of a request to a spec.
async fn apply_body(
    request: &mut Request,
    mut spec: types::ServiceSpec,
) -> Result<types::ServiceSpec, Error> {
    let object = request.object().await?;
    let wire: ServiceSpec = refused::decode(object.clone(), refused::SERVICE)?;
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
fn needs_resolving(
    request: &Request,
    stored: &types::ServiceSpec,
    spec: &types::ServiceSpec,
) -> bool {
    let Some(name) = pinned_image(spec) else {
        // Docker CLI 29 sends a pinned image as a bare tag, whose image can differ between nodes.
        return pinned_image(stored).is_some() || has_image_id(spec);
    };
    // When a service changes to a locally built image, earlier CLIs keep the previous platforms.
    // The image would then count as a registry's, and not be copied to other nodes.
    let platforms = &spec.task.placement.platforms;
    !platforms.is_empty()
        && *platforms == stored.task.placement.platforms
        && request.api.machine.images.find(name).is_some()
}

pub(crate) async fn remove(request: Request) -> Answer {
    request.cluster().await?.remove_service(request.key()).await?;
    Ok(empty(StatusCode::OK))
}

/// The options for resolving the image. The request's credentials are stored with the service.
fn image_options(api: &ControlApi, request: &Request) -> Result<ImageOptions, Error> {
    let credentials = credentials::of(&request.headers).map(|credentials| {
        let json = serde_json::to_vec(&credentials).expect("texts become JSON");
        let sealed = api.seal_key().seal(seal::CREDENTIALS_CONTEXT.as_bytes(), Plain::new(json));
        sealed.map_err(|error| Error::internal(error.to_string()))
    });
    Ok(ImageOptions {
        no_resolve: request.version >= CLIENTS_PIN_SINCE,
        credentials: credentials.transpose()?,
        store_credentials: true,
    })
}
