//! Decodes requests of all RPCs and converts them to domain types. Errors are fine, panics are not.

use prost::Message;
use proto::{control, dispatcher, logs, objects};
use types::{ClusterSpec, Node, NodeSpec, Service, ServiceSpec, Task, TaskStatus};

/// The path of an RPC, a NUL, and the bytes of a request. Without a valid path, the first byte
/// selects the RPC.
pub(crate) fn rpc_request(data: &[u8]) {
    let (path, body) = split_path_and_body(data);
    if proto::is_valid_request(path, body).expect("the path is that of an RPC") {
        convert(path, body);
    }
}

fn split_path_and_body(data: &[u8]) -> (&'static str, &[u8]) {
    let end = data.iter().position(|byte| *byte == 0);
    if let Some((name, body)) = end.map(|end| (&data[..end], &data[end + 1..]))
        && let Some(path) = proto::rpc_paths().find(|path| path.as_bytes() == name)
    {
        return (path, body);
    }
    let (selector, body) = data.split_first().unwrap_or((&0, &[]));
    let path = proto::rpc_paths().cycle().nth(usize::from(*selector));
    (path.expect("there are RPCs"), body)
}

fn decode<T: Message + Default>(body: &[u8]) -> T {
    T::decode(body).expect("the request is valid")
}

/// Converts the message as the service of the RPC does.
fn convert(path: &str, body: &[u8]) {
    match path.trim_start_matches("/swarm.") {
        "control.v1.Control/CreateService" => {
            check_service_spec(decode::<control::CreateServiceRequest>(body).spec);
        }
        "control.v1.Control/UpdateService" => {
            check_service_spec(decode::<control::UpdateServiceRequest>(body).spec);
        }
        "control.v1.Control/UpdateNode" => {
            let spec = decode::<control::UpdateNodeRequest>(body).spec;
            drop(spec.map(NodeSpec::try_from));
        }
        "daemon.v1.Daemon/Init" => {
            let spec = decode::<proto::daemon::InitRequest>(body).spec;
            drop(spec.map(ClusterSpec::try_from));
        }
        "dispatcher.v1.Dispatcher/Session" => convert_agent_message(decode(body)),
        "logs.v1.LogBroker/Publish" => {
            for line in decode::<logs::PublishMessage>(body).lines {
                drop(line.task_id.parse::<types::TaskId>());
            }
        }
        "raft.v1.Raft/Propose" => {
            let data = decode::<proto::raft::ProposeRequest>(body).data;
            super::records::transaction(&data);
        }
        // Keys, names and numbers need no conversion.
        _ => {}
    }
    // Objects are also part of responses and of the store.
    round_trip::<objects::Service, Service>(body);
    round_trip::<objects::Task, Task>(body);
    round_trip::<objects::Node, Node>(body);
    round_trip::<objects::Cluster, types::Cluster>(body);
}

fn check_service_spec(spec: Option<objects::ServiceSpec>) {
    let Some(Ok(spec)) = spec.map(ServiceSpec::try_from) else { return };
    let converted_back = ServiceSpec::try_from(objects::ServiceSpec::from(&spec));
    let has_no_nan = |spec: &ServiceSpec| {
        // NaN is not equal to itself, so a spec with that ratio cannot be compared.
        let updates = [&spec.update_config, &spec.rollback_config];
        updates.iter().all(|update| !update.max_failure_ratio.is_nan())
    };
    if has_no_nan(&spec) {
        assert_eq!(converted_back.as_ref(), Ok(&spec));
    }
}

fn convert_agent_message(message: dispatcher::AgentMessage) {
    use dispatcher::agent_message::Message;
    match message.message {
        Some(Message::Register(register)) => {
            drop(register.description.map(types::node::NodeDescription::try_from));
        }
        Some(Message::Description(description)) => {
            drop(types::node::NodeDescription::try_from(description));
        }
        Some(Message::Statuses(batch)) => {
            for report in batch.reports {
                drop(report.status.map(TaskStatus::try_from));
            }
        }
        Some(_) | None => {}
    }
}

/// If `body` is a valid message `M` of the domain type `T`, it must be valid after rewriting too.
fn round_trip<M, T>(body: &[u8])
where
    M: Message + Default + for<'a> From<&'a T>,
    T: TryFrom<M>,
{
    if let Ok(Ok(object)) = M::decode(body).map(T::try_from) {
        let converted_back = T::try_from(M::from(&object));
        assert!(converted_back.is_ok(), "written data is valid");
    }
}
