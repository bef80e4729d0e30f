//! gRPC front end of the control API: converts messages to calls of [`ControlApi`], and results to
//! messages.
//!
//! Each RPC is one line in the table below and one function in the module of its object. Everything
//! that all front ends need is in [`ControlApi`]: validation, lookups by name, redaction and
//! requests to the leader.
//!
//! Without a quorum, only reads are answered. An RPC counts as a write unless its name says that it
//! reads, or its line names a field that makes the request a dry run.

mod access;
mod backup;
mod cluster;
mod content;
mod convert;
mod network;
mod node;
mod service;
mod stack;
pub mod status;
mod volume_move;

use control_api::{ControlApi, Unconfirmed};
use futures::{StreamExt as _, TryStreamExt as _};
use proto::control as wire;
use proto::control::control_server::{Control, ControlServer, SERVICE_NAME};
use proto::rpc::Responses;
use tonic::metadata::MetadataMap;
use tonic::service::Routes;
use tonic::{Code, Request, Response, Status};
use trace::Span;
use transport::authorize::{self, Caller};

/// Maximum size of a request in bytes. Exceeds the limit for transactions, so that users receive
/// the error of the store.
const REQUEST_BYTES_MAX: usize = 2 * store::TRANSACTION_BYTES_MAX;

/// The verbs of the RPCs that store nothing.
const READ_VERBS: [&str; 4] = ["get", "list", "plan", "verify"];

/// Implements the gRPC service `swarm.control.v1.Control`.
#[derive(Clone, Debug)]
pub struct ControlService {
    api: ControlApi,
}

impl ControlService {
    /// Routes with only this service. The server must authorize the callers.
    #[must_use]
    pub fn routes(api: ControlApi) -> Routes {
        Self::add_to(Routes::default(), api)
    }

    /// Adds the service to those of a server, which must authorize the callers.
    #[must_use]
    pub fn add_to(routes: Routes, api: ControlApi) -> Routes {
        let server = ControlServer::new(Self { api });
        routes.add_service(server.max_decoding_message_size(REQUEST_BYTES_MAX))
    }

    /// The API on behalf of the caller of this request.
    fn api<T>(&self, request: &Request<T>, request_type: &'static str) -> ControlApi {
        let api = match authorize::origin(request) {
            Ok(origin) => self.api.on_behalf_of(origin, rpc_name(request_type)),
            // The request has not passed the authorization layer, so it gets the fewest rights.
            Err(_) => self.api.as_caller(Caller::Anyone),
        };
        // A later client can name a kind that no risk of this manager has.
        let names = request.metadata().get(proto::ACCEPT_KEY).and_then(|value| value.to_str().ok());
        let kinds = names.into_iter().flat_map(|names| names.split(',')).flat_map(str::parse);
        api.accepting(types::risk::RiskKinds(kinds.collect()))
    }
}

/// Brings the state up to date, unless the metadata has `STALE_KEY`. `Some` means no quorum.
async fn catch_up_unless_stale_ok(api: &ControlApi, metadata: &MetadataMap) -> Option<Unconfirmed> {
    if metadata.contains_key(proto::STALE_KEY) { None } else { api.catch_up().await.err() }
}

/// Whether the RPC with this method, such as `get_node`, stores nothing.
fn is_read(method: &str) -> bool {
    method.split_once('_').is_some_and(|(verb, _)| READ_VERBS.contains(&verb))
}

/// Builds the response. If no quorum has confirmed the state, the metadata `AGE_KEY` has its age.
fn respond<T>(
    result: Result<T, Status>,
    unconfirmed: Option<Unconfirmed>,
) -> Result<Response<T>, Status> {
    let mut response = result.map(Response::new);
    let metadata = match &mut response {
        Ok(response) => Some(response.metadata_mut()),
        // A missing object may be newer than the stale state, so the caller also needs the age.
        Err(status) if status.code() == Code::NotFound => Some(status.metadata_mut()),
        Err(_) => None,
    };
    if let Some((metadata, Unconfirmed { age })) = metadata.zip(unconfirmed) {
        let age_ms = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
        metadata.insert(proto::AGE_KEY, age_ms.into());
    }
    response
}

