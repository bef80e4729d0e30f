//! The steps of a chaos run: faults, and *work*, the planned commands of a simulated operator. They
//! follow from a seed, and any subset of them can run, so that a failing run can be reduced.
//!
//! The test application has a web service, a database with a volume, and a worker that polls it.

mod generate;

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::history::Time;

/// The range within which work scales the web service.
pub const WEB_REPLICAS_MIN: usize = 2;
pub const WEB_REPLICAS_MAX: usize = 4;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Schedule {
    pub seed: u64,
    /// Number of nodes. The first three start as managers.
    pub nodes: usize,
    /// Clients work at least for this time, and until the last step has ended.
    pub length: Duration,
    /// The value of `--faults`. `None` means all kinds.
    pub faults: Option<String>,
    /// Sorted by time.
    pub steps: Vec<Step>,
}

/// The value of `--faults` that replaces the application with one database that fails over.
pub const FAILOVER: &str = "failover";
/// The value of `--faults` that replaces the application with the example `postgres-cluster`.
pub const POSTGRES_CLUSTER: &str = "postgres-cluster";
/// The value of `--faults` that replaces the application with one PostgreSQL and its log.
pub const POSTGRES_LOG: &str = "postgres-log";

impl Schedule {
    #[must_use]
    pub fn tests_postgres(&self) -> bool {
        matches!(self.faults.as_deref(), Some(POSTGRES_CLUSTER | POSTGRES_LOG))
    }

    #[must_use]
    pub fn tests_failover(&self) -> bool {
        self.faults.as_deref() == Some(FAILOVER)
    }

    /// The ID of work and faults that follow from the steps, but are not among them.
    #[must_use]
    pub fn unused_step_id(&self) -> usize {
        self.steps.last().map_or(0, |last| last.id + 1)
    }

    /// With an even seed, the swarm has a mesh, and its last worker is behind NAT. Returns its index.
    #[must_use]
    pub fn node_behind_nat(&self) -> Option<usize> {
        // The managers are not behind NAT, and one more node must be able to become a manager.
        (self.seed.is_multiple_of(2) && self.nodes > 4).then(|| self.nodes - 1)
    }

    /// With every fourth seed, the swarm declines to encrypt all networks.
    #[must_use]
    pub fn encrypts_all(&self) -> bool {
        self.seed % 4 != 3
    }
}

/// The application's version that a step deploys. Version 1 runs first, so step 0 deploys 2.
pub fn version_of_step(id: usize) -> usize {
    id + 2
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Step {
    /// The position in the complete schedule. `--steps` selects steps by this number.
    pub id: usize,
    /// A fault starts at this time. Work starts later if earlier work has not ended.
    pub at: Time,
    pub action: Action,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    Fault {
        kind: FaultKind,
        target: Target,
        lasts: Duration,
    },
    /// `choice` is a random number, whose parts select the manager, the API and the node.
    Work {
        kind: WorkKind,
        choice: usize,
    },
}

/// The nodes of a fault. `Leader` and `Database` are resolved when the fault starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Target {
    Node(usize),
    Leader,
    /// The node on which the database has started last.
    Database,
    All,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FaultKind {
    /// SIGKILL, and a start at the end of the fault.
    KillDaemon,
    /// SIGTERM, and a start at the end of the fault.
    StopDaemon,
    /// SIGSTOP, and SIGCONT at the end of the fault, as for the other pauses.
    PauseDaemon,
    KillShim,
    PauseShim,
    /// Kills the datapath process and the proxy.
    KillDataPath,
    /// Pauses the datapath process and the proxy.
    PauseDataPath,
    KillContainer,
    PauseContainer,
    /// Also drops what was not synchronized to the disk.
    PowerLoss,
    /// A power loss that also destroys the database's volume, until it is restored from a backup.
    LostDisk,
    /// Like [`Self::StopDaemon`], but new builds replace the daemon, the datapath and the proxy.
    Upgrade,
    /// Separates the node from all others. Clients still reach it.
    Partition,
    /// The node receives packets of other nodes, but its own are lost.
    OneWayPartition,
    /// Separates the node from a set of others that changes every two seconds.
    ChangingPartition,
    /// A tenth of the packets from other nodes is lost.
    Loss,
    /// Packets to the node arrive about 50 ms late.
    Delay,
    FullDisk,
    /// The node's clock jumps. The lab cannot inject this, and records it as skipped.
    ClockJump,
    /// The advertised address of a manager is closed, until [`WorkKind::Advertise`] has replaced it.
    /// It is no step of its own.
    LostAddress,
}

/// Planned work of the operator. To *try* a version is to deploy it as a canary, with a share of
/// the connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WorkKind {
    /// Builds a new version of the web service on one node, and deploys it.
    Deploy,
    /// Deploys a version of the web service that exits with 1 before it listens.
    DeployBad,
    /// Deploys a version of the web service that never listens, and scales the service meanwhile.
    DeploySilent,
    Rollback,
    /// Scales the web service to between two and four tasks.
    Scale,
    /// Tries a new web version with half and then all of the connections, and promotes it.
    Canary,
    /// Tries a version of the web service at 0 %, and withdraws that version with a rollback.
    Withdraw,
    /// Tries a version that hangs at 0 %, and sends it requests until it is rolled back.
    TryHanging,
    /// During a trial at 0 %, replaces the secret, removes a route and scales. Then rolls it back.
    ChangeInTrial,
    /// Lets the autoscaler change the replicas of the web service.
    Autoscale,
    /// Moves tasks of the web service until none has a better node.
    Rebalance,
    /// Replaces the secret, which the web service and the worker use.
    RotateSecret,
    RotateCa,
    /// Drains a node, moves its volumes, and activates it again.
    Drain,
    /// Runs `swarmctl upgrade` for one node. The restart of its daemon is recorded as a fault.
    UpgradeNode,
    /// Runs `swarmctl node reboot`. The reboot itself is a loss of power.
    RebootNode,
    /// Closes the address of a manager, and runs `swarmctl swarm advertise` with another one.
    Advertise,
    MoveVolume,
    Promote,
    Demote,
    /// Drains a node and removes it from the swarm.
    Remove,
    Join,
    Prune,
    Backup,
    /// Stops the local container of a node, preferably of one whose disk is full.
    StopLocal,
    StartLocal,
}
