//! `swarmctl swarm`: membership, settings, CA, join tokens and unlocking, with the instructions that
//! these commands share.

mod advertise;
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

use clap::Subcommand;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;

/// The subcommands of `swarmctl swarm`.
#[boxed::subcommands]
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    Advertise(advertise::Advertise),
    Ca(ca::Ca),
    Init(Box<init::Init>),
    Join(join::Join),
    Leave(leave::Leave),
    JoinToken(join_token::JoinToken),
    Update(Box<update::Update>),
    Unlock(unlock::Unlock),
    UnlockKey(unlock_key::UnlockKey),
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
        ctl_client::output::note(format!("warning: {}: {}", warning.problem, warning.remedy));
    }
}
