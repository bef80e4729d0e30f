//! Lets a machine with a running daemon join the swarm, with a token that only it can use.

use std::time::Duration;

use clap::Args;
use ctl_client::connection::connect::Connection;
use ctl_client::error::Error;
use ctl_client::flags::membership::{AvailabilityFlag, RoleFlag};
use ctl_client::node_spec;
use proto::control::{CreateJoinTokenRequest, RemoveJoinTokenRequest, RemoveNodeRequest};
use proto::convert::NodeView;
use proto::daemon::get_status_response::State;
use proto::daemon::{GetStatusRequest, JoinRequest, JoinResponse, LeaveRequest, ReconnectRequest};
use tokio::sync::Mutex;
use tonic::Code;
use types::finding::Check;
use types::node::NodeState;
use types::{Node, NodeId, NodeRole, NodeSpec};

use crate::machine::Machine;
use crate::progress::Line;
use crate::swarm::{Swarm, retry};

const TOKEN_NANOS: u64 = Duration::from_secs(600).as_nanos() as u64;
/// The part of a hostname that fits into the name of a token.
const HOSTNAME_CHARS_MAX: usize = 50;
/// The limit of the daemon.
const REMOTE_ADDRS_MAX: usize = 64;
const READY_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Args, Debug)]
pub(super) struct JoinFlags {
    /// Role of the new nodes
    #[arg(long, value_enum, ignore_case = true, default_value = "worker")]
    role: RoleFlag,
    /// Availability of the new nodes
    #[arg(long, value_enum, ignore_case = true, default_value = "active")]
    availability: AvailabilityFlag,
    /// The only address or interface for other nodes [default: all addresses of the machine]
    #[arg(long, value_name = "IP|INTERFACE[:PORT]")]
    advertise_addr: Option<String>,
    /// Address or interface for container traffic [default: the advertised address]
    #[arg(long, value_name = "IP|INTERFACE")]
    data_path_addr: Option<String>,
}

pub(super) struct Joiner<'a> {
    swarm: &'a Swarm,
    flags: &'a JoinFlags,
    /// Managers join one by one, because each changes the quorum.
    manager_turn: Mutex<()>,
}

impl<'a> Joiner<'a> {
    pub(super) fn new(swarm: &'a Swarm, flags: &'a JoinFlags) -> Self {
        Self { swarm, flags, manager_turn: Mutex::default() }
    }

    /// Joins unless the machine has done so before, and waits until its node is ready.
    pub(super) async fn join(&self, machine: &Machine, line: Line<'_>) -> Result<NodeId, Error> {
        let is_manager = self.flags.role == RoleFlag::Manager;
        let _turn = if is_manager { Some(self.manager_turn.lock().await) } else { None };
        // This restarts the daemon, which could lock a machine that is a manager already.
        if is_manager && machine.membership().is_none() && !machine.facts.has_membership {
            machine.admit_user().await?;
        }
        let (daemon, status) = machine.daemon().await?;
        let token_name = token_name(&machine.facts.hostname);
        // An interrupted command can have left the token.
        self.remove_token(&token_name).await?;
        let mut node_id = status.node_id.clone();
        let is_new = status.state() == State::Inactive;
        if is_new {
            line.show("joining");
            let joined = self.join_with_token(machine, &daemon, &token_name).await;
            self.remove_token(&token_name).await?;
            node_id = match joined {
                Ok(response) => self.undo_if_behind_nat(&daemon, response).await?,
                // After its time limit, the daemon keeps trying as a node of the swarm.
                Err(error) => {
                    let status = daemon.daemon()?.get_status(GetStatusRequest {}).await?;
                    Some(status.node_id).filter(|id| !id.is_empty()).ok_or(error)?
                }
            };
        } else if self.is_lost(&node_id).await? {
            line.show("reconnecting");
            let request = ReconnectRequest { remote_addrs: self.manager_addresses().await? };
            daemon.daemon()?.reconnect(request).await?;
        }
        let node = match retry(READY_TIMEOUT, async || self.ready_node(&node_id).await).await {
            // An unreachable manager would keep all upgrades and reboots from starting.
            Err(error) if is_new && is_manager => {
                self.undo(&daemon, &node_id).await?;
                return Err(Error::Failed(format!("{error}; it was removed from the swarm again")));
            }
            ready => ready?,
        };
        let Node { spec, .. } = &node;
        line.show(format_args!(
            "{} {} is ready with {}",
            spec.role,
            node.hostname(),
            node.engine_version()
        ));
        let has_other_availability = self.flags.availability != AvailabilityFlag::Active
            && spec.availability != self.flags.availability.into();
        if has_other_availability || (is_manager && spec.role != NodeRole::Manager) {
            return Err(Error::Failed(
                "it already was a node, and keeps its role and availability: use `swarmctl node update`".to_owned(),
            ));
        }
        Ok(node.id)
    }

    /// Whether a node has no session, for example because its managers have new addresses.
    async fn is_lost(&self, id: &str) -> Result<bool, Error> {
        let nodes = self.swarm.nodes().await?;
        let found = nodes.iter().find(|view| view.node.id.as_str() == id);
        Ok(found.is_some_and(|view| view.node.status.state != NodeState::Ready))
    }

    /// All addresses of all managers, starting with those of the leader.
    async fn manager_addresses(&self) -> Result<Vec<String>, Error> {
        let mut nodes = self.swarm.nodes().await?;
        nodes.sort_by_key(|view| (!view.is_leader, !view.is_reachable));
        let all = nodes.iter().flat_map(|view| view.node.manager_addresses());
        Ok(all.take(REMOTE_ADDRS_MAX).collect())
    }

