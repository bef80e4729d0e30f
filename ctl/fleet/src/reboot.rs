//! `swarmctl node reboot`: drains and reboots one node after the other.
//!
//! While a node is drained, it has a [`PendingReboot`], so that a repeated command continues. The
//! leader takes the last step, so that it also happens without this command, which only repeats it:
//!
//! ```text
//! label and drain   wait for the tasks   reboot   new boot ID   restore, and remove the label
//! ```

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use ctl_client::connection::connect::{Connection, Host};
use ctl_client::connection::daemon_address::DaemonAddress;
use ctl_client::error::Error;
use ctl_client::node_spec;
use ctl_client::objections::StopAnyway;
use ctl_client::output;
use futures::future::join_all;
use proto::control::{ListServicesRequest, ListTasksRequest, RebalanceRequest};
use proto::convert::{NodeView, ServiceView};
use proto::maintenance::{GetStatusResponse, Installation, RebootRequest};
use types::change_plan::{Objection, ObjectionKind};
use types::node::{Availability, NodeState};
use types::reboot::{BootId, InvalidRebootLabel, PendingReboot};
use types::{Node, NodeId, NodeSpec, ServiceId, Task, TaskState};

use crate::health::{begin_with_managers, sort_for_upgrade, tasks_on, wait_for_managers};
use crate::progress::{Line, Progress};
use crate::swarm::{Swarm, retry};

/// Drain and reboot nodes, one at a time
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl node reboot n2
  swarmctl node reboot --all --if-required     Only those whose updates need a reboot

A node that does not return stops the command. Repeat an interrupted command to continue it.")]
pub struct Reboot {
    /// Node ID, hostname or unique ID prefix
    #[arg(value_name = "NODE", required_unless_present = "all", conflicts_with = "all")]
    nodes: Vec<String>,
    /// Select all nodes
    #[arg(long)]
    all: bool,
    /// Only reboot nodes with /run/reboot-required, or with an updated kernel
    #[arg(long)]
    if_required: bool,
    /// Time limit for each step: for tasks to move, for the reboot, and for services to recover
    #[arg(long, value_name = "DURATION", default_value = "15m", value_parser = types::duration::parse)]
    step_timeout: Duration,
    #[command(flatten)]
    objections: StopAnyway,
}

impl Reboot {
    #[boxed::local_future]
    pub async fn run(self, host: &Host) -> Result<(), Error> {
        let swarm = Swarm::open(host).await?;
        // A command on a manager ends with the reboot of that machine.
        let mut own_node = None;
        if let Some(DaemonAddress::Socket(_)) = host.daemon()? {
            own_node = Some(
                swarm.call(async |connection| node_spec::read(connection, "self").await).await?.id,
            );
        }
        swarm.exclusively(self.reboot_all(&swarm, own_node)).await
    }

