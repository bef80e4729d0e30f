//! The table of all RPCs: who may call each one, and how the audit log records it. An RPC without a row
//! is denied.
//!
//! The function that makes a row says how a call by a user is recorded. For example, the following row
//! lets local users start containers, and records each attempt with the name of the container:
//!
//! ```text
//! named(local_containers::START, LOCAL, Container, |request| request.key)
//! ```

use std::sync::LazyLock;

use bytes::Bytes;
use prost::Message;
use proto::rpc::Rpc;
use proto::rpcs::{
    builds, ca, containers, control, daemon, dispatcher, events, image_transfer, images,
    local_containers, local_networks, log_broker, node, plugins, raft, volume_transfer, volumes,
};
use transport::authorize::Caller;
use types::EventKind::{self, Builder, Container, Daemon, Image, Network, Volume};

/// Local processes, through the socket.
const LOCAL: &[Caller] = &[Caller::Local];
const MANAGERS: &[Caller] = &[Caller::Manager];
/// All nodes of the cluster.
const NODES: &[Caller] = &[Caller::Worker, Caller::Manager];
/// Read access. Responses contain no secrets, and readers do not receive join tokens.
const LOOK: &[Caller] = &[Caller::Local, Caller::Operator, Caller::Reader];
/// Read access, and managers that forward requests to the leader.
const LOOK_OR_FORWARDED: &[Caller] =
    &[Caller::Local, Caller::Operator, Caller::Reader, Caller::Manager];
const CHANGE: &[Caller] = &[Caller::Local, Caller::Operator];
/// Write access, and managers that forward requests to the leader.
const CHANGE_OR_FORWARDED: &[Caller] = &[Caller::Local, Caller::Operator, Caller::Manager];
/// The objects of a machine: the callers of `exec`, and managers that forward their requests to the node.
const ANY_NODE: &[Caller] = CHANGE_OR_FORWARDED;
/// Everyone: a joining machine has no certificate yet.
pub(crate) const ANYONE: &[Caller] = &Caller::ALL;

