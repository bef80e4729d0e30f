//! The gRPC server on the local socket, and the daemon's own RPCs, such as init, join and backup.

pub(crate) mod control_proxy;
pub(crate) mod debug_info;

use std::fs::Permissions;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use failure::chain;
use futures::stream::{self, BoxStream};
use futures::{StreamExt as _, TryStreamExt as _};
use manager::control_api::Stopping;
use manager::store::backups::Continuation;
use proto::daemon::daemon_server::{Daemon as DaemonRpcs, DaemonServer};
use proto::daemon::{
    AdvertiseRequest, AdvertiseResponse, BackupRequest, BackupResponse, ForceNewClusterRequest,
    ForceNewClusterResponse, GetDebugInfoRequest, GetDebugInfoResponse, GetStatusRequest,
    GetStatusResponse, InitRequest, InitResponse, JoinRequest, JoinResponse, LeaveRequest,
    LeaveResponse, PlanLeaveRequest, PlanLeaveResponse, ReconnectRequest, ReconnectResponse,
    RestoreRequest, RestoreResponse, SetLogFilterRequest, SetLogFilterResponse, UnlockRequest,
    UnlockResponse, backup_response, get_status_response, restore_request,
};
use proto::objects;
use proto::rpc::{Responses, Streaming, streamed};
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;
use tonic::transport::Server;
use tonic::{Request, Response, Status};
use transport::Tls;
use transport::authorize::Policy;
use transport::tls::CertificateStatus;
use transport::unix::Access;
use types::node::Availability;
use types::{ClusterSpec, NodeRole};

use crate::access::audit::AuthorizeAndAudit;
use crate::access::authorize;
use crate::address::advertise::Addresses;
use crate::address::closed_ports;
use crate::address::list::OwnAddresses;
use crate::backups::images;
use crate::local_status::LocalNodeState;
use crate::membership::Membership;
use crate::membership::recovery::ForceNewCluster;
use crate::router::add_services;
use crate::{Error, Init, Join};

/// Time limit for running requests when the daemon stops.
const STOP_TIMEOUT: Duration = Duration::from_millis(300);

/// How long a request for the status waits for the start of the node, which usually takes less.
const START_WAIT_MAX: Duration = Duration::from_secs(1);

/// The HTTP/2 flow control window of a connection. It is far larger than the 1 MiB of each stream,
/// so that a program that does not read its input does not delay the other streams.
const UNREAD_BYTES_MAX: u32 = 64 << 20;

/// Size of the chunks of a backup.
const CHUNK_BYTES: usize = 1 << 20;
/// Largest accepted backup, which must fit into memory several times.
const BACKUP_BYTES_MAX: usize = 8 << 30;

/// Creates the directory of a socket if it is missing, accessible for all users.
pub(crate) fn create_parent(socket: &Path) -> std::io::Result<()> {
    let is_missing = |parent: &&Path| !parent.as_os_str().is_empty() && !parent.exists();
    let Some(parent) = socket.parent().filter(is_missing) else { return Ok(()) };
    let mut builder = std::fs::DirBuilder::new();
    builder.recursive(true).mode(0o755).create(parent)?;
    // The umask has narrowed the mode.
    std::fs::set_permissions(parent, Permissions::from_mode(0o755))
}

