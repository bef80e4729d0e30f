//! A complete manager: store, Raft member, leader loops and the services for users and nodes.

use std::sync::Arc;
use std::time::Duration;

use background::TaskGroup;
use control_api::ControlApi;
use dispatcher::{Dispatcher, LeaderAddr};
use event_log::{DiskOptions, EventLog};
use log_broker::LogBroker;
use proto::ca::ca_server::CaServer;
use raft::{MemberState, Raft};
use signer::Signer;
use store::{LoopMonitor, Propose, Store};
use tokio::sync::watch;
use tonic::service::Routes;
use types::{NodeId, System};

use crate::bootstrap::{self, Bootstrap};
use crate::join_raft::Joining;
use crate::leader;
use crate::leader_client::LeaderClient;
use crate::loop_context::LeaderParts;
use crate::loops::LOOPS;
use crate::members::declaration::Declarations;
use crate::task_ends::EndedTaskCounter;
use crate::{
    Error, LocalMembership, ManagerMonitor, ManagerStatus, NodeDialer, Parts, RaftProposer,
    StoreStateMachine,
};

/// Maximum request size of the CA service, which anyone can call. Certificate requests and tokens
/// need about a kilobyte.
const CA_REQUEST_BYTES_MAX: usize = 64 << 10;
/// Time limit for transferring leadership and closing the log.
const MEMBER_STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// Time limit for the background tasks to stop. The gRPC servers are among them, which the streams
/// of other nodes would otherwise keep running.
const TASKS_STOP_TIMEOUT: Duration = Duration::from_millis(300);

/// A running manager. It must be ended with [`Self::stop`].
pub struct Manager {
    store: Store,
    raft: Raft,
    membership: LocalMembership,
    api: ControlApi,
    signer: Signer,
    dispatcher: Dispatcher,
    log_broker: LogBroker,
    /// The progress of each leader loop, in the order of [`LOOPS`].
    monitors: Arc<[LoopMonitor]>,
    ended_task_counter: EndedTaskCounter,
    joined: watch::Receiver<bool>,
    events: EventLog,
    /// The tokio tasks that run in the background.
    tasks: TaskGroup,
    system: System,
}

impl Manager {
    /// Starts a manager. The first manager of a cluster is the leader when this returns. Any other
    /// joins its Raft group in the background, see [`Self::joined`].
    ///
    /// The caller must serve [`Self::routes`] at the advertised address.
    #[boxed::future]
    pub async fn start(parts: Parts, bootstrap: Bootstrap) -> Result<Self, Error> {
        let (bootstrap, restored) = bootstrap.prepare(&parts).await?;
        let store = Store::new();
        let tasks = TaskGroup::default();
        let system = parts.system;
        let events = open_events(parts.events, &tasks).await;
        let machine = StoreStateMachine::with_snapshot(store.clone(), restored, events.clone());
        let starting = Raft::start(parts.raft, Arc::new(machine), parts.dialer.clone());
        let raft = stop_tasks_on_error(starting, &tasks).await?;
        let proposer: Arc<dyn Propose> = Arc::new(RaftProposer::new(raft.clone(), system.clone()));
        let membership = LocalMembership::new(parts.node_id, raft.clone());
        let dispatcher = Dispatcher::new(dispatcher::Options {
            own_node: parts.node_id,
            store: store.clone(),
            // The dispatcher's decisions must not be committed after a change of the leader.
            proposer: Arc::new(RaftProposer::leading(raft.clone(), system.clone())),
            leader_addr: leader_addr(&raft),
            answers: parts.answers,
            secret_drivers: parts.secret_drivers,
            events: events.clone(),
            system: system.clone(),
        });
        let log_broker =
            LogBroker::new(log_broker::Options { store: store.clone(), system: system.clone() });
        let leader_client = Arc::new(LeaderClient {
            node_id: parts.node_id,
            raft: raft.clone(),
            dialer: parts.dialer,
            log_broker: log_broker.clone(),
            dispatcher: dispatcher.clone(),
        });
        let raft_group = Arc::new(membership.clone());
        let api = ControlApi::new(store.clone(), proposer.clone(), raft_group, leader_client)
            .with_registry(parts.registry)
            .with_internet(parts.internet.clone())
            .with_own_images(parts.own_images)
            .with_events(events.clone())
            .with_identity(parts.tls.clone(), parts.cert_expiry_min)
            .with_system(system.clone());
        let signer = Signer::new(signer::Options {
            store: store.clone(),
            proposer: proposer.clone(),
            tls: parts.tls,
            validity_min: parts.cert_expiry_min,
            port_prober: parts.port_prober,
            system: system.clone(),
        });
        let (joined_sender, joined) = watch::channel(false);
        let manager = Self {
            store,
            raft,
            membership,
            api,
            signer,
            dispatcher,
            log_broker,
            monitors: LOOPS.iter().map(|_| LoopMonitor::default()).collect(),
            ended_task_counter: EndedTaskCounter::default(),
            joined,
            events,
            tasks,
            system,
        };
        manager.spawn_leadership(parts.nodes, parts.internet);
        let counting = manager.ended_task_counter.clone().run(manager.store.clone());
        manager.tasks.spawn_endless("task counters", counting);
        let bootstrapped = manager.bootstrap(bootstrap, &parts.advertise_addr).await;
        if bootstrapped.is_err() {
            manager.stop().await;
        }
        manager.spawn_joining(joined_sender, parts.node_id, parts.advertise_addr, bootstrapped?);
        Ok(manager)
    }

