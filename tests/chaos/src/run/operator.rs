//! The planned work of an operator, through all managers and both APIs.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::TIMEOUT;
use serde_json::{Value, json};

use super::application::{self, Deployment, VOLUME, WAIT, WORK_MAX};
use super::clients;
use super::cluster::{Cluster, ListedNode, items};
use crate::history::{Outcome, Span, Work};
use crate::schedule::{Action, Schedule, WorkKind};

/// With three managers or more, a single failure leaves a quorum.
const MANAGERS_MIN: usize = 3;

/// The time for which an update is repeated after conflicts.
const CONFLICTS_MAX: Duration = Duration::from_secs(5);

pub(super) struct Operator<'a> {
    cluster: &'a Cluster,
    deployment: Deployment,
    /// Nodes whose local container may be stopped.
    stopped: BTreeSet<usize>,
    /// Whether the present work may have had an effect.
    has_begun: bool,
}

/// The choices for one piece of work.
#[derive(Clone, Copy)]
struct Order {
    step: usize,
    manager: usize,
    node: usize,
    uses_docker: bool,
}

fn is_local(kind: WorkKind) -> bool {
    matches!(kind, WorkKind::StopLocal | WorkKind::StartLocal)
}

impl<'a> Operator<'a> {
    pub(super) fn new(cluster: &'a Cluster) -> Self {
        Self {
            cluster,
            deployment: Deployment::FIRST,
            stopped: BTreeSet::new(),
            has_begun: false,
        }
    }

    /// Does either the work on local containers, or all other work. Omits what earlier work has
    /// delayed beyond the end of the schedule.
    pub(super) fn run(&mut self, schedule: &Schedule, selects_local: bool) {
        let cluster = self.cluster;
        for step in &schedule.steps {
            let Action::Work { kind, choice } = step.action else {
                continue;
            };
            if is_local(kind) != selects_local {
                continue;
            }
            while cluster.clock.now() < step.at && cluster.proceed().is_ok() {
                std::thread::sleep(Duration::from_millis(50));
            }
            if cluster.clock.now() > schedule.length || cluster.proceed().is_err() {
                return;
            }
            self.perform(step.id, kind, choice);
        }
    }

    /// Reverts unfinished work, as an operator would after an outage. `step` is its number.
    pub(super) fn finish(&mut self, step: usize) -> Result<()> {
        let cluster = self.cluster;
        cluster.retry(TIMEOUT, || {
            self.perform(step, WorkKind::StartLocal, 0);
            let has_absent_node = !cluster.roles().absent.is_empty();
            if has_absent_node {
                self.perform(step, WorkKind::Join, 0);
            }
            let absent = cluster.roles().absent.clone();
            ensure!(absent.is_empty(), "the nodes {absent:?} do not join");
            let stopped = &self.stopped;
            ensure!(stopped.is_empty(), "containers of {stopped:?} do not start");
            for node in cluster.survey(0)?.1.iter().filter(|node| !node.is_active) {
                self.activate(node.index)?;
            }
            if !application::is_web_good(cluster)? {
                self.perform(step, WorkKind::Deploy, 0);
                ensure!(application::is_web_good(cluster)?, "no deployment works");
            }
            Ok(())
        })
    }

    /// Does work and records it, unless no node is suitable.
    fn perform(&mut self, step: usize, kind: WorkKind, choice: usize) {
        let cluster = self.cluster;
        let (start, first) = (cluster.clock.now(), choice % cluster.addresses.len());
        let survey = if is_local(kind) {
            Ok((first, Vec::new()))
        } else {
            cluster.survey(first)
        };
        self.has_begun = false;
        let (manager, node, result) = match survey {
            Ok((manager, nodes)) => {
                let candidates = self.candidates(kind, &nodes);
                let Some(&node) = candidates.get((choice >> 9) % candidates.len().max(1)) else {
                    return;
                };
                let order = Order {
                    step,
                    manager: if is_local(kind) { node } else { manager },
                    node,
                    uses_docker: (choice >> 8).is_multiple_of(2),
                };
                (order.manager, Some(node), self.execute(kind, order))
            }
            Err(error) => (first, None, Err(error)),
        };
        let outcome = match result {
            Ok(()) => Outcome::Done,
            Err(error) if self.has_begun => Outcome::Unknown(format!("{error:#}")),
            Err(error) => Outcome::Failed(format!("{error:#}")),
        };
        let work = Work {
            step,
            kind,
            manager,
            node: node.filter(|_| concerns_a_node(kind)),
            span: Span::new(start, cluster.clock.now()),
            outcome,
        };
        cluster.print(&work.to_string());
        cluster.history().work.push(work);
    }

