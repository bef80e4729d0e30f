//! The responses of the control API as domain types, for its clients. A view is an object together
//! with data that the manager derives for it.

use types::change_plan::Objection;
use types::volume_move::{MoveReport, VolumeMove};
use types::{ChangePlan, Config, Network, Node, Secret, Service, Task};

use super::ConvertError;
use crate::{control, local};

/// A node, with its status in the Raft group.
#[derive(Clone, Debug)]
pub struct NodeView {
    pub node: Node,
    pub is_leader: bool,
    /// Whether the node is a manager that the leader reaches.
    pub is_reachable: bool,
}

impl TryFrom<control::NodeView> for NodeView {
    type Error = ConvertError;

    fn try_from(view: control::NodeView) -> Result<Self, ConvertError> {
        Ok(Self {
            node: decode_single(view.node)?,
            is_leader: view.leader,
            is_reachable: view.reachable,
        })
    }
}

/// A service, with the numbers of its tasks.
#[derive(Clone, Debug)]
pub struct ServiceView {
    pub service: Service,
    pub running_tasks: u64,
    pub desired_tasks: u64,
    pub completed_tasks: u64,
    /// `None` unless the service is a job.
    pub job: Option<control::JobView>,
    /// The number of stored tasks that have crashed within the last hour.
    pub crashes: u64,
    /// Present if a deployer's task is on a manager or needs one, where it cannot start: the name of
    /// the client that lacks the grant, or empty if there is none.
    pub needs_managers: Option<String>,
    /// Whether it does not run, because the copied data of its stack is not masked yet.
    pub awaits_masking: bool,
}

impl TryFrom<control::ServiceView> for ServiceView {
    type Error = ConvertError;

    fn try_from(view: control::ServiceView) -> Result<Self, ConvertError> {
        Ok(Self {
            service: decode_single(view.service)?,
            running_tasks: view.running_tasks,
            desired_tasks: view.desired_tasks,
            completed_tasks: view.completed_tasks,
            job: view.job,
            crashes: view.crashes,
            needs_managers: view.needs_managers,
            awaits_masking: view.awaits_masking,
        })
    }
}

/// A move of volumes, with its progress.
#[derive(Clone, Debug)]
pub struct MoveView {
    pub volume_move: VolumeMove,
    /// The hostname of the node that had the volumes.
    pub from: String,
    /// The hostname of the node that receives the volumes.
    pub to: String,
    pub report: MoveReport,
    pub has_ended: bool,
    /// The objections to the stop of its tasks, while it still copies.
    pub objections: Vec<Objection>,
}

impl TryFrom<control::GetVolumeMoveResponse> for MoveView {
    type Error = ConvertError;

    fn try_from(response: control::GetVolumeMoveResponse) -> Result<Self, ConvertError> {
        Ok(Self {
            volume_move: decode_single(response.volume_move)?,
            from: response.from,
            to: response.to,
            report: decode_single(response.report)?,
            has_ended: response.has_ended,
            objections: response
                .objections
                .into_iter()
                .map(Objection::try_from)
                .collect::<Result<_, _>>()?,
        })
    }
}

impl control::NetworkView {
    /// Decodes the field `network`.
    pub fn to_network(&self) -> Result<Network, ConvertError> {
        decode_single(self.network.clone())
    }
}

impl local::LocalNetwork {
    /// Decodes the field `network`.
    pub fn to_network(&self) -> Result<Network, ConvertError> {
        decode_single(self.network.clone())
    }
}

/// Gives each response a method that decodes its main field. The method returns a `Result` of the
/// type in `Response::method -> Type = decoder(field)`.
macro_rules! responses {
    ($($response:ident::$method:ident -> $type:ty = $decode:ident($field:ident);)+) => {$(
        impl control::$response {
            #[doc = concat!("Decodes the field `", stringify!($field), "`.")]
            pub fn $method(self) -> Result<$type, ConvertError> {
                $decode(self.$field)
            }
        }
    )+};
}

responses! {
    GetNodeResponse::into_view -> NodeView = decode_single(node);
    ListNodesResponse::into_views -> Vec<NodeView> = decode_list(nodes);
    GetServiceResponse::into_view -> ServiceView = decode_single(service);
    ListServicesResponse::into_views -> Vec<ServiceView> = decode_list(services);
    CreateServiceResponse::into_service -> Service = decode_single(service);
    UpdateServiceResponse::into_service -> Service = decode_single(service);
    RunJobResponse::into_service -> Service = decode_single(service);
    PromoteResponse::into_services -> Vec<Service> = decode_list(services);
    GetTaskResponse::into_task -> Task = decode_single(task);
    ListTasksResponse::into_tasks -> Vec<Task> = decode_list(tasks);
    GetSecretResponse::into_secret -> Secret = decode_single(secret);
    ListSecretsResponse::into_secrets -> Vec<Secret> = decode_list(secrets);
    UpdateSecretResponse::into_services -> Vec<Service> = decode_list(services);
    GetConfigResponse::into_config -> Config = decode_single(config);
    ListConfigsResponse::into_configs -> Vec<Config> = decode_list(configs);
    UpdateConfigResponse::into_services -> Vec<Service> = decode_list(services);
    PlanNodeResponse::into_plan -> ChangePlan = decode_single(plan);
    MoveVolumeResponse::into_plan -> ChangePlan = decode_single(plan);
    MoveStackResponse::into_plan -> ChangePlan = decode_single(plan);
    PlanServiceResponse::into_plan -> ChangePlan = decode_single(plan);
    DeployStackResponse::into_plan -> ChangePlan = decode_single(plan);
    RollbackStackResponse::into_plan -> ChangePlan = decode_single(plan);
    RemoveStackResponse::into_plan -> ChangePlan = decode_single(plan);
    StopStackResponse::into_plan -> ChangePlan = decode_single(plan);
    StartStackResponse::into_plan -> ChangePlan = decode_single(plan);
}

/// Decodes a message. An absent message counts as an empty one, as everywhere in protobuf.
fn decode_single<T: TryFrom<W>, W: Default>(message: Option<W>) -> Result<T, T::Error> {
    T::try_from(message.unwrap_or_default())
}

fn decode_list<T: TryFrom<W>, W>(messages: Vec<W>) -> Result<Vec<T>, T::Error> {
    messages.into_iter().map(T::try_from).collect()
}
