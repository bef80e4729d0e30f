//! Calls that start, stop, change and remove local containers, which belong to no service.
//! `local_id` refuses a task: only stop and kill reach it, through the `client` for its node.

use http::StatusCode;
use proto::containers::{KillRequest, StopRequest};
use serde_json::json;
use types::container_spec::Signal;
use worker_api::containers::{Containers, StopOptions};

use super::lookup::Target;
use super::session;
use crate::request::{Query, Request};
use crate::response::{Answer, empty, null_if_empty, ok};
use crate::wire::host_config::HostConfig;
use crate::{Error, parameters, refused};

fn no_content() -> Answer {
    Ok(empty(StatusCode::NO_CONTENT))
}

/// The answer to a start or stop, which has no effect if the container is already in that state.
fn changed_if(has_changed: bool) -> Answer {
    if has_changed { no_content() } else { Ok(empty(StatusCode::NOT_MODIFIED)) }
}

pub(crate) async fn start(mut request: Request) -> Answer {
    if !request.object().await?.is_empty() {
        let problem = "starting a container with a non-empty request body was removed in API 1.24";
        return Err(Error::invalid(problem));
    }
    parameters::reject_refused(&request)?;
    // The keys are only validated: a start attaches no client.
    session::detach_keys(request.query.get("detachKeys"))?;
    let target = Target::of(&request).await?;
    if let Some(local) = &target.local {
        crate::compose::check_start(&request, &local.spec)?;
    }
    changed_if(target.containers().start(target.local_id()?).await?)
}

pub(crate) async fn stop(request: Request) -> Answer {
    let options = stop_options(&request.query)?;
    let target = Target::of(&request).await?;
    if target.local.is_some() {
        return changed_if(target.containers().stop(target.local_id()?, options).await?);
    }
    let nanos = |grace: std::time::Duration| u64::try_from(grace.as_nanos()).unwrap_or(u64::MAX);
    let stop = StopRequest {
        signal: options.signal.map(Signal::number),
        grace_period: options.grace.map(nanos),
    };
    let response = target.client().stop(stop).await?;
    changed_if(response.was_running)
}

pub(crate) async fn restart(request: Request) -> Answer {
    let options = stop_options(&request.query)?;
    let target = Target::of(&request).await?;
    if let Some(local) = &target.local {
        crate::compose::check_start(&request, &local.spec)?;
    }
    target.containers().restart(target.local_id()?, options).await?;
    no_content()
}

pub(crate) async fn kill(request: Request) -> Answer {
    let signal = signal(&request.query)?.unwrap_or(Signal::KILL);
    let target = Target::of(&request).await?;
    if target.local.is_some() {
        target.containers().kill(target.local_id()?, signal).await?;
        return no_content();
    }
    let kill = KillRequest { signal: signal.number() };
    target.client().kill(kill).await?;
    no_content()
}

/// The containers of this machine. Fails with a conflict if the target is not one of them.
pub(super) async fn containers_if_here(target: &Target) -> Result<&Containers, Error> {
    let containers = target.containers();
    match containers.find(target.id.as_str()).await? {
        Some(_) => Ok(containers),
        None => Err(Error::conflict(format!(
            "container {} is on another node: send this request there",
            target.key
        ))),
    }
}

pub(crate) async fn pause(request: Request) -> Answer {
    let target = Target::of(&request).await?;
    let is_paused = true;
    target.containers().pause(target.local_id()?, is_paused).await?;
    no_content()
}

pub(crate) async fn unpause(request: Request) -> Answer {
    let target = Target::of(&request).await?;
    let is_paused = false;
    target.containers().pause(target.local_id()?, is_paused).await?;
    no_content()
}

pub(crate) async fn rename(request: Request) -> Answer {
    let target = Target::of(&request).await?;
    let name = request.query.get("name");
    target.containers().rename(target.local_id()?, name).await?;
    no_content()
}

pub(crate) async fn update(mut request: Request) -> Answer {
    let object = request.object().await?;
    // Here the fields of `HostConfig` are at the top level, so their paths have no prefix.
    let warnings = refused::discard_warnings(&object, "");
    let mut host_config: HostConfig = refused::reject_or_decode(object, refused::CONTAINER_UPDATE)?;
    let restart = host_config.restart()?;
    let target = Target::of(&request).await?;
    let containers = target.containers();
    let key = target.local_id()?;
    let container = containers.get_local(key)?;
    // This fills omitted fields from the spec, and returns those that `inspect` must show as sent.
    let requested = host_config.continue_from(&container.spec);
    let mut resources = container.spec.task.resources.clone();
    host_config.apply_resources(&mut resources)?;
    control_api::validate::resources(&resources)?;
    let period_us = host_config.cpu_period_us();
    containers
        .update(key, restart, move |stored_resources, stored_period_us| {
            *stored_resources = resources;
            *stored_period_us = period_us;
        })
        .await?;
    if !requested.is_empty() {
        containers.note_requested(key, requested).await?;
    }
    ok(&json!({"Warnings": null_if_empty(warnings)}))
}

pub(crate) async fn remove(request: Request) -> Answer {
    if request.query.flag("link") {
        request.api.machine.containers.unlink(request.key()).await?;
        return no_content();
    }
    let force = request.query.flag("force");
    let with_volumes = request.query.flag("v");
    let target = Target::of(&request).await?;
    // `/web` is a container, and `/web/db` is its link to another one.
    if target.key.trim_start_matches('/').contains('/') {
        let advice = "remove it with --link, or the container by its own name";
        return Err(Error::invalid(format!("{} is a link: {advice}", target.key)));
    }
    target.containers().remove(target.local_id()?, force, with_volumes).await?;
    no_content()
}

pub(crate) async fn prune(request: Request) -> Answer {
    let filters = request.query.filters()?.with_known_keys(selection::prune::KEYS)?;
    let (ids, bytes) = request.api.machine.containers.prune(filters.as_slice()).await?;
    ok(&json!({"ContainersDeleted": null_if_empty(ids), "SpaceReclaimed": bytes}))
}

fn stop_options(query: &Query) -> Result<StopOptions, Error> {
    let signal = signal(query)?;
    let text = query.get("t");
    let parsed = (!text.is_empty()).then(|| syntax::duration::grace_period(text)).transpose();
    let grace =
        parsed.map_err(|problem| Error::invalid(format!("invalid timeout {text:?}: {problem}")))?;
    Ok(StopOptions { signal, grace })
}

fn signal(query: &Query) -> Result<Option<Signal>, Error> {
    let text = query.get("signal");
    let signal = (!text.is_empty()).then(|| text.parse::<Signal>()).transpose();
    signal.map_err(|problem| Error::invalid(format!("Invalid signal: {text}: {problem}")))
}
