//! Authorization rules of all RPCs. Everything else is denied.

use std::fmt::Write as _;
use std::sync::Arc;

use manager::store::{State, Store};
use transport::authorize::{Caller, Rule};
use transport::identity::{BACKDATE, PeerCertificate};
use transport::tls::{CertificateStatus, Registry};
use types::NodeRole;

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
const ANYONE: &[Caller] = &Caller::ALL;

/// Every RPC with its permitted callers.
pub const RULES: &[Rule] = &[
    // The token or the client certificate determines what is issued.
    ("/swarm.ca.v1.Ca/GetRootCertificate", ANYONE),
    ("/swarm.ca.v1.Ca/IssueNodeCertificate", ANYONE),
    // Signed with the known key of the node.
    ("/swarm.ca.v1.Ca/ReissueNodeCertificate", ANYONE),
    // Agents can only act for the node of their certificate.
    ("/swarm.dispatcher.v1.Dispatcher/Session", NODES),
    ("/swarm.dispatcher.v1.Dispatcher/PermitContainer", MANAGERS),
    ("/swarm.logs.v1.LogBroker/Publish", NODES),
    // Each node may only read the images of its tasks.
    ("/swarm.images.v1.ImageTransfer/GetImage", NODES),
    ("/swarm.images.v1.ImageTransfer/GetLayer", NODES),
    // Only the target of a move may read its volumes.
    ("/swarm.volumes.v1.VolumeTransfer/ReadVolumes", NODES),
    ("/swarm.node.v1.Node/AnnounceManagers", MANAGERS),
    ("/swarm.raft.v1.Raft/AppendEntries", MANAGERS),
    ("/swarm.raft.v1.Raft/Heartbeat", MANAGERS),
    ("/swarm.raft.v1.Raft/Vote", MANAGERS),
    ("/swarm.raft.v1.Raft/PreVote", MANAGERS),
    ("/swarm.raft.v1.Raft/InstallSnapshot", MANAGERS),
    ("/swarm.raft.v1.Raft/TransferLeader", MANAGERS),
    ("/swarm.raft.v1.Raft/Propose", MANAGERS),
    ("/swarm.raft.v1.Raft/ReadIndex", MANAGERS),
    ("/swarm.raft.v1.Raft/AddMember", MANAGERS),
    ("/swarm.raft.v1.Raft/RemoveMember", MANAGERS),
    ("/swarm.raft.v1.Raft/Health", MANAGERS),
    ("/swarm.raft.v1.Raft/NotifyRemoved", MANAGERS),
    ("/swarm.control.v1.Control/GetCluster", LOOK),
    ("/swarm.control.v1.Control/UpdateCluster", CHANGE),
    ("/swarm.control.v1.Control/GetUnlockKey", CHANGE),
    ("/swarm.control.v1.Control/RotateRoot", CHANGE),
    ("/swarm.control.v1.Control/RotateJoinToken", CHANGE),
    ("/swarm.control.v1.Control/CreateJoinToken", CHANGE),
    ("/swarm.control.v1.Control/ListJoinTokens", LOOK),
    ("/swarm.control.v1.Control/RemoveJoinToken", CHANGE),
    // Remote access can only be granted locally on a manager.
    ("/swarm.control.v1.Control/CreateClient", LOCAL),
    ("/swarm.control.v1.Control/ListClients", LOOK),
    ("/swarm.control.v1.Control/RemoveClient", CHANGE),
    ("/swarm.control.v1.Control/ListNodes", LOOK),
    ("/swarm.control.v1.Control/GetNode", LOOK),
    ("/swarm.control.v1.Control/UpdateNode", CHANGE),
    ("/swarm.control.v1.Control/PlanNode", CHANGE),
    ("/swarm.control.v1.Control/RemoveNode", CHANGE),
    ("/swarm.control.v1.Control/AbandonVolumes", CHANGE),
    ("/swarm.control.v1.Control/MoveVolume", CHANGE),
    ("/swarm.control.v1.Control/GetVolumeMove", LOOK),
    ("/swarm.control.v1.Control/ListNeededVolumes", LOOK),
    ("/swarm.control.v1.Control/CreateService", CHANGE),
    ("/swarm.control.v1.Control/ListServices", LOOK),
    ("/swarm.control.v1.Control/GetService", LOOK),
    ("/swarm.control.v1.Control/UpdateService", CHANGE),
    ("/swarm.control.v1.Control/RemoveService", CHANGE),
    ("/swarm.control.v1.Control/RunJob", CHANGE),
    ("/swarm.control.v1.Control/Promote", CHANGE),
    ("/swarm.control.v1.Control/Rebalance", CHANGE),
    ("/swarm.control.v1.Control/ListRoutes", LOOK),
    ("/swarm.control.v1.Control/RetryCertificate", CHANGE),
    ("/swarm.control.v1.Control/PlanService", CHANGE),
    ("/swarm.control.v1.Control/WatchService", LOOK),
    ("/swarm.control.v1.Control/ServiceLogs", LOOK_OR_FORWARDED),
    ("/swarm.control.v1.Control/DeployStack", CHANGE),
    ("/swarm.control.v1.Control/RollbackStack", CHANGE),
    ("/swarm.control.v1.Control/RemoveStack", CHANGE),
    ("/swarm.control.v1.Control/ListDeployments", LOOK),
    ("/swarm.control.v1.Control/ListTasks", LOOK),
    ("/swarm.control.v1.Control/GetTask", LOOK),
    ("/swarm.control.v1.Control/LoginRegistry", CHANGE),
    ("/swarm.control.v1.Control/LogoutRegistry", CHANGE),
    ("/swarm.control.v1.Control/ListRegistries", LOOK),
    // Contents arrive encrypted and are never returned; readers see names and labels.
    ("/swarm.control.v1.Control/GetSealKey", CHANGE),
    ("/swarm.control.v1.Control/CreateSecret", CHANGE),
    ("/swarm.control.v1.Control/ListSecrets", LOOK),
    ("/swarm.control.v1.Control/GetSecret", LOOK),
    ("/swarm.control.v1.Control/UpdateSecret", CHANGE),
    ("/swarm.control.v1.Control/RemoveSecret", CHANGE),
    ("/swarm.control.v1.Control/CreateConfig", CHANGE),
    ("/swarm.control.v1.Control/ListConfigs", LOOK),
    ("/swarm.control.v1.Control/GetConfig", LOOK),
    ("/swarm.control.v1.Control/UpdateConfig", CHANGE),
    ("/swarm.control.v1.Control/RemoveConfig", CHANGE),
    ("/swarm.control.v1.Control/CreateNetwork", CHANGE),
    ("/swarm.control.v1.Control/ListNetworks", LOOK),
    ("/swarm.control.v1.Control/GetNetwork", LOOK),
    ("/swarm.control.v1.Control/RemoveNetwork", CHANGE),
    ("/swarm.control.v1.Control/PruneNetworks", CHANGE),
    ("/swarm.control.v1.Control/ConnectNetwork", CHANGE),
    ("/swarm.control.v1.Control/DisconnectNetwork", CHANGE),
    // The check repairs networks and causes load on every node.
    ("/swarm.control.v1.Control/VerifyNetworks", CHANGE_OR_FORWARDED),
    ("/swarm.events.v1.Events/Watch", LOOK),
    // Contains the users, addresses and commands of others.
    ("/swarm.events.v1.Events/WatchAudit", CHANGE),
    ("/swarm.daemon.v1.Daemon/GetStatus", LOCAL),
    ("/swarm.daemon.v1.Daemon/Init", LOCAL),
    ("/swarm.daemon.v1.Daemon/Join", LOCAL),
    ("/swarm.daemon.v1.Daemon/Leave", LOCAL),
    ("/swarm.daemon.v1.Daemon/Unlock", LOCAL),
    ("/swarm.daemon.v1.Daemon/GetDebugInfo", LOCAL),
    ("/swarm.daemon.v1.Daemon/SetLogFilter", LOCAL),
    ("/swarm.daemon.v1.Daemon/ForceNewCluster", LOCAL),
    // Contains all keys of the cluster.
    ("/swarm.daemon.v1.Daemon/Backup", LOCAL),
    ("/swarm.daemon.v1.Daemon/Restore", LOCAL),
    // Managers send them to the node of the container, where each needs a permission of the leader.
    ("/swarm.containers.v1.Containers/Exec", CHANGE_OR_FORWARDED),
    ("/swarm.containers.v1.Containers/Attach", CHANGE_OR_FORWARDED),
    ("/swarm.containers.v1.Containers/Forward", CHANGE_OR_FORWARDED),
    ("/swarm.containers.v1.Containers/GetFile", CHANGE_OR_FORWARDED),
    ("/swarm.containers.v1.Containers/ReadFiles", CHANGE_OR_FORWARDED),
    ("/swarm.containers.v1.Containers/WriteFiles", CHANGE_OR_FORWARDED),
    ("/swarm.containers.v1.Containers/ListChanges", LOOK_OR_FORWARDED),
    ("/swarm.containers.v1.Containers/WatchStatistics", LOOK_OR_FORWARDED),
    ("/swarm.containers.v1.Containers/ListProcesses", LOOK_OR_FORWARDED),
    ("/swarm.containers.v1.Containers/Inspect", LOOK_OR_FORWARDED),
    ("/swarm.containers.v1.Containers/ReadLogs", LOOK_OR_FORWARDED),
    ("/swarm.containers.v1.Containers/Wait", LOOK_OR_FORWARDED),
    ("/swarm.containers.v1.Containers/Stop", CHANGE_OR_FORWARDED),
    ("/swarm.containers.v1.Containers/Kill", CHANGE_OR_FORWARDED),
    ("/swarm.local.v1.LocalContainers/Create", LOCAL),
    ("/swarm.local.v1.LocalContainers/Start", LOCAL),
    ("/swarm.local.v1.LocalContainers/Stop", LOCAL),
    ("/swarm.local.v1.LocalContainers/Restart", LOCAL),
    ("/swarm.local.v1.LocalContainers/Kill", LOCAL),
    ("/swarm.local.v1.LocalContainers/Pause", LOCAL),
    ("/swarm.local.v1.LocalContainers/Remove", LOCAL),
    ("/swarm.local.v1.LocalContainers/Rename", LOCAL),
    ("/swarm.local.v1.LocalContainers/Update", LOCAL),
    ("/swarm.local.v1.LocalContainers/List", ANY_NODE),
    ("/swarm.local.v1.LocalContainers/Prune", ANY_NODE),
    ("/swarm.local.v1.LocalContainers/Commit", ANY_NODE),
    ("/swarm.local.v1.LocalContainers/Export", ANY_NODE),
    ("/swarm.local.v1.LocalNetworks/Create", LOCAL),
    ("/swarm.local.v1.LocalNetworks/List", ANY_NODE),
    ("/swarm.local.v1.LocalNetworks/Remove", LOCAL),
    ("/swarm.local.v1.LocalNetworks/Prune", ANY_NODE),
    ("/swarm.local.v1.LocalNetworks/ConnectNetwork", LOCAL),
    ("/swarm.local.v1.LocalNetworks/DisconnectNetwork", LOCAL),
    // Like the requests to containers, they need a permission of the leader on another node.
    ("/swarm.builds.v1.Builds/Build", CHANGE_OR_FORWARDED),
    ("/swarm.builds.v1.Builds/Shell", CHANGE_OR_FORWARDED),
    ("/swarm.builds.v1.Builds/ReadStep", CHANGE_OR_FORWARDED),
    ("/swarm.builds.v1.Builds/GetUsage", ANY_NODE),
    ("/swarm.builds.v1.Builds/Prune", ANY_NODE),
    ("/swarm.daemon.v1.Images/Load", ANY_NODE),
    ("/swarm.daemon.v1.Images/Import", ANY_NODE),
    ("/swarm.daemon.v1.Images/List", ANY_NODE),
    ("/swarm.daemon.v1.Images/Inspect", ANY_NODE),
    ("/swarm.daemon.v1.Images/Remove", ANY_NODE),
    ("/swarm.daemon.v1.Images/Pull", LOCAL),
    ("/swarm.daemon.v1.Images/Push", LOCAL),
    ("/swarm.daemon.v1.Images/Tag", LOCAL),
    ("/swarm.daemon.v1.Images/Save", LOCAL),
    ("/swarm.daemon.v1.Images/GetHistory", LOCAL),
    ("/swarm.daemon.v1.Images/Login", LOCAL),
    ("/swarm.daemon.v1.Images/ListTags", LOCAL),
    ("/swarm.daemon.v1.Images/Prune", ANY_NODE),
    ("/swarm.daemon.v1.Images/AddSignature", LOCAL),
    ("/swarm.daemon.v1.Images/Verify", LOCAL),
    ("/swarm.daemon.v1.Volumes/Create", ANY_NODE),
    ("/swarm.daemon.v1.Volumes/List", ANY_NODE),
    ("/swarm.daemon.v1.Volumes/Inspect", ANY_NODE),
    ("/swarm.daemon.v1.Volumes/Update", ANY_NODE),
    ("/swarm.daemon.v1.Volumes/Remove", ANY_NODE),
    ("/swarm.daemon.v1.Volumes/Prune", ANY_NODE),
    ("/swarm.daemon.v1.Volumes/Export", ANY_NODE),
    ("/swarm.daemon.v1.Volumes/Import", ANY_NODE),
    // A plugin can be root on its node, like any service of an operator. Its settings can be passwords.
    ("/swarm.daemon.v1.Plugins/GetPrivileges", ANY_NODE),
    ("/swarm.daemon.v1.Plugins/Install", ANY_NODE),
    ("/swarm.daemon.v1.Plugins/List", ANY_NODE),
    ("/swarm.daemon.v1.Plugins/Inspect", ANY_NODE),
    ("/swarm.daemon.v1.Plugins/Enable", ANY_NODE),
    ("/swarm.daemon.v1.Plugins/Disable", ANY_NODE),
    ("/swarm.daemon.v1.Plugins/Set", ANY_NODE),
    ("/swarm.daemon.v1.Plugins/Remove", ANY_NODE),
];

