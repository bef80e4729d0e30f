//! Serves Docker's API on sockets and TCP, and implements its calls that change the membership.

use std::path::PathBuf;
use std::sync::Arc;

use api_docker::{
    AuditObject, AuditResult, Daemon, Error as ApiError, LocalNode, LocalState, NewSwarm, Parts,
};
use futures::stream::SelectAll;
use http::StatusCode;
use manager::control_api::ControlApi;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use transport::Tls;
use transport::authorize::Origin;
use transport::tls::CertificateStatus;
use transport::unix::Access;
use types::{NodeId, NodeRole};

use crate::membership::Membership;
use crate::{Error, Init, Join, LocalNodeState};

mod remote;
mod socket;

pub(crate) use remote::Listener;
use socket::Socket;

/// Name of the socket in the directory for runtime state.
const SOCKET: &str = "docker.sock";
/// Clients keep idle connections for minutes, and reuse them without testing that they are open.
/// The limit is therefore long, and only keeps forgotten connections from filling the server.
const IDLE_MAX: std::time::Duration = std::time::Duration::from_hours(1);

/// Creates the sockets, and serves them and `tcp_listener` until `stop`. `extra_socket`, such as
/// `/var/run/docker.sock`, is served besides the one in the run directory.
pub(crate) fn serve(
    membership: &Arc<Membership>,
    extra_socket: Option<PathBuf>,
    tcp_listener: Option<Listener>,
    socket_gid: Option<u32>,
    stop: &CancellationToken,
) -> Result<(), Error> {
    let environment = &membership.environment;
    let default_socket = environment.state_dir.run_dir().join(SOCKET);
    let mut connections = SelectAll::new();
    let mut socket_files: Vec<Socket> = vec![];
    for path in std::iter::once(default_socket).chain(extra_socket) {
        // The extra socket can be the default one. `claim` skips a path that another daemon uses.
        if socket_files.iter().any(|socket| socket.is_at(&path)) {
            continue;
        }
        if let Some((socket, listener)) = Socket::claim(path, socket_gid)? {
            let access = Access::of_this_process(socket_gid);
            let incoming = transport::unix::incoming(listener, access, stop.clone());
            connections.push(Box::pin(incoming));
            socket_files.push(socket);
        }
    }
    let parts = Arc::new(Parts {
        daemon: Arc::new(DockerDaemon { membership: membership.clone() }),
        builds: api_docker::Builds::default(),
        machine: environment.machine.clone(),
        containers: environment.containers.for_docker(),
        events: environment.events.journal.clone(),
        state_dir: environment.state_dir.path().to_owned(),
    });
    if let Some(listener) = tcp_listener {
        listener.serve(environment, parts.clone(), stop.clone());
    }
    // The policy is the same as on TCP, but local users have no certificates, so none is accepted.
    let reject_certificates = Arc::new(|_: &_| CertificateStatus::Removed);
    let policy = remote::policy(environment, Tls::new(None)?, reject_certificates);
    let stop = stop.clone();
    environment.tasks.spawn("Docker's API", async move {
        api_docker::serve(parts, policy, connections, Some(IDLE_MAX), stop.clone()).await;
        // Without any socket the server returns at once, but this task must last until `stop`.
        stop.cancelled().await;
        drop(socket_files);
        Ok(())
    });
    Ok(())
}

/// The daemon as Docker's API sees it. Changes of the membership finish even if the client
/// disconnects, except for a join that no manager has accepted yet.
struct DockerDaemon {
    membership: Arc<Membership>,
}

