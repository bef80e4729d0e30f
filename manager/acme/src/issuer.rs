//! The leader's loop: orders, renews and removes certificates. Each host name that is due gets a
//! *job*, which is one attempt to do this work.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use store::{Action, Event, Kind, LoopMonitor, ObjectId, Propose, State, Store, Watch};
use tokio::task::JoinSet;
use types::route::Tls;
use types::{Certificate, System, Timestamp, Version};

use crate::job::Job;
use crate::{Error, Internet, schedule};

/// Maximum number of jobs that run at the same time.
const JOBS_MAX: usize = 4;
/// Minimum time between two jobs for a host, unless the cluster or the certificate has changed.
const COOLDOWN: Duration = Duration::from_mins(1);
/// Longest sleep between two plans, because timers do not notice when the clock is set.
const SLEEP_MAX: Duration = Duration::from_mins(10);
/// Time in which changes are collected, because each plan reads all routes.
const DEBOUNCE: Duration = Duration::from_millis(50);

/// Orders, renews and removes the certificates of routes.
#[derive(Clone)]
pub struct Issuer {
    pub store: Store,
    pub proposer: Arc<dyn Propose>,
    pub internet: Arc<dyn Internet>,
    pub system: System,
}

/// The store versions of the cluster object and of a host's certificate, if they exist.
type Versions = [Option<Version>; 2];

impl Issuer {
    /// Runs until it is dropped.
    #[boxed::future]
    pub async fn run(&self, monitor: LoopMonitor) {
        let mut watch = self.store.watch();
        let mut jobs = JoinSet::new();
        let mut busy_hosts = BTreeSet::new();
        // The end of the last job of each host, and the versions at that time. The next job waits
        // for `COOLDOWN`, unless a version changes or the clock is set back.
        let mut last_jobs: BTreeMap<String, (Timestamp, Versions)> = BTreeMap::new();
        loop {
            let state = self.store.state();
            let now = self.system.now();
            let mut due = due_times(&state);
            last_jobs.retain(|host, (at, seen)| {
                due.contains_key(host) && *at <= now && *seen == versions(&state, host)
            });
            due.retain(|host, _| !busy_hosts.contains(host));
            let with_start_time = |(host, at): (String, Timestamp)| {
                (last_jobs.get(&host).map_or(at, |(end, _)| end.plus(COOLDOWN).max(at)), host)
            };
            let mut queue: BTreeSet<_> = due.into_iter().map(with_start_time).collect();
            let mut delay = None;
            while jobs.len() < JOBS_MAX
                && delay.is_none()
                && let Some((at, host)) = queue.pop_first()
            {
                if at > now {
                    delay = Some(at.since(now).min(SLEEP_MAX));
                } else {
                    busy_hosts.insert(host.clone());
                    let this = self.clone();
                    jobs.spawn(async move { (this.process_host(&host).await, host) });
                }
            }
            monitor.record_run(now, state.version(), jobs.len());
            drop(state);
            tokio::select! {
                () = self.wait_for_change(&mut watch, &monitor, jobs.len()) => {}
                () = tokio::time::sleep(delay.unwrap_or_default()), if delay.is_some() => {}
                Some(done) = jobs.join_next() => {
                    let Some((result, host)) = background::joined(done) else { return };
                    if let Err(error) = result {
                        tracing::warn!(host, error = failure::chain(&error), "failed to update a certificate");
                        monitor.record_error(self.system.now(), error);
                    }
                    busy_hosts.remove(&host);
                    let seen = versions(&self.store.state(), &host);
                    last_jobs.insert(host, (self.system.now(), seen));
                }
            }
        }
    }

    /// Waits for a change that can affect certificates.
    async fn wait_for_change(&self, watch: &mut Watch, monitor: &LoopMonitor, jobs: usize) {
        while let Event::Commit(commit) = watch.next().await {
            monitor.record_run(self.system.now(), commit.version, jobs);
            let mut kinds = commit.changes.iter().map(|change| change.object().id().kind());
            let has_account =
                commit.state.cluster().is_some_and(|cluster| cluster.acme_account.is_some());
            if has_account
                && kinds
                    .any(|kind| matches!(kind, Kind::Service | Kind::Cluster | Kind::Certificate))
            {
                tokio::time::sleep(DEBOUNCE).await;
                break;
            }
        }
        // The next plan reads the current state, so the remaining events are not needed.
        while watch.try_next().is_some() {}
    }

    /// Runs the job for a host, or removes its certificate if it is unused and past [`kept_until`].
    async fn process_host(&self, host: &str) -> Result<(), Error> {
        let state = self.store.state();
        if is_needed(&state, host) {
            let job = Job::new(self, &state, host)?;
            drop(state);
            return Box::pin(job.run()).await;
        }
        if let Some(old) = state
            .certificate(host)
            .filter(|certificate| kept_until(certificate) <= self.system.now())
        {
            let removal = Action::Remove {
                id: ObjectId::Certificate(old.id),
                version: Some(old.meta.version),
            };
            self.proposer.propose(vec![removal]).await?;
        }
        Ok(())
    }
}

/// Whether a route of the host needs a certificate from the authority.
pub(crate) fn is_needed(state: &State, host: &str) -> bool {
    state.routes_of_host(host).any(|(route, _)| route.tls == Tls::Auto)
}

/// Time until which a certificate without a route is kept. A route that returns finds its
/// certificate, its open order and its failures, and so costs no quota.
fn kept_until(certificate: &Certificate) -> Timestamp {
    let expiry = certificate.issued.as_ref().map(|issued| issued.not_after).unwrap_or_default();
    expiry.max(certificate.meta.updated_at.plus(Duration::from_hours(7 * 24)))
}

/// The time from which each host needs a job. It is zero, so at once, without a certificate.
fn due_times(state: &State) -> BTreeMap<String, Timestamp> {
    let unused = state.certificates().filter(|certificate| !is_needed(state, &certificate.host));
    let mut times: BTreeMap<_, _> =
        unused.map(|certificate| (certificate.host.clone(), kept_until(certificate))).collect();
    if let Some(settings) = state.cluster().and_then(|cluster| cluster.acme()) {
        for (route, _) in state.routes().filter(|(route, _)| route.tls == Tls::Auto) {
            let due = state
                .certificate(&route.host)
                .map(|certificate| schedule::due_at(certificate, &settings.acme_directory));
            times.insert(route.host.clone(), due.unwrap_or_default());
        }
    }
    times
}

fn versions(state: &State, host: &str) -> Versions {
    [
        state.cluster().map(|cluster| cluster.meta.version),
        state.certificate(host).map(|certificate| certificate.meta.version),
    ]
}