/// Every RPC.
pub(crate) static TABLE: LazyLock<Vec<Row>> = LazyLock::new(|| {
    vec![
        // The token or the client certificate determines what is issued.
        unrecorded(ca::GET_ROOT_CERTIFICATE, ANYONE),
        recorded(ca::ISSUE_NODE_CERTIFICATE, ANYONE, Daemon),
        // Signed with the known key of the node.
        recorded(ca::REISSUE_NODE_CERTIFICATE, ANYONE, Daemon),
        // Agents can only act for the node of their certificate.
        unrecorded(dispatcher::SESSION, NODES),
        unrecorded(dispatcher::PERMIT_CONTAINER, MANAGERS),
        unrecorded(log_broker::PUBLISH, NODES),
        // Each node may only read the images of its tasks.
        unrecorded(image_transfer::GET_IMAGE, NODES),
        unrecorded(image_transfer::GET_LAYER, NODES),
        // Only the target of a move may read its volumes.
        unrecorded(volume_transfer::READ_VOLUMES, NODES),
        unrecorded(node::ANNOUNCE_MANAGERS, MANAGERS),
        unrecorded(raft::APPEND_ENTRIES, MANAGERS),
        unrecorded(raft::HEARTBEAT, MANAGERS),
        unrecorded(raft::VOTE, MANAGERS),
        unrecorded(raft::PRE_VOTE, MANAGERS),
        unrecorded(raft::INSTALL_SNAPSHOT, MANAGERS),
        unrecorded(raft::TRANSFER_LEADER, MANAGERS),
        unrecorded(raft::PROPOSE, MANAGERS),
        unrecorded(raft::READ_INDEX, MANAGERS),
        unrecorded(raft::ADD_MEMBER, MANAGERS),
        unrecorded(raft::REMOVE_MEMBER, MANAGERS),
        unrecorded(raft::HEALTH, MANAGERS),
        unrecorded(raft::NOTIFY_REMOVED, MANAGERS),
        unrecorded(control::GET_CLUSTER, LOOK),
        in_raft_log(control::UPDATE_CLUSTER, CHANGE),
        recorded(control::GET_UNLOCK_KEY, CHANGE, Daemon),
        in_raft_log(control::ROTATE_ROOT, CHANGE),
        in_raft_log(control::ROTATE_JOIN_TOKEN, CHANGE),
        in_raft_log(control::CREATE_JOIN_TOKEN, CHANGE),
        unrecorded(control::LIST_JOIN_TOKENS, LOOK),
        in_raft_log(control::REMOVE_JOIN_TOKEN, CHANGE),
        // Remote access can only be granted locally on a manager.
        in_raft_log(control::CREATE_CLIENT, LOCAL),
        unrecorded(control::LIST_CLIENTS, LOOK),
        in_raft_log(control::REMOVE_CLIENT, CHANGE),
        unrecorded(control::LIST_NODES, LOOK),
        unrecorded(control::GET_NODE, LOOK),
        in_raft_log(control::UPDATE_NODE, CHANGE),
        unrecorded(control::PLAN_NODE, CHANGE),
        in_raft_log(control::REMOVE_NODE, CHANGE),
        in_raft_log(control::ABANDON_VOLUMES, CHANGE),
        in_raft_log(control::MOVE_VOLUME, CHANGE),
        unrecorded(control::GET_VOLUME_MOVE, LOOK),
        unrecorded(control::LIST_NEEDED_VOLUMES, LOOK),
        in_raft_log(control::CREATE_SERVICE, CHANGE),
        unrecorded(control::LIST_SERVICES, LOOK),
        unrecorded(control::GET_SERVICE, LOOK),
        in_raft_log(control::UPDATE_SERVICE, CHANGE),
        in_raft_log(control::REMOVE_SERVICE, CHANGE),
        in_raft_log(control::RUN_JOB, CHANGE),
        in_raft_log(control::PROMOTE, CHANGE),
        in_raft_log(control::REBALANCE, CHANGE),
        unrecorded(control::LIST_ROUTES, LOOK),
        in_raft_log(control::RETRY_CERTIFICATE, CHANGE),
        unrecorded(control::PLAN_SERVICE, CHANGE),
        unrecorded(control::WATCH_SERVICE, LOOK),
        unrecorded(control::SERVICE_LOGS, LOOK_OR_FORWARDED),
        in_raft_log(control::DEPLOY_STACK, CHANGE),
        in_raft_log(control::ROLLBACK_STACK, CHANGE),
        in_raft_log(control::REMOVE_STACK, CHANGE),
        unrecorded(control::LIST_DEPLOYMENTS, LOOK),
        unrecorded(control::LIST_TASKS, LOOK),
        unrecorded(control::GET_TASK, LOOK),
        in_raft_log(control::LOGIN_REGISTRY, CHANGE),
        in_raft_log(control::LOGOUT_REGISTRY, CHANGE),
        unrecorded(control::LIST_REGISTRIES, LOOK),
        // Contents arrive encrypted and are never returned; readers see names and labels.
        unrecorded(control::GET_SEAL_KEY, CHANGE),
        in_raft_log(control::CREATE_SECRET, CHANGE),
        unrecorded(control::LIST_SECRETS, LOOK),
        unrecorded(control::GET_SECRET, LOOK),
        in_raft_log(control::UPDATE_SECRET, CHANGE),
        in_raft_log(control::REMOVE_SECRET, CHANGE),
        in_raft_log(control::CREATE_CONFIG, CHANGE),
        unrecorded(control::LIST_CONFIGS, LOOK),
        unrecorded(control::GET_CONFIG, LOOK),
        in_raft_log(control::UPDATE_CONFIG, CHANGE),
        in_raft_log(control::REMOVE_CONFIG, CHANGE),
        in_raft_log(control::CREATE_NETWORK, CHANGE),
        unrecorded(control::LIST_NETWORKS, LOOK),
        unrecorded(control::GET_NETWORK, LOOK),
        in_raft_log(control::REMOVE_NETWORK, CHANGE),
        in_raft_log(control::PRUNE_NETWORKS, CHANGE),
        in_raft_log(control::CONNECT_NETWORK, CHANGE),
        in_raft_log(control::DISCONNECT_NETWORK, CHANGE),
        // The check repairs networks and causes load on every node.
        recorded(control::VERIFY_NETWORKS, CHANGE_OR_FORWARDED, Daemon),
        unrecorded(events::WATCH, LOOK),
        // Contains the users, addresses and commands of others.
        unrecorded(events::WATCH_AUDIT, CHANGE),
        unrecorded(daemon::GET_STATUS, LOCAL),
        recorded(daemon::INIT, LOCAL, Daemon),
        recorded(daemon::JOIN, LOCAL, Daemon),
        recorded(daemon::LEAVE, LOCAL, Daemon),
        recorded(daemon::UNLOCK, LOCAL, Daemon),
        unrecorded(daemon::GET_DEBUG_INFO, LOCAL),
        recorded(daemon::SET_LOG_FILTER, LOCAL, Daemon),
        recorded(daemon::FORCE_NEW_CLUSTER, LOCAL, Daemon),
        // Contains all keys of the cluster.
        recorded(daemon::BACKUP, LOCAL, Daemon),
        recorded(daemon::RESTORE, LOCAL, Daemon),
        // Managers send them to the node of the container, where each needs a permission of the leader.
        session(containers::EXEC, CHANGE_OR_FORWARDED),
        session(containers::ATTACH, CHANGE_OR_FORWARDED),
        session(containers::FORWARD, CHANGE_OR_FORWARDED),
        unrecorded(containers::GET_FILE, CHANGE_OR_FORWARDED),
        session(containers::READ_FILES, CHANGE_OR_FORWARDED),
        session(containers::WRITE_FILES, CHANGE_OR_FORWARDED),
        unrecorded(containers::LIST_CHANGES, LOOK_OR_FORWARDED),
        unrecorded(containers::WATCH_STATISTICS, LOOK_OR_FORWARDED),
        unrecorded(containers::LIST_PROCESSES, LOOK_OR_FORWARDED),
        unrecorded(containers::INSPECT, LOOK_OR_FORWARDED),
        unrecorded(containers::READ_LOGS, LOOK_OR_FORWARDED),
        unrecorded(containers::WAIT, LOOK_OR_FORWARDED),
        recorded(containers::STOP, CHANGE_OR_FORWARDED, Container),
        recorded(containers::KILL, CHANGE_OR_FORWARDED, Container),
        named_pair(local_containers::CREATE, LOCAL, Container, |request| {
            let container = request.spec.and_then(|spec| spec.task?.container);
            (request.name, container.unwrap_or_default().image)
        }),
        named(local_containers::START, LOCAL, Container, |request| request.key),
        named(local_containers::STOP, LOCAL, Container, |request| request.key),
        named(local_containers::RESTART, LOCAL, Container, |request| request.key),
        named(local_containers::KILL, LOCAL, Container, |request| request.key),
        named(local_containers::PAUSE, LOCAL, Container, |request| request.key),
        named(local_containers::REMOVE, LOCAL, Container, |request| request.key),
        named_pair(local_containers::RENAME, LOCAL, Container, |request| {
            (request.key, request.name)
        }),
        named(local_containers::UPDATE, LOCAL, Container, |request| request.key),
        unrecorded(local_containers::LIST, ANY_NODE),
        named(local_containers::PRUNE, ANY_NODE, Container, |request| request.filters.join(" ")),
        named_pair(local_containers::COMMIT, ANY_NODE, Container, |request| {
            (request.key, request.image)
        }),
        named(local_containers::EXPORT, ANY_NODE, Container, |request| request.key),
        named(local_networks::CREATE, LOCAL, Network, |request| {
            request.spec.unwrap_or_default().name
        }),
        unrecorded(local_networks::LIST, ANY_NODE),
        named(local_networks::REMOVE, LOCAL, Network, |request| request.key),
        named(local_networks::PRUNE, ANY_NODE, Network, |request| request.filters.join(" ")),
        named_pair(local_networks::CONNECT_NETWORK, LOCAL, Network, |request| {
            (request.endpoint.unwrap_or_default().network, request.container)
        }),
        named_pair(local_networks::DISCONNECT_NETWORK, LOCAL, Network, |request| {
            (request.network, request.container)
        }),
        // Like the requests to containers, they need a permission of the leader on another node.
        session(builds::BUILD, CHANGE_OR_FORWARDED),
        recorded(builds::SHELL, CHANGE_OR_FORWARDED, Builder),
        recorded(builds::READ_STEP, CHANGE_OR_FORWARDED, Builder),
        unrecorded(builds::GET_USAGE, ANY_NODE),
        recorded(builds::PRUNE, ANY_NODE, Builder),
        recorded(images::LOAD, ANY_NODE, Image),
        named(images::IMPORT, ANY_NODE, Image, |request| request.name),
        unrecorded(images::LIST, ANY_NODE),
        unrecorded(images::INSPECT, ANY_NODE),
        named(images::REMOVE, ANY_NODE, Image, |request| request.key),
        named(images::PULL, LOCAL, Image, |request| request.name),
        named(images::PUSH, LOCAL, Image, |request| request.name),
        named_pair(images::TAG, LOCAL, Image, |request| (request.key, request.name)),
        named(images::SAVE, LOCAL, Image, |request| request.keys.join(" ")),
        unrecorded(images::GET_HISTORY, LOCAL),
        named(images::LOGIN, LOCAL, Image, |request| request.registry),
        unrecorded(images::LIST_TAGS, LOCAL),
        recorded(images::PRUNE, ANY_NODE, Image),
        named(images::ADD_SIGNATURE, LOCAL, Image, |request| request.name),
        unrecorded(images::VERIFY, LOCAL),
        named(volumes::CREATE, ANY_NODE, Volume, |request| request.name),
        unrecorded(volumes::LIST, ANY_NODE),
        unrecorded(volumes::INSPECT, ANY_NODE),
        named(volumes::UPDATE, ANY_NODE, Volume, |request| request.name),
        named(volumes::REMOVE, ANY_NODE, Volume, |request| request.name),
        named(volumes::PRUNE, ANY_NODE, Volume, |request| request.names.join(" ")),
        named(volumes::EXPORT, ANY_NODE, Volume, |request| request.name),
        named(volumes::IMPORT, ANY_NODE, Volume, |request| request.name),
        // A plugin can be root on its node, like any service of an operator. Its settings can be passwords.
        unrecorded(plugins::GET_PRIVILEGES, ANY_NODE),
        named_pair(plugins::INSTALL, ANY_NODE, Daemon, |request| (request.remote, request.alias)),
        unrecorded(plugins::LIST, ANY_NODE),
        unrecorded(plugins::INSPECT, ANY_NODE),
        named(plugins::ENABLE, ANY_NODE, Daemon, |request| request.name),
        named(plugins::DISABLE, ANY_NODE, Daemon, |request| request.name),
        named(plugins::SET, ANY_NODE, Daemon, |request| request.name),
        named(plugins::REMOVE, ANY_NODE, Daemon, |request| request.name),
    ]
});