/// Creates the socket and serves it until `stop`.
pub(crate) fn serve(
    membership: &Arc<Membership>,
    socket: &Path,
    gid: Option<u32>,
    stop: &CancellationToken,
) -> Result<(), Error> {
    let socket_error = |source| Error::Socket { path: socket.to_owned(), source };
    create_parent(socket).map_err(socket_error)?;
    let listener = transport::unix::bind(socket, gid).map_err(socket_error)?;
    // Callers on the socket are local users without certificates.
    let environment = &membership.environment;
    let rejects_all_certificates = Arc::new(|_: &_| CertificateStatus::Removed);
    let policy = Policy::new(authorize::rules(), Tls::new(None)?, rejects_all_certificates)
        .expect("a test checks that no RPC has two rules");
    let authorize_and_audit = AuthorizeAndAudit::new(policy, &environment.events.audit);
    let router = Server::builder()
        .initial_connection_window_size(UNREAD_BYTES_MAX)
        .max_frame_size(transport::tls::BULK_BYTES)
        .layer(authorize_and_audit)
        .add_routes(add_services(Routes::default(), &environment.containers))
        .add_service(DaemonServer::new(DaemonService { membership: membership.clone() }))
        .add_service(environment.events.clone().into_service())
        .add_service(crate::backups::service(environment))
        .add_service(environment.control.clone());
    let incoming = transport::unix::incoming(listener, Access::of_this_process(gid), stop.clone());
    let stop = stop.clone();
    let socket = socket.to_owned();
    environment.tasks.spawn("local socket", async move {
        let serving = router.serve_with_incoming_shutdown(incoming, stop.clone().cancelled_owned());
        let stop_deadline = async {
            stop.cancelled().await;
            tokio::time::sleep(STOP_TIMEOUT).await;
        };
        let served = tokio::select! {
            served = serving => served.map_err(|error| chain(&error)),
            () = stop_deadline => Ok(()),
        };
        // A socket without a listener would confuse users. If it stays, the next start replaces it.
        drop(std::fs::remove_file(socket));
        served
    });
    Ok(())
}

/// The RPCs of the daemon itself. Changes of the membership finish even if the client disconnects,
/// except for a join that no manager has accepted yet.
struct DaemonService {
    membership: Arc<Membership>,
}

#[boxed::future]
impl DaemonRpcs for DaemonService {
    async fn get_status(
        &self,
        _: Request<GetStatusRequest>,
    ) -> Result<Response<GetStatusResponse>, Status> {
        // After this time, the status says that the node is still starting.
        let _ = tokio::time::timeout(START_WAIT_MAX, self.membership.wait_until_resumed()).await;
        let status = self.membership.status().borrow().clone();
        let state = match status.state {
            LocalNodeState::Inactive => get_status_response::State::Inactive,
            LocalNodeState::Pending => get_status_response::State::Pending,
            LocalNodeState::Active => get_status_response::State::Active,
            LocalNodeState::Error => get_status_response::State::Error,
            LocalNodeState::Locked => get_status_response::State::Locked,
        };
        let environment = &self.membership.environment;
        let problems = environment.problems();
        let mut response = GetStatusResponse {
            state: state.into(),
            error: status.error,
            is_copy: status.is_copy,
            version: this_process::version().to_owned(),
            managers: status.managers,
            listed_addrs: status.listed_addrs.iter().map(ToString::to_string).collect(),
            pid: std::process::id(),
            platform: types::Platform::current().to_string(),
            feature_level: types::feature_level::FEATURE_LEVEL,
            state_dir: environment.state_dir.path().display().to_string(),
            wireguard: environment
                .wireguard
                .map_or_else(String::new, |wireguard| wireguard.to_string()),
            problems: problems.iter().map(Into::into).collect(),
            ignored_settings: environment.config_warnings.iter().map(Into::into).collect(),
            ..GetStatusResponse::default()
        };
        if let Some(member) = status.member {
            response.node_id = member.node_id.to_string();
            response.cluster_id = member.cluster_id.to_string();
            response.role = objects::NodeRole::from(member.role).into();
            response.advertise_addr = member.advertise_addr;
            response.certificate_expiry = member.certificate_expiry.0;
            response.certificate_renewal = member.certificate_renewal.0;
        }
        Ok(Response::new(response))
    }

    async fn init(&self, request: Request<InitRequest>) -> Result<Response<InitResponse>, Status> {
        let request = request.into_inner();
        let spec = request.spec.map(ClusterSpec::try_from).transpose();
        let init = Init {
            listen_addr: request.listen_addr,
            advertise_addr: request.advertise_addr,
            data_path_addr: request.data_path_addr,
            own_addresses: OwnAddresses::from_wire(request.list_own_addresses),
            availability: availability(request.availability)?,
            spec: spec
                .map_err(|error| Status::invalid_argument(error.to_string()))?
                .unwrap_or_else(ClusterSpec::of_new_swarm),
        };
        let is_mesh = init.spec.network.mesh;
        let data_path_port = init.spec.network.data_path_port;
        let membership = self.membership.clone();
        let initialized =
            self.membership.run_to_end(async move { membership.init(init).await }).await?;
        let wireguard_port = initialized.wireguard_port;
        let traffic = closed_ports::NodeTraffic { is_mesh, data_path_port, wireguard_port };
        let mut warnings = closed_ports::warnings(Some(&initialized.advertise_addr), traffic).await;
        warnings.extend(initialized.warning.as_ref().map(Into::into));
        Ok(Response::new(InitResponse {
            warnings,
            node_id: initialized.node_id.to_string(),
            advertise_addr: initialized.advertise_addr,
            worker_token: initialized.worker_token,
            unlock_key: initialized.unlock_key,
        }))
    }