/// Certificate status according to the cluster state in `store`.
pub(crate) fn registry(store: Store) -> Registry {
    Arc::new(move |peer| certificate_status(&store.state(), peer))
}

/// A node that is missing in this store is judged by its certificate: a lagging manager would
/// otherwise reject the leader that updates it.
pub(crate) fn certificate_status(state: &State, peer: &PeerCertificate) -> CertificateStatus {
    let Some(cluster) = state.cluster() else {
        return match peer {
            PeerCertificate::Node(_) => CertificateStatus::Good,
            PeerCertificate::Client(_) => CertificateStatus::Removed,
        };
    };
    match peer {
        PeerCertificate::Node(node) if cluster.revoked.contains_key(&node.node_id) => {
            CertificateStatus::Removed
        }
        PeerCertificate::Node(node) if node.role == NodeRole::Manager => {
            let demoted = cluster.access.demoted.get(&node.node_id);
            let issued = node.cert_not_before.plus(BACKDATE);
            if demoted.is_some_and(|at| issued <= *at) {
                CertificateStatus::Demoted
            } else {
                CertificateStatus::Good
            }
        }
        PeerCertificate::Node(_) => CertificateStatus::Good,
        PeerCertificate::Client(client) => match cluster.access.clients.get(&client.client_id) {
            Some(known) if known.role == client.role => CertificateStatus::Good,
            Some(_) | None => CertificateStatus::Removed,
        },
    }
}

