//! The commands of each kind of work.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::{Operator, Order};
use crate::run::application::{self, Defect, Deployment, VOLUME, WAIT_FLAG, WORK_TIMEOUT};
use crate::run::clients;
use crate::run::cluster::{ListedNode, Membership, items};
use crate::schedule::WorkKind;

/// The time for which an update is repeated after conflicts.
const CONFLICT_RETRY_TIME: Duration = Duration::from_secs(5);

impl Operator<'_> {
    pub(super) fn execute(&mut self, kind: WorkKind, order: Order) -> Result<()> {
        let cluster = self.cluster;
        let manager = order.manager;
        let node = order.node;
        self.end_release()?;
        if kind == WorkKind::Deploy {
            let version = crate::schedule::version_of_step(order.step);
            application::build(cluster, node, version)?;
            self.deployment.version = version;
        }
        self.has_begun = true;
        let name = format!("n{}", node + 1);
        match kind {
            WorkKind::Deploy => self.deployment.deploy(cluster, manager),
            WorkKind::DeployBad => self.deploy_bad(manager, Defect::Exits, |_| Ok(())),
            WorkKind::DeploySilent => {
                self.deploy_bad(manager, Defect::NeverListens, |this| this.scale(order))
            }
            WorkKind::TryHanging => self.run_release(order, Self::try_hanging),
            WorkKind::ChangeInTrial => self.change_in_trial(order),
            WorkKind::Rollback => self.roll_back(manager),
            WorkKind::Scale => self.scale(order),
            WorkKind::Canary => self.run_release(order, Self::canary),
            WorkKind::Withdraw => self.run_release(order, Self::try_without_traffic),
            WorkKind::Autoscale => self.run_release(order, Self::autoscale),
            WorkKind::Rebalance => self.rebalance(order),
            WorkKind::RotateSecret => {
                application::write_secret(cluster, &order.step.to_string())?;
                self.deployment.deploy(cluster, manager)
            }
            WorkKind::RotateCa => {
                self.run_ctl(manager, &format!("swarm ca --rotate -q {WAIT_FLAG}"))
            }
            WorkKind::Drain => {
                let drained = self.drain(order);
                drained.and(cluster.retry(WORK_TIMEOUT, || self.activate(node)))
            }
            WorkKind::MoveVolume => {
                self.run_ctl(manager, &format!("volume move {VOLUME} --to {name}"))
            }
            WorkKind::Promote => self.change_role(order, "manager", Membership::Reachable),
            WorkKind::Demote => self.change_role(order, "worker", Membership::NotMember),
            WorkKind::Remove => self.remove(order),
            WorkKind::Join => self.join(order),
            WorkKind::Prune => {
                // The filter is `{"dangling":["false"]}`, which equals `--all`.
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

    pub(super) fn run_ctl(&self, node: usize, line: &str) -> Result<()> {
        self.cluster.ctl_within(WORK_TIMEOUT, node, line).map(drop)
    }

    /// Sends the node itself either `call` through Docker's API, or `line` through `swarmctl`.
    fn call_node(&self, order: Order, call: &str, line: &str) -> Result<()> {
        if order.uses_docker {
            self.cluster.api(order.node, call, &Value::Null).map(drop)
        } else {
            self.cluster.ctl(order.node, line).map(drop)
        }
    }

    /// Changes a spec through Docker's API.
    pub(super) fn update(
        &self,
        manager: usize,
        kind: &str,
        name: &str,
        change: impl Fn(&mut Value),
    ) -> Result<()> {
        let cluster = self.cluster;
        cluster.retry(CONFLICT_RETRY_TIME, || {
            let mut object = cluster.get(manager, &format!("{kind}/{name}"))?;
            change(&mut object["Spec"]);
            cluster.put(manager, kind, &object)
        })
    }

    /// Deploys a version with this defect, does other work, and waits for the automatic rollback.
    fn deploy_bad(
        &mut self,
        manager: usize,
        defect: Defect,
        meanwhile: impl FnOnce(&mut Self) -> Result<()>,
    ) -> Result<()> {
        let cluster = self.cluster;
        let bad = Deployment { defect: Some(defect), ..self.deployment };
        bad.submit(cluster, manager)?;
        meanwhile(self)?;
        cluster.retry(WORK_TIMEOUT, || application::expect_good_web(cluster))?;
        self.expect_rejected(manager)
    }

    fn roll_back(&self, manager: usize) -> Result<()> {
        let rollback = format!("stack rollback --quiet --wait {WAIT_FLAG} shop");
        match self.run_ctl(manager, &rollback) {
            // A deployment that was replaced during an outage is not a working version, so none may
            // exist to return to. The first deployment is then named explicitly.
            Err(error) if error.to_string().contains("no other deployment of the stack") => {
                self.run_ctl(manager, &format!("{rollback} --to 1"))
            }
            result => result,
        }
    }

    pub(super) fn scale(&mut self, order: Order) -> Result<()> {
        // Moves one or two places along the cycle 2, 3, 4, so that the number always changes.
        let replicas = 2 + (self.deployment.replicas - 1 + order.node % 2) % 3;
        self.deployment.replicas = replicas;
        if order.uses_docker {
            self.update(order.manager, "services", "shop_web", |spec| {
                spec["Mode"]["Replicated"]["Replicas"] = json!(replicas);
            })?;
        }
        // After a call of Docker's API, this only waits.
        let scale = format!("service scale --quiet {WAIT_FLAG} shop_web={replicas}");
        self.run_ctl(order.manager, &scale)
    }

    fn drain(&self, order: Order) -> Result<()> {
        let drain = format!(
            "node update --availability drain --move-volumes --wait {WAIT_FLAG} n{}",
            order.node + 1
        );
        self.run_ctl(order.manager, &drain)
    }

    pub(super) fn activate(&self, node: usize) -> Result<()> {
        let name = format!("n{}", node + 1);
        self.update(self.cluster.manager()?, "nodes", &name, |spec| {
            spec["Availability"] = json!("active");
        })
    }

    /// The node as any manager lists it now.
    fn listed(&self, node: usize) -> Result<Option<ListedNode>> {
        let (_, nodes) = self.cluster.list_nodes(0)?;
        Ok(nodes.into_iter().find(|listed| listed.index == node))
    }

    /// Sets the role, and waits until the node has the expected state in the Raft group.
    fn change_role(&self, order: Order, role: &str, expected: Membership) -> Result<()> {
        let name = format!("n{}", order.node + 1);
        if order.uses_docker {
            self.update(order.manager, "nodes", &name, |spec| {
                spec["Role"] = json!(role);
            })?;
        } else {
            self.run_ctl(order.manager, &format!("node update --role {role} {name}"))?;
        }
        self.cluster.retry(WORK_TIMEOUT, || {
            let node = self.listed(order.node)?.context("the node is not listed")?;
            ensure!(node.raft == expected, "it is not a {role} yet");
            Ok(())
        })
    }

    fn remove(&self, order: Order) -> Result<()> {
        let cluster = self.cluster;
        let emptied = self.drain(order).and_then(|()| {
            // An earlier move may have outlasted its command, and brought the volume here.
            let volumes = cluster.get(order.node, "volumes")?;
            let mut volumes = items(&volumes["Volumes"]).iter();
            let has_data = volumes.any(|volume| volume["Name"] == VOLUME);
            ensure!(!has_data, "the volume is still on the node");
            Ok(())
        });
        if emptied.is_err() {
            return emptied.and(cluster.retry(WORK_TIMEOUT, || self.activate(order.node)));
        }
        cluster.roles().absent.insert(order.node);
        cluster.retry(WORK_TIMEOUT, || self.leave_and_delete(order.node))
    }

    /// Makes a node leave, and deletes its object. Continues an interrupted attempt.
    fn leave_and_delete(&self, node: usize) -> Result<()> {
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
        let cluster = self.cluster;
        let manager = order.manager;
        let node = order.node;
        let listed = self.listed(node)?;
        // An earlier attempt may have succeeded after its timeout.
        if !listed.is_some_and(|listed| listed.is_ready && listed.is_active) {
            cluster.retry(WORK_TIMEOUT, || self.leave_and_delete(node))?;
            let token = cluster.ctl(manager, "join-token -q worker")?;
            let own_address = cluster.addresses[node];
            let remote = cluster.addresses[manager];
            let token = token.trim();
            let join = format!("join --token {token} --advertise-addr {own_address} {remote}:2377");
            self.run_ctl(node, &join)?;
        }
        cluster.retry(WORK_TIMEOUT, || clients::request(cluster, node, "page"))?;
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