#[boxed::future]
impl Daemon for DockerDaemon {
    fn node(&self) -> LocalNode {
        let status = self.membership.status().borrow().clone();
        let member = status.member.as_ref();
        LocalNode {
            state: match status.state {
                LocalNodeState::Inactive => LocalState::Inactive,
                // A node that is being promoted or demoted keeps running its tasks.
                LocalNodeState::Pending if status.is_changing_role => LocalState::Active,
                LocalNodeState::Pending => LocalState::Pending,
                LocalNodeState::Active => LocalState::Active,
                LocalNodeState::Error => LocalState::Error,
                LocalNodeState::Locked => LocalState::Locked,
            },
            id: member.map(|member| member.node_id),
            addr: member.map_or_else(String::new, |member| member.advertise_addr.clone()),
            is_manager: member.is_some_and(|member| member.role == NodeRole::Manager),
            is_changing_role: status.is_changing_role,
            error: status.error,
            managers: status.managers,
        }
    }

    fn audit(&self, origin: &Origin, operation: &str, object: AuditObject) -> AuditResult {
        let record = self.membership.environment.events.audit.record(origin, operation, object);
        Box::new(|error| record.finish(error))
    }

    fn cluster(&self) -> Option<ControlApi> {
        self.membership.environment.control.current_api()
    }

    async fn started_cluster(&self) -> Option<ControlApi> {
        self.membership.environment.control.started_api().await.ok()
    }

    async fn init(&self, request: NewSwarm) -> Result<NodeId, ApiError> {
        let membership = self.membership.clone();
        let init = Init {
            listen_addr: request.listen_addr,
            advertise_addr: request.advertise_addr,
            data_path_addr: request.data_path_addr,
            availability: request.availability,
            spec: request.spec,
            ..Init::default()
        };
        let initializing = self.membership.run_to_end(async move { membership.init(init).await });
        initializing.await.map(|initialized| initialized.node_id).map_err(docker_error)
    }

    async fn join(&self, request: api_docker::Join) -> Result<(), ApiError> {
        let membership = self.membership.clone();
        let canceled = CancellationToken::new();
        let _cancel_on_disconnect = canceled.clone().drop_guard();
        let join = Join {
            remote_addr: request.remote_addr,
            token: request.token,
            listen_addr: request.listen_addr,
            advertise_addr: request.advertise_addr,
            data_path_addr: request.data_path_addr,
            availability: request.availability,
            ..Join::default()
        };
        let joining =
            self.membership.run_to_end(async move { membership.join(join, &canceled).await });
        joining.await.map(drop).map_err(docker_error)
    }

    async fn leave(&self, force: bool) -> Result<(), ApiError> {
        let membership = self.membership.clone();
        let leaving = self.membership.run_to_end(async move {
            membership.leave(force, manager::control_api::Stopping::IfSafe).await
        });
        leaving.await.map_err(docker_error)
    }

    async fn unlock(&self, key: &str) -> Result<(), ApiError> {
        self.membership.unlock(key).await.map_err(docker_error)
    }
}

/// Converts an error to Docker's status code, and to Docker's text where clients depend on it.
fn docker_error(error: Error) -> ApiError {
    let unavailable = |text: &str| ApiError::new(StatusCode::SERVICE_UNAVAILABLE, text);
    match &error {
        Error::AlreadyMember => unavailable(
            "This node is already part of a swarm. Use \"docker swarm leave\" to leave this swarm \
             and join another one.",
        ),
        Error::NotMember => unavailable("This node is not part of a swarm"),
        Error::LeaveNeedsForce(reason) => unavailable(&format!(
            "You are attempting to leave the swarm on a node that is participating as a manager: \
             {reason}"
        )),
        Error::LeaveLocked => unavailable(
            "Swarm is encrypted and locked. Please unlock it first or use `--force` to ignore this \
             message.",
        ),
        Error::StillJoining { .. } => unavailable(
            "Timeout was reached before node joined. The attempt to join the swarm will continue \
             in the background. Use the \"docker info\" command to see the current swarm status of \
             your node.",
        ),
        Error::InvalidKey(reason) => {
            let text = format!("swarm could not be unlocked: invalid key provided: {reason}");
            ApiError::new(StatusCode::UNAUTHORIZED, text)
        }
        Error::Token(_) => ApiError::invalid(format!("invalid join token: {error}")),
        _ => Status::from(error).into(),
    }
}
