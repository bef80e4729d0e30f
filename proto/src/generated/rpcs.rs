pub mod events {
    use crate::{packages::*, rpc::Rpc};
    pub const WATCH: Rpc<swarm::events::v1::WatchRequest> = Rpc::new("/swarm.events.v1.Events/Watch");
    pub const WATCH_AUDIT: Rpc<swarm::events::v1::WatchRequest> = Rpc::new("/swarm.events.v1.Events/WatchAudit");
}
pub mod backups {
    use crate::{packages::*, rpc::Rpc};
    pub const SETUP: Rpc<swarm::backups::v1::SetupRequest> = Rpc::new("/swarm.backups.v1.Backups/Setup");
    pub const LIST_SNAPSHOTS: Rpc<swarm::backups::v1::ListSnapshotsRequest> = Rpc::new("/swarm.backups.v1.Backups/ListSnapshots");
    pub const FETCH_SWARM: Rpc<swarm::backups::v1::FetchSwarmRequest> = Rpc::new("/swarm.backups.v1.Backups/FetchSwarm");
    pub const REPORT: Rpc<swarm::backups::v1::ReportRequest> = Rpc::new("/swarm.backups.v1.Backups/Report");
}
pub mod log_broker {
    use crate::{packages::*, rpc::Rpc};
    pub const PUBLISH: Rpc<swarm::logs::v1::PublishMessage> = Rpc::new("/swarm.logs.v1.LogBroker/Publish");
}
pub mod containers {
    use crate::{packages::*, rpc::Rpc};
    pub const EXEC: Rpc<swarm::containers::v1::ExecRequest> = Rpc::new("/swarm.containers.v1.Containers/Exec");
    pub const ATTACH: Rpc<swarm::containers::v1::ExecRequest> = Rpc::new("/swarm.containers.v1.Containers/Attach");
    pub const FORWARD: Rpc<swarm::containers::v1::ForwardRequest> = Rpc::new("/swarm.containers.v1.Containers/Forward");
    pub const GET_FILE: Rpc<swarm::containers::v1::GetFileRequest> = Rpc::new("/swarm.containers.v1.Containers/GetFile");
    pub const READ_FILES: Rpc<swarm::containers::v1::ReadFilesRequest> = Rpc::new("/swarm.containers.v1.Containers/ReadFiles");
    pub const WRITE_FILES: Rpc<swarm::containers::v1::WriteFilesRequest> = Rpc::new("/swarm.containers.v1.Containers/WriteFiles");
    pub const LIST_CHANGES: Rpc<swarm::containers::v1::ListChangesRequest> = Rpc::new("/swarm.containers.v1.Containers/ListChanges");
    pub const WATCH_STATISTICS: Rpc<swarm::containers::v1::WatchStatisticsRequest> = Rpc::new("/swarm.containers.v1.Containers/WatchStatistics");
    pub const LIST_USAGE: Rpc<swarm::containers::v1::ListUsageRequest> = Rpc::new("/swarm.containers.v1.Containers/ListUsage");
    pub const WATCH_REQUESTS: Rpc<swarm::containers::v1::WatchRequestsRequest> = Rpc::new("/swarm.containers.v1.Containers/WatchRequests");
    pub const LIST_PROCESSES: Rpc<swarm::containers::v1::ListProcessesRequest> = Rpc::new("/swarm.containers.v1.Containers/ListProcesses");
    pub const INSPECT: Rpc<swarm::containers::v1::InspectRequest> = Rpc::new("/swarm.containers.v1.Containers/Inspect");
    pub const READ_LOGS: Rpc<swarm::containers::v1::ReadLogsRequest> = Rpc::new("/swarm.containers.v1.Containers/ReadLogs");
    pub const WAIT: Rpc<swarm::containers::v1::WaitRequest> = Rpc::new("/swarm.containers.v1.Containers/Wait");
    pub const STOP: Rpc<swarm::containers::v1::StopRequest> = Rpc::new("/swarm.containers.v1.Containers/Stop");
    pub const KILL: Rpc<swarm::containers::v1::KillRequest> = Rpc::new("/swarm.containers.v1.Containers/Kill");
}
pub mod builds {
    use crate::{packages::*, rpc::Rpc};
    pub const BUILD: Rpc<swarm::builds::v1::BuildRequest> = Rpc::new("/swarm.builds.v1.Builds/Build");
    pub const SHELL: Rpc<swarm::containers::v1::ExecRequest> = Rpc::new("/swarm.builds.v1.Builds/Shell");
    pub const READ_STEP: Rpc<swarm::builds::v1::ReadStepRequest> = Rpc::new("/swarm.builds.v1.Builds/ReadStep");
    pub const GET_USAGE: Rpc<swarm::builds::v1::GetUsageRequest> = Rpc::new("/swarm.builds.v1.Builds/GetUsage");
    pub const PRUNE: Rpc<swarm::builds::v1::PruneRequest> = Rpc::new("/swarm.builds.v1.Builds/Prune");
}
pub mod ca {
    use crate::{packages::*, rpc::Rpc};
    pub const GET_ROOT_CERTIFICATE: Rpc<swarm::ca::v1::GetRootCertificateRequest> = Rpc::new("/swarm.ca.v1.Ca/GetRootCertificate");
    pub const ISSUE_NODE_CERTIFICATE: Rpc<swarm::ca::v1::IssueNodeCertificateRequest> = Rpc::new("/swarm.ca.v1.Ca/IssueNodeCertificate");
    pub const REISSUE_NODE_CERTIFICATE: Rpc<swarm::ca::v1::ReissueNodeCertificateRequest> = Rpc::new("/swarm.ca.v1.Ca/ReissueNodeCertificate");
}
pub mod control {
    use crate::{packages::*, rpc::Rpc};
    pub const GET_CLUSTER: Rpc<swarm::control::v1::GetClusterRequest> = Rpc::new("/swarm.control.v1.Control/GetCluster");
    pub const UPDATE_CLUSTER: Rpc<swarm::control::v1::UpdateClusterRequest> = Rpc::new("/swarm.control.v1.Control/UpdateCluster");
    pub const FINISH_UPGRADE: Rpc<swarm::control::v1::FinishUpgradeRequest> = Rpc::new("/swarm.control.v1.Control/FinishUpgrade");
    pub const GET_UNLOCK_KEY: Rpc<swarm::control::v1::GetUnlockKeyRequest> = Rpc::new("/swarm.control.v1.Control/GetUnlockKey");
    pub const ROTATE_ROOT: Rpc<swarm::control::v1::RotateRootRequest> = Rpc::new("/swarm.control.v1.Control/RotateRoot");
    pub const ROTATE_JOIN_TOKEN: Rpc<swarm::control::v1::RotateJoinTokenRequest> = Rpc::new("/swarm.control.v1.Control/RotateJoinToken");
    pub const CREATE_JOIN_TOKEN: Rpc<swarm::control::v1::CreateJoinTokenRequest> = Rpc::new("/swarm.control.v1.Control/CreateJoinToken");
    pub const LIST_JOIN_TOKENS: Rpc<swarm::control::v1::ListJoinTokensRequest> = Rpc::new("/swarm.control.v1.Control/ListJoinTokens");
    pub const REMOVE_JOIN_TOKEN: Rpc<swarm::control::v1::RemoveJoinTokenRequest> = Rpc::new("/swarm.control.v1.Control/RemoveJoinToken");
    pub const CREATE_CLIENT: Rpc<swarm::control::v1::CreateClientRequest> = Rpc::new("/swarm.control.v1.Control/CreateClient");
    pub const RENEW_CLIENT: Rpc<swarm::control::v1::RenewClientRequest> = Rpc::new("/swarm.control.v1.Control/RenewClient");
    pub const LIST_CLIENTS: Rpc<swarm::control::v1::ListClientsRequest> = Rpc::new("/swarm.control.v1.Control/ListClients");
    pub const UPDATE_CLIENT: Rpc<swarm::control::v1::UpdateClientRequest> = Rpc::new("/swarm.control.v1.Control/UpdateClient");
    pub const REMOVE_CLIENT: Rpc<swarm::control::v1::RemoveClientRequest> = Rpc::new("/swarm.control.v1.Control/RemoveClient");
    pub const LIST_NODES: Rpc<swarm::control::v1::ListNodesRequest> = Rpc::new("/swarm.control.v1.Control/ListNodes");
    pub const GET_NODE: Rpc<swarm::control::v1::GetNodeRequest> = Rpc::new("/swarm.control.v1.Control/GetNode");
    pub const UPDATE_NODE: Rpc<swarm::control::v1::UpdateNodeRequest> = Rpc::new("/swarm.control.v1.Control/UpdateNode");
    pub const PLAN_NODE: Rpc<swarm::control::v1::PlanNodeRequest> = Rpc::new("/swarm.control.v1.Control/PlanNode");
    pub const DRAIN_NODE: Rpc<swarm::control::v1::DrainNodeRequest> = Rpc::new("/swarm.control.v1.Control/DrainNode");
    pub const REMOVE_NODE: Rpc<swarm::control::v1::RemoveNodeRequest> = Rpc::new("/swarm.control.v1.Control/RemoveNode");
    pub const ABANDON_VOLUMES: Rpc<swarm::control::v1::AbandonVolumesRequest> = Rpc::new("/swarm.control.v1.Control/AbandonVolumes");
    pub const MOVE_VOLUME: Rpc<swarm::control::v1::MoveVolumeRequest> = Rpc::new("/swarm.control.v1.Control/MoveVolume");
    pub const GET_VOLUME_MOVE: Rpc<swarm::control::v1::GetVolumeMoveRequest> = Rpc::new("/swarm.control.v1.Control/GetVolumeMove");
    pub const LIST_BACKUPS: Rpc<swarm::control::v1::ListBackupsRequest> = Rpc::new("/swarm.control.v1.Control/ListBackups");
    pub const RUN_BACKUP: Rpc<swarm::control::v1::RunBackupRequest> = Rpc::new("/swarm.control.v1.Control/RunBackup");
    pub const RESTORE_SERVICE: Rpc<swarm::control::v1::RestoreServiceRequest> = Rpc::new("/swarm.control.v1.Control/RestoreService");
    pub const LIST_NEEDED_VOLUMES: Rpc<swarm::control::v1::ListNeededVolumesRequest> = Rpc::new("/swarm.control.v1.Control/ListNeededVolumes");
    pub const LIST_SWARM_VOLUMES: Rpc<swarm::control::v1::ListSwarmVolumesRequest> = Rpc::new("/swarm.control.v1.Control/ListSwarmVolumes");
    pub const CREATE_SERVICE: Rpc<swarm::control::v1::CreateServiceRequest> = Rpc::new("/swarm.control.v1.Control/CreateService");
    pub const LIST_SERVICES: Rpc<swarm::control::v1::ListServicesRequest> = Rpc::new("/swarm.control.v1.Control/ListServices");
    pub const GET_SERVICE: Rpc<swarm::control::v1::GetServiceRequest> = Rpc::new("/swarm.control.v1.Control/GetService");
    pub const UPDATE_SERVICE: Rpc<swarm::control::v1::UpdateServiceRequest> = Rpc::new("/swarm.control.v1.Control/UpdateService");
    pub const REMOVE_SERVICE: Rpc<swarm::control::v1::RemoveServiceRequest> = Rpc::new("/swarm.control.v1.Control/RemoveService");
    pub const RUN_JOB: Rpc<swarm::control::v1::RunJobRequest> = Rpc::new("/swarm.control.v1.Control/RunJob");
    pub const RUN_COMMAND: Rpc<swarm::control::v1::RunCommandRequest> = Rpc::new("/swarm.control.v1.Control/RunCommand");
    pub const PROMOTE: Rpc<swarm::control::v1::PromoteRequest> = Rpc::new("/swarm.control.v1.Control/Promote");
    pub const STOP_ANYWAY: Rpc<swarm::control::v1::StopAnywayRequest> = Rpc::new("/swarm.control.v1.Control/StopAnyway");
    pub const REBALANCE: Rpc<swarm::control::v1::RebalanceRequest> = Rpc::new("/swarm.control.v1.Control/Rebalance");
    pub const LIST_ROUTES: Rpc<swarm::control::v1::ListRoutesRequest> = Rpc::new("/swarm.control.v1.Control/ListRoutes");
    pub const LIST_FAILING_ROUTES: Rpc<swarm::control::v1::ListFailingRoutesRequest> = Rpc::new("/swarm.control.v1.Control/ListFailingRoutes");
    pub const RETRY_CERTIFICATE: Rpc<swarm::control::v1::RetryCertificateRequest> = Rpc::new("/swarm.control.v1.Control/RetryCertificate");
    pub const PLAN_SERVICE: Rpc<swarm::control::v1::PlanServiceRequest> = Rpc::new("/swarm.control.v1.Control/PlanService");
    pub const WATCH_SERVICE: Rpc<swarm::control::v1::WatchServiceRequest> = Rpc::new("/swarm.control.v1.Control/WatchService");
    pub const SERVICE_LOGS: Rpc<swarm::control::v1::ServiceLogsRequest> = Rpc::new("/swarm.control.v1.Control/ServiceLogs");
    pub const DEPLOY_STACK: Rpc<swarm::control::v1::DeployStackRequest> = Rpc::new("/swarm.control.v1.Control/DeployStack");
    pub const LIST_OUTDATED_IMAGES: Rpc<swarm::control::v1::ListOutdatedImagesRequest> = Rpc::new("/swarm.control.v1.Control/ListOutdatedImages");
    pub const ROLLBACK_STACK: Rpc<swarm::control::v1::RollbackStackRequest> = Rpc::new("/swarm.control.v1.Control/RollbackStack");
    pub const ROLLBACK_STACK_DATA: Rpc<swarm::control::v1::RollbackStackDataRequest> = Rpc::new("/swarm.control.v1.Control/RollbackStackData");
    pub const REMOVE_STACK: Rpc<swarm::control::v1::RemoveStackRequest> = Rpc::new("/swarm.control.v1.Control/RemoveStack");
    pub const STOP_STACK: Rpc<swarm::control::v1::StopStackRequest> = Rpc::new("/swarm.control.v1.Control/StopStack");
    pub const START_STACK: Rpc<swarm::control::v1::StartStackRequest> = Rpc::new("/swarm.control.v1.Control/StartStack");
    pub const MOVE_STACK: Rpc<swarm::control::v1::MoveStackRequest> = Rpc::new("/swarm.control.v1.Control/MoveStack");
    pub const WATCH_STACK: Rpc<swarm::control::v1::WatchStackRequest> = Rpc::new("/swarm.control.v1.Control/WatchStack");
    pub const GET_STACK_RULES: Rpc<swarm::control::v1::GetStackRulesRequest> = Rpc::new("/swarm.control.v1.Control/GetStackRules");
    pub const LIST_DEPLOYMENTS: Rpc<swarm::control::v1::ListDeploymentsRequest> = Rpc::new("/swarm.control.v1.Control/ListDeployments");
    pub const LIST_TASKS: Rpc<swarm::control::v1::ListTasksRequest> = Rpc::new("/swarm.control.v1.Control/ListTasks");
    pub const GET_TASK: Rpc<swarm::control::v1::GetTaskRequest> = Rpc::new("/swarm.control.v1.Control/GetTask");
    pub const LOGIN_REGISTRY: Rpc<swarm::control::v1::LoginRegistryRequest> = Rpc::new("/swarm.control.v1.Control/LoginRegistry");
    pub const LOGOUT_REGISTRY: Rpc<swarm::control::v1::LogoutRegistryRequest> = Rpc::new("/swarm.control.v1.Control/LogoutRegistry");
    pub const LIST_REGISTRIES: Rpc<swarm::control::v1::ListRegistriesRequest> = Rpc::new("/swarm.control.v1.Control/ListRegistries");
    pub const GET_SEAL_KEY: Rpc<swarm::control::v1::GetSealKeyRequest> = Rpc::new("/swarm.control.v1.Control/GetSealKey");
    pub const CREATE_SECRET: Rpc<swarm::control::v1::CreateSecretRequest> = Rpc::new("/swarm.control.v1.Control/CreateSecret");
    pub const LIST_SECRETS: Rpc<swarm::control::v1::ListSecretsRequest> = Rpc::new("/swarm.control.v1.Control/ListSecrets");
    pub const GET_SECRET: Rpc<swarm::control::v1::GetSecretRequest> = Rpc::new("/swarm.control.v1.Control/GetSecret");
    pub const UPDATE_SECRET: Rpc<swarm::control::v1::UpdateSecretRequest> = Rpc::new("/swarm.control.v1.Control/UpdateSecret");
    pub const REMOVE_SECRET: Rpc<swarm::control::v1::RemoveSecretRequest> = Rpc::new("/swarm.control.v1.Control/RemoveSecret");
    pub const CREATE_CONFIG: Rpc<swarm::control::v1::CreateConfigRequest> = Rpc::new("/swarm.control.v1.Control/CreateConfig");
    pub const LIST_CONFIGS: Rpc<swarm::control::v1::ListConfigsRequest> = Rpc::new("/swarm.control.v1.Control/ListConfigs");
    pub const GET_CONFIG: Rpc<swarm::control::v1::GetConfigRequest> = Rpc::new("/swarm.control.v1.Control/GetConfig");
    pub const UPDATE_CONFIG: Rpc<swarm::control::v1::UpdateConfigRequest> = Rpc::new("/swarm.control.v1.Control/UpdateConfig");
    pub const REMOVE_CONFIG: Rpc<swarm::control::v1::RemoveConfigRequest> = Rpc::new("/swarm.control.v1.Control/RemoveConfig");
    pub const CREATE_NETWORK: Rpc<swarm::control::v1::CreateNetworkRequest> = Rpc::new("/swarm.control.v1.Control/CreateNetwork");
    pub const LIST_NETWORKS: Rpc<swarm::control::v1::ListNetworksRequest> = Rpc::new("/swarm.control.v1.Control/ListNetworks");
    pub const GET_NETWORK: Rpc<swarm::control::v1::GetNetworkRequest> = Rpc::new("/swarm.control.v1.Control/GetNetwork");
    pub const REMOVE_NETWORK: Rpc<swarm::control::v1::RemoveNetworkRequest> = Rpc::new("/swarm.control.v1.Control/RemoveNetwork");
    pub const PRUNE_NETWORKS: Rpc<swarm::control::v1::PruneNetworksRequest> = Rpc::new("/swarm.control.v1.Control/PruneNetworks");
    pub const CONNECT_NETWORK: Rpc<swarm::control::v1::ConnectNetworkRequest> = Rpc::new("/swarm.control.v1.Control/ConnectNetwork");
    pub const DISCONNECT_NETWORK: Rpc<swarm::control::v1::DisconnectNetworkRequest> = Rpc::new("/swarm.control.v1.Control/DisconnectNetwork");
    pub const VERIFY_NETWORKS: Rpc<swarm::control::v1::VerifyNetworksRequest> = Rpc::new("/swarm.control.v1.Control/VerifyNetworks");
}
pub mod daemon {
    use crate::{packages::*, rpc::Rpc};
    pub const GET_STATUS: Rpc<swarm::daemon::v1::GetStatusRequest> = Rpc::new("/swarm.daemon.v1.Daemon/GetStatus");
    pub const INIT: Rpc<swarm::daemon::v1::InitRequest> = Rpc::new("/swarm.daemon.v1.Daemon/Init");
    pub const JOIN: Rpc<swarm::daemon::v1::JoinRequest> = Rpc::new("/swarm.daemon.v1.Daemon/Join");
    pub const LEAVE: Rpc<swarm::daemon::v1::LeaveRequest> = Rpc::new("/swarm.daemon.v1.Daemon/Leave");
    pub const PLAN_LEAVE: Rpc<swarm::daemon::v1::PlanLeaveRequest> = Rpc::new("/swarm.daemon.v1.Daemon/PlanLeave");
    pub const ADVERTISE: Rpc<swarm::daemon::v1::AdvertiseRequest> = Rpc::new("/swarm.daemon.v1.Daemon/Advertise");
    pub const RECONNECT: Rpc<swarm::daemon::v1::ReconnectRequest> = Rpc::new("/swarm.daemon.v1.Daemon/Reconnect");
    pub const UNLOCK: Rpc<swarm::daemon::v1::UnlockRequest> = Rpc::new("/swarm.daemon.v1.Daemon/Unlock");
    pub const FORCE_NEW_CLUSTER: Rpc<swarm::daemon::v1::ForceNewClusterRequest> = Rpc::new("/swarm.daemon.v1.Daemon/ForceNewCluster");
    pub const BACKUP: Rpc<swarm::daemon::v1::BackupRequest> = Rpc::new("/swarm.daemon.v1.Daemon/Backup");
    pub const RESTORE: Rpc<swarm::daemon::v1::RestoreRequest> = Rpc::new("/swarm.daemon.v1.Daemon/Restore");
    pub const GET_DEBUG_INFO: Rpc<swarm::daemon::v1::GetDebugInfoRequest> = Rpc::new("/swarm.daemon.v1.Daemon/GetDebugInfo");
    pub const SET_LOG_FILTER: Rpc<swarm::daemon::v1::SetLogFilterRequest> = Rpc::new("/swarm.daemon.v1.Daemon/SetLogFilter");
}
pub mod images {
    use crate::{packages::*, rpc::Rpc};
    pub const LOAD: Rpc<swarm::daemon::v1::LoadRequest> = Rpc::new("/swarm.daemon.v1.Images/Load");
    pub const LOAD_AS: Rpc<swarm::daemon::v1::LoadAsRequest> = Rpc::new("/swarm.daemon.v1.Images/LoadAs");
    pub const IMPORT: Rpc<swarm::daemon::v1::ImportRequest> = Rpc::new("/swarm.daemon.v1.Images/Import");
    pub const LIST: Rpc<swarm::daemon::v1::ListImagesRequest> = Rpc::new("/swarm.daemon.v1.Images/List");
    pub const INSPECT: Rpc<swarm::daemon::v1::InspectImageRequest> = Rpc::new("/swarm.daemon.v1.Images/Inspect");
    pub const REMOVE: Rpc<swarm::daemon::v1::RemoveImageRequest> = Rpc::new("/swarm.daemon.v1.Images/Remove");
    pub const PULL: Rpc<swarm::daemon::v1::PullRequest> = Rpc::new("/swarm.daemon.v1.Images/Pull");
    pub const PUSH: Rpc<swarm::daemon::v1::PushRequest> = Rpc::new("/swarm.daemon.v1.Images/Push");
    pub const TAG: Rpc<swarm::daemon::v1::TagImageRequest> = Rpc::new("/swarm.daemon.v1.Images/Tag");
    pub const SAVE: Rpc<swarm::daemon::v1::SaveRequest> = Rpc::new("/swarm.daemon.v1.Images/Save");
    pub const GET_HISTORY: Rpc<swarm::daemon::v1::GetHistoryRequest> = Rpc::new("/swarm.daemon.v1.Images/GetHistory");
    pub const PRUNE: Rpc<swarm::daemon::v1::PruneImagesRequest> = Rpc::new("/swarm.daemon.v1.Images/Prune");
    pub const LOGIN: Rpc<swarm::daemon::v1::LoginRequest> = Rpc::new("/swarm.daemon.v1.Images/Login");
    pub const LIST_TAGS: Rpc<swarm::daemon::v1::ListTagsRequest> = Rpc::new("/swarm.daemon.v1.Images/ListTags");
    pub const ADD_SIGNATURE: Rpc<swarm::daemon::v1::AddSignatureRequest> = Rpc::new("/swarm.daemon.v1.Images/AddSignature");
    pub const VERIFY: Rpc<swarm::daemon::v1::VerifyImageRequest> = Rpc::new("/swarm.daemon.v1.Images/Verify");
}
pub mod volumes {
    use crate::{packages::*, rpc::Rpc};
    pub const CREATE: Rpc<swarm::daemon::v1::CreateVolumeRequest> = Rpc::new("/swarm.daemon.v1.Volumes/Create");
    pub const LIST: Rpc<swarm::daemon::v1::ListVolumesRequest> = Rpc::new("/swarm.daemon.v1.Volumes/List");
    pub const INSPECT: Rpc<swarm::daemon::v1::InspectVolumeRequest> = Rpc::new("/swarm.daemon.v1.Volumes/Inspect");
    pub const UPDATE: Rpc<swarm::daemon::v1::UpdateVolumeRequest> = Rpc::new("/swarm.daemon.v1.Volumes/Update");
    pub const REMOVE: Rpc<swarm::daemon::v1::RemoveVolumeRequest> = Rpc::new("/swarm.daemon.v1.Volumes/Remove");
    pub const PRUNE: Rpc<swarm::daemon::v1::PruneVolumesRequest> = Rpc::new("/swarm.daemon.v1.Volumes/Prune");
    pub const EXPORT: Rpc<swarm::daemon::v1::ExportVolumeRequest> = Rpc::new("/swarm.daemon.v1.Volumes/Export");
    pub const IMPORT: Rpc<swarm::daemon::v1::ImportVolumeRequest> = Rpc::new("/swarm.daemon.v1.Volumes/Import");
    pub const FIND_DOCKER_PROJECT: Rpc<swarm::daemon::v1::FindDockerProjectRequest> = Rpc::new("/swarm.daemon.v1.Volumes/FindDockerProject");
    pub const IMPORT_FROM_DOCKER: Rpc<swarm::daemon::v1::ImportFromDockerRequest> = Rpc::new("/swarm.daemon.v1.Volumes/ImportFromDocker");
    pub const SAVE: Rpc<swarm::daemon::v1::SaveVolumesRequest> = Rpc::new("/swarm.daemon.v1.Volumes/Save");
    pub const ADVANCE_SAVE: Rpc<swarm::daemon::v1::AdvanceSaveRequest> = Rpc::new("/swarm.daemon.v1.Volumes/AdvanceSave");
    pub const COMPARE_FILES: Rpc<swarm::daemon::v1::ProjectFilesRequest> = Rpc::new("/swarm.daemon.v1.Volumes/CompareFiles");
    pub const STAGE_FILES: Rpc<swarm::daemon::v1::ProjectFilesRequest> = Rpc::new("/swarm.daemon.v1.Volumes/StageFiles");
    pub const REMOVE_OF_STACK: Rpc<swarm::daemon::v1::RemoveStackVolumesRequest> = Rpc::new("/swarm.daemon.v1.Volumes/RemoveOfStack");
    pub const FIND_PATHS: Rpc<swarm::daemon::v1::FindPathsRequest> = Rpc::new("/swarm.daemon.v1.Volumes/FindPaths");
    pub const LIST_TRASH: Rpc<swarm::daemon::v1::ListTrashRequest> = Rpc::new("/swarm.daemon.v1.Volumes/ListTrash");
    pub const RESTORE_FROM_TRASH: Rpc<swarm::daemon::v1::RestoreFromTrashRequest> = Rpc::new("/swarm.daemon.v1.Volumes/RestoreFromTrash");
    pub const EMPTY_TRASH: Rpc<swarm::daemon::v1::EmptyTrashRequest> = Rpc::new("/swarm.daemon.v1.Volumes/EmptyTrash");
}
pub mod plugins {
    use crate::{packages::*, rpc::Rpc};
    pub const GET_PRIVILEGES: Rpc<swarm::daemon::v1::GetPluginPrivilegesRequest> = Rpc::new("/swarm.daemon.v1.Plugins/GetPrivileges");
    pub const INSTALL: Rpc<swarm::daemon::v1::InstallPluginRequest> = Rpc::new("/swarm.daemon.v1.Plugins/Install");
    pub const LIST: Rpc<swarm::daemon::v1::ListPluginsRequest> = Rpc::new("/swarm.daemon.v1.Plugins/List");
    pub const INSPECT: Rpc<swarm::daemon::v1::InspectPluginRequest> = Rpc::new("/swarm.daemon.v1.Plugins/Inspect");
    pub const ENABLE: Rpc<swarm::daemon::v1::EnablePluginRequest> = Rpc::new("/swarm.daemon.v1.Plugins/Enable");
    pub const DISABLE: Rpc<swarm::daemon::v1::DisablePluginRequest> = Rpc::new("/swarm.daemon.v1.Plugins/Disable");
    pub const SET: Rpc<swarm::daemon::v1::SetPluginRequest> = Rpc::new("/swarm.daemon.v1.Plugins/Set");
    pub const REMOVE: Rpc<swarm::daemon::v1::RemovePluginRequest> = Rpc::new("/swarm.daemon.v1.Plugins/Remove");
}
pub mod departures {
    use crate::{packages::*, rpc::Rpc};
    pub const DEPART: Rpc<swarm::departures::v1::DepartRequest> = Rpc::new("/swarm.departures.v1.Departures/Depart");
}
pub mod local_containers {
    use crate::{packages::*, rpc::Rpc};
    pub const CREATE: Rpc<swarm::local::v1::CreateRequest> = Rpc::new("/swarm.local.v1.LocalContainers/Create");
    pub const START: Rpc<swarm::local::v1::StartRequest> = Rpc::new("/swarm.local.v1.LocalContainers/Start");
    pub const STOP: Rpc<swarm::local::v1::StopRequest> = Rpc::new("/swarm.local.v1.LocalContainers/Stop");
    pub const RESTART: Rpc<swarm::local::v1::RestartRequest> = Rpc::new("/swarm.local.v1.LocalContainers/Restart");
    pub const KILL: Rpc<swarm::local::v1::KillRequest> = Rpc::new("/swarm.local.v1.LocalContainers/Kill");
    pub const PAUSE: Rpc<swarm::local::v1::PauseRequest> = Rpc::new("/swarm.local.v1.LocalContainers/Pause");
    pub const REMOVE: Rpc<swarm::local::v1::RemoveRequest> = Rpc::new("/swarm.local.v1.LocalContainers/Remove");
    pub const RENAME: Rpc<swarm::local::v1::RenameRequest> = Rpc::new("/swarm.local.v1.LocalContainers/Rename");
    pub const UPDATE: Rpc<swarm::local::v1::UpdateRequest> = Rpc::new("/swarm.local.v1.LocalContainers/Update");
    pub const LIST: Rpc<swarm::local::v1::ListRequest> = Rpc::new("/swarm.local.v1.LocalContainers/List");
    pub const PRUNE: Rpc<swarm::local::v1::PruneRequest> = Rpc::new("/swarm.local.v1.LocalContainers/Prune");
    pub const COMMIT: Rpc<swarm::local::v1::CommitRequest> = Rpc::new("/swarm.local.v1.LocalContainers/Commit");
    pub const EXPORT: Rpc<swarm::local::v1::ExportRequest> = Rpc::new("/swarm.local.v1.LocalContainers/Export");
}
pub mod local_networks {
    use crate::{packages::*, rpc::Rpc};
    pub const CREATE: Rpc<swarm::local::v1::CreateNetworkRequest> = Rpc::new("/swarm.local.v1.LocalNetworks/Create");
    pub const LIST: Rpc<swarm::local::v1::ListNetworksRequest> = Rpc::new("/swarm.local.v1.LocalNetworks/List");
    pub const REMOVE: Rpc<swarm::local::v1::RemoveNetworkRequest> = Rpc::new("/swarm.local.v1.LocalNetworks/Remove");
    pub const PRUNE: Rpc<swarm::local::v1::PruneNetworksRequest> = Rpc::new("/swarm.local.v1.LocalNetworks/Prune");
    pub const CONNECT_NETWORK: Rpc<swarm::local::v1::ConnectNetworkRequest> = Rpc::new("/swarm.local.v1.LocalNetworks/ConnectNetwork");
    pub const DISCONNECT_NETWORK: Rpc<swarm::local::v1::DisconnectNetworkRequest> = Rpc::new("/swarm.local.v1.LocalNetworks/DisconnectNetwork");
    pub const FIND_CLOSED_PORTS: Rpc<swarm::local::v1::FindClosedPortsRequest> = Rpc::new("/swarm.local.v1.LocalNetworks/FindClosedPorts");
}
pub mod dispatcher {
    use crate::{packages::*, rpc::Rpc};
    pub const SESSION: Rpc<swarm::dispatcher::v1::AgentMessage> = Rpc::new("/swarm.dispatcher.v1.Dispatcher/Session");
    pub const PERMIT_CONTAINER: Rpc<swarm::dispatcher::v1::PermitContainerRequest> = Rpc::new("/swarm.dispatcher.v1.Dispatcher/PermitContainer");
}
pub mod image_transfer {
    use crate::{packages::*, rpc::Rpc};
    pub const GET_IMAGE: Rpc<swarm::images::v1::GetImageRequest> = Rpc::new("/swarm.images.v1.ImageTransfer/GetImage");
    pub const GET_LAYER: Rpc<swarm::images::v1::GetLayerRequest> = Rpc::new("/swarm.images.v1.ImageTransfer/GetLayer");
}
pub mod maintenance {
    use crate::{packages::*, rpc::Rpc};
    pub const GET_STATUS: Rpc<swarm::maintenance::v1::GetStatusRequest> = Rpc::new("/swarm.maintenance.v1.Maintenance/GetStatus");
    pub const CLAIM: Rpc<swarm::maintenance::v1::ClaimRequest> = Rpc::new("/swarm.maintenance.v1.Maintenance/Claim");
    pub const INSTALL: Rpc<swarm::maintenance::v1::InstallRequest> = Rpc::new("/swarm.maintenance.v1.Maintenance/Install");
    pub const CONFIRM: Rpc<swarm::maintenance::v1::ConfirmRequest> = Rpc::new("/swarm.maintenance.v1.Maintenance/Confirm");
    pub const REBOOT: Rpc<swarm::maintenance::v1::RebootRequest> = Rpc::new("/swarm.maintenance.v1.Maintenance/Reboot");
}
pub mod node {
    use crate::{packages::*, rpc::Rpc};
    pub const ANNOUNCE_MANAGERS: Rpc<swarm::node::v1::AnnounceManagersRequest> = Rpc::new("/swarm.node.v1.Node/AnnounceManagers");
}
pub mod raft {
    use crate::{packages::*, rpc::Rpc};
    pub const APPEND_ENTRIES: Rpc<swarm::raft::v1::AppendEntriesRequest> = Rpc::new("/swarm.raft.v1.Raft/AppendEntries");
    pub const VOTE: Rpc<swarm::raft::v1::VoteRequest> = Rpc::new("/swarm.raft.v1.Raft/Vote");
    pub const PRE_VOTE: Rpc<swarm::raft::v1::VoteRequest> = Rpc::new("/swarm.raft.v1.Raft/PreVote");
    pub const INSTALL_SNAPSHOT: Rpc<swarm::raft::v1::SnapshotChunk> = Rpc::new("/swarm.raft.v1.Raft/InstallSnapshot");
    pub const TRANSFER_LEADER: Rpc<swarm::raft::v1::TransferLeaderRequest> = Rpc::new("/swarm.raft.v1.Raft/TransferLeader");
    pub const PROPOSE: Rpc<swarm::raft::v1::ProposeRequest> = Rpc::new("/swarm.raft.v1.Raft/Propose");
    pub const READ_INDEX: Rpc<swarm::raft::v1::ReadIndexRequest> = Rpc::new("/swarm.raft.v1.Raft/ReadIndex");
    pub const ADD_MEMBER: Rpc<swarm::raft::v1::AddMemberRequest> = Rpc::new("/swarm.raft.v1.Raft/AddMember");
    pub const REMOVE_MEMBER: Rpc<swarm::raft::v1::RemoveMemberRequest> = Rpc::new("/swarm.raft.v1.Raft/RemoveMember");
    pub const HEALTH: Rpc<swarm::raft::v1::HealthRequest> = Rpc::new("/swarm.raft.v1.Raft/Health");
    pub const NOTIFY_REMOVED: Rpc<swarm::raft::v1::NotifyRemovedRequest> = Rpc::new("/swarm.raft.v1.Raft/NotifyRemoved");
}
pub mod volume_transfer {
    use crate::{packages::*, rpc::Rpc};
    pub const READ_VOLUMES: Rpc<swarm::volumes::v1::ReadVolumesRequest> = Rpc::new("/swarm.volumes.v1.VolumeTransfer/ReadVolumes");
    pub const RELAY_LOG: Rpc<swarm::volumes::v1::RelayLogRequest> = Rpc::new("/swarm.volumes.v1.VolumeTransfer/RelayLog");
}
