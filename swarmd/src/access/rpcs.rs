//! The table of all RPCs: who may call each one, and how the audit log records it. An RPC without
//! a row is denied.
//!
//! The function that makes a row says how a call by a user is recorded. For example, this row lets
//! local users start containers, and records each attempt with the name of the container:
//!
//! ```text
//! named(local_containers::START, LOCAL, Container, |request| request.key)
//! ```

use std::sync::LazyLock;

use bytes::Bytes;
use prost::Message;
use proto::rpc::Rpc;
use proto::rpcs::{
    backups, builds, ca, containers, control, daemon, departures, dispatcher, events,
    image_transfer, images, local_containers, local_networks, log_broker, maintenance, node,
    plugins, raft, volume_transfer, volumes,
};
use transport::authorize::Caller;
use types::EventKind::{self, Builder, Container, Daemon, Image, Network, Volume};

/// Local processes, through the socket.
const LOCAL: &[Caller] = &[Caller::Local];
const MANAGERS: &[Caller] = &[Caller::Manager];
/// All nodes of the cluster.
const NODES: &[Caller] = &[Caller::Worker, Caller::Manager];
/// Read access. Responses contain no secrets, and readers do not receive join tokens.
const READ: &[Caller] = &[Caller::Local, Caller::Operator, Caller::Reader];
/// Read access, and managers that forward requests to the leader.
const READ_OR_FORWARDED: &[Caller] =
    &[Caller::Local, Caller::Operator, Caller::Reader, Caller::Manager];
/// Write access: local processes, and remote clients with the operator role.
const WRITE: &[Caller] = &[Caller::Local, Caller::Operator];
/// Write access, and managers that forward a request to the leader or to the node that it concerns.
const WRITE_OR_FORWARDED: &[Caller] = &[Caller::Local, Caller::Operator, Caller::Manager];
/// A shorter name for the RPCs about objects of a machine, such as images, on any node.
const ANY_NODE: &[Caller] = WRITE_OR_FORWARDED;
/// Like [`READ`] and [`WRITE`], and deployers. The control API limits them to their own stacks.
const READ_STACK: &[Caller] = &[Caller::Local, Caller::Operator, Caller::Reader, Caller::Deployer];
const READ_STACK_OR_FORWARDED: &[Caller] =
    &[Caller::Local, Caller::Operator, Caller::Reader, Caller::Deployer, Caller::Manager];
const WRITE_STACK: &[Caller] = &[Caller::Local, Caller::Operator, Caller::Deployer];
const READ_IN_STACK: &[Caller] =
    &[Caller::Local, Caller::Operator, Caller::Reader, Caller::Deployer, Caller::Manager];
/// Like [`WRITE_OR_FORWARDED`], and deployers. The router limits them to their tasks and images.
const RUN_IN_STACK: &[Caller] =
    &[Caller::Local, Caller::Operator, Caller::Deployer, Caller::Manager];
/// Everyone: a joining machine has no certificate yet.
pub(crate) const ANYONE: &[Caller] = &Caller::ALL;