    async fn join(&self, request: Request<JoinRequest>) -> Result<Response<JoinResponse>, Status> {
        let request = request.into_inner();
        let join = Join {
            remote_addr: request.remote_addr,
            other_remote_addrs: request.other_remote_addrs,
            other_addrs: request.other_addrs,
            own_addresses: OwnAddresses::from_wire(request.list_own_addresses),
            token: request.token,
            listen_addr: request.listen_addr,
            advertise_addr: request.advertise_addr,
            data_path_addr: request.data_path_addr,
            availability: availability(request.availability)?,
        };
        let membership = self.membership.clone();
        let canceled = CancellationToken::new();
        let _cancel_on_disconnect = canceled.clone().drop_guard();
        let joined = self
            .membership
            .run_to_end(async move { membership.join(join, &canceled).await })
            .await?;
        // It is absent if the node has already left again.
        let member = self.membership.status().borrow().member.clone();
        let role = member.as_ref().map(|member| member.role).unwrap_or_default();
        let manager_addr =
            member.filter(|_| role == NodeRole::Manager).map(|member| member.advertise_addr);
        let mut warnings = closed_ports::warnings(manager_addr.as_deref(), joined.traffic).await;
        warnings.extend(joined.warning.as_ref().map(Into::into));
        Ok(Response::new(JoinResponse {
            node_id: joined.node_id.to_string(),
            role: objects::NodeRole::from(role).into(),
            warnings,
        }))
    }

    async fn advertise(
        &self,
        request: Request<AdvertiseRequest>,
    ) -> Result<Response<AdvertiseResponse>, Status> {
        let AdvertiseRequest { addrs, list_own_addresses } = request.into_inner();
        let own = OwnAddresses::from_wire(list_own_addresses);
        let membership = self.membership.clone();
        let changing = async move { membership.advertise(addrs, own).await };
        Ok(Response::new(self.membership.run_to_end(changing).await?))
    }

    async fn reconnect(
        &self,
        request: Request<ReconnectRequest>,
    ) -> Result<Response<ReconnectResponse>, Status> {
        let addrs = request.into_inner().remote_addrs;
        let membership = self.membership.clone();
        self.membership.run_to_end(async move { membership.reconnect(addrs).await }).await?;
        Ok(Response::new(ReconnectResponse {}))
    }

    async fn leave(
        &self,
        request: Request<LeaveRequest>,
    ) -> Result<Response<LeaveResponse>, Status> {
        let membership = self.membership.clone();
        let LeaveRequest { force, stop_anyway } = request.into_inner();
        let stopping = if stop_anyway { Stopping::Anyway } else { Stopping::IfSafe };
        let disconnected_containers = membership.environment.machine.networks.containers_on_swarm();
        self.membership.run_to_end(async move { membership.leave(force, stopping).await }).await?;
        Ok(Response::new(LeaveResponse { disconnected_containers }))
    }

    async fn plan_leave(
        &self,
        _: Request<PlanLeaveRequest>,
    ) -> Result<Response<PlanLeaveResponse>, Status> {
        Ok(Response::new(PlanLeaveResponse { plan: self.membership.plan_leave().await?.plan }))
    }

    async fn unlock(
        &self,
        request: Request<UnlockRequest>,
    ) -> Result<Response<UnlockResponse>, Status> {
        let key = zeroize::Zeroizing::new(request.into_inner().key);
        self.membership.unlock(&key).await?;
        Ok(Response::new(UnlockResponse {}))
    }