/// The table in `docs/reference/rpcs.md`, with a row for each service and group of callers.
#[must_use]
pub fn rendered() -> String {
    let mut rows: Vec<(&str, &[Caller], Vec<String>)> = vec![];
    for &(path, callers) in RULES {
        // `/swarm.raft.v1.Raft/Vote` has the service `Raft`.
        let name = path.rsplit('.').next().unwrap_or(path);
        let (service, rpc) = name.split_once('/').unwrap_or((name, ""));
        let rpc = format!("`{rpc}`");
        let row = rows.iter_mut().find(|row| (row.0, row.1) == (service, callers));
        match row {
            Some((_, _, rpcs)) => rpcs.push(rpc),
            None => rows.push((service, callers, vec![rpc])),
        }
    }
    let mut text = String::from("| service | callers | RPCs |\n|---|---|---|\n");
    for (service, callers, rpcs) in rows {
        let callers = callers
            .iter()
            .map(|caller| {
                let name = caller.to_string();
                name.strip_prefix("a ").unwrap_or(&name).to_owned()
            })
            .collect::<Vec<_>>()
            .join(", ");
        let rpcs = rpcs.join(", ");
        writeln!(text, "| `{service}` | {callers} | {rpcs} |").expect("a string takes everything");
    }
    text
}

#[cfg(test)]
mod tests;
