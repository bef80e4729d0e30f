//! Calls that start, stop, change and remove the containers of this machine.

use http::StatusCode;
use serde_json::json;
use types::container_spec::Signal;
use types::{Event, EventKind, Timestamp};
use worker::local::StopOptions;

use super::lookup::Target;
use super::session;
use crate::request::{Query, Request};
use crate::response::{Answer, empty, ok};
use crate::wire::host_config::HostConfig;
use crate::{Error, parameters, refused};

fn done(has_changed: bool) -> Answer {
    Ok(empty(match has_changed {
        true => StatusCode::NO_CONTENT,
        false => StatusCode::NOT_MODIFIED,
    }))
}

pub(crate) async fn start(mut request: Request) -> Answer {
    if !request.object().await?.is_empty() {
        let problem = "starting a container with a non-empty request body was removed in API 1.24";
        return Err(Error::invalid(problem));
    }
    parameters::check(&request)?;
    session::detach_keys(request.query.get("detachKeys"))?;
    let target = Target::of(&mut request).await?;
    done(target.api.local()?.start(target.own_key()?).await?)
}

pub(crate) async fn stop(mut request: Request) -> Answer {
    let options = stop_options(&request.query)?;
    let target = Target::of(&mut request).await?;
    done(match target.local {
        Some(_) => target.api.local()?.stop(target.own_key()?, options).await?,
        None => here(&target).await?.stop_task(target.id, options).await?,
    })
}

pub(crate) async fn restart(mut request: Request) -> Answer {
    let options = stop_options(&request.query)?;
    let target = Target::of(&mut request).await?;
    target
        .api
        .local()?
        .restart(target.own_key()?, options)
        .await?;
    done(true)
}

pub(crate) async fn kill(mut request: Request) -> Answer {
    let signal = signal(&request.query)?.unwrap_or(Signal::KILL);
    let target = Target::of(&mut request).await?;
    match target.local {
        Some(_) => target.api.local()?.kill(target.own_key()?, signal).await?,
        None => here(&target).await?.kill_task(target.id, signal).await?,
    }
    done(true)
}

/// The containers of this machine, if the target is one of them.
pub(super) async fn here(target: &Target) -> Result<&worker::ContainersService, Error> {
    let service = &target.api.containers.service;
    match service.find(target.id.as_str()).await? {
        Some(_) => Ok(service),
        None => Err(Error::conflict(format!(
            "container {} is on another node: send this request there",
            target.key
        ))),
    }
}

pub(crate) async fn pause(request: Request) -> Answer {
    set_paused(request, true).await
}

pub(crate) async fn unpause(request: Request) -> Answer {
    set_paused(request, false).await
}

async fn set_paused(mut request: Request, is_paused: bool) -> Answer {
    let target = Target::of(&mut request).await?;
    target
        .api
        .local()?
        .pause(target.own_key()?, is_paused)
        .await?;
    done(true)
}

pub(crate) async fn rename(mut request: Request) -> Answer {
    let target = Target::of(&mut request).await?;
    let name = request.query.get("name");
    target.api.local()?.rename(target.own_key()?, name).await?;
    done(true)
}

pub(crate) async fn update(mut request: Request) -> Answer {
    let new: HostConfig = refused::decode(request.object().await?, refused::CONTAINER_UPDATE)?;
    let restart = new.restart()?;
    let target = Target::of(&mut request).await?;
    let (local, key) = (target.api.local()?, target.own_key()?);
    let mut resources = local.get(key)?.spec.task.resources.clone();
    new.apply_resources(&mut resources)?;
    control_api::validate::resources(&resources)?;
    local
        .update(key, restart, |stored| *stored = resources)
        .await?;
    ok(&json!({"Warnings": null}))
}

pub(crate) async fn remove(mut request: Request) -> Answer {
    if request.query.flag("link") {
        request.api.local()?.unlink(request.key()).await?;
        return done(true);
    }
    let (force, with_volumes) = (request.query.flag("force"), request.query.flag("v"));
    let target = Target::of(&mut request).await?;
    target
        .api
        .local()?
        .remove(target.own_key()?, force, with_volumes)
        .await?;
    done(true)
}

pub(crate) async fn prune(request: Request) -> Answer {
    let filters = request
        .query
        .filters()?
        .allow(&["label", "label!", "until"])?;
    let (ids, bytes) = request
        .api
        .local()?
        .prune(filters.as_slice(), Timestamp::now())
        .await?;
    let event = Event::local(Timestamp::now(), EventKind::Container, "prune", "");
    request.api.events.report(event.with("reclaimed", bytes));
    ok(&json!({"ContainersDeleted": (!ids.is_empty()).then_some(ids), "SpaceReclaimed": bytes}))
}

fn stop_options(query: &Query) -> Result<StopOptions, Error> {
    let seconds = Some(query.get("t")).filter(|text| !text.is_empty());
    let grace = seconds.map(|text| {
        let grace = syntax::duration::grace_period(text);
        grace.map_err(|problem| Error::invalid(format!("invalid timeout {text:?}: {problem}")))
    });
    Ok(StopOptions {
        signal: signal(query)?,
        grace: grace.transpose()?,
    })
}

fn signal(query: &Query) -> Result<Option<Signal>, Error> {
    let text = query.get("signal");
    let signal = (!text.is_empty())
        .then(|| text.parse::<Signal>())
        .transpose();
    signal.map_err(|problem| Error::invalid(format!("Invalid signal: {text}: {problem}")))
}
