//! `swarmctl service`: services of the swarm.

mod choices;
mod create;
mod devices;
mod dns;
mod exec;
mod flags;
mod history;
pub(crate) mod image_copies;
pub(crate) mod inspect;
pub(crate) mod last_output;
pub(crate) mod local_ports;
pub(crate) mod ls;
mod pretty;
pub(crate) mod progress;
pub(crate) mod promote;
pub(crate) mod ps;
mod rebalance;
mod resources;
mod restore;
mod rm;
mod rollback;
mod run;
pub(crate) mod scale;
mod schedule;
pub(crate) mod settings;
pub(crate) mod update;
pub(crate) mod update_spec;
pub(crate) mod wait;

use clap::Subcommand;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::service_logs;

pub(crate) use restore::release::last_snapshots_of;
pub(crate) use wait::{Operation, WaitFlags};

/// The subcommands of `swarmctl service`.
#[boxed::subcommands]
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    Create(Box<create::Create>),
    Exec(exec::Exec),
    History(history::History),
    Inspect(inspect::Inspect),
    Logs(service_logs::Logs),
    #[command(alias = "list")]
    Ls(ls::Ls),
    Promote(promote::Promote),
    Ps(ps::Ps),
    Rebalance(rebalance::Rebalance),
    Restore(restore::Restore),
    #[command(alias = "remove")]
    Rm(rm::Rm),
    Rollback(rollback::Rollback),
    Run(run::Run),
    Scale(scale::Scale),
    Update(Box<update::Update>),
}
