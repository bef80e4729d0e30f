//! Creates containers.

use std::sync::Arc;

use http::StatusCode;
use serde_json::json;
use types::local::LocalSpec;
use types::{Platform, platform};

use crate::api::Parts;
use crate::request::Request;
use crate::response::{self, Answer};
use crate::wire::container::NewContainer;
use crate::{Error, refused};

pub(crate) async fn create(mut request: Request) -> Answer {
    let object = request.object().await?;
    if object.is_empty() {
        return Err(Error::invalid("Config cannot be empty in order to create a container"));
    }
    let new: NewContainer = refused::decode(object.clone(), refused::CONTAINER)?;
    // The fields that `inspect` shows as the client has sent them.
    let requested = new.requested(&object);
    let keeps_cmd = new.only_clears_entrypoint();
    let mut spec = new.into_spec()?;
    spec.requested = requested;
    if let Some(check) = &spec.task.container.healthcheck {
        control_api::validate::healthcheck(check)?;
    }
    control_api::validate::resources(&spec.task.resources)?;
    let api = &request.api;
    let platform = request.query.get("platform");
    if keeps_cmd || !platform.is_empty() {
        check_platform_and_copy_cmd(api, &mut spec, platform, keeps_cmd).await?;
    }
    crate::networks::resolve(&request, &mut spec.networks)?;
    let containers = &api.machine.containers;
    let created = containers.create(request.query.get("name"), spec).await?;
    let warnings = [refused::warnings(&object, "HostConfig."), created.warnings].concat();
    let answer = json!({"Id": created.id, "Warnings": warnings});
    Ok(response::json(StatusCode::CREATED, &answer))
}

/// Checks that the image has the requested platform. With `keeps_cmd`, also copies its `Cmd` into
/// the spec, for a request that only clears the entrypoint.
async fn check_platform_and_copy_cmd(
    api: &Parts,
    spec: &mut LocalSpec,
    requested_platform: &str,
    keeps_cmd: bool,
) -> Result<(), Error> {
    let name = spec.task.container.image.to_string();
    let Ok(image) = api.machine.images.inspect(name.clone()).await else {
        // The creation of the container reports a missing image.
        return Ok(());
    };
    if keeps_cmd {
        Arc::make_mut(&mut spec.task).container.args = image.config.cmd;
    }
    if requested_platform.split('/').count() > 3 {
        let problem = format!("{requested_platform:?} must be OS/ARCHITECTURE[/VARIANT]");
        return Err(Error::field("platform", problem));
    }
    let mut parts = requested_platform.split('/');
    let own_architecture = Platform::current().architecture;
    let (os, architecture) = match (parts.next().unwrap_or_default(), parts.next()) {
        ("", _) => return Ok(()),
        ("linux", None) => ("linux", own_architecture.as_str()),
        (architecture, None) => ("linux", architecture),
        (os, Some(architecture)) => (os, architecture),
    };
    let is_unknown = image.architecture.is_empty();
    if os == "linux"
        && (is_unknown || platform::same_architecture(architecture, &image.architecture))
    {
        Ok(())
    } else {
        // After this error, clients pull the image for the requested platform.
        Err(Error::not_found(format!(
            "image with reference {name} was found but its platform (linux/{}) does not match the specified \
             platform ({requested_platform})",
            image.architecture
        )))
    }
}
