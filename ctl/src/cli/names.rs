//! The names of existing objects, for completion and for errors about a mistyped name. They come
//! from the daemon that the user has selected, and with that user's role.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use ctl_client::connection::connect::Connection;
use ctl_client::connection::context::{self, ContextStore};
use ctl_client::error::Error;
use ctl_client::flags::node::nodes;
use futures::stream::FuturesOrdered;
use futures::{StreamExt as _, TryFutureExt as _};
use proto::control::{ListNetworksRequest, ListTasksRequest};
use proto::daemon::{ListImagesRequest, ListPluginsRequest, ListVolumesRequest};
use proto::local::ListRequest;
use types::missing::{Missing, NameKind};
use types::similar::similar;
use types::stack::STACK_LABEL;
use types::{ConfigId, SecretId, Service};

use super::Selection;
use crate::commands::content::commands::ContentKind as _;
use crate::commands::route;

/// A daemon that does not respond must not block a shell, or hold back an error.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Each suggestion costs requests, so a long list of errors only gets them for its first ones.
const SUGGESTIONS_MAX: usize = 3;

/// The names that can be read. A worker only has those of its machine, and a remote context only
/// those of the swarm, so errors are expected.
pub(super) async fn list(kinds: &[NameKind], selection: &Selection) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    let reading = async {
        if kinds == [NameKind::Context] {
            names.insert(context::DEFAULT.to_owned());
            names.extend(ContextStore::of_user()?.names()?);
            return Ok(());
        }
        let connection = &selection.target()?.host()?.quiet().connect().await?;
        let lists = kinds.iter().map(|&kind| async move {
            (kind, tokio::join!(on_machine(connection, kind), in_swarm(connection, kind)))
        });
        let mut answers: FuturesOrdered<_> = lists.collect();
        while let Some((kind, (of_machine, of_swarm))) = answers.next().await {
            let mut local = of_machine.unwrap_or_default();
            names.extend(of_swarm.unwrap_or_default());
            if kind == NameKind::Task {
                // The container of a task has the name of the task, followed by its ID.
                local.retain(|name| {
                    name.rsplit_once('.').is_none_or(|(task, _)| !names.contains(task))
                });
            }
            names.extend(local);
        }
        Ok::<(), Error>(())
    };
    drop(tokio::time::timeout(TIMEOUT, Box::pin(reading)).await);
    names
}

async fn on_machine(connection: &Connection, kind: NameKind) -> Result<Vec<String>, Error> {
    Ok(match kind {
        // Commands for tasks also accept other running containers.
        NameKind::Container | NameKind::Task => {
            let request =
                ListRequest { all: kind == NameKind::Container, ..ListRequest::default() };
            let list = connection.local_containers()?.list(request).await?;
            list.containers.into_iter().map(|container| container.name).collect()
        }
        NameKind::Image => {
            let list = connection.images()?.list(ListImagesRequest {}).await?;
            list.images.into_iter().flat_map(|image| image.names).collect()
        }
        NameKind::Network => {
            let list = connection
                .local_networks()?
                .list(proto::local::ListNetworksRequest::default())
                .await?;
            list.networks
                .iter()
                .filter_map(|view| Some(view.to_network().ok()?.spec.name))
                .collect()
        }
        NameKind::Plugin => {
            let list = connection.plugins()?.list(ListPluginsRequest {}).await?;
            let name = |json: &String| {
                let plugin: serde_json::Value = serde_json::from_str(json).ok()?;
                Some(plugin["Name"].as_str()?.to_owned())
            };
            list.plugins.iter().filter_map(name).collect()
        }
        NameKind::Volume => {
            let list = connection.volumes()?.list(ListVolumesRequest::default()).await?;
            list.volumes.into_iter().map(|volume| volume.name).collect()
        }
        _ => vec![],
    })
}

