//! `swarmctl swarm`: membership, settings, CA, join tokens and unlocking, with the flag values and
//! instructions that these commands share.

pub(crate) mod ca;
mod force_new_cluster;
pub(crate) mod init;
pub(crate) mod join;
pub(crate) mod join_token;
pub(crate) mod leave;
mod routes;
mod trusted_keys;
pub(crate) mod unlock;
pub(crate) mod unlock_key;
pub(crate) mod update;

use clap::{Subcommand, ValueEnum};
use types::node::Availability;

use crate::connection::connect::Host;
use crate::error::Error;

/// The subcommands of `swarmctl swarm`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    Ca(ca::Ca),
    Init(Box<init::Init>),
    Join(join::Join),
    Leave(leave::Leave),
    JoinToken(join_token::JoinToken),
    Update(update::Update),
    Unlock(unlock::Unlock),
    UnlockKey(unlock_key::UnlockKey),
}

impl Command {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        match self {
            Self::Ca(command) => command.run(host).await,
            Self::Init(command) => Box::pin(command.run(host)).await,
            Self::Join(command) => command.run(host).await,
            Self::Leave(command) => command.run(host).await,
            Self::JoinToken(command) => command.run(host).await,
            Self::Update(command) => command.run(host).await,
            Self::Unlock(command) => command.run(host).await,
            Self::UnlockKey(command) => command.run(host).await,
        }
    }
}

/// Node availability, as a flag value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum AvailabilityFlag {
    Active,
    Pause,
    Drain,
}

impl From<AvailabilityFlag> for Availability {
    fn from(flag: AvailabilityFlag) -> Self {
        match flag {
            AvailabilityFlag::Active => Self::Active,
            AvailabilityFlag::Pause => Self::Pause,
            AvailabilityFlag::Drain => Self::Drain,
        }
    }
}

impl AvailabilityFlag {
    pub(crate) fn to_wire(self) -> i32 {
        proto::objects::Availability::from(Availability::from(self)).into()
    }
}

/// Node role, as a flag or argument value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum RoleFlag {
    Worker,
    Manager,
}

impl From<RoleFlag> for types::NodeRole {
    fn from(flag: RoleFlag) -> Self {
        match flag {
            RoleFlag::Worker => Self::Worker,
            RoleFlag::Manager => Self::Manager,
        }
    }
}

pub(crate) fn unlock_instructions(key: &str) -> String {
    format!(
        "To unlock a swarm manager after it restarts, run the `swarmctl swarm unlock`\n\
         command and provide the following key:\n\n    {key}\n\n\
         Remember to store this key in a password manager, since without it you\n\
         will not be able to restart the manager.\n"
    )
}

pub(crate) fn join_instructions(role: &str, token: &str, addr: &str) -> String {
    format!(
        "To add a {role} to this swarm, run the following command:\n\n    swarmctl join --token \
         {token} {addr}\n"
    )
}

/// Prints the problems that the daemon has found while it initialized or joined a swarm.
fn print_warnings(warnings: &[proto::objects::Finding]) {
    for warning in warnings {
        crate::output::note(format!("warning: {}: {}", warning.problem, warning.remedy));
    }
}
