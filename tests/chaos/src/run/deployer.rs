//! A CI system, which deploys its own stack with the key of a deployer.
//!
//! Each *job* gets a new key, because a rotation of the CA ends all earlier ones. It renews the key,
//! deploys the stack, and makes two requests that the managers must refuse. It then runs a command
//! that writes to a volume, removes the stack with that volume, and has its key revoked. A job may
//! fail during the faults, but no forbidden request may succeed. After the faults, a job must
//! succeed, and all revoked keys must have stayed revoked.
//!
//! The stack has no replicas, because a deployer's containers cannot mount the witness.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use harness::cgroup::Controller;

use super::application::{LOCAL_IMAGE, WORK_TIMEOUT};
use super::cluster::Cluster;

const STACK: &str = "guest";
const JOB_PAUSE: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Whether the containers of a deployer can start, which always have a limit for their memory.
pub(super) fn is_possible() -> bool {
    Controller::Memory.is_available()
}

/// Runs jobs until the faults have ended, or until `is_over` shows that the run has failed.
pub(super) fn run(cluster: &Cluster, is_over: &AtomicBool) {
    if !is_possible() {
        return cluster.print("no deployer takes part: this machine has no memory controller");
    }
    let mut deployer = Deployer { cluster, job: 0, revoked: Vec::new() };
    let mut next_job_at = Instant::now();
    while cluster.history().healed.is_zero() {
        if is_over.load(Ordering::Relaxed) {
            return;
        }
        if next_job_at <= Instant::now() {
            if let Err(error) = deployer.run_job() {
                cluster.print(&format!("job {} of the deployer failed: {error:#}", deployer.job));
            }
            next_job_at = Instant::now() + JOB_PAUSE;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    let last_job = cluster.retry(harness::TIMEOUT, || deployer.run_job());
    cluster.record_error("the deployer's last job", last_job);
    cluster.record_error("revoked keys", cluster.retry(WORK_TIMEOUT, || deployer.check_revoked()));
}

struct Deployer<'a> {
    cluster: &'a Cluster,
    /// The number of the present job.
    job: usize,
    /// The keys whose revocation a manager has confirmed.
    revoked: Vec<String>,
}

impl Deployer<'_> {
    /// The name of the present job's client and context.
    fn key(&self) -> String {
        format!("ci-{}", self.job)
    }

    fn run_job(&mut self) -> Result<()> {
        self.job += 1;
        let cluster = self.cluster;
        let key = self.key();
        let (manager, _nodes) = cluster.list_nodes(self.job % cluster.addresses.len())?;
        let file = format!("{}/{key}.context", cluster.dir.display());
        let grants =
            "--allow image=localhost/local --allow label=key --allow managers --allow exec";
        let role = format!("--role deployer --stack {STACK} {grants}");
        cluster.ctl(manager, &format!("client create {role} --expiry 24h --output - {key}"))?;
        cluster.ctl(manager, &format!("client renew --output {file} {key}"))?;
        self.ctl(&format!("context import {key} {file}"))?;

        self.deploy(STACK, "volumes: ['scratch:/data']")?;
        let spec = &cluster.get(manager, &format!("services/{STACK}_idle"))?["Spec"];
        if spec["TaskTemplate"]["ContainerSpec"]["Labels"]["swarm.blocked"] != "nodes,link-local" {
            self.record_breach(&format!("a service without a firewall: {spec}"));
        }
        // This is no breach, because the request of an earlier job can arrive after its timeout.
        ensure!(spec["Labels"]["key"] == key, "the service is not that of this job: {spec}");
        self.expect_refusal("other", "", "cannot use stack other")?;
        self.expect_refusal(STACK, "cap_add: [NET_ADMIN]", "a deployer cannot")?;

        // The removal needs all nodes, so its failure must not prevent the revocation.
        let preview = self.run_command().and(self.remove_stack());
        cluster.ctl(manager, &format!("client rm {key}"))?;
        self.revoked.push(key);
        preview
    }

    fn run_command(&self) -> Result<()> {
        let key = self.key();
        let flags = "--volumes --no-entrypoint --start-timeout 10s --env ROLE=Command";
        self.ctl(&format!("--context {key} service run {flags} {STACK}_idle /bin/chaos-app"))
    }

    fn remove_stack(&self) -> Result<()> {
        self.ctl(&format!(
            "--context {} stack rm --volumes --wait-timeout 10s {STACK}",
            self.key()
        ))?;
        for node in self.cluster.nodes() {
            let volumes = self.cluster.ctl(node, "volume ls --quiet")?;
            ensure!(!volumes.contains(&format!("{STACK}_")), "a volume remains: {volumes}");
        }
        Ok(())
    }

    /// Deploys one service, whose entry in the Compose file ends with `setting`.
    fn deploy(&self, stack: &str, setting: &str) -> Result<()> {
        let key = self.key();
        let deploy = format!("{{replicas: 0, labels: {{key: {key}}}}}");
        let service = format!("{{image: '{LOCAL_IMAGE}', deploy: {deploy}, {setting}}}");
        std::fs::write(
            self.cluster.dir.join("guest.yaml"),
            format!("services: {{idle: {service}}}\nvolumes: {{scratch: {{}}}}"),
        )?;
        // A prune can take the volume of the last job before its removal does.
        let flags = "--accept left-data --resolve-image changed -c guest.yaml";
        self.ctl(&format!("--context {key} stack deploy {flags} {stack}"))
    }

    /// Fails if the deployment fails for another reason, such as an outage.
    fn expect_refusal(&self, stack: &str, setting: &str, reason: &str) -> Result<()> {
        match self.deploy(stack, setting) {
            Ok(()) => self.record_breach(&format!("the stack {stack} with {{{setting}}}")),
            Err(error) => ensure!(error.to_string().contains(reason), error),
        }
        Ok(())
    }

    fn record_breach(&self, deployed: &str) {
        let breach = (self.cluster.clock.now(), format!("the deployer has deployed {deployed}"));
        self.cluster.history().broken_promises.push(breach);
    }

    fn check_revoked(&self) -> Result<()> {
        let managers = self.cluster.roles().managers.clone();
        for manager in managers {
            let clients = self.cluster.ctl(manager, "client ls --format {{.Name}}")?;
            for key in &self.revoked {
                ensure!(clients.lines().all(|name| name != key), "{key} is listed again");
            }
        }
        let key = self.revoked.last().context("no job has reached its end")?;
        ensure!(self.ctl(&format!("--context {key} stack ls")).is_err(), "{key} still works");
        Ok(())
    }

    /// Runs `swarmctl` outside of the swarm, with the contexts in the directory of the lab.
    fn ctl(&self, line: &str) -> Result<()> {
        self.cluster.ctl_in(WORK_TIMEOUT, &self.cluster.dir, line)
    }
}