    async fn ready_node(&self, id: &str) -> Result<Node, Error> {
        let nodes = self.swarm.call(Connection::list_nodes).await?;
        let view = nodes.into_iter().find(|view| view.node.id.as_str() == id);
        let problem = match view {
            Some(view)
                if view.node.spec.role == NodeRole::Manager
                    && !view.is_leader
                    && !view.is_reachable =>
            {
                "the other managers do not reach it: a manager needs an address with an open port 2377/tcp"
            }
            Some(NodeView { node, .. })
                if node.status.state == NodeState::Ready
                    && node.manager_status.is_some() == (node.spec.role == NodeRole::Manager) =>
            {
                return Ok(node);
            }
            Some(_) | None => "its node is not ready: run `swarmctl doctor` there",
        };
        Err(Error::Failed(problem.to_owned()))
    }

    async fn join_with_token(
        &self,
        machine: &Machine,
        daemon: &Connection,
        token_name: &str,
    ) -> Result<JoinResponse, Error> {
        let role = NodeRole::from(self.flags.role);
        let creation = CreateJoinTokenRequest {
            name: token_name.to_owned(),
            role: proto::objects::NodeRole::from(role).into(),
            expires_in: Some(TOKEN_NANOS),
            uses_max: Some(1),
            node: String::new(),
        };
        let created = self
            .swarm
            .call(async |connection| Ok(connection.control().create_join_token(creation).await?))
            .await?;
        let mut managers = self.manager_addresses().await?.into_iter();
        let has_addresses =
            self.flags.advertise_addr.is_some() || self.flags.data_path_addr.is_some();
        let public = if has_addresses { None } else { machine.translated_address().await };
        let request = JoinRequest {
            remote_addr: managers.next().unwrap_or_default(),
            other_remote_addrs: managers.collect(),
            other_addrs: public.iter().map(ToString::to_string).collect(),
            list_own_addresses: self.flags.advertise_addr.is_none(),
            token: created.token.unwrap_or_default().token,
            advertise_addr: self.flags.advertise_addr.clone().unwrap_or_default(),
            data_path_addr: self.flags.data_path_addr.clone().unwrap_or_default(),
            availability: self.flags.availability.to_wire(),
            ..JoinRequest::default()
        };
        // Behind a one-to-one NAT, the address that SSH has reached is the right one. In a mesh,
        // workers only need it in their list, for a promotion. The daemon refuses to advertise it if
        // the manager sees another address.
        let needs_address = role == NodeRole::Manager || !self.swarm.spec.network.mesh;
        if needs_address && let Some(public) = public {
            let translated = JoinRequest { advertise_addr: public.to_string(), ..request.clone() };
            match daemon.daemon()?.join(translated).await {
                Err(status) if status.code() == Code::InvalidArgument => {}
                joined => return Ok(joined?),
            }
        }
        Ok(daemon.daemon()?.join(request).await?)
    }

    /// Returns the ID of the new node. A worker that others cannot reach leaves again.
    async fn undo_if_behind_nat(
        &self,
        daemon: &Connection,
        response: JoinResponse,
    ) -> Result<String, Error> {
        // The other warnings concern ports, which are checked with real packets later.
        let Some(nat) =
            response.warnings.iter().find(|warning| warning.check == Check::Nat.as_str())
        else {
            return Ok(response.node_id);
        };
        // The Raft group cannot add a manager without reaching it, so its NAT passes connections.
        if self.flags.role == RoleFlag::Manager {
            return Ok(response.node_id);
        }
        self.undo(daemon, &response.node_id).await?;
        Err(Error::Failed(format!("{}: {}", nat.problem, nat.remedy)))
    }

    /// Takes a node that has just joined out of the swarm again. Its programs stay.
    async fn undo(&self, daemon: &Connection, id: &str) -> Result<(), Error> {
        let demote = |spec: &mut NodeSpec| {
            spec.role = NodeRole::Worker;
            Ok(())
        };
        self.swarm
            .persist(async |connection| node_spec::change(connection, id, demote).await)
            .await?;
        daemon.daemon()?.leave(LeaveRequest { force: true, stop_anyway: true }).await?;
        // The managers refuse the removal until the demotion is complete.
        retry(READY_TIMEOUT, async || {
            let removal = RemoveNodeRequest { key: id.to_owned(), force: true };
            self.swarm
                .call(async |connection| Ok(connection.control().remove_node(removal).await?))
                .await
        })
        .await
        .map(drop)
    }

    async fn remove_token(&self, name: &str) -> Result<(), Error> {
        self.swarm
            .persist(async |connection| {
                let request = RemoveJoinTokenRequest { name: name.to_owned() };
                match connection.control().remove_join_token(request).await {
                    Err(status) if status.code() != Code::NotFound => Err(status.into()),
                    Ok(_) | Err(_) => Ok(()),
                }
            })
            .await
    }
}

/// A valid name that differs for all hostnames, and is the same when the command is repeated.
fn token_name(hostname: &str) -> String {
    let readable = hostname.chars().filter(char::is_ascii_alphanumeric).take(HOSTNAME_CHARS_MAX);
    let digest = oci::Digest::of(hostname.as_bytes()).short();
    format!("add-{}-{digest:.6}", readable.collect::<String>())
}
