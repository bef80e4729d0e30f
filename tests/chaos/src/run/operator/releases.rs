//! Trials, autoscaling and rebalancing of the web service.

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::{Operator, Order};
use crate::run::application::{self, WAIT, WORK_MAX};
use crate::run::cluster::items;

const STEPS: &str = "swarm.update-steps";
const AUTOSCALE: &str = "swarm.autoscale";
const CANDIDATE: &str = "ROLE=Candidate";

impl Operator<'_> {
    /// Does work whose settings must not remain for later work.
    pub(super) fn release(
        &mut self,
        order: Order,
        work: fn(&Self, Order) -> Result<()>,
    ) -> Result<()> {
        self.has_release = true;
        work(self, order).and(self.end_release())?;
        self.cluster
            .retry(WORK_MAX, || application::expect_good_web(self.cluster))
    }

    /// Rolls back a version that no client may see, promotes any other, and ends autoscaling.
    pub(super) fn end_release(&mut self) -> Result<()> {
        if !self.has_release {
            return Ok(());
        }
        let cluster = self.cluster;
        cluster.retry(WORK_MAX, || {
            let manager = cluster.manager()?;
            let mut web = cluster.get(manager, "services/shop_web")?;
            if items(&web["Spec"]["TaskTemplate"]["ContainerSpec"]["Env"])
                .contains(&json!(CANDIDATE))
            {
                // With the version, a repetition cannot revert the rollback.
                let call = format!(
                    "POST /services/shop_web/update?rollback=previous&version={}",
                    web["Version"]["Index"]
                );
                return cluster.api(manager, &call, &web["Spec"]).map(drop);
            }
            if let Value::Object(labels) = &mut web["Spec"]["Labels"] {
                labels.retain(|key, _| key != STEPS && key != AUTOSCALE);
            }
            // Even without a change, this excludes a late effect of commands with an unknown result.
            cluster.put(manager, "services", &web)
        })?;
        self.has_release = false;
        Ok(())
    }

    fn on_web(&self, order: Order, command: &str) -> Result<()> {
        self.run_ctl(
            order.manager,
            &format!("service {command} --quiet {WAIT} shop_web"),
        )
    }

    pub(super) fn canary(&self, order: Order) -> Result<()> {
        let release = self.cluster.history().work.len();
        self.on_web(
            order,
            &format!("update --env-add RELEASE={release} --update-steps 50%:2s,100%"),
        )?;
        // Docker's clients promote by removing the steps.
        if order.uses_docker {
            Ok(())
        } else {
            self.on_web(order, "promote")
        }
    }

    pub(super) fn try_unseen(&self, order: Order) -> Result<()> {
        self.on_web(
            order,
            &format!("update --env-add {CANDIDATE} --update-steps 0%:4s,0%"),
        )
    }

    /// The clients cause far less load than the one target, and more than the other.
    pub(super) fn autoscale(&self, order: Order) -> Result<()> {
        let cluster = self.cluster;
        let is_smallest = || {
            let web = cluster.get(cluster.manager()?, "services/shop_web")?;
            anyhow::Ok(web["Spec"]["Mode"]["Replicated"]["Replicas"] == 2)
        };
        let grows = is_smallest()?;
        let target = if grows { "0.001" } else { "1" };
        self.update(order.manager, "services", "shop_web", |spec| {
            spec["Labels"][AUTOSCALE] = json!(format!("min=2,max=4,cpu={target},cooldown=2s"));
        })?;
        cluster.retry(WORK_MAX, || {
            // On a fast machine, the clients alone may not be enough.
            if grows {
                drop(crate::run::clients::request(cluster, order.manager, "busy"));
            }
            ensure!(
                is_smallest()? != grows,
                "the replicas do not follow the load"
            );
            Ok(())
        })
    }

    pub(super) fn rebalance(&self, order: Order) -> Result<()> {
        // A task of the job can make another node the better one.
        self.cluster.retry(WORK_MAX, || {
            self.on_web(order, "rebalance")?;
            let moves = self
                .cluster
                .ctl(order.manager, "service rebalance --plan shop_web")?;
            ensure!(moves.is_empty(), "moves remain: {moves}");
            Ok(())
        })
    }
}