    async fn reboot_all(&self, swarm: &Swarm, own_node: Option<NodeId>) -> Result<(), Error> {
        begin_with_managers(swarm).await?;
        // The leader removes the label of a node that returns while `select` waits for it.
        let mut interrupted = BTreeMap::new();
        for NodeView { node, .. } in swarm.nodes().await? {
            if let Ok(Some(pending)) = PendingReboot::of(&node.spec) {
                interrupted.insert(node.id, pending);
            }
        }
        let (mut selected, skipped) = self.select(swarm).await?;
        sort_for_upgrade(&mut selected, |view| view);
        selected.sort_by_key(|view| {
            (own_node == Some(view.node.id), !interrupted.contains_key(&view.node.id))
        });
        if selected.is_empty() && skipped.is_empty() {
            return Ok(output::line("No node needs a reboot.")?);
        }
        let connection = swarm.connection().await?;
        for NodeView { node, .. } in &selected {
            let plan = node_spec::plan(&connection, node.id.as_str(), drain).await?;
            let majority =
                plan.objections.iter().find(|found| found.kind == ObjectionKind::Majority);
            if let Some(Objection { reason, .. }) =
                majority.filter(|_| !self.objections.stop_anyway)
            {
                return Err(Error::Failed(format!(
                    "no node was rebooted, because on {}, {reason}: move one of them with `swarmctl \
                     volume move`, or add --stop-anyway",
                    node.hostname()
                )));
            }
            let ignored = plan.objections.iter().filter(|objection| {
                self.objections.stop_anyway || objection.kind == ObjectionKind::NoNode
            });
            let reasons = ignored.map(|objection| objection.reason.clone());
            for warning in reasons.chain(plan.warnings_and_risks()) {
                output::note(format_args!("warning: while {} reboots: {warning}", node.hostname()));
            }
        }
        let progress = Progress::new(selected.iter().map(|view| view.node.hostname()));
        for (position, NodeView { node, .. }) in selected.iter().enumerate() {
            let reboot = NodeReboot {
                swarm,
                node: node.id,
                line: progress.line(position),
                timeout: self.step_timeout,
                stops_anyway: self.objections.stop_anyway,
                is_own: own_node == Some(node.id),
                interrupted: interrupted.get(&node.id),
            };
            Box::pin(reboot.run()).await.map_err(|error| error.about(&node.hostname()))?;
        }
        Error::join(skipped)
    }

    /// Returns the nodes to reboot, and an error for each that is skipped.
    async fn select(&self, swarm: &Swarm) -> Result<(Vec<NodeView>, Vec<Error>), Error> {
        // The node of an interrupted command must return before another one goes down.
        for NodeView { node, .. } in swarm.nodes().await? {
            if PendingReboot::is_marked(&node.spec) {
                wait_until_ready(swarm, node.id, self.step_timeout)
                    .await
                    .map_err(|error| error.about(&node.hostname()))?;
            }
        }
        let views = swarm.select(&self.nodes).await?;
        let inspected = join_all(views.iter().map(|view| swarm.inspect(view))).await;
        let mut selected = vec![];
        let mut skipped = vec![];
        for (view, inspection) in views.into_iter().zip(inspected) {
            let is_interrupted = PendingReboot::is_marked(&view.node.spec);
            let reason = match inspection? {
                Ok(status)
                    if self.if_required && status.reboot_reason.is_empty() && !is_interrupted =>
                {
                    continue;
                }
                Ok(status) => obstacle(swarm, &view.node, &status),
                Err(reason) => Some(reason),
            };
            match reason {
                Some(reason) => skipped
                    .push(Error::Failed(format!("{} was skipped: {reason}", view.node.hostname()))),
                None => selected.push(view),
            }
        }
        Ok((selected, skipped))
    }
}

fn obstacle(swarm: &Swarm, node: &Node, status: &GetStatusResponse) -> Option<&'static str> {
    if status.installation() == Installation::Other {
        Some("it was installed neither by install.sh nor as a package")
    } else if swarm.spec.autolock_managers && node.manager_status.is_some() {
        Some("with autolock, a manager stays locked after a reboot: reboot and unlock it yourself")
    } else {
        status.is_upgrading().then_some("its upgrade has not ended")
    }
}

fn drain(spec: &mut NodeSpec) -> Result<(), Error> {
    spec.availability = Availability::Drain;
    Ok(())
}

/// Sets the availability that the label has saved, and removes the label.
fn restore(spec: &mut NodeSpec) -> Result<(), Error> {
    PendingReboot::finish(spec).map_err(|error| invalid_label(&error))
}

fn invalid_label(error: &InvalidRebootLabel) -> Error {
    Error::Failed(error.to_string())
}

async fn wait_until_ready(swarm: &Swarm, node: NodeId, timeout: Duration) -> Result<(), Error> {
    retry(timeout, async || {
        let node =
            swarm.call(async |connection| node_spec::read(connection, node.as_str()).await).await?;
        if node.status.state == NodeState::Ready {
            return Ok(());
        }
        Err(Error::Failed(
            "it has not returned from its reboot: repair it, or remove its node".to_owned(),
        ))
    })
    .await
}

