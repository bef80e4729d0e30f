//! Decodes requests of all RPCs, and converts some to domain types. Only panics are defects.

use prost::Message;
use proto::{control, dispatcher, logs, objects};
use types::{ClusterSpec, Node, NodeSpec, Service, ServiceSpec, Task, TaskStatus};

/// `data` is the path of an RPC, a NUL, and the bytes of a request. Without a valid path, the first
/// byte selects the RPC, so that random input also reaches one.
pub(crate) fn rpc_request(data: &[u8]) {
    let (path, body) = split_path_and_body(data);
    if proto::is_valid_request(path, body).expect("the path is that of an RPC") {
        convert(path, body);
        check_objects(body);
    }
}

fn split_path_and_body(data: &[u8]) -> (&'static str, &[u8]) {
    let mut parts = data.splitn(2, |byte| *byte == 0);
    if let (Some(given_path), Some(body)) = (parts.next(), parts.next())
        && let Some(path) = proto::rpc_paths().find(|path| path.as_bytes() == given_path)
    {
        return (path, body);
    }
    // The byte is an index modulo the number of RPCs. Empty input selects the first RPC.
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
            super::records::transaction(&data); // The fuzz target for Raft entries.
        }
        // The requests of other RPCs are only decoded.
        _ => {}
    }
}

/// Also reads the bytes as objects, which are part of responses and of the store.
fn check_objects(body: &[u8]) {
    check_round_trip::<objects::Service, Service>(body);
    check_round_trip::<objects::Task, Task>(body);
    check_round_trip::<objects::Node, Node>(body);
    check_round_trip::<objects::Cluster, types::Cluster>(body);
}

fn check_service_spec(spec: Option<objects::ServiceSpec>) {
    let Some(Ok(spec)) = spec.map(ServiceSpec::try_from) else { return };
    let converted_back = ServiceSpec::try_from(objects::ServiceSpec::from(&spec));
    // NaN is not equal to itself, so a spec with that ratio cannot be compared.
    let updates = [&spec.update_config, &spec.rollback_config];
    let has_nan = updates.iter().any(|update| update.max_failure_ratio.is_nan());
    if !has_nan {
        assert_eq!(converted_back.as_ref(), Ok(&spec));
    }
}

fn convert_agent_message(message: dispatcher::AgentMessage) {
    use dispatcher::agent_message::Message as Kind;
    match message.message {
        Some(Kind::Register(register)) => {
            drop(register.description.map(types::node::NodeDescription::try_from));
        }
        Some(Kind::Description(description)) => {
            drop(types::node::NodeDescription::try_from(description));
        }
        Some(Kind::Statuses(batch)) => {
            for report in batch.reports {
                drop(report.status.map(TaskStatus::try_from));
            }
        }
        Some(_) | None => {}
    }
}

/// If `body` is a valid message `M`, it must still be valid after conversion to `T` and back.
fn check_round_trip<M, T>(body: &[u8])
where
    M: Message + Default + for<'a> From<&'a T>,
    T: TryFrom<M>,
{
    if let Ok(Ok(object)) = M::decode(body).map(T::try_from) {
        let converted_back = T::try_from(M::from(&object));
        assert!(converted_back.is_ok(), "written data is valid");
    }
}