    /// Creates the cluster if it is new. Returns the managers whose Raft group to join.
    async fn bootstrap(&self, bootstrap: Bootstrap, addr: &str) -> Result<Vec<String>, Error> {
        match bootstrap {
            Bootstrap::Join(other_managers) => Ok(other_managers),
            // Does not occur, because `Bootstrap::prepare` has turned it into `Join`.
            Bootstrap::Restore(_) => Ok(vec![]),
            Bootstrap::Create(objects) => {
                let (cluster, node) = *objects;
                let proposer = self.proposer();
                bootstrap::create_cluster(&self.raft, &proposer, addr, cluster, node, &self.system)
                    .await?;
                Ok(vec![])
            }
        }
    }

    fn spawn_leadership(&self, dialer: Arc<dyn NodeDialer>, internet: Arc<dyn acme::Internet>) {
        let leader = LeaderParts {
            store: self.store.clone(),
            raft: self.raft.clone(),
            api: self.api.clone(),
            dispatcher: self.dispatcher.clone(),
            log_broker: self.log_broker.clone(),
            system: self.system.clone(),
            node_dialer: dialer,
            internet,
            monitors: self.monitors.clone(),
        };
        let stopping = self.tasks.stopping();
        self.tasks.spawn("leadership", async move {
            leader::run(&leader, stopping).await;
            Ok(())
        });
    }

    fn spawn_joining(
        &self,
        joined: watch::Sender<bool>,
        node_id: NodeId,
        addr: String,
        other_managers: Vec<String>,
    ) {
        let joining = Joining {
            node_id,
            addr,
            raft: self.raft.clone(),
            declarations: self.declarations(),
            other_managers,
            system: self.system.clone(),
        };
        let stopping = self.tasks.stopping();
        self.tasks.spawn("joining the Raft group", async move {
            let is_joined = stopping.run_until_cancelled(joining.run()).await.is_some();
            joined.send_replace(is_joined);
            Ok(())
        });
    }

    /// Records the Raft ID and address of a joining manager in its node object.
    fn declarations(&self) -> Declarations {
        Declarations {
            store: self.store.clone(),
            raft: self.raft.clone(),
            proposer: Arc::new(self.proposer()),
        }
    }

    pub fn store(&self) -> &Store {
        &self.store
    }

    pub fn raft(&self) -> &Raft {
        &self.raft
    }

    pub fn status(&self) -> ManagerStatus {
        self.monitor().status()
    }

    pub fn monitor(&self) -> ManagerMonitor {
        ManagerMonitor {
            store: self.store.clone(),
            raft: self.raft.clone(),
            dispatcher: self.dispatcher.clone(),
            loops: self.monitors.clone(),
            ended_task_counter: self.ended_task_counter.clone(),
        }
    }

