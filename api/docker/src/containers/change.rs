//! Calls that start, stop, change and remove local containers, which belong to no service. Stop and
//! kill also reach the container of a task, on any node.

use http::StatusCode;
use proto::containers::{KillRequest, StopRequest};
use serde_json::json;
use tonic::Status;
use types::container_spec::Signal;
use worker_api::containers::{Containers, StopOptions};

use super::lookup::Target;
use super::session;
use crate::request::{Query, Request};
use crate::response::{Answer, empty, ok};
use crate::wire::host_config::HostConfig;
use crate::{Error, parameters, refused};

fn changed() -> Answer {
    Ok(empty(StatusCode::NO_CONTENT))
}

/// The answer to a start or stop, which has no effect if the container is already in that state.
fn changed_if(has_changed: bool) -> Answer {
    if has_changed { changed() } else { Ok(empty(StatusCode::NOT_MODIFIED)) }
}

pub(crate) async fn start(mut request: Request) -> Answer {
    if !request.object().await?.is_empty() {
        let problem = "starting a container with a non-empty request body was removed in API 1.24";
        return Err(Error::invalid(problem));
    }
    parameters::check(&request)?;
    // The keys are only validated: a start attaches no client.
    session::detach_keys(request.query.get("detachKeys"))?;
    let target = Target::of(&mut request).await?;
    changed_if(target.containers().start(target.local_key()?).await?)
}

pub(crate) async fn stop(mut request: Request) -> Answer {
    let options = stop_options(&request.query)?;
    let target = Target::of(&mut request).await?;
    if target.local.is_some() {
        return changed_if(target.containers().stop(target.local_key()?, options).await?);
    }
    let stop = StopRequest {
        signal: options.signal.map(Signal::number),
        grace_period: options
            .grace
            .map(|grace| u64::try_from(grace.as_nanos()).unwrap_or(u64::MAX)),
    };
    let stopped = target.client().stop(stop).await;
    changed_if(stopped.map_err(|status| task_signal_error(&target, status))?.was_running)
}

pub(crate) async fn restart(mut request: Request) -> Answer {
    let options = stop_options(&request.query)?;
    let target = Target::of(&mut request).await?;
    target.containers().restart(target.local_key()?, options).await?;
    changed()
}

pub(crate) async fn kill(mut request: Request) -> Answer {
    let signal = signal(&request.query)?.unwrap_or(Signal::KILL);
    let target = Target::of(&mut request).await?;
    if target.local.is_some() {
        target.containers().kill(target.local_key()?, signal).await?;
        return changed();
    }
    let kill = KillRequest { signal: signal.number() };
    target.client().kill(kill).await.map_err(|status| task_signal_error(&target, status))?;
    changed()
}

/// The error of stopping or killing a task. Nodes with an older daemon have no authorization
/// rule for these RPCs and deny them, so the message advises calling that node directly.
fn task_signal_error(target: &Target, status: Status) -> Error {
    let mut error = Error::from(status);
    if error.status == StatusCode::FORBIDDEN {
        error.message = format!("{}: {}", other_node_message(target), error.message);
    }
    error
}

fn other_node_message(target: &Target) -> String {
    format!("container {} is on another node: send this request there", target.key)
}

/// The containers of this machine, if the target is one of them.
pub(super) async fn containers_if_here(target: &Target) -> Result<&Containers, Error> {
    let containers = target.containers();
    match containers.find(target.id.as_str()).await? {
        Some(_) => Ok(containers),
        None => Err(Error::conflict(other_node_message(target))),
    }
}

pub(crate) async fn pause(mut request: Request) -> Answer {
    let target = Target::of(&mut request).await?;
    let is_paused = true;
    target.containers().pause(target.local_key()?, is_paused).await?;
    changed()
}

pub(crate) async fn unpause(mut request: Request) -> Answer {
    let target = Target::of(&mut request).await?;
    let is_paused = false;
    target.containers().pause(target.local_key()?, is_paused).await?;
    changed()
}

pub(crate) async fn rename(mut request: Request) -> Answer {
    let target = Target::of(&mut request).await?;
    let name = request.query.get("name");
    target.containers().rename(target.local_key()?, name).await?;
    changed()
}

pub(crate) async fn update(mut request: Request) -> Answer {
    let object = request.object().await?;
    // Here the fields of `HostConfig` are at the top level, so their paths have no prefix.
    let warnings = refused::warnings(&object, "");
    let mut host_config: HostConfig = refused::decode(object, refused::CONTAINER_UPDATE)?;
    let restart = host_config.restart()?;
    let target = Target::of(&mut request).await?;
    let containers = target.containers();
    let key = target.local_key()?;
    let container = containers.get_local(key)?;
    // `requested` has the fields that a spec lacks, but that `inspect` must show as they were sent.
    let requested = host_config.continue_from(&container.spec);
    let mut resources = container.spec.task.resources.clone();
    host_config.apply_resources(&mut resources)?;
    control_api::validate::resources(&resources)?;
    let limits = (resources, host_config.cpu_period_us());
    containers
        .update(key, restart, move |stored, period_us| (*stored, *period_us) = limits)
        .await?;
    if !requested.is_empty() {
        containers.note_requested(key, requested).await?;
    }
    ok(&json!({"Warnings": (!warnings.is_empty()).then_some(warnings)}))
}

pub(crate) async fn remove(mut request: Request) -> Answer {
    if request.query.flag("link") {
        request.api.machine.containers.unlink(request.key()).await?;
        return changed();
    }
    let force = request.query.flag("force");
    let with_volumes = request.query.flag("v");
    let target = Target::of(&mut request).await?;
    if target.key.trim_start_matches('/').contains('/') {
        return Err(Error::invalid(format!(
            "{} is a link: remove it with --link, or the container by its own name",
            target.key
        )));
    }
    target.containers().remove(target.local_key()?, force, with_volumes).await?;
    changed()
}

pub(crate) async fn prune(request: Request) -> Answer {
    let filters = request.query.filters()?.allow(selection::prune::KEYS)?;
    let (ids, bytes) = request.api.machine.containers.prune(filters.as_slice()).await?;
    ok(&json!({"ContainersDeleted": (!ids.is_empty()).then_some(ids), "SpaceReclaimed": bytes}))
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