/// The rules for one RPC.
pub(crate) struct Row {
    pub(crate) path: &'static str,
    pub(crate) callers: &'static [Caller],
    pub(crate) recording: Recording,
}

/// How the audit log records a call by a user.
pub(crate) enum Recording {
    /// The RPC changes nothing and returns no keys or files, or users cannot call it.
    None,
    /// The entry of the Raft log contains the user, so a change never exists without its record.
    InRaftLog,
    /// The node of the container records the start and the end.
    Session,
    /// The daemon records the request before the service receives it.
    OnArrival { kind: EventKind, names: Option<Names> },
}

/// Returns the name of the object of an encoded request, and that of a second object, which can be
/// empty. Returns `None` if the request is invalid.
pub(crate) type Names = Box<dyn Fn(Bytes) -> Option<(String, String)> + Send + Sync>;

/// The row of the RPC with this path.
pub(crate) fn find(path: &str) -> Option<&'static Row> {
    TABLE.iter().find(|row| row.path == path)
}

fn unrecorded<Q>(rpc: Rpc<Q>, callers: &'static [Caller]) -> Row {
    Row { path: rpc.path, callers, recording: Recording::None }
}

fn in_raft_log<Q>(rpc: Rpc<Q>, callers: &'static [Caller]) -> Row {
    Row { path: rpc.path, callers, recording: Recording::InRaftLog }
}

