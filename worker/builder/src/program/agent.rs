//! Sockets for `RUN --mount=type=ssh` to the user's SSH agents, whose keys never reach the node.

use std::convert::Infallible;
use std::fs::{File, Permissions};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use futures::StreamExt as _;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use runtime::user_namespace::{IdRange, host_id};
use tokio::net::UnixListener;

use crate::client::Client;
use crate::error::Error;
use crate::step::StepMount;

/// Mode of a socket whose mount specifies none.
const SOCKET_MODE: u32 = 0o600;
/// Maximum number of connections to a socket. Further ones wait.
const CONNECTIONS_MAX: usize = 32;

pub(super) struct AgentSocket {
    /// The name of the SSH agent in `--ssh`.
    id: String,
    listener: UnixListener,
    /// Path on the node.
    pub(super) path: PathBuf,
    /// Path in the container.
    pub(super) target: String,
}

impl AgentSocket {
    /// Creates a socket in `directory`. `number` makes its name unique among those of the step.
    pub(super) fn open(
        directory: &Path,
        number: usize,
        mount: &StepMount,
        id_range: Option<IdRange>,
    ) -> Result<Self, Error> {
        let name = format!("ssh_agent.{number}");
        let path = directory.join(&name);
        let failed = |error| Error::file("create the socket", &path, error);
        // The full path can exceed the 108 bytes of a socket address, so it uses a descriptor.
        let parent = File::open(directory).map_err(failed)?;
        let address = format!("/proc/self/fd/{}/{name}", parent.as_raw_fd());
        let listener = UnixListener::bind(address).map_err(failed)?;
        let uid = host_id(id_range, mount.uid)?;
        let gid = host_id(id_range, mount.gid)?;
        std::os::unix::fs::chown(&path, Some(uid), Some(gid)).map_err(failed)?;
        let mode = Permissions::from_mode(mount.mode.unwrap_or(SOCKET_MODE));
        std::fs::set_permissions(&path, mode).map_err(failed)?;
        Ok(Self {
            id: mount.id.clone(),
            target: match mount.target.as_str() {
                // This default is that of BuildKit.
                "" => format!("/run/buildkit/{name}"),
                target => target.to_owned(),
            },
            listener,
            path,
        })
    }

    /// Forwards connections until accepting one fails.
    async fn serve(&self, client: &dyn Client) {
        let mut connections = FuturesUnordered::new();
        loop {
            tokio::select! {
                accepted = self.listener.accept(), if connections.len() < CONNECTIONS_MAX => {
                    let Ok((connection, _)) = accepted else { return };
                    connections.push(client.forward_agent(&self.id, connection));
                }
                Some(()) = connections.next() => {}
            }
        }
    }
}

/// Serves all sockets. It never returns, even if they fail, because only the program ends its step.
pub(super) async fn serve_all(sockets: &[AgentSocket], client: &dyn Client) -> Infallible {
    join_all(sockets.iter().map(|socket| socket.serve(client))).await;
    std::future::pending().await
}
