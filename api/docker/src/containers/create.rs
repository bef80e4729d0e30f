//! Creates containers.

use std::sync::Arc;

use http::StatusCode;
use serde_json::json;
use types::{Platform, platform};

use crate::request::Request;
use crate::response::{self, Answer};
use crate::wire::container::NewContainer;
use crate::{Error, refused};

pub(crate) async fn create(mut request: Request) -> Answer {
    let body = request.object().await?;
    if body.is_empty() {
        return Err(Error::invalid("Config cannot be empty in order to create a container"));
    }
    let new_container: NewContainer = refused::reject_or_decode(body.clone(), refused::CONTAINER)?;
    // The fields that `inspect` shows as the client has sent them.
    let requested = new_container.requested(&body);
    // Without its entrypoint, Docker runs an image's `Cmd` alone. For that, a spec needs a copy.
    let keeps_cmd = new_container.only_clears_entrypoint();
    let mut spec = new_container.into_spec()?;
    spec.requested = requested;
    if let Some(check) = &spec.task.container.healthcheck {
        control_api::validate::healthcheck(check)?;
    }
    control_api::validate::resources(&spec.task.resources)?;
    let api = &request.api;
    let platform = request.query.get("platform");
    if keeps_cmd || !platform.is_empty() {
        let name = spec.task.container.image.to_string();
        // Errors, such as a missing image, are left to the creation of the container.
        if let Ok(image) = api.machine.images.inspect(name.clone()).await {
            check_platform(&name, &image.architecture, platform)?;
            if keeps_cmd {
                Arc::make_mut(&mut spec.task).container.args = image.config.cmd;
            }
        }
    }
    crate::networks::resolve_keys(&request, &mut spec.networks)?;
    crate::compose::check_container(&request, &spec)?;
    let containers = &api.machine.containers;
    let created = containers.create(request.query.get("name"), spec).await?;
    let warnings = [refused::discard_warnings(&body, "HostConfig."), created.warnings].concat();
    let answer = json!({"Id": created.id, "Warnings": warnings});
    Ok(response::json(StatusCode::CREATED, &answer))
}

/// Checks that the image with this `name` and architecture has the `requested` platform, if any.
fn check_platform(name: &str, image_architecture: &str, requested: &str) -> Result<(), Error> {
    let parts: Vec<&str> = requested.split('/').collect();
    let own_architecture = Platform::current().architecture;
    let (os, architecture) = match parts[..] {
        [""] | ["", _] | ["", _, _] => return Ok(()),
        ["linux"] => ("linux", own_architecture.as_str()),
        [architecture] => ("linux", architecture),
        [os, architecture] | [os, architecture, _] => (os, architecture),
        _ => {
            let problem = format!("{requested:?} must be OS/ARCHITECTURE[/VARIANT]");
            return Err(Error::field("platform", problem));
        }
    };
    // An image that states no architecture matches every one.
    let has_architecture = image_architecture.is_empty()
        || platform::same_architecture(architecture, image_architecture);
    if os == "linux" && has_architecture {
        return Ok(());
    }
    // After this error, clients pull the image for the requested platform.
    Err(Error::not_found(format!(
        "image with reference {name} was found but its platform (linux/{image_architecture}) does \
         not match the specified platform ({requested})"
    )))
}
