//! Trials (canary deployments), autoscaling and rebalancing of the web service.
//!
//! Steps such as `50%:2s,100%` give the new version half of the connections for 2 s, and then all.

use std::io::Write as _;
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::{Operator, Order};
use crate::run::application::{self, WAIT_FLAG, WORK_TIMEOUT};
use crate::run::cluster::{items, text};
use crate::schedule::{WEB_REPLICAS_MAX, WEB_REPLICAS_MIN};

const STEPS_LABEL: &str = "swarm.update-steps";
const AUTOSCALE_LABEL: &str = "swarm.autoscale";
const ROUTE_LABEL: &str = "swarm.route";
/// The variable that marks a new version which no client may reach, and which is rolled back.
const CANDIDATE: &str = "ROLE=Candidate";
/// The host of a temporary route without TLS.
const PLAIN_HOST: &str = "plain.example.com";
/// That route also leads to the pages that another route protects, which needs consent.
const PLAIN_OPTIONS: &str = "port=8080,tls=off --accept unprotected";
/// The time after which a client gives up on a version that hangs.
const CLIENT_TIMEOUT: Duration = Duration::from_millis(500);
/// The requests in each attempt to cause a rollback. A few attempts yield enough errors for it.
const HANGING_REQUESTS: usize = 40;

