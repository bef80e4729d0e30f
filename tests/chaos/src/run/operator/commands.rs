//! The commands of each kind of work.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::{Operator, Order};
use crate::history::{Fault, Span, node_name};
use crate::run::application::{self, Defect, Deployment, VOLUME, WAIT_FLAG, WORK_TIMEOUT};
use crate::run::cluster::{ListedNode, Membership};
use crate::run::{addresses, clients, installation};
use crate::schedule::{FaultKind, WEB_REPLICAS_MAX, WEB_REPLICAS_MIN, WorkKind};

const CONFLICT_RETRY_TIME: Duration = Duration::from_secs(5);
/// An upgrade or a reboot has several steps, each of which waits for the end of an outage.
const MAINTENANCE_TIMEOUT: Duration = Duration::from_secs(120);

impl Operator<'_> {
    pub(super) fn execute(&mut self, kind: WorkKind, order: Order) -> Result<()> {
        let cluster = self.cluster;
        let Order { manager, node, .. } = order;
        self.clean_up_web()?;
        if kind == WorkKind::Deploy {
            let version = crate::schedule::version_of_step(order.step);
            application::build(cluster, node, version)?;
            self.deployment.version = version;
        }
        self.has_begun = true; // A failure before this point has certainly changed no service.
        match kind {
            WorkKind::Deploy => self.deployment.deploy(cluster, manager),
            WorkKind::DeployBad => self.deploy_bad(manager, Defect::Exits, |_| Ok(())),
            WorkKind::DeploySilent => {
                self.deploy_bad(manager, Defect::NeverListens, |this| this.scale(order))
            }
            WorkKind::TryHanging => self.with_web_cleanup(order, Self::try_hanging),
            WorkKind::ChangeInTrial => self.change_in_trial(order),
            WorkKind::Rollback => self.roll_back(manager),
            WorkKind::Scale => self.scale(order),
            WorkKind::Canary => self.with_web_cleanup(order, Self::canary),
            WorkKind::Withdraw => self.with_web_cleanup(order, Self::try_without_traffic),
            WorkKind::Autoscale => self.with_web_cleanup(order, Self::autoscale),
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
                let activated = cluster.retry(WORK_TIMEOUT, || self.activate(node));
                drained.and(activated)
            }
            WorkKind::UpgradeNode => self.upgrade(order),
            WorkKind::RebootNode => self.reboot(node),
            WorkKind::Advertise => self.change_address(order),
            WorkKind::MoveVolume => {
                self.run_ctl(manager, &format!("volume move {VOLUME} --to {}", node_name(node)))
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
                self.stopped_containers.insert(node);
                self.call_node(order, "POST /containers/local/stop", "stop local")
            }
            WorkKind::StartLocal => {
                self.call_node(order, "POST /containers/local/start", "start local")?;
                self.stopped_containers.remove(&node);
                Ok(())
            }
        }
    }

    pub(super) fn run_ctl(&self, node: usize, line: &str) -> Result<()> {
        self.cluster.ctl_within(WORK_TIMEOUT, node, line).map(drop)
    }

    /// Sends a command to `order.node`, in the form for Docker's API or in that for `swarmctl`.
    fn call_node(&self, order: Order, api_call: &str, ctl_line: &str) -> Result<()> {
        if order.uses_docker {
            self.cluster.call_docker(order.node, api_call, &Value::Null).map(drop)
        } else {
            self.cluster.ctl(order.node, ctl_line).map(drop)
        }
    }

    /// Changes a spec through Docker's API. `collection` is `services` or `nodes`.
    pub(super) fn update(
        &self,
        manager: usize,
        collection: &str,
        name: &str,
        change: impl Fn(&mut Value),
    ) -> Result<()> {
        let cluster = self.cluster;
        cluster.retry(CONFLICT_RETRY_TIME, || {
            let mut object = cluster.get(manager, &format!("{collection}/{name}"))?;
            change(&mut object["Spec"]);
            cluster.update(manager, collection, &object)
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
        // Moves one or two places along the cycle of allowed numbers, so the number always changes.
        let places = 1 + order.node % 2; // The node was chosen at random.
        let position = self.deployment.replicas - WEB_REPLICAS_MIN + places;
        let replicas = WEB_REPLICAS_MIN + position % (WEB_REPLICAS_MAX - WEB_REPLICAS_MIN + 1);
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
        let flags = format!("--availability drain --move-volumes --wait {WAIT_FLAG}");
        let update = format!("node update {flags} {}", node_name(order.node));
        // The deployer's `service run` can just use a volume of the node. The refusal says to wait.
        self.cluster.retry(WORK_TIMEOUT, || match self.run_ctl(order.manager, &update) {
            Err(error) if format!("{error:#}").contains("wait for its end") => Err(error),
            result => Ok(result),
        })?
    }

    fn upgrade(&self, order: Order) -> Result<()> {
        let release = installation::release(self.cluster, order.step)?;
        let name = node_name(order.node);
        let upgrade = format!("upgrade --release {} --return-after 40s {name}", release.display());
        self.cluster.ctl_within(MAINTENANCE_TIMEOUT, order.manager, &upgrade).map(drop)
    }

    fn reboot(&self, node: usize) -> Result<()> {
        let cluster = self.cluster;
        // On the node itself, the command would not wait for its return.
        let (manager, _nodes) = cluster.list_nodes(node + 1)?;
        let reboot = format!("node reboot {}", node_name(node));
        let rebooted = cluster.ctl_within(MAINTENANCE_TIMEOUT, manager, &reboot);
        if rebooted.is_err() {
            cluster.retry(WORK_TIMEOUT, || self.activate(node))?;
        }
        rebooted.map(drop)
    }

    fn change_address(&self, order: Order) -> Result<()> {
        let cluster = self.cluster;
        let start = cluster.clock.now();
        let changed = addresses::change(cluster, order.node);
        cluster.history().faults.push(Fault {
            step: order.step,
            kind: FaultKind::LostAddress,
            nodes: vec![order.node],
            span: Span::new(start, cluster.clock.now()),
            container: None,
        });
        changed
    }

    pub(super) fn activate(&self, node: usize) -> Result<()> {
        self.update(self.cluster.manager()?, "nodes", &node_name(node), |spec| {
            spec["Availability"] = json!("active");
        })
    }

    /// The node as any manager lists it now.
    fn listed(&self, node: usize) -> Result<Option<ListedNode>> {
        let (_manager, nodes) = self.cluster.list_nodes(0)?;
        Ok(nodes.into_iter().find(|listed| listed.index == node))
    }

    /// Sets the role, and waits until the node has the expected state in the Raft group.
    fn change_role(&self, order: Order, role: &str, expected: Membership) -> Result<()> {
        let name = node_name(order.node);
        if order.uses_docker {
            self.update(order.manager, "nodes", &name, |spec| {
                spec["Role"] = json!(role);
            })?;
        } else {
            self.run_ctl(order.manager, &format!("node update --role {role} {name}"))?;
        }
        self.cluster.retry(WORK_TIMEOUT, || {
            let listed = self.listed(order.node)?.context("the node is not listed")?;
            ensure!(listed.raft == expected, "it is not a {role} yet");
            Ok(())
        })
    }

    fn remove(&self, order: Order) -> Result<()> {
        let cluster = self.cluster;
        let emptied = self.drain(order).and_then(|()| {
            // An earlier move may have outlasted its command, and brought a volume here.
            ensure!(!application::has_data(cluster, order.node)?, "a volume is still on the node");
            Ok(())
        });
        if emptied.is_err() {
            let activated = cluster.retry(WORK_TIMEOUT, || self.activate(order.node));
            return emptied.and(activated);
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
        let Order { manager, node, .. } = order;
        let listed = self.listed(node)?;
        // An earlier attempt may have succeeded after its timeout.
        if !listed.is_some_and(|listed| listed.is_ready && listed.is_active) {
            cluster.retry(WORK_TIMEOUT, || self.leave_and_delete(node))?;
            let token = cluster.ctl(manager, "join-token -q worker")?;
            let own_address = if cluster.is_behind_nat(node) {
                harness::nat::PRIVATE_ADDRESS
            } else {
                addresses::advertised(cluster, node)
            };
            let remote = addresses::manager_addr(cluster, manager);
            let token = token.trim();
            let join = format!("join --token {token} --advertise-addr {own_address} {remote}");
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
