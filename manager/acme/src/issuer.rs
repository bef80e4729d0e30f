//! The leader's loop for certificates. For each host name that is due, it spawns a tokio task, here
//! called a *job*, which removes an unused certificate or makes one [`Attempt`] to get a new one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use store::{Action, Event, Kind, LoopMonitor, ObjectId, Propose, State, Store, Watch};
use tokio::task::JoinSet;
use types::route::{Route, Tls};
use types::{Certificate, System, Timestamp, Version};

use crate::job::Attempt;
use crate::{Error, Internet, schedule};

/// Maximum number of jobs that run at the same time.
const JOBS_MAX: usize = 4;
/// Minimum time between two jobs for a host, unless the cluster or the certificate has changed.
const COOLDOWN: Duration = Duration::from_mins(1);
/// Longest sleep between two plans, because timers do not notice when the clock is set.
const SLEEP_MAX: Duration = Duration::from_mins(10);
/// Time in which changes are collected, because each plan reads all routes.
const DEBOUNCE: Duration = Duration::from_millis(50);
/// Minimum time for which a certificate without a route is kept after its last change.
const UNUSED_KEPT_MIN: Duration = Duration::from_hours(7 * 24);

/// Orders, renews and removes the certificates of routes.
#[derive(Clone)]
pub struct Issuer {
    pub store: Store,
    pub proposer: Arc<dyn Propose>,
    pub internet: Arc<dyn Internet>,
    pub system: System,
}

/// The end of the last job of a host. The next job waits for [`COOLDOWN`], unless one of the
/// [`versions`] changes or the clock is set back.
struct LastJob {
    ended_at: Timestamp,
    versions: [Option<Version>; 2],
}

impl Issuer {
    /// Runs until it is dropped.
    #[boxed::future]
    pub async fn run(&self, monitor: LoopMonitor) {
        let mut watch = self.store.watch();
        let mut jobs = JoinSet::new();
        let mut busy_hosts = BTreeSet::new();
        let mut last_jobs: BTreeMap<String, LastJob> = BTreeMap::new();
        loop {
            let state = self.store.state();
            let now = self.system.now();
            let mut due = due_times(&state, now);
            last_jobs.retain(|host, last| {
                due.contains_key(host)
                    && last.ended_at <= now
                    && last.versions == versions(&state, host)
            });
            due.retain(|host, _| !busy_hosts.contains(host));
            keep_one_for_lego(&state, &mut due, &busy_hosts, &last_jobs);
            let mut delay = None;
            for (start_at, host) in
                by_start_time(due, &last_jobs).into_iter().take(JOBS_MAX - jobs.len())
            {
                if start_at > now {
                    delay = Some(start_at.since(now).min(SLEEP_MAX));
                    break;
                }
                busy_hosts.insert(host.clone());
                let this = self.clone();
                jobs.spawn(async move { (this.process_host(&host).await, host) });
            }
            monitor.record_run(now, state.version(), jobs.len());
            // Holding the state during the wait would keep outdated objects in memory.
            drop(state);
            tokio::select! {
                () = self.wait_for_change(&mut watch, &monitor, jobs.len()) => {}
                () = tokio::time::sleep(delay.unwrap_or_default()), if delay.is_some() => {}
                Some(done) = jobs.join_next() => {
                    // A job is only canceled when the runtime shuts down.
                    let Some((result, host)) = background::joined(done) else { return };
                    if let Err(error) = result {
                        tracing::warn!(host, error = failure::chain(&error), "failed to update a certificate");
                        monitor.record_error(self.system.now(), error);
                    }
                    busy_hosts.remove(&host);
                    let versions = versions(&self.store.state(), &host);
                    last_jobs.insert(host, LastJob { ended_at: self.system.now(), versions });
                }
            }
        }
    }

