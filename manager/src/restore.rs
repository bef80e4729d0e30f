//! Starts a cluster with a single manager: from a backup, or after the other managers were lost.

use std::time::Duration;

use identity::{Identity, PrivateKey, RootBundle, Subject, csr_key_digest};
use store::backups::Continuation;
use store::{Action, State, Transaction, codec};
use types::cluster::Notifications;
use types::node::{ManagerStatus, NodeCertificate, NodeStatus, NodeVolume};
use types::{Cluster, ClusterId, Node, NodeId, NodeRole, System, Version};

use crate::Error;
use crate::state_machine::DecodedSnapshot;

/// The log index jumps ahead by this much. Nodes may have seen versions newer than the backup, and
/// the jump makes the restored state newer still, so they accept it even if it lacks their tasks.
const ENTRIES_SKIPPED: u64 = 1_000_000_000;

/// Reasons why a machine cannot restore a backup.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The state cannot be decoded or used.
    #[error("the backup contains an invalid state: {0}")]
    State(String),
    /// The cluster uses features of a newer daemon.
    #[error("{0}")]
    Newer(String),
    #[error("failed to issue a certificate with the root CA in the backup: {0}")]
    Certificate(String),
}

impl From<identity::Error> for RestoreError {
    fn from(error: identity::Error) -> Self {
        Self::Certificate(failure::chain(&error))
    }
}

/// A decoded backup, and the identity of the machine that restores it.
pub struct RestoredState {
    pub identity: Identity,
    pub cluster_id: ClusterId,
    /// The state of the backup.
    state: State,
    /// The same state as a snapshot for Raft.
    encoded: Vec<u8>,
    /// The log index at which the new Raft group starts.
    index: u64,
    /// The Raft members in the backup, which must never join the new group.
    removed_members: Vec<u64>,
    /// Creates or updates the node of this machine.
    node_action: Action,
    /// Directs the scheduled backups to the place from which the state has come.
    backup_action: Option<Action>,
    node_id: NodeId,
    system: System,
}

impl RestoredState {
    /// Decodes the state of a backup and issues a certificate for at least `validity_min`. This
    /// machine continues as the manager with its hostname, with labels and availability, provided
    /// that its `volumes` include all that the tasks of that node need. Otherwise it is a new node.
    pub fn new(
        encoded: Vec<u8>,
        hostname: &str,
        volumes: &[NodeVolume],
        validity_min: Duration,
        system: System,
    ) -> Result<Self, RestoreError> {
        let state = codec::decode_snapshot(&encoded).map_err(|error| match error {
            store::RestoreError::Newer(reason) => RestoreError::Newer(reason),
            store::RestoreError::Invalid(reason) => RestoreError::State(reason),
        })?;
        let missing = || RestoreError::State("the cluster object is missing".to_owned());
        let cluster = state.cluster().ok_or_else(missing)?;
        let key = PrivateKey::generate()?;
        let csr_pem = key.csr_pem()?;
        let previous = predecessor(&state, hostname, volumes);
        let mut node =
            previous.cloned().unwrap_or_else(|| Node::new(NodeId::generate(&mut system.random())));
        let subject = Subject { cluster_id: cluster.id, role: NodeRole::Manager, node_id: node.id };
        let now = system.now();
        let chain = signer::issue_restored(cluster, &subject, &csr_pem, validity_min, now)
            .map_err(|error| RestoreError::Certificate(error.to_string()))?;
        let roots = RootBundle::from_pem(cluster.root_ca.bundle_pem())?;
        node.status = NodeStatus::default();
        node.certificate =
            NodeCertificate { keys: vec![csr_key_digest(&csr_pem)?], renew_now: false };
        let members = state.nodes().filter_map(|node| node.manager_status.as_ref());
        let restored = Self {
            identity: Identity::new(key, &chain, roots)?,
            cluster_id: cluster.id,
            index: state.version().index + ENTRIES_SKIPPED,
            removed_members: members.map(|member| member.raft_id).collect(),
            node_id: node.id,
            node_action: match previous {
                Some(_) => Action::Update(node.into()),
                None => Action::Create(node.into()),
            },
            backup_action: None,
            state,
            encoded,
            system,
        };
        // A trial on a copy lets an unusable backup fail before anything is written.
        let placeholder_member = ManagerStatus::default();
        let version = Version { index: restored.index + 1 };
        let trial =
            restored.state.clone().apply(version, &restored.transaction(placeholder_member));
        trial.map_err(|error| RestoreError::State(error.to_string()))?;
        Ok(restored)
    }

    /// The volumes of services whose valid copies can have changed since the backup.
    #[must_use]
    pub fn local_volumes(&self) -> Vec<String> {
        Vec::from_iter(volumes::Volumes::new(&self.state).uncertain_after_restore())
    }

    /// Lets the scheduled backups continue, so that a swarm that is restored from a copy
    /// of its repositories never writes to the original ones. A drill also loses its receivers,
    /// because its heartbeat would hide an outage of the original swarm.
    pub fn continue_backups(&mut self, continuation: Continuation) -> Result<(), RestoreError> {
        let is_drill = continuation.is_drill;
        let mut cluster = self
            .state
            .with_continued_backups(continuation)
            .map_err(|error| RestoreError::State(error.to_string()))?;
        if is_drill && let Some(stored) = self.state.cluster() {
            let cluster = cluster.get_or_insert_with(|| Cluster::clone(stored));
            cluster.spec.notify_secret = None;
            cluster.spec.heartbeat_secret = None;
            cluster.notifications = Notifications::default();
        }
        self.backup_action = cluster.map(|cluster| Action::Update(cluster.into()));
        Ok(())
    }

