//! `swarmctl deploy` and `swarmctl stack`: applications that compose files describe.

mod addresses;
mod application;
mod builds;
mod checkout;
mod commit;
mod config;
mod copy;
mod data;
mod deploy;
mod deployment;
mod draft;
mod ending;
pub(crate) mod events;
mod failure;
mod files;
mod history;
mod leftovers;
mod logs;
mod ls;
mod mv;
mod notes;
mod outdated;
mod plan;
mod predecessors;
mod progress;
mod promote;
mod protections;
mod ps;
mod question;
mod renamed;
mod report;
mod request;
mod rm;
mod rollback;
mod saving;
mod services;
mod stored;
mod survey;
mod switch;
mod transfer;

use std::collections::BTreeMap;

pub(crate) use application::{DeployApplication, RollBackApplication};
use clap::Subcommand;
use ctl_client::connection::connect::{Connection, Host};
use ctl_client::error::Error;
pub(crate) use data::DataReturn;
use proto::control::{Filter, ListServicesRequest};
use proto::convert::ServiceView;
use types::ServiceSpec;
use types::missing::{Missing, NameKind};
use types::stack::STACK_LABEL;

/// The subcommands of `swarmctl stack`. The hidden ones are for people who come from Docker Swarm,
/// and `swarmctl deploy` and `swarmctl rollback` take their place.
#[boxed::subcommands]
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    Config(config::Config),
    Copy(copy::CopyData),
    #[command(alias = "up", hide = true)]
    Deploy(deploy::Deploy),
    Events(events::Events),
    History(history::History),
    Logs(logs::Logs),
    #[command(alias = "list")]
    Ls(ls::Ls),
    #[command(alias = "mv")]
    Move(mv::Move),
    Outdated(outdated::Outdated),
    #[command(hide = true)]
    Plan(plan::Plan),
    Promote(promote::Promote),
    Ps(ps::Ps),
    #[command(alias = "remove", alias = "down")]
    Rm(rm::Rm),
    #[command(hide = true)]
    Rollback(rollback::Rollback),
    Services(services::Services),
    Start(switch::Start),
    Stop(switch::Stop),
}

pub(crate) async fn all_services(
    connection: &Connection,
    stack: &str,
) -> Result<Vec<ServiceView>, Error> {
    matching_services(connection, stack, vec![]).await
}

/// The specs of the services of each stack.
async fn specs_by_stack(
    connection: &Connection,
) -> Result<BTreeMap<String, Vec<ServiceSpec>>, Error> {
    let mut stacks = BTreeMap::<_, Vec<_>>::new();
    for view in connection.list_services().await? {
        if let Some(stack) = view.service.spec.labels.get(STACK_LABEL).cloned() {
            stacks.entry(stack).or_default().push(view.service.spec);
        }
    }
    Ok(stacks)
}

async fn matching_services(
    connection: &Connection,
    stack: &str,
    mut filters: Vec<Filter>,
) -> Result<Vec<ServiceView>, Error> {
    filters.push(Filter { key: "label".to_owned(), value: format!("{STACK_LABEL}={stack}") });
    let request = ListServicesRequest { filters };
    Ok(connection.control().list_services(request).await?.into_views()?)
}

/// The IDs of all services of a stack. Fails if it has none.
async fn service_ids(connection: &Connection, stack: &str) -> Result<Vec<String>, Error> {
    let views = all_services(connection, stack).await?;
    let ids: Vec<String> = views.iter().map(|view| view.service.id.to_string()).collect();
    if ids.is_empty() {
        let missing = Missing::new(NameKind::Stack, stack);
        Err(Error::not_found(&missing, format!("nothing found in stack: {stack}")))
    } else {
        Ok(ids)
    }
}