impl Operator<'_> {
    /// Runs a trial or autoscaling, and removes its settings afterwards, even after a failure.
    pub(super) fn with_web_cleanup(
        &mut self,
        order: Order,
        work: fn(&Self, Order) -> Result<()>,
    ) -> Result<()> {
        self.needs_web_cleanup = true;
        work(self, order).and(self.clean_up_web())?;
        self.cluster.retry(WORK_TIMEOUT, || application::expect_good_web(self.cluster))
    }

    /// Rolls back a hidden candidate, promotes others by removing the steps, and ends autoscaling.
    pub(super) fn clean_up_web(&mut self) -> Result<()> {
        if !self.needs_web_cleanup {
            return Ok(());
        }
        let cluster = self.cluster;
        cluster.retry(WORK_TIMEOUT, || {
            let manager = cluster.manager()?;
            let mut web = cluster.get(manager, "services/shop_web")?;
            let variables = items(&web["Spec"]["TaskTemplate"]["ContainerSpec"]["Env"]);
            if variables.contains(&json!(CANDIDATE)) {
                // The object's version in the request keeps a retry from rolling back the rollback.
                let call = format!(
                    "POST /services/shop_web/update?rollback=previous&version={}",
                    web["Version"]["Index"]
                );
                return cluster.call_docker(manager, &call, &web["Spec"]).map(drop);
            }
            if let Value::Object(labels) = &mut web["Spec"]["Labels"] {
                labels.retain(|key, _| key != STEPS_LABEL && key != AUTOSCALE_LABEL);
            }
            // Even an unchanged spec raises the version, so an earlier update with an unknown
            // result can no longer take effect.
            cluster.update(manager, "services", &web)
        })?;
        self.needs_web_cleanup = false;
        Ok(())
    }

    fn ctl_web(&self, order: Order, command: &str) -> Result<()> {
        self.run_ctl(order.manager, &format!("service {command} --quiet {WAIT_FLAG} shop_web"))
    }

    pub(super) fn canary(&self, order: Order) -> Result<()> {
        // A value that no earlier update has used, so that the tasks change.
        let unique = self.cluster.history().work.len();
        let update = format!("update --env-add RELEASE={unique} --update-steps 50%:2s,100%");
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
            "update --env-add {CANDIDATE} --env-add BAD=hanging --update-steps 0% \
             --update-match header:X-Try=1 --update-max-error-rate 2% \
             --route-add {PLAIN_HOST},{PLAIN_OPTIONS}"
        );
        self.ctl_web(order, &update)?;
        let proxy = SocketAddr::new(cluster.addresses[order.manager], 80);
        let request = format!("GET / HTTP/1.1\r\nHost: {PLAIN_HOST}\r\nX-Try: 1\r\n\r\n");
        cluster.retry(WORK_TIMEOUT, || {
            let mut clients = vec![];
            for _ in 0..HANGING_REQUESTS {
                let mut client = TcpStream::connect_timeout(&proxy, CLIENT_TIMEOUT)?;
                client.write_all(request.as_bytes())?;
                clients.push(client);
            }
            clients[0].set_read_timeout(Some(CLIENT_TIMEOUT))?;
            // One client waits for all, until the timeout or until a stable task answers.
            drop(clients[0].peek(&mut [0]));
            application::expect_good_web(cluster)
        })?;
        self.expect_rejected(order.manager)
    }

    /// Checks that changes of routes, secret and replicas during a trial survive its rollback.
    pub(super) fn change_in_trial(&mut self, order: Order) -> Result<()> {
        let cluster = self.cluster;
        let manager = order.manager;
        self.needs_web_cleanup = true;
        self.ctl_web(order, &format!("update --route-add {PLAIN_HOST},{PLAIN_OPTIONS}"))?;
        self.ctl_web(order, &format!("update --env-add {CANDIDATE} --update-steps 0%"))?;
        self.ctl_web(order, &format!("update --route-rm {PLAIN_HOST}"))?;
        application::write_secret(cluster, &format!("trial-{}", cluster.history().work.len()))?;
        let file = cluster.dir.join("key");
        let update = format!("secret update --yes --quiet {WAIT_FLAG} shop_key {}", file.display());
        self.run_ctl(manager, &update)?;
        self.scale(order)?;
        let lasting_settings = || {
            let web = cluster.get(cluster.manager()?, "services/shop_web")?;
            let inspect =
                "service inspect --format {{.Spec.TaskTemplate.ContainerSpec.Secrets}} shop_web";
            let secret = cluster.ctl(cluster.manager()?, inspect)?;
            let routes = text(&web["Spec"]["Labels"][ROUTE_LABEL]);
            anyhow::Ok(format!("{routes} {} {secret}", web["Spec"]["Mode"]))
        };
        let before = lasting_settings()?;
        self.clean_up_web()?;
        let after = lasting_settings()?;
        self.check_promise(before == after, || {
            format!("a rollback has changed {before} to {after}")
        });
        cluster.retry(WORK_TIMEOUT, || application::expect_good_web(cluster))?;
        self.expect_rejected(manager)
    }

    /// Records a violation if the last deployment but one, before the rollback, has `succeeded`.
    pub(super) fn expect_rejected(&self, manager: usize) -> Result<()> {
        let history = "service history --format {{.Result}} shop_web";
        let results = self.cluster.ctl(manager, history)?;
        let is_rejected = results.lines().nth_back(1) != Some("succeeded");
        self.check_promise(is_rejected, || {
            format!("a deployment that was rolled back has succeeded: {results}")
        });
        Ok(())
    }

    /// Records `problem` as a violation that no fault excuses, unless the manual's promise is kept.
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
            anyhow::Ok(web["Spec"]["Mode"]["Replicated"]["Replicas"] == WEB_REPLICAS_MIN)
        };
        let grows = is_smallest()?;
        let cpu_target = if grows { "0.001" } else { "1" };
        let label =
            format!("min={WEB_REPLICAS_MIN},max={WEB_REPLICAS_MAX},cpu={cpu_target},cooldown=2s");
        self.update(order.manager, "services", "shop_web", |spec| {
            spec["Labels"][AUTOSCALE_LABEL] = json!(label);
        })?;
        cluster.retry(WORK_TIMEOUT, || {
            // On a fast machine, the clients may not be enough. Only this request's load matters.
            if grows {
                drop(crate::run::clients::request(cluster, order.manager, "busy"));
            }
            let has_grown = !is_smallest()?;
            ensure!(has_grown == grows, "the replicas do not follow the load");
            Ok(())
        })
    }

    pub(super) fn rebalance(&self, order: Order) -> Result<()> {
        // The application's job starts a task each minute, which can change the best placement.
        self.cluster.retry(WORK_TIMEOUT, || {
            self.ctl_web(order, "rebalance")?;
            let moves = self.cluster.ctl(order.manager, "service rebalance --plan shop_web")?;
            ensure!(moves.is_empty(), "moves remain: {moves}");
            Ok(())
        })
    }
}