    /// The first transaction of the restored cluster.
    fn transaction(&self, member: ManagerStatus) -> Transaction {
        let recover = Action::Recover { node: self.node_id, member };
        let actions = self.backup_action.iter().cloned().chain([self.node_action.clone(), recover]);
        Transaction { now: self.system.now(), actions: actions.collect() }
    }

    /// Creates the Raft group on disk, reachable at `addr`. Returns its initial snapshot.
    pub(crate) async fn create_group(
        mut self,
        options: raft::Options,
        addr: &str,
    ) -> Result<DecodedSnapshot, Error> {
        // The fields are taken, not moved, because the closure below still needs `self`.
        let snapshot =
            DecodedSnapshot { index: self.index, state: std::mem::take(&mut self.state) };
        let seed = raft::Seed {
            index: self.index,
            state: std::mem::take(&mut self.encoded),
            removed: std::mem::take(&mut self.removed_members),
        };
        let own_addr = addr.to_owned();
        let first_transaction = move |raft_id| {
            let member = ManagerStatus { raft_id, addr: own_addr };
            codec::encode_transaction(&self.transaction(member))
        };
        raft::create_group(options, addr.to_owned(), seed, Box::new(first_transaction)).await?;
        Ok(snapshot)
    }
}

/// The manager with this hostname, if there is exactly one and this machine has its volumes.
fn predecessor<'a>(state: &'a State, hostname: &str, volumes: &[NodeVolume]) -> Option<&'a Node> {
    let nodes = state.nodes().map(|node| &**node);
    let mut managers =
        nodes.filter(|node| node.spec.role == NodeRole::Manager && node.hostname() == hostname);
    let found = managers.next()?;
    let is_here = |name: &String| volumes.iter().any(|volume| volume.name == *name);
    let has_data = volumes::Volumes::new(state).needed_on(found).iter().all(is_here);
    (managers.next().is_none() && has_data).then_some(found)
}

/// The encoded first transaction after the other managers were lost: `node` is the only manager.
#[must_use]
pub fn recovery(node: NodeId, member: ManagerStatus, system: &System) -> Vec<u8> {
    codec::encode_transaction(&Transaction {
        now: system.now(),
        actions: vec![Action::Recover { node, member }],
    })
}

#[cfg(test)]
mod tests {
    use types::container_spec::{Mount, MountKind};
    use types::node::Availability;
    use types::{ClusterSpec, FEATURE_LEVEL, Service, ServiceId, ServiceSpec, Timestamp};

    use super::*;
    use crate::InitialState;

    #[test]
    fn manager_continues_only_on_a_machine_with_its_volumes() {
        let volumes = vec![NodeVolume { name: "db".to_owned(), ..NodeVolume::default() }];
        let mut node = types::testing::node(1);
        node.spec.role = NodeRole::Manager;
        node.description.as_mut().unwrap().volumes = volumes.clone();
        let mut spec = ServiceSpec::default();
        std::sync::Arc::make_mut(&mut spec.task).container.mounts =
            vec![Mount { kind: MountKind::Volume, source: "db".to_owned(), ..Mount::default() }];
        let service = Service::new(ServiceId::from_number(1), spec);
        let transaction = Transaction {
            now: Timestamp::default(),
            actions: vec![Action::Create(node.into()), Action::Create(service.into())],
        };
        let mut state = State::default();
        state.apply(Version { index: 1 }, &transaction).unwrap();
        // The test node 1 has the hostname "n1".
        assert!(predecessor(&state, "n1", &volumes).is_some());
        assert!(predecessor(&state, "n1", &[]).is_none());
    }

    /// Restores the backup of a new cluster with this change.
    fn restore(change: impl FnOnce(&mut Cluster)) -> Result<RestoredState, RestoreError> {
        let system = System::host();
        let validity = identity::NODE_VALIDITY_MIN;
        let spec = ClusterSpec::default();
        let initial = InitialState::generate(spec, Availability::Active, validity, &system);
        let mut cluster = initial.unwrap().cluster;
        change(&mut cluster);
        let mut state = State::default();
        let transaction =
            Transaction { now: system.now(), actions: vec![Action::Create(cluster.into())] };
        state.apply(Version { index: 1 }, &transaction).unwrap();
        RestoredState::new(codec::encode_snapshot(&state), "m1", &[], validity, system)
    }

    #[test]
    fn only_a_drill_loses_its_notifications_and_its_heartbeat() {
        for (is_drill, expected) in [(false, Some("url")), (true, None)] {
            let mut restored = restore(|cluster| {
                cluster.spec.notify_secret = Some("url".to_owned());
                cluster.spec.heartbeat_secret = Some("url".to_owned());
            })
            .unwrap();
            restored.continue_backups(Continuation { source: None, is_drill }).unwrap();
            let transaction = restored.transaction(ManagerStatus::default());
            restored.state.apply(Version { index: 2 }, &transaction).unwrap();
            let spec = &restored.state.cluster().unwrap().spec;
            assert_eq!((spec.notifies_through(), spec.beats_through()), (expected, expected));
        }
    }

    #[test]
    fn backup_of_a_newer_version_is_not_restored() {
        let restore_error = |level| {
            restore(|cluster| cluster.feature_level = level).err().map(|error| error.to_string())
        };
        assert_eq!(restore_error(FEATURE_LEVEL), None);
        assert!(restore_error(FEATURE_LEVEL + 1).unwrap().contains("install a newer version"));
    }
}
