//! The client's connection to a swarm whose daemons restart, and its claim on that swarm.
//!
//! Two clients that each restart one manager could cost the quorum. So a client *claims* all
//! managers, and renews that while it works. A claim expires by itself if the client is killed.

use std::cell::RefCell;
use std::time::Duration;

use ctl_client::connection::connect::{Connection, Host};
use ctl_client::connection::daemon_address::DaemonAddress;
use ctl_client::error::Error;
use futures::future::join_all;
use proto::control::{GetClusterRequest, GetUnlockKeyRequest};
use proto::convert::NodeView;
use proto::maintenance::{ClaimRequest, GetStatusRequest, GetStatusResponse};
use tokio::time::{Instant, sleep};
use tonic::Code;
use types::node::NodeState;
use types::{ClusterSpec, NodeId};

pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long a request is repeated. It covers an election, and the restart of a daemon.
pub const OUTAGE_MAX: Duration = Duration::from_secs(30);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a client waits for the claim of another. That of a killed one expires after 10 seconds.
const CLAIM_WAIT_MAX: Duration = Duration::from_secs(12);
const CLAIM_RENEWAL_PERIOD: Duration = Duration::from_secs(2);

/// Repeats an attempt until it succeeds. After `limit`, it returns the last error. Attempts
/// that need a new login are slower, because SSH connections pause between failing logins.
pub async fn retry<T>(
    limit: Duration,
    mut attempt: impl AsyncFnMut() -> Result<T, Error>,
) -> Result<T, Error> {
    let start = Instant::now();
    loop {
        match Box::pin(attempt()).await {
            Err(error) if start.elapsed() < limit && !error.has_code(Code::PermissionDenied) => {
                sleep(POLL_INTERVAL).await;
            }
            result => return result,
        }
    }
}

pub struct Swarm {
    /// It is quiet, because failing connections are expected while machines restart.
    host: Host,
    /// `None` after an interruption.
    connection: RefCell<Option<Connection>>,
    /// Identifies this client in claims.
    client_id: String,
    pub cluster_id: String,
    pub spec: ClusterSpec,
    /// The feature level of the swarm when this client connected.
    pub(crate) level: u32,
}

impl Swarm {
    #[boxed::local_future]
    pub async fn open(host: &Host) -> Result<Self, Error> {
        let uses_ssh = matches!(host.daemon()?, Some(DaemonAddress::Ssh(_)));
        let connection = match host.connect().await {
            Err(Error::Connect(problem)) if !uses_ssh => {
                return Err(Error::Connect(format!(
                    "{problem}; from another computer, begin with `swarmctl init ssh://USER@HOST` or `swarmctl context use`"
                )));
            }
            connected => connected?,
        };
        let response = connection.control().get_cluster(GetClusterRequest {}).await?;
        let cluster = response.cluster.unwrap_or_default();
        Ok(Self {
            host: host.quiet(),
            connection: RefCell::new(Some(connection)),
            client_id: format!("{:x}{:x}", failure::random(), failure::random()),
            cluster_id: cluster.id,
            level: cluster.level,
            spec: cluster.spec.unwrap_or_default().try_into()?,
        })
    }

    /// The current connection, for requests without a time limit.
    #[boxed::local_future]
    pub async fn connection(&self) -> Result<Connection, Error> {
        let current = self.connection.borrow().clone();
        if let Some(connection) = current {
            return Ok(connection);
        }
        let connection = self.host.connect().await?;
        self.connection.replace(Some(connection.clone()));
        Ok(connection)
    }

    /// Makes one attempt with a time limit. After an interruption, the next one connects again.
    pub async fn call<T>(
        &self,
        request: impl AsyncFnOnce(&Connection) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let attempt = async { request(&self.connection().await?).await };
        let timed_out = |_| Error::Connect("the manager does not respond".to_owned());
        let limited = tokio::time::timeout(REQUEST_TIMEOUT, Box::pin(attempt));
        let result = limited.await.map_err(timed_out).flatten();
        let is_lost =
            |error: &Error| matches!(error, Error::Connect(_)) || error.is_lost_connection();
        if result.as_ref().is_err_and(is_lost) {
            self.connection.replace(None);
        }
        result
    }