    /// Waits for a change that can affect certificates, or until the watch has missed changes.
    async fn wait_for_change(&self, watch: &mut Watch, monitor: &LoopMonitor, job_count: usize) {
        while let Event::Commit(commit) = watch.next().await {
            // Other commits count as processed, so that the loop does not appear to lag.
            monitor.record_run(self.system.now(), commit.version, job_count);
            let mut kinds = commit.changes.iter().map(|change| change.object().id().kind());
            // Nothing can be ordered without an account.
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

    /// Works on the certificate of a host, or removes it if it is unused and past [`kept_until`].
    async fn process_host(&self, host: &str) -> Result<(), Error> {
        let state = self.store.state();
        if is_needed(&state, host) {
            let attempt = Attempt::new(self, &state, host)?;
            drop(state);
            return Box::pin(attempt.run()).await;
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

/// Whether a route of the host needs a certificate of its own from the authority.
pub(crate) fn is_needed(state: &State, host: &str) -> bool {
    state.routes_of_host(host).any(|(route, _)| has_own_order(state, route))
}

fn has_own_order(state: &State, route: &Route) -> bool {
    route.tls.is_ordered() && state.certificate_host(route) == route.host
}

pub(crate) fn needs_lego(state: &State, host: &str) -> bool {
    state.routes_of_host(host).any(|(route, _)| route.tls == Tls::Dns)
}

/// Postpones hosts so that only one lego runs at a time. `example.com` and `*.example.com` need the
/// same DNS record, and a slow provider must not occupy all jobs.
fn keep_one_for_lego(
    state: &State,
    due: &mut BTreeMap<String, Timestamp>,
    busy_hosts: &BTreeSet<String>,
    last_jobs: &BTreeMap<String, LastJob>,
) {
    let waiting = due.extract_if(.., |host, _| needs_lego(state, host)).collect();
    if !busy_hosts.iter().any(|host| needs_lego(state, host))
        && let Some((start_at, host)) = by_start_time(waiting, last_jobs).pop_first()
    {
        due.insert(host, start_at);
    }
}

/// Time until which a certificate without a route is kept. A route that returns finds its
/// certificate, its open order and its failures, which spares the authority's rate limits.
fn kept_until(certificate: &Certificate) -> Timestamp {
    let earliest = certificate.meta.updated_at.plus(UNUSED_KEPT_MIN);
    certificate.issued.as_ref().map_or(earliest, |issued| issued.not_after.max(earliest))
}

/// The time from which each host needs a job. A host without a certificate gets the time zero, and
/// so is due at once. While ACME is off, only removals are due.
fn due_times(state: &State, now: Timestamp) -> BTreeMap<String, Timestamp> {
    let unused = state.certificates().filter(|certificate| !is_needed(state, &certificate.host));
    let mut times: BTreeMap<_, _> =
        unused.map(|certificate| (certificate.host.clone(), kept_until(certificate))).collect();
    if let Some(settings) = state.cluster().and_then(|cluster| cluster.acme()) {
        let can_order = |route: &Route| route.tls != Tls::Dns || settings.acme_dns.is_some();
        let own = state.routes().filter(|(route, _)| has_own_order(state, route));
        for (route, _) in own.filter(|(route, _)| can_order(route)) {
            let due = state
                .certificate(&route.host)
                .filter(|certificate| schedule::redated(certificate, now).is_none())
                .map(|certificate| schedule::due_at(certificate, &settings.acme_directory));
            times.insert(route.host.clone(), due.unwrap_or_default());
        }
    }
    times
}

/// Delays each due time until the cooldown of its host has ended, and sorts the hosts by that time.
fn by_start_time(
    due: BTreeMap<String, Timestamp>,
    last_jobs: &BTreeMap<String, LastJob>,
) -> BTreeSet<(Timestamp, String)> {
    let starts = due.into_iter().map(|(host, due_at)| match last_jobs.get(&host) {
        Some(last) => (due_at.max(last.ended_at.plus(COOLDOWN)), host),
        None => (due_at, host),
    });
    starts.collect()
}

/// The store versions of the cluster object and of a host's certificate, if they exist.
fn versions(state: &State, host: &str) -> [Option<Version>; 2] {
    [
        state.cluster().map(|cluster| cluster.meta.version),
        state.certificate(host).map(|certificate| certificate.meta.version),
    ]
}