/// The name of an RPC, from the name of its request type.
fn rpc_name(request_type: &'static str) -> &'static str {
    request_type.strip_suffix("Request").unwrap_or(request_type)
}

/// The serving side's tracing span of an RPC. It continues the trace that the request names.
fn span<T>(request: &Request<T>, request_type: &'static str) -> Span {
    let header = request.metadata().get(trace::HEADER);
    let name = || format!("{SERVICE_NAME}/{}", rpc_name(request_type));
    Span::response(name, header.and_then(|header| header.to_str().ok()))
}

/// Implements [`Control`] with one function for each RPC.
macro_rules! control_service {
    (
        single responses {
            $($rpc:ident($request:ident) -> $response:ident = $function:path $(, reads if $dry_run:ident)?;)*
        }
        streams that read {
            $($stream:ident($stream_request:ident) -> $item:ident = $stream_function:path;)*
        }
    ) => {
        #[boxed::future]
        impl Control for ControlService {
            $(
                async fn $rpc(
                    &self,
                    request: Request<wire::$request>,
                ) -> Result<Response<wire::$response>, Status> {
                    let api = self.api(&request, stringify!($request));
                    let span = span(&request, stringify!($request));
                    let only_reads = is_read(stringify!($rpc)) $(|| request.get_ref().$dry_run)?;
                    let unconfirmed = if only_reads {
                        catch_up_unless_stale_ok(&api, request.metadata()).await
                    } else {
                        api.catch_up_for_write().await.map_err(status::of)?;
                        None
                    };
                    let response = span.run($function(&api, request.into_inner())).await;
                    respond(response.map_err(|error| status::of(api.explain(error))), unconfirmed)
                }
            )*
            $(
                async fn $stream(
                    &self,
                    request: Request<wire::$stream_request>,
                ) -> Result<Response<Responses<wire::$item>>, Status> {
                    let api = self.api(&request, stringify!($stream_request));
                    let unconfirmed = catch_up_unless_stale_ok(&api, request.metadata()).await;
                    let opened = $stream_function(&api, request.into_inner()).await;
                    let messages = opened.map(|stream| stream.map_err(status::of).boxed());
                    respond(messages.map_err(status::of), unconfirmed)
                }
            )*
        }
    };
}

control_service! {
    single responses {
        get_cluster(GetClusterRequest) -> GetClusterResponse = cluster::get;
        update_cluster(UpdateClusterRequest) -> UpdateClusterResponse = cluster::update;
        get_unlock_key(GetUnlockKeyRequest) -> GetUnlockKeyResponse = cluster::get_unlock_key;
        rotate_root(RotateRootRequest) -> RotateRootResponse = cluster::rotate_root;

        rotate_join_token(RotateJoinTokenRequest) -> RotateJoinTokenResponse = access::rotate_join_token;
        create_join_token(CreateJoinTokenRequest) -> CreateJoinTokenResponse = access::create_join_token;
        list_join_tokens(ListJoinTokensRequest) -> ListJoinTokensResponse = access::list_join_tokens;
        remove_join_token(RemoveJoinTokenRequest) -> RemoveJoinTokenResponse = access::remove_join_token;
        create_client(CreateClientRequest) -> CreateClientResponse = access::create_client;
        renew_client(RenewClientRequest) -> CreateClientResponse = access::renew_client;
        list_clients(ListClientsRequest) -> ListClientsResponse = access::list_clients;
        update_client(UpdateClientRequest) -> UpdateClientResponse = access::update_client;
        remove_client(RemoveClientRequest) -> RemoveClientResponse = access::remove_client;
        login_registry(LoginRegistryRequest) -> LoginRegistryResponse = access::login_registry;
        logout_registry(LogoutRegistryRequest) -> LogoutRegistryResponse = access::logout_registry;
        list_registries(ListRegistriesRequest) -> ListRegistriesResponse = access::list_registries;

        list_nodes(ListNodesRequest) -> ListNodesResponse = node::list;
        get_node(GetNodeRequest) -> GetNodeResponse = node::get;
        update_node(UpdateNodeRequest) -> UpdateNodeResponse = node::update;
        plan_node(PlanNodeRequest) -> PlanNodeResponse = node::plan;
        drain_node(DrainNodeRequest) -> DrainNodeResponse = node::drain;
        remove_node(RemoveNodeRequest) -> RemoveNodeResponse = node::remove;
        abandon_volumes(AbandonVolumesRequest) -> AbandonVolumesResponse = node::abandon_volumes;
        move_stack(MoveStackRequest) -> MoveStackResponse = stack::move_to_node;
        move_volume(MoveVolumeRequest) -> MoveVolumeResponse = volume_move::start_or_cancel;
        get_volume_move(GetVolumeMoveRequest) -> GetVolumeMoveResponse = volume_move::get;
        finish_upgrade(FinishUpgradeRequest) -> FinishUpgradeResponse = backup::finish_upgrade;
        list_backups(ListBackupsRequest) -> ListBackupsResponse = backup::list;
        run_backup(RunBackupRequest) -> RunBackupResponse = backup::run;
        restore_service(RestoreServiceRequest) -> RestoreServiceResponse = backup::restore;
        list_needed_volumes(ListNeededVolumesRequest) -> ListNeededVolumesResponse = volume_move::list_needed;
        list_swarm_volumes(ListSwarmVolumesRequest) -> ListSwarmVolumesResponse = volume_move::list_all;

        create_service(CreateServiceRequest) -> CreateServiceResponse = service::create;
        list_services(ListServicesRequest) -> ListServicesResponse = service::list;
        get_service(GetServiceRequest) -> GetServiceResponse = service::get;
        update_service(UpdateServiceRequest) -> UpdateServiceResponse = service::update;
        run_job(RunJobRequest) -> RunJobResponse = service::run_job;
        run_command(RunCommandRequest) -> RunCommandResponse = service::run_command;
        promote(PromoteRequest) -> PromoteResponse = service::promote;
        stop_anyway(StopAnywayRequest) -> StopAnywayResponse = service::stop_anyway;
        rebalance(RebalanceRequest) -> RebalanceResponse = service::rebalance, reads if dry_run;
        list_routes(ListRoutesRequest) -> ListRoutesResponse = service::list_routes;
        list_failing_routes(ListFailingRoutesRequest) -> ListFailingRoutesResponse = service::list_failing_routes;
        retry_certificate(RetryCertificateRequest) -> RetryCertificateResponse = service::retry_certificate;
        plan_service(PlanServiceRequest) -> PlanServiceResponse = service::plan;
        remove_service(RemoveServiceRequest) -> RemoveServiceResponse = service::remove;
        deploy_stack(DeployStackRequest) -> DeployStackResponse = stack::deploy, reads if dry_run;
        list_outdated_images(ListOutdatedImagesRequest) -> ListOutdatedImagesResponse = stack::list_outdated;
        stop_stack(StopStackRequest) -> StopStackResponse = stack::stop;
        start_stack(StartStackRequest) -> StartStackResponse = stack::start;
        rollback_stack(RollbackStackRequest) -> RollbackStackResponse = stack::roll_back, reads if dry_run;
        rollback_stack_data(RollbackStackDataRequest) -> RollbackStackDataResponse = stack::roll_back_data, reads if dry_run;
        remove_stack(RemoveStackRequest) -> RemoveStackResponse = stack::remove;
        get_stack_rules(GetStackRulesRequest) -> GetStackRulesResponse = stack::rules;
        list_deployments(ListDeploymentsRequest) -> ListDeploymentsResponse = stack::list_deployments;
        list_tasks(ListTasksRequest) -> ListTasksResponse = service::list_tasks;
        get_task(GetTaskRequest) -> GetTaskResponse = service::get_task;

        get_seal_key(GetSealKeyRequest) -> GetSealKeyResponse = content::get_seal_key;
        create_secret(CreateSecretRequest) -> CreateSecretResponse = content::create_secret;
        list_secrets(ListSecretsRequest) -> ListSecretsResponse = content::list_secrets;
        get_secret(GetSecretRequest) -> GetSecretResponse = content::get_secret;
        update_secret(UpdateSecretRequest) -> UpdateSecretResponse = content::update_secret;
        remove_secret(RemoveSecretRequest) -> RemoveSecretResponse = content::remove_secret;
        create_config(CreateConfigRequest) -> CreateConfigResponse = content::create_config;
        list_configs(ListConfigsRequest) -> ListConfigsResponse = content::list_configs;
        get_config(GetConfigRequest) -> GetConfigResponse = content::get_config;
        update_config(UpdateConfigRequest) -> UpdateConfigResponse = content::update_config;
        remove_config(RemoveConfigRequest) -> RemoveConfigResponse = content::remove_config;

        create_network(CreateNetworkRequest) -> CreateNetworkResponse = network::create;
        list_networks(ListNetworksRequest) -> ListNetworksResponse = network::list;
        get_network(GetNetworkRequest) -> GetNetworkResponse = network::get;
        remove_network(RemoveNetworkRequest) -> RemoveNetworkResponse = network::remove;
        prune_networks(PruneNetworksRequest) -> PruneNetworksResponse = network::prune;
        connect_network(ConnectNetworkRequest) -> ConnectNetworkResponse = network::connect;
        disconnect_network(DisconnectNetworkRequest) -> DisconnectNetworkResponse = network::disconnect;
        verify_networks(VerifyNetworksRequest) -> VerifyNetworksResponse = network::verify;
    }
    streams that read {
        watch_service(WatchServiceRequest) -> ServiceProgress = service::watch;
        watch_stack(WatchStackRequest) -> StackProgress = service::watch_stack;
        service_logs(ServiceLogsRequest) -> ServiceLogsResponse = service::logs;
    }
}