pub(crate) static TABLE: LazyLock<Vec<Row>> = LazyLock::new(|| {
    vec![
        unrecorded(ca::GET_ROOT_CERTIFICATE, ANYONE),
        // The token or the client certificate determines what is issued.
        recorded(ca::ISSUE_NODE_CERTIFICATE, ANYONE, Daemon),
        // The request is signed with the key that the cluster knows for the node.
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
        // Only the receiver of a log may reach its database.
        unrecorded(volume_transfer::RELAY_LOG, NODES),
        unrecorded(node::ANNOUNCE_MANAGERS, MANAGERS),
        unrecorded(raft::APPEND_ENTRIES, MANAGERS),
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
        unrecorded(control::GET_CLUSTER, READ_STACK),
        in_raft_log(control::UPDATE_CLUSTER, WRITE),
        in_raft_log(control::FINISH_UPGRADE, WRITE),
        recorded(control::GET_UNLOCK_KEY, WRITE, Daemon),
        in_raft_log(control::ROTATE_ROOT, WRITE),
        in_raft_log(control::ROTATE_JOIN_TOKEN, WRITE),
        in_raft_log(control::CREATE_JOIN_TOKEN, WRITE),
        unrecorded(control::LIST_JOIN_TOKENS, READ),
        in_raft_log(control::REMOVE_JOIN_TOKEN, WRITE),
        // Remote access can only be granted locally on a manager.
        in_raft_log(control::CREATE_CLIENT, LOCAL),
        in_raft_log(control::RENEW_CLIENT, LOCAL),
        unrecorded(control::LIST_CLIENTS, READ),
        in_raft_log(control::UPDATE_CLIENT, WRITE),
        in_raft_log(control::REMOVE_CLIENT, WRITE),
        unrecorded(control::LIST_NODES, READ_STACK),
        unrecorded(control::GET_NODE, READ),
        in_raft_log(control::UPDATE_NODE, WRITE),
        unrecorded(control::PLAN_NODE, WRITE),
        in_raft_log(control::DRAIN_NODE, WRITE),
        // A node can only ask for itself.
        unrecorded(departures::DEPART, NODES),
        in_raft_log(control::REMOVE_NODE, WRITE),
        in_raft_log(control::ABANDON_VOLUMES, WRITE),
        in_raft_log(control::MOVE_VOLUME, WRITE),
        unrecorded(control::GET_VOLUME_MOVE, READ),
        unrecorded(control::LIST_NEEDED_VOLUMES, READ),
        unrecorded(control::LIST_SWARM_VOLUMES, READ),
        unrecorded(control::LIST_BACKUPS, READ_STACK),
        in_raft_log(control::RUN_BACKUP, WRITE_STACK),
        in_raft_log(control::RESTORE_SERVICE, WRITE),
        // The destination receives all keys of the swarm, as `daemon::BACKUP` does.
        recorded(backups::SETUP, LOCAL, Daemon),
        unrecorded(backups::LIST_SNAPSHOTS, READ_STACK),
        recorded(backups::FETCH_SWARM, LOCAL, Daemon),
        // A node can only report on its own tasks.
        unrecorded(backups::REPORT, NODES),
        in_raft_log(control::CREATE_SERVICE, WRITE),
        in_raft_log(control::RUN_COMMAND, WRITE_STACK),
        unrecorded(control::LIST_SERVICES, READ_STACK),
        unrecorded(control::GET_SERVICE, READ_STACK),
        in_raft_log(control::UPDATE_SERVICE, WRITE_STACK),
        in_raft_log(control::REMOVE_SERVICE, WRITE_STACK),
        in_raft_log(control::RUN_JOB, WRITE_STACK),
        in_raft_log(control::PROMOTE, WRITE_STACK),
        in_raft_log(control::STOP_ANYWAY, WRITE_STACK),
        in_raft_log(control::REBALANCE, WRITE),
        unrecorded(control::LIST_ROUTES, READ_STACK_OR_FORWARDED),
        unrecorded(control::LIST_FAILING_ROUTES, READ_STACK_OR_FORWARDED),
        in_raft_log(control::RETRY_CERTIFICATE, WRITE),
        unrecorded(control::PLAN_SERVICE, WRITE),
        unrecorded(control::WATCH_SERVICE, READ_STACK),
        unrecorded(control::WATCH_STACK, READ_STACK),
        unrecorded(control::SERVICE_LOGS, READ_IN_STACK),
        in_raft_log(control::DEPLOY_STACK, WRITE_STACK),
        unrecorded(control::LIST_OUTDATED_IMAGES, WRITE_STACK),
        in_raft_log(control::ROLLBACK_STACK, WRITE_STACK),
        in_raft_log(control::ROLLBACK_STACK_DATA, WRITE_STACK),
        in_raft_log(control::REMOVE_STACK, WRITE_STACK),
        in_raft_log(control::STOP_STACK, WRITE_STACK),
        in_raft_log(control::START_STACK, WRITE_STACK),
        in_raft_log(control::MOVE_STACK, WRITE),
        unrecorded(control::GET_STACK_RULES, READ_STACK),
        unrecorded(control::LIST_DEPLOYMENTS, READ_STACK),
        unrecorded(control::LIST_TASKS, READ_STACK),
        unrecorded(control::GET_TASK, READ_STACK),
        in_raft_log(control::LOGIN_REGISTRY, WRITE),
        in_raft_log(control::LOGOUT_REGISTRY, WRITE),
        unrecorded(control::LIST_REGISTRIES, READ),
        // The data of secrets arrives encrypted and is never returned.
        unrecorded(control::GET_SEAL_KEY, WRITE_STACK),
        in_raft_log(control::CREATE_SECRET, WRITE),
        unrecorded(control::LIST_SECRETS, READ),
        unrecorded(control::GET_SECRET, READ),
        in_raft_log(control::UPDATE_SECRET, WRITE),
        in_raft_log(control::REMOVE_SECRET, WRITE),
        in_raft_log(control::CREATE_CONFIG, WRITE),
        unrecorded(control::LIST_CONFIGS, READ),
        unrecorded(control::GET_CONFIG, READ),
        in_raft_log(control::UPDATE_CONFIG, WRITE),
        in_raft_log(control::REMOVE_CONFIG, WRITE),
        in_raft_log(control::CREATE_NETWORK, WRITE),
        unrecorded(control::LIST_NETWORKS, READ),
        unrecorded(control::GET_NETWORK, READ),
        in_raft_log(control::REMOVE_NETWORK, WRITE),
        in_raft_log(control::PRUNE_NETWORKS, WRITE),
        in_raft_log(control::CONNECT_NETWORK, WRITE),
        in_raft_log(control::DISCONNECT_NETWORK, WRITE),
        // The check repairs networks and causes load on every node.
        recorded(control::VERIFY_NETWORKS, WRITE_OR_FORWARDED, Daemon),
        unrecorded(events::WATCH, READ_STACK),
        // Readers are excluded: the audit log shows the addresses and commands of other users.
        unrecorded(events::WATCH_AUDIT, WRITE),
        unrecorded(daemon::GET_STATUS, LOCAL),
        recorded(daemon::INIT, LOCAL, Daemon),
        recorded(daemon::JOIN, LOCAL, Daemon),
        recorded(daemon::LEAVE, LOCAL, Daemon),
        unrecorded(daemon::PLAN_LEAVE, LOCAL),
        recorded(daemon::ADVERTISE, LOCAL, Daemon),
        recorded(daemon::RECONNECT, LOCAL, Daemon),
        recorded(daemon::UNLOCK, LOCAL, Daemon),
        unrecorded(daemon::GET_DEBUG_INFO, LOCAL),
        recorded(daemon::SET_LOG_FILTER, LOCAL, Daemon),
        recorded(daemon::FORCE_NEW_CLUSTER, LOCAL, Daemon),
        // A backup changes nothing, but is recorded because it contains all keys of the cluster.
        recorded(daemon::BACKUP, LOCAL, Daemon),
        recorded(daemon::RESTORE, LOCAL, Daemon),
        // Managers forward requests for a container to its node, with a permission of the leader.
        session(containers::EXEC, RUN_IN_STACK),
        session(containers::ATTACH, RUN_IN_STACK),
        session(containers::FORWARD, RUN_IN_STACK),
        // It only describes a file, and returns no content.
        unrecorded(containers::GET_FILE, WRITE_OR_FORWARDED),
        session(containers::READ_FILES, WRITE_OR_FORWARDED),
        session(containers::WRITE_FILES, WRITE_OR_FORWARDED),
        unrecorded(containers::LIST_CHANGES, READ_OR_FORWARDED),
        unrecorded(containers::WATCH_STATISTICS, READ_OR_FORWARDED),
        unrecorded(containers::LIST_USAGE, READ_OR_FORWARDED),
        // The router removes the addresses of visitors, and the requests to other stacks.
        unrecorded(containers::WATCH_REQUESTS, READ_IN_STACK),
        unrecorded(containers::LIST_PROCESSES, READ_IN_STACK),
        unrecorded(containers::INSPECT, READ_OR_FORWARDED),
        unrecorded(containers::READ_LOGS, READ_OR_FORWARDED),
        unrecorded(containers::WAIT, READ_IN_STACK),
        recorded(containers::STOP, WRITE_OR_FORWARDED, Container),
        recorded(containers::KILL, WRITE_OR_FORWARDED, Container),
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
        unrecorded(local_networks::FIND_CLOSED_PORTS, ANY_NODE),
        named(local_networks::REMOVE, LOCAL, Network, |request| request.key),
        named(local_networks::PRUNE, ANY_NODE, Network, |request| request.filters.join(" ")),
        named_pair(local_networks::CONNECT_NETWORK, LOCAL, Network, |request| {
            (request.endpoint.unwrap_or_default().network, request.container)
        }),
        named_pair(local_networks::DISCONNECT_NETWORK, LOCAL, Network, |request| {
            (request.network, request.container)
        }),
        // Builds on another node need a permission of the leader, like requests to containers.
        session(builds::BUILD, RUN_IN_STACK),
        recorded(builds::SHELL, WRITE_OR_FORWARDED, Builder),
        recorded(builds::READ_STEP, WRITE_OR_FORWARDED, Builder),
        unrecorded(builds::GET_USAGE, ANY_NODE),
        recorded(builds::PRUNE, ANY_NODE, Builder),
        recorded(images::LOAD, ANY_NODE, Image),
        named(images::LOAD_AS, RUN_IN_STACK, Image, |request| request.name),
        named(images::IMPORT, ANY_NODE, Image, |request| request.name),
        unrecorded(images::LIST, ANY_NODE),
        unrecorded(images::INSPECT, ANY_NODE),
        named(images::REMOVE, ANY_NODE, Image, |request| request.key),
        named(images::PULL, LOCAL, Image, |request| request.name),
        named(images::PUSH, LOCAL, Image, |request| request.name),
        named_pair(images::TAG, LOCAL, Image, |request| (request.key, request.name)),
        named(images::SAVE, ANY_NODE, Image, |request| request.keys.join(" ")),
        unrecorded(images::GET_HISTORY, LOCAL),
        named(images::LOGIN, LOCAL, Image, |request| request.registry),
        unrecorded(images::LIST_TAGS, LOCAL),
        recorded(images::PRUNE, ANY_NODE, Image),
        named(images::ADD_SIGNATURE, LOCAL, Image, |request| request.name),
        unrecorded(images::VERIFY, LOCAL),
        named(volumes::CREATE, ANY_NODE, Volume, |request| request.name),
        unrecorded(volumes::LIST, ANY_NODE),
        unrecorded(volumes::INSPECT, ANY_NODE),
        unrecorded(volumes::FIND_PATHS, ANY_NODE),
        named(volumes::UPDATE, ANY_NODE, Volume, |request| request.name),
        named(volumes::REMOVE, ANY_NODE, Volume, |request| request.name),
        named(volumes::PRUNE, ANY_NODE, Volume, |request| request.names.join(" ")),
        named(volumes::EXPORT, ANY_NODE, Volume, |request| request.name),
        named(volumes::IMPORT, ANY_NODE, Volume, |request| request.name),
        unrecorded(volumes::FIND_DOCKER_PROJECT, ANY_NODE),
        named(volumes::IMPORT_FROM_DOCKER, ANY_NODE, Volume, |request| request.name),
        // The node limits a deployer to the volumes of its stacks.
        named(volumes::SAVE, RUN_IN_STACK, Volume, |request| request.names.join(" ")),
        unrecorded(volumes::ADVANCE_SAVE, RUN_IN_STACK),
        unrecorded(volumes::COMPARE_FILES, RUN_IN_STACK),
        named(volumes::STAGE_FILES, RUN_IN_STACK, Volume, |request| request.volume),
        named(volumes::REMOVE_OF_STACK, RUN_IN_STACK, Volume, |request| request.stack),
        unrecorded(volumes::LIST_TRASH, RUN_IN_STACK),
        named(volumes::RESTORE_FROM_TRASH, RUN_IN_STACK, Volume, |request| request.id),
        named(volumes::EMPTY_TRASH, ANY_NODE, Volume, |request| request.ids.join(" ")),
        // Operators may manage plugins: a plugin can be root on its node, but so can their
        // services. Settings of plugins can be passwords, so only names are recorded.
        unrecorded(plugins::GET_PRIVILEGES, ANY_NODE),
        named_pair(plugins::INSTALL, ANY_NODE, Daemon, |request| (request.remote, request.alias)),
        unrecorded(plugins::LIST, ANY_NODE),
        unrecorded(plugins::INSPECT, ANY_NODE),
        named(plugins::ENABLE, ANY_NODE, Daemon, |request| request.name),
        named(plugins::DISABLE, ANY_NODE, Daemon, |request| request.name),
        named(plugins::SET, ANY_NODE, Daemon, |request| request.name),
        named(plugins::REMOVE, ANY_NODE, Daemon, |request| request.name),
        // For the same reason, operators may replace the programs of a node.
        unrecorded(maintenance::GET_STATUS, ANY_NODE),
        unrecorded(maintenance::CLAIM, ANY_NODE),
        named_pair(maintenance::INSTALL, ANY_NODE, Daemon, |request| {
            (request.version, request.sha256)
        }),
        named(maintenance::CONFIRM, ANY_NODE, Daemon, |request| request.version),
        recorded(maintenance::REBOOT, ANY_NODE, Daemon),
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
    Unrecorded,
    /// The entry of the Raft log contains the user, so a change never exists without its record.
    InRaftLog,
    /// The node of the container records the start and the end.
    Session,
    /// The daemon records the request before the service receives it.
    OnArrival { kind: EventKind, names: Option<NameDecoder> },
}

/// Returns the name of the object of an encoded request, and that of a second object, which can be
/// empty. Returns `None` if the request is invalid.
pub(crate) type NameDecoder = Box<dyn Fn(Bytes) -> Option<(String, String)> + Send + Sync>;

/// The row of the RPC with this path.
pub(crate) fn find(path: &str) -> Option<&'static Row> {
    TABLE.iter().find(|row| row.path == path)
}

fn unrecorded<Request>(rpc: Rpc<Request>, callers: &'static [Caller]) -> Row {
    Row { path: rpc.path, callers, recording: Recording::Unrecorded }
}

fn in_raft_log<Request>(rpc: Rpc<Request>, callers: &'static [Caller]) -> Row {
    Row { path: rpc.path, callers, recording: Recording::InRaftLog }
}

fn session<Request>(rpc: Rpc<Request>, callers: &'static [Caller]) -> Row {
    Row { path: rpc.path, callers, recording: Recording::Session }
}

/// Recorded without reading the request, which can contain keys.
fn recorded<Request>(rpc: Rpc<Request>, callers: &'static [Caller], kind: EventKind) -> Row {
    Row { path: rpc.path, callers, recording: Recording::OnArrival { kind, names: None } }
}

/// Recorded with the name of its object.
fn named<Request: Message + Default + 'static>(
    rpc: Rpc<Request>,
    callers: &'static [Caller],
    kind: EventKind,
    name: fn(Request) -> String,
) -> Row {
    let names: NameDecoder =
        Box::new(move |bytes| Some((name(Request::decode(bytes).ok()?), String::new())));
    Row { path: rpc.path, callers, recording: Recording::OnArrival { kind, names: Some(names) } }
}

/// Recorded with the names of its object and of a second one.
fn named_pair<Request: Message + Default + 'static>(
    rpc: Rpc<Request>,
    callers: &'static [Caller],
    kind: EventKind,
    names: fn(Request) -> (String, String),
) -> Row {
    let decoder: NameDecoder = Box::new(move |bytes| Request::decode(bytes).ok().map(names));
    Row { path: rpc.path, callers, recording: Recording::OnArrival { kind, names: Some(decoder) } }
}