    /// The nodes for which this work makes sense.
    fn candidates(&self, kind: WorkKind, nodes: &[ListedNode]) -> Vec<usize> {
        let cluster = self.cluster;
        let absent = cluster.roles().absent.clone();
        let full = cluster.roles().full_disks.clone();
        let database = cluster.witness.database_node();
        let is_voter = |node: &&ListedNode| node.is_manager && node.is_reachable.is_some();
        let has_spare_manager = nodes.iter().filter(is_voter).count() > MANAGERS_MIN;
        let suits = |node: &&ListedNode| {
            let is_worker = !node.is_manager && node.is_reachable.is_none();
            !absent.contains(&node.index)
                && match kind {
                    WorkKind::Promote => is_worker,
                    WorkKind::Demote => node.is_manager && has_spare_manager,
                    WorkKind::Remove => is_worker && absent.is_empty(),
                    WorkKind::MoveVolume => node.is_active && Some(node.index) != database,
                    WorkKind::Deploy | WorkKind::Prune => node.is_ready,
                    _ => true,
                }
        };
        match kind {
            WorkKind::Join => absent.iter().copied().collect(),
            WorkKind::StartLocal => self.stopped.iter().copied().collect(),
            WorkKind::StopLocal if full.is_empty() => cluster.all().collect(),
            WorkKind::StopLocal => full.into_iter().collect(),
            _ => nodes.iter().filter(suits).map(|node| node.index).collect(),
        }
    }

    fn execute(&mut self, kind: WorkKind, order: Order) -> Result<()> {
        let (cluster, manager, node) = (self.cluster, order.manager, order.node);
        if kind == WorkKind::Deploy {
            // The number of a step is unique, and the first version is 1.
            application::build(cluster, node, order.step + 2)?;
            self.deployment.version = order.step + 2;
        }
        self.has_begun = true;
        let name = format!("n{}", node + 1);
        match kind {
            WorkKind::Deploy => self.deployment.deploy(cluster, manager),
            WorkKind::DeployBad => self.deploy_bad(manager),
            WorkKind::Rollback => self.run_ctl(
                manager,
                &format!("stack rollback --quiet --wait {WAIT} shop"),
            ),
            WorkKind::Scale => self.scale(order),
            WorkKind::RotateSecret => {
                application::write_secret(cluster, &order.step.to_string())?;
                self.deployment.deploy(cluster, manager)
            }
            WorkKind::RotateCa => self.run_ctl(manager, &format!("swarm ca --rotate -q {WAIT}")),
            WorkKind::Drain => {
                let drained = self.drain(order);
                drained.and(cluster.retry(WORK_MAX, || self.activate(node)))
            }
            WorkKind::MoveVolume => {
                self.run_ctl(manager, &format!("volume move {VOLUME} --to {name}"))
            }
            WorkKind::Promote => self.change_role(order, "manager", Some(true)),
            WorkKind::Demote => self.change_role(order, "worker", None),
            WorkKind::Remove => self.remove(order),
            WorkKind::Join => self.join(order),
            WorkKind::Prune => {
                let call = "POST /images/prune?filters=%7B%22dangling%22:%5B%22false%22%5D%7D";
                self.call_node(order, call, "image prune --all --force")
            }
            WorkKind::Backup => self.back_up(order),
            WorkKind::StopLocal => {
                self.stopped.insert(node);
                self.call_node(order, "POST /containers/local/stop", "stop local")
            }
            WorkKind::StartLocal => {
                self.call_node(order, "POST /containers/local/start", "start local")?;
                self.stopped.remove(&node);
                Ok(())
            }
        }
    }

    fn run_ctl(&self, node: usize, line: &str) -> Result<()> {
        self.cluster.ctl_within(WORK_MAX, node, line).map(drop)
    }

    /// Sends a command to the node itself, in the form of one of the APIs.
    fn call_node(&self, order: Order, call: &str, line: &str) -> Result<()> {
        if order.uses_docker {
            self.cluster.api(order.node, call, &Value::Null).map(drop)
        } else {
            self.cluster.ctl(order.node, line).map(drop)
        }
    }

    /// Changes a spec through Docker's API.
    fn update(
        &self,
        manager: usize,
        kind: &str,
        name: &str,
        change: impl Fn(&mut Value),
    ) -> Result<()> {
        let cluster = self.cluster;
        cluster.retry(CONFLICTS_MAX, || {
            let mut object = cluster.get(manager, &format!("{kind}/{name}"))?;
            change(&mut object["Spec"]);
            cluster.put(manager, kind, &object)
        })
    }

    fn deploy_bad(&self, manager: usize) -> Result<()> {
        let cluster = self.cluster;
        let bad = Deployment {
            is_bad: true,
            ..self.deployment
        };
        bad.submit(cluster, manager)?;
        cluster.retry(WORK_MAX, || {
            ensure!(application::is_web_good(cluster)?, "no rollback follows");
            Ok(())
        })
    }

