//! Selects the daemon or cluster that receives the requests of a command.

use ctl_client::connection::connect::Host;
use ctl_client::connection::context::{ContextStore, DEFAULT as DEFAULT_CONTEXT};
use ctl_client::connection::daemon_address::HOST_DEFAULT;
use ctl_client::error::Error;

/// The flags that select a daemon or cluster.
#[derive(Debug, Default)]
pub(crate) struct Selection {
    pub(super) host: Option<String>,
    pub(super) context: Option<String>,
}

impl Selection {
    /// The target of the command. Flags take precedence over environment variables, which take
    /// precedence over the current context.
    pub(super) fn target(&self) -> Result<Target, Error> {
        let variable = |name| std::env::var(name).ok().filter(|value: &String| !value.is_empty());
        if let Some(host) = &self.host {
            return Ok(Target::Host(host.clone()));
        }
        if let Some(context) = &self.context {
            return Ok(Target::Context(context.clone()));
        }
        if let Some(host) = variable("SWARM_HOST") {
            return Ok(Target::Host(host));
        }
        if let Some(context) = variable("SWARM_CONTEXT") {
            return Ok(Target::Context(context));
        }
        // System services without a home directory can still reach the local daemon.
        let current = match ContextStore::of_user() {
            Ok(store) => store.current()?,
            Err(_) => None,
        };
        Ok(Target::Context(current.unwrap_or_else(|| DEFAULT_CONTEXT.to_owned())))
    }
}

/// The start of a command line that reaches `host`: without a flag, if it is the user's default.
pub(crate) fn program_for(host: &Host) -> String {
    let default = Selection::default().target().and_then(|target| target.host());
    if default.is_ok_and(|default| default.flag() == host.flag()) {
        return "swarmctl".to_owned();
    }
    let (flag, value) = host.flag();
    format!("swarmctl {flag} {}", report::quote(value))
}

/// The daemon or cluster that receives the requests.
#[derive(Debug)]
pub(super) enum Target {
    /// Address of a daemon: `unix:///PATH` or `ssh://[USER@]HOST`.
    Host(String),
    /// Name of a context.
    Context(String),
}

impl Target {
    pub(super) fn host(&self) -> Result<Host, Error> {
        Ok(match self {
            Self::Host(address) => Host::at_address(address.clone()),
            Self::Context(name) if name == DEFAULT_CONTEXT => {
                Host::at_address(HOST_DEFAULT.to_owned())
            }
            Self::Context(name) => Host::context(ContextStore::of_user()?.read(name)?),
        })
    }
}
