//! Trials (canary deployments), autoscaling and rebalancing of the web service.

use std::io::Write as _;
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::{Operator, Order};
use crate::run::application::{self, WAIT_FLAG, WORK_TIMEOUT};
use crate::run::cluster::{items, text};

const STEPS_LABEL: &str = "swarm.update-steps";
const AUTOSCALE_LABEL: &str = "swarm.autoscale";
/// The variable that marks a new version which no client may reach, and which is rolled back.
const CANDIDATE: &str = "ROLE=Candidate";
/// The host of a temporary route without TLS.
const PLAIN_HOST: &str = "plain.example.com";
/// The time after which a client gives up on a version that hangs.
const CLIENT_TIMEOUT: Duration = Duration::from_millis(500);

impl Operator<'_> {
    /// Runs a trial or autoscaling, then removes its settings so that later work is not affected.
    pub(super) fn run_release(
        &mut self,
        order: Order,
        work: fn(&Self, Order) -> Result<()>,
    ) -> Result<()> {
        self.has_release = true;
        work(self, order).and(self.end_release())?;
        self.cluster.retry(WORK_TIMEOUT, || application::expect_good_web(self.cluster))
    }

    /// Rolls back a version that no client may see, promotes any other, and ends autoscaling.
    pub(super) fn end_release(&mut self) -> Result<()> {
        if !self.has_release {
            return Ok(());
        }
        let cluster = self.cluster;
        cluster.retry(WORK_TIMEOUT, || {
            let manager = cluster.manager()?;
            let mut web = cluster.get(manager, "services/shop_web")?;
            if items(&web["Spec"]["TaskTemplate"]["ContainerSpec"]["Env"])
                .contains(&json!(CANDIDATE))
            {
                // The version in the request keeps a retry from rolling back the rollback.
                let call = format!(
                    "POST /services/shop_web/update?rollback=previous&version={}",
                    web["Version"]["Index"]
                );
                return cluster.api(manager, &call, &web["Spec"]).map(drop);
            }
            if let Value::Object(labels) = &mut web["Spec"]["Labels"] {
                labels.retain(|key, _| key != STEPS_LABEL && key != AUTOSCALE_LABEL);
            }
            // Even an unchanged spec raises the version, so an earlier update with an unknown
            // result can no longer take effect.
            cluster.put(manager, "services", &web)
        })?;
        self.has_release = false;
        Ok(())
    }

    fn ctl_web(&self, order: Order, command: &str) -> Result<()> {
        self.run_ctl(order.manager, &format!("service {command} --quiet {WAIT_FLAG} shop_web"))
    }

    pub(super) fn canary(&self, order: Order) -> Result<()> {
        // A value that no earlier update has used, so that the tasks change.
        let release = self.cluster.history().work.len();
        let update = format!("update --env-add RELEASE={release} --update-steps 50%:2s,100%");
        self.ctl_web(order, &update)?;
        // Docker's clients promote by removing the steps.
        if order.uses_docker { Ok(()) } else { self.ctl_web(order, "promote") }
    }

    pub(super) fn try_without_traffic(&self, order: Order) -> Result<()> {
        self.ctl_web(order, &format!("update --env-add {CANDIDATE} --update-steps 0%:4s,0%"))
    }

    /// Sends requests with a header to a new version that hangs, until its errors cause a rollback.
    pub(super) fn try_hanging(&self, order: Order) -> Result<()> {
        let cluster = self.cluster;
        let update = format!(
            "update --env-add {CANDIDATE} --env-add BAD=hanging --update-steps 0% --update-match header:X-Try=1 \
             --update-max-error-rate 2% --route-add {PLAIN_HOST},port=8080,tls=off"
        );
        self.ctl_web(order, &update)?;
        let proxy = SocketAddr::new(cluster.addresses[order.manager], 80);
        let request = format!("GET / HTTP/1.1\r\nHost: {PLAIN_HOST}\r\nX-Try: 1\r\n\r\n");
        cluster.retry(WORK_TIMEOUT, || {
            let mut clients = vec![];
            for _ in 0..40 {
                let mut client = TcpStream::connect_timeout(&proxy, CLIENT_TIMEOUT)?;
                client.write_all(request.as_bytes())?;
                clients.push(client);
            }
            clients[0].set_read_timeout(Some(CLIENT_TIMEOUT))?;
            // Waits for the timeout, unless the rollback has happened and a stable task answers.
            drop(clients[0].peek(&mut [0]));
            application::expect_good_web(cluster)
        })?;
        self.expect_rejected(order.manager)
    }

    /// Checks that changes of routes, secret and replicas during a trial survive its rollback.
    pub(super) fn change_in_trial(&mut self, order: Order) -> Result<()> {
        let cluster = self.cluster;
        let manager = order.manager;
        self.has_release = true;
        self.ctl_web(order, &format!("update --route-add {PLAIN_HOST},port=8080,tls=off"))?;
        self.ctl_web(order, &format!("update --env-add {CANDIDATE} --update-steps 0%"))?;
        self.ctl_web(order, &format!("update --route-rm {PLAIN_HOST}"))?;
        application::write_secret(cluster, &format!("trial-{}", cluster.history().work.len()))?;
        let file = cluster.dir.join("key");
        let update = format!("secret update --yes --quiet {WAIT_FLAG} shop_key {}", file.display());
        self.run_ctl(manager, &update)?;
        self.scale(order)?;
        let lasting_settings = || {
            let web = cluster.get(cluster.manager()?, "services/shop_web")?;
            let secret =
                "service inspect --format {{.Spec.TaskTemplate.ContainerSpec.Secrets}} shop_web";
            let secret = cluster.ctl(cluster.manager()?, secret)?;
            let routes = text(&web["Spec"]["Labels"]["swarm.route"]);
            anyhow::Ok(format!("{routes} {} {secret}", web["Spec"]["Mode"]))
        };
        let before = lasting_settings()?;
        self.end_release()?;
        let after = lasting_settings()?;
        self.check_promise(before == after, || {
            format!("a rollback has changed {before} to {after}")
        });
        cluster.retry(WORK_TIMEOUT, || application::expect_good_web(cluster))?;
        self.expect_rejected(manager)
    }

    /// Checks that the deployment before the rollback, the last but one, has not `succeeded`.
    pub(super) fn expect_rejected(&self, manager: usize) -> Result<()> {
        let history = "service history --format {{.Result}} shop_web";
        let results = self.cluster.ctl(manager, history)?;
        let is_rejected = results.lines().nth_back(1) != Some("succeeded");
        self.check_promise(is_rejected, || {
            format!("a deployment that was rolled back has succeeded: {results}")
        });
        Ok(())
    }

    /// Records `problem` as a violation unless `is_kept`. No fault excuses such a violation.
    fn check_promise(&self, is_kept: bool, problem: impl FnOnce() -> String) {
        if !is_kept {
            let broken = (self.cluster.clock.now(), problem());
            self.cluster.history().broken_promises.push(broken);
        }
    }

    /// Makes the service grow from its minimum, or shrink otherwise. The load of the clients is
    /// above the CPU target for growing, and far below the target for shrinking.
    pub(super) fn autoscale(&self, order: Order) -> Result<()> {
        let cluster = self.cluster;
        let is_smallest = || {
            let web = cluster.get(cluster.manager()?, "services/shop_web")?;
            anyhow::Ok(web["Spec"]["Mode"]["Replicated"]["Replicas"] == 2)
        };
        let grows = is_smallest()?;
        let target = if grows { "0.001" } else { "1" };
        self.update(order.manager, "services", "shop_web", |spec| {
            spec["Labels"][AUTOSCALE_LABEL] =
                json!(format!("min=2,max=4,cpu={target},cooldown=2s"));
        })?;
        cluster.retry(WORK_TIMEOUT, || {
            // On a fast machine, the clients alone may not be enough.
            if grows {
                drop(crate::run::clients::request(cluster, order.manager, "busy"));
            }
            ensure!(is_smallest()? != grows, "the replicas do not follow the load");
            Ok(())
        })
    }

    pub(super) fn rebalance(&self, order: Order) -> Result<()> {
        // A task of the scheduled job can change the best placement meanwhile, so this retries.
        self.cluster.retry(WORK_TIMEOUT, || {
            self.ctl_web(order, "rebalance")?;
            let moves = self.cluster.ctl(order.manager, "service rebalance --plan shop_web")?;
            ensure!(moves.is_empty(), "moves remain: {moves}");
            Ok(())
        })
    }
}