    /// Repeats a request during an outage.
    pub(crate) async fn persist<T>(
        &self,
        request: impl AsyncFn(&Connection) -> Result<T, Error>,
    ) -> Result<T, Error> {
        retry(OUTAGE_MAX, async || self.call(&request).await).await
    }

    #[boxed::local_future]
    pub async fn nodes(&self) -> Result<Vec<NodeView>, Error> {
        self.persist(Connection::list_nodes).await
    }

    /// The nodes with these names or IDs; all nodes if there are no keys.
    pub(crate) async fn select(&self, keys: &[String]) -> Result<Vec<NodeView>, Error> {
        let connection = self.connection().await?;
        let mut ids = vec![];
        for key in keys {
            ids.push(ctl_client::node_spec::read(&connection, key).await?.id);
        }
        let mut nodes = self.nodes().await?;
        nodes.retain(|view| keys.is_empty() || ids.contains(&view.node.id));
        Ok(nodes)
    }

    /// The state of a node's upgrade and boot, with one attempt.
    #[boxed::local_future]
    pub async fn status(&self, node: NodeId) -> Result<GetStatusResponse, Error> {
        let request = GetStatusRequest { with_installation: false };
        self.call(async |connection| Ok(connection.maintenance(node)?.get_status(request).await?))
            .await
    }

    /// The complete status of a node, or the reason why a client cannot maintain it now. Fails if a
    /// node that is not down does not respond, because an upgrade may just have broken it.
    pub(crate) async fn inspect(
        &self,
        view: &NodeView,
    ) -> Result<Result<GetStatusResponse, &'static str>, Error> {
        let node = &view.node;
        if node.status.state == NodeState::Down || node.description.is_none() {
            return Ok(Err("it is down"));
        }
        let request = GetStatusRequest { with_installation: true };
        let status = self
            .persist(async |connection| {
                Ok(connection.maintenance(node.id)?.get_status(request).await?)
            })
            .await;
        status.map(Ok).map_err(|error| error.about(&node.hostname()))
    }

    /// The key that unlocks a restarted manager; empty without autolock.
    pub(crate) async fn unlock_key(&self) -> Result<String, Error> {
        if !self.spec.autolock_managers {
            return Ok(String::new());
        }
        self.persist(async |connection| {
            Ok(connection.control().get_unlock_key(GetUnlockKeyRequest {}).await?.unlock_key)
        })
        .await
    }

    /// Runs `work` while no other client upgrades or reboots nodes.
    pub(crate) async fn exclusively<T>(
        &self,
        work: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let nodes = self.nodes().await?;
        let managers = nodes
            .iter()
            .map(|view| &view.node)
            .filter(|node| node.manager_status.is_some() && node.description.is_some());
        let mut ids: Vec<NodeId> = managers.map(|node| node.id).collect();
        // Of two clients that start together, the second fails at the first manager.
        ids.sort_unstable();
        let claim = async |node: NodeId, release: bool| {
            let request = ClaimRequest { client: self.client_id.clone(), release };
            let claimed = self
                .call(async |connection| Ok(connection.maintenance(node)?.claim(request).await?))
                .await;
            // A manager that does not respond has forgotten all claims, or cannot grant any.
            claimed.err().filter(|error| error.has_code(Code::Aborted))
        };
        let release_all = async || drop(join_all(ids.iter().map(|node| claim(*node, true))).await);
        retry(CLAIM_WAIT_MAX, async || {
            for node in &ids {
                if let Some(refusal) = claim(*node, false).await {
                    release_all().await;
                    return Err(refusal);
                }
            }
            Ok(())
        })
        .await?;
        let renew = async {
            loop {
                sleep(CLAIM_RENEWAL_PERIOD).await;
                let refusals = join_all(ids.iter().map(|node| claim(*node, false))).await;
                // Another client can hold a restarted manager for a moment, but not all of them.
                if let Some(refusal) =
                    refusals.into_iter().collect::<Option<Vec<_>>>().and_then(|mut all| all.pop())
                {
                    return refusal;
                }
            }
        };
        let result = tokio::select! {
            result = Box::pin(work) => result,
            refusal = Box::pin(renew) => Err(refusal),
        };
        release_all().await;
        result
    }
}