    fn scale(&mut self, order: Order) -> Result<()> {
        // One of the two other numbers from 2 to 4.
        let replicas = 2 + (self.deployment.replicas - 1 + order.node % 2) % 3;
        self.deployment.replicas = replicas;
        if order.uses_docker {
            self.update(order.manager, "services", "shop_web", |spec| {
                spec["Mode"]["Replicated"]["Replicas"] = json!(replicas);
            })?;
        }
        // After a call of Docker's API, this only waits.
        let scale = format!("service scale --quiet {WAIT} shop_web={replicas}");
        self.run_ctl(order.manager, &scale)
    }

    fn drain(&self, order: Order) -> Result<()> {
        let drain = format!(
            "node update --availability drain --move-volumes --wait {WAIT} n{}",
            order.node + 1
        );
        self.run_ctl(order.manager, &drain)
    }

    fn activate(&self, node: usize) -> Result<()> {
        let name = format!("n{}", node + 1);
        self.update(self.cluster.manager()?, "nodes", &name, |spec| {
            spec["Availability"] = json!("active");
        })
    }

    /// The node as any manager lists it now.
    fn listed(&self, node: usize) -> Result<Option<ListedNode>> {
        let (_, nodes) = self.cluster.survey(0)?;
        Ok(nodes.into_iter().find(|listed| listed.index == node))
    }

    fn change_role(&self, order: Order, role: &str, is_reachable: Option<bool>) -> Result<()> {
        let name = format!("n{}", order.node + 1);
        if order.uses_docker {
            self.update(order.manager, "nodes", &name, |spec| {
                spec["Role"] = json!(role);
            })?;
        } else {
            self.run_ctl(order.manager, &format!("node update --role {role} {name}"))?;
        }
        self.cluster.retry(WORK_MAX, || {
            let node = self.listed(order.node)?.context("the node is not listed")?;
            ensure!(node.is_reachable == is_reachable, "it is not a {role} yet");
            Ok(())
        })
    }

    fn remove(&self, order: Order) -> Result<()> {
        let cluster = self.cluster;
        let emptied = self.drain(order).and_then(|()| {
            // An earlier move may have ended after its client.
            let volumes = cluster.get(order.node, "volumes")?;
            let mut volumes = items(&volumes["Volumes"]).iter();
            let has_data = volumes.any(|volume| volume["Name"] == VOLUME);
            ensure!(!has_data, "the volume is still on the node");
            Ok(())
        });
        if emptied.is_err() {
            return emptied.and(cluster.retry(WORK_MAX, || self.activate(order.node)));
        }
        cluster.roles().absent.insert(order.node);
        cluster.retry(WORK_MAX, || self.detach(order.node))
    }

    /// Makes a node leave, and deletes its object. Continues an interrupted attempt.
    fn detach(&self, node: usize) -> Result<()> {
        let cluster = self.cluster;
        if cluster.get(node, "info")?["Swarm"]["LocalNodeState"] != "inactive" {
            cluster.ctl(node, "leave")?;
        }
        // A node that failed while it joined may be listed twice.
        while let Some(listed) = self.listed(node)? {
            cluster.ctl(cluster.manager()?, &format!("node rm {}", listed.id))?;
        }
        Ok(())
    }

    fn join(&self, order: Order) -> Result<()> {
        let (cluster, manager, node) = (self.cluster, order.manager, order.node);
        let listed = self.listed(node)?;
        // An earlier attempt may have succeeded after its timeout.
        if !listed.is_some_and(|listed| listed.is_ready && listed.is_active) {
            cluster.retry(WORK_MAX, || self.detach(node))?;
            let token = cluster.ctl(manager, "join-token -q worker")?;
            let (own, remote) = (cluster.addresses[node], cluster.addresses[manager]);
            let token = token.trim();
            let join = format!("join --token {token} --advertise-addr {own} {remote}:2377");
            self.run_ctl(node, &join)?;
        }
        cluster.retry(WORK_MAX, || clients::request(cluster, node, "page"))?;
        cluster.roles().absent.remove(&node);
        Ok(())
    }

    fn back_up(&self, order: Order) -> Result<()> {
        let key = self.cluster.dir.join("backup.key");
        std::fs::write(&key, "a passphrase that is long enough")?;
        let file = self.cluster.dir.join(format!("{}.backup", order.step));
        let files = format!("--key-file {} {}", key.display(), file.display());
        self.run_ctl(order.manager, &format!("backup --images {files}"))?;
        self.run_ctl(order.manager, &format!("backup verify {files}"))
    }
}

fn concerns_a_node(kind: WorkKind) -> bool {
    !matches!(
        kind,
        WorkKind::Deploy
            | WorkKind::DeployBad
            | WorkKind::Rollback
            | WorkKind::Scale
            | WorkKind::RotateSecret
            | WorkKind::RotateCa
            | WorkKind::Backup
    )
}