    async fn force_new_cluster(
        &self,
        request: Request<ForceNewClusterRequest>,
    ) -> Result<Response<ForceNewClusterResponse>, Status> {
        let message = request.into_inner();
        let recovery = ForceNewCluster {
            is_dry_run: message.dry_run,
            force: message.force,
            addresses: Addresses {
                listen: message.listen_addr,
                advertise: message.advertise_addr,
                data_path: message.data_path_addr,
                ..Addresses::default()
            },
        };
        let membership = self.membership.clone();
        let recovering = async move { membership.force_new_cluster(recovery).await };
        Ok(Response::new(self.membership.run_to_end(recovering).await?))
    }

    async fn backup(
        &self,
        request: Request<BackupRequest>,
    ) -> Result<Response<Responses<BackupResponse>>, Status> {
        use backup_response::Part;
        let with_images = request.into_inner().with_images;
        let backup = self.membership.backup().await?;
        let mut header = backup.header;
        let encoded = backup.encoded;
        let mut image_parts: BoxStream<'static, Result<Part, Status>> = Box::pin(stream::empty());
        if with_images {
            let images = &self.membership.environment.machine.images;
            let (summary, archive) = images::export(images, &backup.state, backup.node_id).await?;
            header.images = Some(summary);
            image_parts = archive;
        }
        // The stream must own `encoded`, from which `chunks()` could only borrow.
        let chunks = (0..encoded.len()).step_by(CHUNK_BYTES).map(move |start| {
            Part::Data(encoded[start..encoded.len().min(start + CHUNK_BYTES)].to_vec())
        });
        let state_parts = std::iter::once(Part::Header(header)).chain(chunks);
        let all_parts = stream::iter(state_parts.map(Ok::<Part, Status>)).chain(image_parts);
        Ok(streamed(all_parts.map_ok(|part| BackupResponse { part: Some(part) })))
    }

    async fn restore(
        &self,
        request: Request<Streaming<RestoreRequest>>,
    ) -> Result<Response<RestoreResponse>, Status> {
        use restore_request::Part;
        let mut parts = request.into_inner();
        let first = parts.message().await?.and_then(|message| message.part);
        let Some(Part::Options(options)) = first else {
            return Err(Status::invalid_argument("the first message must contain the options"));
        };
        let size = usize::try_from(options.size_bytes).unwrap_or(usize::MAX);
        if size > BACKUP_BYTES_MAX {
            return Err(Status::invalid_argument("the backup is too large"));
        }
        let mut encoded = Vec::with_capacity(size);
        while let Some(Part::Data(data)) = parts.message().await?.and_then(|message| message.part) {
            if encoded.len() + data.len() > size {
                return Err(Status::invalid_argument("more data than announced"));
            }
            encoded.extend_from_slice(&data);
        }
        if encoded.len() != size {
            return Err(Status::invalid_argument("less data than announced"));
        }
        let source = options.source.map(crate::backups::checked).transpose()?;
        let continuation = Continuation { source, is_drill: options.is_drill };
        let addresses = Addresses {
            listen: options.listen_addr,
            advertise: options.advertise_addr,
            data_path: options.data_path_addr,
            ..Addresses::default()
        };
        let membership = self.membership.clone();
        let restoring = async move { membership.restore(addresses, encoded, continuation).await };
        Ok(Response::new(self.membership.run_to_end(restoring).await?))
    }

    async fn get_debug_info(
        &self,
        _: Request<GetDebugInfoRequest>,
    ) -> Result<Response<GetDebugInfoResponse>, Status> {
        let environment = &self.membership.environment;
        let networks = environment.engine.networks.statistics();
        let manager = environment.monitor.load_full().map(|monitor| monitor.status());
        Ok(Response::new(GetDebugInfoResponse {
            json: debug_info::collect(&networks, manager.as_ref()).to_string(),
            log: environment.recent_log.lines(),
            log_filter: environment.log_levels.get(),
        }))
    }

    async fn set_log_filter(
        &self,
        request: Request<SetLogFilterRequest>,
    ) -> Result<Response<SetLogFilterResponse>, Status> {
        let filter = request.into_inner().filter;
        let levels = &self.membership.environment.log_levels;
        levels.set(&filter).map_err(Status::invalid_argument)?;
        tracing::info!(filter, "log filter changed");
        Ok(Response::new(SetLogFilterResponse {}))
    }
}

fn availability(number: i32) -> Result<Availability, Status> {
    objects::Availability::try_from(number)
        .map(Availability::from)
        .map_err(|_| Status::invalid_argument("invalid availability"))
}