struct NodeReboot<'a> {
    swarm: &'a Swarm,
    node: NodeId,
    line: Line<'a>,
    timeout: Duration,
    stops_anyway: bool,
    /// Whether this command runs on the node.
    is_own: bool,
    /// The label that an earlier command had left when this one started.
    interrupted: Option<&'a PendingReboot>,
}

impl NodeReboot<'_> {
    async fn run(&self) -> Result<(), Error> {
        let Self { swarm, node, line, timeout, is_own, interrupted, .. } = *self;
        let replicas = swarm.persist(running_replicas).await?;
        let boot_id =
            BootId::new(&retry(timeout, async || swarm.status(node).await).await?.boot_id)
                .ok_or_else(|| Error::Failed("its daemon cannot read the boot ID".to_owned()))?;
        let stored = swarm
            .persist(async |connection| node_spec::read(connection, node.as_str()).await)
            .await?;
        let pending = PendingReboot::of(&stored.spec).map_err(|error| invalid_label(&error))?;
        let has_rebooted =
            pending.as_ref().or(interrupted).is_some_and(|before| before.boot_id != boot_id);
        if !has_rebooted {
            self.move_tasks_away(&boot_id).await?;
            wait_for_managers(swarm, None).await?;
            if is_own {
                self.change(restore).await?;
            }
            line.show("rebooting");
            swarm
                .call(async |connection| {
                    Ok(connection.maintenance(node)?.reboot(RebootRequest {}).await?)
                })
                .await?;
            if is_own {
                return Ok(());
            }
            retry(timeout, async || match swarm.status(node).await {
                Ok(status) if status.boot_id != boot_id.to_string() => Ok(()),
                Ok(_) | Err(_) => Err(Error::Failed(
                    "it has not returned from its reboot, and stays drained until it does"
                        .to_owned(),
                )),
            })
            .await?;
            wait_until_ready(swarm, node, timeout).await?;
        }
        self.change(restore).await?;
        line.show("waiting for services");
        retry(timeout, async || {
            swarm.call(async |connection| check_replicas(connection, &replicas).await).await
        })
        .await?;
        line.show("rebooted");
        Ok(())
    }

    async fn change(&self, edit: impl Fn(&mut NodeSpec) -> Result<(), Error>) -> Result<(), Error> {
        let key = self.node.as_str();
        let stops_anyway = self.stops_anyway;
        self.swarm
            .persist(async |connection| {
                node_spec::change_stopping(connection, key, stops_anyway, &edit).await
            })
            .await
            .map(drop)
    }

    /// Waits until no member of a set is down, and no migration runs, that the drain would affect.
    /// With `--stop-anyway`, returns these objections instead.
    async fn wait_for_objections(&self) -> Result<Vec<Objection>, Error> {
        let Self { swarm, node, line, timeout, stops_anyway, .. } = *self;
        retry(timeout, async || {
            let key = node.as_str();
            let plan = swarm
                .call(async |connection| node_spec::plan(connection, key, drain).await)
                .await?;
            let mut objections = plan.objections;
            objections.retain(|found| found.kind != ObjectionKind::NoNode);
            let Some(first) = objections.first().filter(|_| !stops_anyway) else {
                return Ok(objections);
            };
            line.show(format!("waiting, because {}", first.reason));
            Err(Error::Failed(format!(
                "it was not rebooted, because {}: repeat the command later, or with --stop-anyway",
                first.reason
            )))
        })
        .await
    }

    async fn move_tasks_away(&self, boot_id: &BootId) -> Result<(), Error> {
        let Self { swarm, node, line, timeout, .. } = *self;
        let mut overruled = self.wait_for_objections().await?;
        line.show("moving its tasks");
        // After earlier reboots, a node can have all replicas of a service. A drain would stop them
        // together, so some of them move first.
        let keys =
            swarm.persist(async |connection| services_only_on(connection, node).await).await?;
        if !keys.is_empty() {
            let request = RebalanceRequest { keys, dry_run: false };
            let moves = swarm
                .call(async |connection| Ok(connection.control().rebalance(request).await?))
                .await?
                .moves;
            retry(timeout, async || {
                let remaining =
                    swarm.call(async |connection| services_only_on(connection, node).await).await?;
                match moves.iter().find(|planned| remaining.contains(&planned.service)) {
                    Some(planned) => Err(Error::Failed(format!(
                        "service {} does not start on another node",
                        planned.service
                    ))),
                    None => Ok(()),
                }
            })
            .await?;
            // The moves can take minutes, in which a member can fail or a migration begin.
            overruled = self.wait_for_objections().await?;
            line.show("moving its tasks");
        }
        self.change(|spec| {
            PendingReboot::begin(spec, boot_id);
            Ok(())
        })
        .await?;
        retry(timeout, async || {
            let tasks = swarm.call(async |connection| tasks_on(connection, node).await).await?;
            // The drain keeps the tasks of an overruled migration, and the reboot ends them.
            let is_kept = |task: &Task| {
                let mut kept =
                    overruled.iter().filter(|found| found.kind == ObjectionKind::Migration);
                task.is_runnable() && kept.any(|found| found.service == task.service_name)
            };
            let is_awaited =
                |task: &&Task| task.holds_resources() && !task.is_local() && !is_kept(task);
            match tasks.iter().find(is_awaited) {
                Some(task) => Err(Error::Failed(format!(
                    "task {} does not stop, and the node stays drained",
                    task.name()
                ))),
                None => Ok(()),
            }
        })
        .await
    }
}

