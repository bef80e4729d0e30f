//! `swarmctl system`: disk space, events and status of a node, and the far end of SSH hosts.

mod df;
mod prune;

use std::io::ErrorKind;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::path::Path;

use clap::{Args, Subcommand};
use ctl_client::connection::connect::Host;
use ctl_client::connection::daemon_address::DaemonAddress;
use ctl_client::connection::{connect, ssh};
use ctl_client::error::Error;

use crate::commands::events::Events;
use crate::commands::info::Info;

/// The subcommands of `swarmctl system`.
#[boxed::subcommands]
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    Df(df::Df),
    Events(Events),
    Info(Info),
    Prune(prune::Prune),
    #[command(hide = true)]
    DialStdio(DialStdio),
}

/// Connect standard input and output to the daemon, for `swarmctl -H ssh://HOST`
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl system dial-stdio")]
pub(crate) struct DialStdio {}

impl DialStdio {
    async fn run(self, host: &Host) -> Result<(), Error> {
        match host.daemon()? {
            Some(DaemonAddress::Socket(path)) => {
                let opened = connect::open_socket(&path).await;
                ssh::serve_stdio(opened.inspect_err(|_| continue_with_sudo(&path))?).await
            }
            // `None` means that the context connects to remote managers.
            Some(DaemonAddress::Ssh(_)) | None => Err(Error::Usage(
                "the current context is not the daemon on this machine: run `swarmctl context use \
                 default`"
                    .to_owned(),
            )),
        }
    }
}

/// Replaces this process with one of root if the user may not use the socket, as on a promoted
/// worker. sudo decides whether the user may, and asks for no password. Returns if there is no sudo.
fn continue_with_sudo(socket: &Path) {
    let is_denied =
        UnixStream::connect(socket).is_err_and(|error| error.kind() == ErrorKind::PermissionDenied);
    // If root is refused too, sudo must not be started again and again.
    if is_denied
        && !rustix::process::geteuid().is_root()
        && let Ok(program) = std::env::current_exe()
    {
        let mut sudo = std::process::Command::new("sudo");
        drop(
            sudo.arg("-n").arg(program).arg("-H").arg(socket).args(["system", "dial-stdio"]).exec(),
        );
    }
}