    pub fn membership(&self) -> &LocalMembership {
        &self.membership
    }

    pub fn proposer(&self) -> RaftProposer {
        RaftProposer::new(self.raft.clone(), self.system.clone())
    }

    pub fn events(&self) -> &EventLog {
        &self.events
    }

    pub fn api(&self) -> &ControlApi {
        &self.api
    }

    pub fn signer(&self) -> &Signer {
        &self.signer
    }

    /// gRPC services for other nodes. The caller must authorize requests
    /// ([`transport::authorize`]), and serve the control API as well, because managers forward
    /// requests to the leader.
    pub fn routes(&self) -> Routes {
        let ca = CaServer::new(self.signer.clone());
        Routes::new(ca.max_decoding_message_size(CA_REQUEST_BYTES_MAX))
            .add_service(self.raft.grpc_service(Some(Arc::new(self.declarations()))))
            .add_service(self.dispatcher.clone().into_service())
            .add_service(self.log_broker.clone().into_service())
    }

    /// True after this manager has joined the Raft group and its node object has its Raft ID.
    pub fn joined(&self) -> watch::Receiver<bool> {
        self.joined.clone()
    }

    /// Background tasks, to which front ends add theirs. If one fails, [`Self::ended`] returns.
    pub fn tasks(&self) -> &TaskGroup {
        &self.tasks
    }

    /// Waits until the manager no longer works, and returns the reason. A failed background task is
    /// reported like a failed Raft member. The caller must stop the manager.
    pub async fn ended(&self) -> MemberState {
        let mut receiver = self.raft.status();
        tokio::select! {
            ended = receiver.wait_for(|status| status.condition != MemberState::Running) => {
                ended.map_or_else(|_closed| MemberState::Stopped, |status| status.condition.clone())
            }
            reason = self.tasks.failed() => MemberState::Failed { reason },
        }
    }

    /// Ends the readers of events, who can continue on another manager, transfers leadership, and
    /// then stops everything.
    #[boxed::future]
    pub async fn stop(&self) {
        self.events.end();
        if tokio::time::timeout(MEMBER_STOP_TIMEOUT, self.stop_member()).await.is_err() {
            tracing::warn!("Raft member did not stop in time");
        }
        self.tasks.stop(TASKS_STOP_TIMEOUT).await;
    }

    async fn stop_member(&self) {
        let status = self.raft.current_status();
        let voters = status.members.iter().filter(|member| member.voter).count();
        // `None` lets any other voter take over, so there must be one.
        if status.is_leader
            && voters > 1
            && let Err(error) = self.raft.transfer_leadership(None).await
        {
            tracing::info!(%error, "leadership transfer failed");
        }
        self.raft.clone().shutdown().await;
    }
}

/// Waits for the start of the Raft member. If that fails, stops the tasks that are already running.
async fn stop_tasks_on_error(
    starting: impl Future<Output = Result<Raft, raft::Error>>,
    tasks: &TaskGroup,
) -> Result<Raft, raft::Error> {
    let result = starting.await;
    if result.is_err() {
        tasks.stop(TASKS_STOP_TIMEOUT).await;
    }
    result
}

fn leader_addr(raft: &Raft) -> LeaderAddr {
    let status = raft.status();
    Arc::new(move || status.borrow().leader_addr().map(str::to_owned))
}

/// Opens the event log on disk. Without options or after an error, events only stay in memory.
async fn open_events(options: Option<DiskOptions>, tasks: &TaskGroup) -> EventLog {
    let Some(options) = options else { return EventLog::default() };
    match background::blocking(move || EventLog::open(options)).await {
        Ok(events) => {
            let writing = events.clone().run(tasks.stopping());
            tasks.spawn("writing events", async move {
                writing.await;
                Ok(())
            });
            events
        }
        Err(error) => {
            let error = failure::chain(&error);
            tracing::error!(error, "failed to open the stored events: new ones are only in memory");
            EventLog::default()
        }
    }
}