async fn in_swarm(connection: &Connection, kind: NameKind) -> Result<Vec<String>, Error> {
    Ok(match kind {
        NameKind::Config => {
            let configs = ConfigId::list(connection, vec![]).await?;
            configs.into_iter().map(|config| config.spec.name).collect()
        }
        NameKind::Secret => {
            let secrets = SecretId::list(connection, vec![]).await?;
            secrets.into_iter().map(|secret| secret.spec.name).collect()
        }
        NameKind::Network => {
            let list = connection.control().list_networks(ListNetworksRequest::default()).await?;
            list.networks
                .iter()
                .filter_map(|view| Some(view.to_network().ok()?.spec.name))
                .collect()
        }
        NameKind::Node => {
            nodes(connection).await?.into_iter().map(|node| node.hostname()).collect()
        }
        NameKind::Volume => {
            let described =
                nodes(connection).await?.into_iter().filter_map(|node| node.description);
            described.flat_map(|node| node.volumes).map(|volume| volume.name).collect()
        }
        NameKind::Route => {
            let list = route::list(connection).await?;
            list.routes.into_iter().map(|status| status.route.host).collect()
        }
        NameKind::Service => services(connection).await?.map(|service| service.spec.name).collect(),
        NameKind::Job => {
            let jobs = services(connection).await?.filter(|service| service.spec.mode.is_job());
            jobs.map(|job| job.spec.name).collect()
        }
        NameKind::Stack => {
            let all = services(connection).await?;
            all.filter_map(|mut service| service.spec.labels.remove(STACK_LABEL)).collect()
        }
        NameKind::Task => {
            let control = connection.control();
            let (all, list) = tokio::try_join!(
                services(connection),
                control.list_tasks(ListTasksRequest::default()).err_into(),
            )?;
            let by_id: HashMap<_, _> = all.map(|service| (service.id, service)).collect();
            let tasks = list.into_tasks()?;
            let runnable = tasks.iter().filter(|task| task.is_runnable());
            runnable.map(|task| report::tasks::name(by_id.get(&task.service_id), task)).collect()
        }
        NameKind::Container | NameKind::Context | NameKind::Image | NameKind::Plugin => vec![],
    })
}

async fn services(connection: &Connection) -> Result<impl Iterator<Item = Service>, Error> {
    Ok(connection.list_services().await?.into_iter().map(|view| view.service))
}

/// Adds the nearest names to errors about missing objects. `command` is the one that has failed,
/// such as `swarmctl service create`.
pub(crate) async fn with_suggestions(
    mut error: Error,
    command: &str,
    selection: &Selection,
) -> Error {
    let errors = match &mut error {
        Error::Several(errors) => errors.as_mut_slice(),
        only => std::slice::from_mut(only),
    };
    for error in errors.iter_mut().take(SUGGESTIONS_MAX) {
        let Some(mut missing) = error.missing() else { continue };
        if missing.kinds == [NameKind::Container] {
            missing.kinds.extend([NameKind::Task, NameKind::Service]);
        }
        let known = list(&missing.kinds, selection).await;
        if let Some(advice) = advice(&missing, &known, command) {
            *error = Error::Program { code: error.exit_code(), reason: format!("{error}{advice}") };
        }
    }
    error
}

/// The text that follows an error about a missing object.
fn advice(
    Missing { kinds, name }: &Missing,
    known: &BTreeSet<String>,
    command: &str,
) -> Option<String> {
    let others = || known.iter().map(String::as_str).filter(|other| other != name);
    // The objects of a stack have its name as a prefix, which users often leave out.
    let in_stack = others().find(|other| other.split_once('_').is_some_and(|(_, own)| own == name));
    match (in_stack.or_else(|| similar(name, others())), &kinds[..]) {
        (Some(nearest), _) => Some(format!(" (did you mean {nearest}?)")),
        (None, [kind @ (NameKind::Secret | NameKind::Config)])
            if !command.contains(kind.as_str()) =>
        {
            Some(format!(": create it with `swarmctl {} create {name} FILE`", kind.as_str()))
        }
        (None, [NameKind::Service]) if name.contains('.') && command.ends_with("exec") => {
            Some(format!(": for a task, use `swarmctl exec {name}`"))
        }
        (None, _) => None,
    }
}
