//! `swarmctl node rm ssh://…`: drains and removes the node of a machine, and deletes swarm there.
//!
//! The node is removed before the programs are, because only they know its ID. An interrupted
//! command can therefore always find out what remains.

use std::time::Duration;

use ctl_client::connection::connect::{Connection, Host};
use ctl_client::connection::daemon_address::SshHost;
use ctl_client::drain::Until;
use ctl_client::error::Error;
use ctl_client::node_spec;
use ctl_client::output;
use ctl_fleet::machine::Machine;
use ctl_fleet::swarm::{Swarm, retry};
use ctl_local::volume::mv::needed_volumes;
use proto::control::{DrainNodeRequest, RemoveNodeRequest};
use proto::daemon::get_status_response::State;
use proto::daemon::{GetStatusRequest, LeaveRequest, ListVolumesRequest};
use types::node::{Availability, NodeState};
use types::{Node, NodeRole};

use super::drain;

/// Time limit for a demotion, and for the swarm to notice that a node has left.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Confirmation {
    Needed,
    Given,
}

/// A machine that may be removed.
struct Removal {
    machine: Machine,
    /// `None` if it has already been removed.
    node: Option<Node>,
    volumes: Vec<String>,
}

pub(super) async fn run(
    host: &Host,
    hosts: Vec<SshHost>,
    confirmation: Confirmation,
) -> Result<(), Error> {
    let swarm = Swarm::open(host).await?;
    let nodes: Vec<Node> = swarm.nodes().await?.into_iter().map(|view| view.node).collect();
    let mut removals = vec![];
    let mut errors = vec![];
    for ssh_host in hosts {
        let name = ssh_host.to_string();
        match Box::pin(check(&swarm, &nodes, ssh_host)).await {
            Ok(removal) => removals.push(removal),
            Err(error) => errors.push(error.about(&name)),
        }
    }
    Error::join(errors)?;
    let is_removed =
        |id| removals.iter().flat_map(|removal| &removal.node).any(|node| node.id == id);
    if !nodes.iter().any(|node| node.spec.role == NodeRole::Manager && !is_removed(node.id)) {
        let problem = "the swarm would have no manager: promote another node first, or run \
                       `/usr/local/lib/swarmd/install.sh --uninstall --force` on the last one";
        return Err(Error::Failed(problem.to_owned()));
    }
    // The manager that serves this command cannot finish its own removal.
    let serving = swarm.call(async |connection| node_spec::read(connection, "self").await).await?;
    if is_removed(serving.id) {
        return Err(Error::Failed(format!(
            "this command is connected to {}: select another manager with -H or `swarmctl context update`",
            serving.hostname()
        )));
    }
    for Removal { machine, volumes, .. } in
        removals.iter().filter(|removal| !removal.volumes.is_empty())
    {
        output::note(format_args!("{} has these volumes: {}", machine.name(), volumes.join(", ")));
    }
    let warning =
        "This deletes swarm with all its containers, images and volumes on these machines.";
    if confirmation == Confirmation::Needed
        && !output::confirm_or_recommend(warning, "--yes").await?
    {
        return Err(Error::Interrupted("canceled".to_owned()));
    }
    for Removal { machine, node, .. } in &removals {
        if let Some(node) = node {
            Box::pin(remove_node(&swarm, machine, node))
                .await
                .map_err(|error| error.about(&machine.name()))?;
        }
        machine.uninstall().await.map_err(|error| error.about(&machine.name()))?;
        output::line(machine.name())?;
    }
    Ok(())
}

async fn check(swarm: &Swarm, nodes: &[Node], host: SshHost) -> Result<Removal, Error> {
    let machine = Machine::open(host).await?;
    ctl_fleet::copy::check(swarm, &machine).await?;
    let refuse = |problem: &str| Err(Error::Failed(problem.to_owned()));
    let node = match machine.membership() {
        Some(status) => match nodes.iter().find(|node| node.id.as_str() == status.node_id) {
            None if status.cluster_id != swarm.cluster_id => {
                return refuse("it is in another swarm, or is locked");
            }
            found => found,
        },
        None if machine.status.is_none() && machine.facts.has_membership => {
            return refuse("it is in a swarm, but its daemon does not respond: start swarmd");
        }
        // It may have left in an interrupted command.
        None => nodes.iter().find(|node| {
            node.hostname() == machine.facts.hostname && node.status.state == NodeState::Down
        }),
    };
    if let Some(node) = node {
        let connection = swarm.connection().await?;
        check_not_needed(&connection, node).await?;
        let plan = node_spec::plan(&connection, node.id.as_str(), |spec| {
            spec.availability = Availability::Drain;
            Ok(())
        });
        output::warnings(&plan.await?.risks);
    }
    let mut volumes = vec![];
    if machine.status.is_some() {
        let (daemon, _) = machine.daemon().await?;
        let listed = daemon.volumes()?.list(ListVolumesRequest::default()).await?.volumes;
        volumes.extend(
            listed.into_iter().filter(|volume| !volume.is_shared).map(|volume| volume.name),
        );
    }
    Ok(Removal { machine, node: node.cloned(), volumes })
}

async fn check_not_needed(connection: &Connection, node: &Node) -> Result<(), Error> {
    let needed = needed_volumes(connection, node.id.as_str()).await?;
    if needed.is_empty() {
        return Ok(());
    }
    Err(Error::Failed(format!(
        "services need its volumes {}: move them with `swarmctl node update --availability drain \
         --move-volumes {}`",
        needed.join(", "),
        node.hostname()
    )))
}

async fn remove_node(swarm: &Swarm, machine: &Machine, node: &Node) -> Result<(), Error> {
    let key = node.id.as_str();
    let connection = swarm.connection().await?;
    if machine.membership().is_some() {
        let request = DrainNodeRequest { key: key.to_owned(), ..DrainNodeRequest::default() };
        let skipped = drain::begin(&connection, request).await?;
        output::note(format_args!("{}: moving the tasks of its node {key}", machine.name()));
        drain::wait(&connection, key, Until::Done, skipped).await?;
        // A task can have created a volume since the first check.
        check_not_needed(&connection, node).await?;
        node_spec::change(&connection, key, |spec| {
            spec.role = NodeRole::Worker;
            Ok(())
        })
        .await?;
        let (daemon, _) = machine.daemon().await?;
        // The daemon refuses to leave until its demotion is complete.
        retry(CHANGE_TIMEOUT, async || {
            if daemon.daemon()?.get_status(GetStatusRequest {}).await?.state() != State::Inactive {
                daemon.daemon()?.leave(LeaveRequest::default()).await?;
            }
            Ok(())
        })
        .await?;
    }
    retry(CHANGE_TIMEOUT, async || {
        let request = RemoveNodeRequest { key: key.to_owned(), force: false };
        match swarm
            .call(async |connection| Ok(connection.control().remove_node(request).await?))
            .await
        {
            Err(error) if !error.is_missing() => Err(error),
            Err(_) => Ok(()),
            Ok(removed) => {
                output::warnings(&removed.warnings);
                Ok(())
            }
        }
    })
    .await
}