fn session<Q>(rpc: Rpc<Q>, callers: &'static [Caller]) -> Row {
    Row { path: rpc.path, callers, recording: Recording::Session }
}

/// Recorded without reading the request, which can contain keys.
fn recorded<Q>(rpc: Rpc<Q>, callers: &'static [Caller], kind: EventKind) -> Row {
    Row { path: rpc.path, callers, recording: Recording::OnArrival { kind, names: None } }
}

/// Recorded with the name of its object.
fn named<Q: Message + Default + 'static>(
    rpc: Rpc<Q>,
    callers: &'static [Caller],
    kind: EventKind,
    name: fn(Q) -> String,
) -> Row {
    let names: Names = Box::new(move |bytes| Some((name(Q::decode(bytes).ok()?), String::new())));
    Row { path: rpc.path, callers, recording: Recording::OnArrival { kind, names: Some(names) } }
}

/// Recorded with the names of its object and of a second one.
fn named_pair<Q: Message + Default + 'static>(
    rpc: Rpc<Q>,
    callers: &'static [Caller],
    kind: EventKind,
    names: fn(Q) -> (String, String),
) -> Row {
    let names: Names = Box::new(move |bytes| Q::decode(bytes).ok().map(names));
    Row { path: rpc.path, callers, recording: Recording::OnArrival { kind, names: Some(names) } }
}