fn is_serving(task: &Task) -> bool {
    task.status.state == TaskState::Running && task.is_runnable()
}

/// The names of the replicated services with several replicas that only run on this node, and that
/// can leave it. A service whose data is here waits for the node.
async fn services_only_on(connection: &Connection, node: NodeId) -> Result<Vec<String>, Error> {
    let tasks = connection.control().list_tasks(ListTasksRequest::default()).await?.into_tasks()?;
    let is_only_here = |view: &&ServiceView| {
        let mut serving = tasks
            .iter()
            .filter(|task| task.service_id == view.service.id && is_serving(task))
            .peekable();
        let is_replicated = !view.service.spec.mode.is_global() && view.desired_tasks > 1;
        let stays = view.service.spec.task.lasting_data().is_some() || view.service.is_migration();
        is_replicated
            && !stays
            && serving.peek().is_some()
            && serving.all(|task| task.node_id == Some(node))
    };
    Ok(services(connection)
        .await?
        .iter()
        .filter(is_only_here)
        .map(|view| view.service.spec.name.clone())
        .collect())
}

/// All services except jobs, whose tasks end by themselves.
async fn services(connection: &Connection) -> Result<Vec<ServiceView>, Error> {
    let mut views =
        connection.control().list_services(ListServicesRequest::default()).await?.into_views()?;
    views.retain(|view| !view.service.spec.mode.is_job());
    Ok(views)
}

async fn running_replicas(connection: &Connection) -> Result<BTreeMap<ServiceId, u64>, Error> {
    Ok(services(connection)
        .await?
        .iter()
        .map(|view| (view.service.id, view.running_tasks))
        .collect())
}

/// Fails if a service has fewer replicas than it had `before`, unless it wants fewer by now.
async fn check_replicas(
    connection: &Connection,
    before: &BTreeMap<ServiceId, u64>,
) -> Result<(), Error> {
    for ServiceView { service, running_tasks, desired_tasks, .. } in services(connection).await? {
        let expected = before.get(&service.id).copied().unwrap_or(0).min(desired_tasks);
        if running_tasks < expected {
            let name = &service.spec.name;
            return Err(Error::Failed(format!(
                "service {name} has {running_tasks} of {expected} replicas after the reboot"
            )));
        }
    }
    Ok(())
}
