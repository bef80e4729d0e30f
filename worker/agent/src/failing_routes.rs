//! Finds the routes whose visitors get errors from the node's proxy, and reports them to the leader.
//!
//! The agent reads the proxy's counters every ten seconds. An interval is *bad* if more than 5 % of
//! its requests have failed. The node remembers the intervals, so a new leader knows of a failing
//! route at once, and nothing is written to Raft.
//!
//! ```text
//! intervals   ..x...xxxxxx..............     x is bad
//! failing     ........############......     from the fourth bad one, until 90 s after the last
//! ```
//!
//! A request fails with a status from 500 on. A visitor who gives up is normal with long polls, so
//! such requests only count until the next success, which still finds a program that hangs.

use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use executor::{NodeNetworks, RouteStatistics};
use proto::dispatcher::{self as wire, agent_message};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use types::endpoint_table::EndpointTable;
use types::route::{FailingRoute, RequestFailure};
use types::{ServiceId, TaskId};

const INTERVAL: Duration = Duration::from_secs(10);
/// The number of remembered intervals. Only those with requests count, so that a site with few
/// visitors is judged over a longer time.
const INTERVALS_MAX: usize = 18;
const INTERVAL_AGE_MAX: Duration = Duration::from_mins(15);
/// One interruption of a few seconds can touch two intervals, and must not raise an alarm.
const BAD_INTERVALS_MIN: usize = 4;
/// The share of `SwarmRouteErrors` in `deploy/prometheus/alerts.yml`.
const FAILED_PERCENT_MAX: u64 = 5;
/// Fewer failures are chance, unless no request between them has succeeded.
const FAILURES_MIN: u64 = 10;
/// The time after the last bad interval from which a good one shows that the route works again.
const RECOVERY: Duration = Duration::from_secs(90);
/// The share of the failures from which one task is named as their cause.
const TASK_PERCENT_MIN: u64 = 90;
/// Fewer requests with forwarding headers can be an experiment instead of a load balancer.
const RELAYED_MIN: u64 = 10;

/// A service, with the host and path of one of its routes.
type RouteKey = (ServiceId, String);

#[derive(Clone, Default)]
struct Counts {
    requests: u64,
    /// The responses with a status from 500 on.
    errors: u64,
    /// The requests whose visitors have given up after a long wait.
    unanswered: u64,
    successes: u64,
    relayed: u64,
    errors_by_task: BTreeMap<TaskId, u64>,
}

impl Counts {
    /// The increase of totals. They begin again with each process of the proxy, and with each trial.
    fn between(earlier: Option<&RouteStatistics>, later: &RouteStatistics) -> Self {
        let base = earlier
            .filter(|old| old.responses.iter().zip(later.responses).all(|(old, new)| *old <= new));
        let increase = |total: &dyn Fn(&RouteStatistics) -> u64| {
            total(later).saturating_sub(base.map_or(0, total))
        };
        let of_task = |id: &TaskId| {
            (*id, increase(&|route| route.failures_by_task.get(id).copied().unwrap_or(0)))
        };
        // The proxy counts a visitor who gives up as 499, and among the other errors.
        let answered_4xx = increase(&|route| route.responses[3])
            .saturating_sub(increase(&|route| route.other_errors));
        Self {
            requests: increase(&|route| route.responses.iter().sum()),
            errors: increase(&|route| route.responses[4]),
            unanswered: increase(&|route| route.unanswered),
            successes: increase(&|route| route.responses[..3].iter().sum()) + answered_4xx,
            relayed: increase(&|route| route.relayed),
            errors_by_task: later.failures_by_task.keys().map(of_task).collect(),
        }
    }

    fn add(&mut self, other: &Self) {
        self.requests += other.requests;
        self.errors += other.errors;
        self.unanswered += other.unanswered;
        self.successes += other.successes;
        for (task, count) in &other.errors_by_task {
            *self.errors_by_task.entry(*task).or_default() += count;
        }
    }

    fn failed(&self) -> u64 {
        self.errors + self.unanswered
    }

    fn is_bad(&self) -> bool {
        self.failed().saturating_mul(100) > self.requests.saturating_mul(FAILED_PERCENT_MAX)
    }

    /// The name of the task that has caused nearly all failures, if it still serves beside others.
    /// A candidate of a trial fails because of its version, which a new task would have too.
    fn failing_replica(&self, table: &EndpointTable) -> Option<String> {
        let (id, errors) = self.errors_by_task.iter().max_by_key(|(_, errors)| **errors)?;
        let task = table.tasks.get(id).filter(|task| task.serving && !task.is_candidate)?;
        let mut serving = table.tasks.values().filter(|other| other.serving);
        let has_sibling = serving.any(|other| other.service == task.service && other.task != *id);
        let is_cause = errors.saturating_mul(100) >= self.failed().saturating_mul(TASK_PERCENT_MIN);
        (is_cause && has_sibling && self.successes > 0).then(|| task.name.clone())
    }
}

struct Interval {
    start: Instant,
    end: Instant,
    counts: Counts,
    /// The reason of its last error.
    failure: RequestFailure,
}

struct Reading {
    at: Instant,
    /// By route, and by whether they count the candidates of a trial.
    totals: BTreeMap<(RouteKey, bool), RouteStatistics>,
}

/// The requests of a route through load balancers that are not trusted.
struct Relayed {
    start: Instant,
    end: Instant,
    requests: u64,
    /// The address of a recent one.
    relay: IpAddr,
}

/// The recent requests of the node's proxy.
#[derive(Default)]
struct RequestHistory {
    last_reading: Option<Reading>,
    /// Each list begins with a bad interval, so a route that works has none.
    intervals: BTreeMap<RouteKey, VecDeque<Interval>>,
    relayed: BTreeMap<RouteKey, Relayed>,
}

impl RequestHistory {
    /// Adds the interval since the last reading. The candidates of a service for which
    /// `is_shadowed` is true only get copies of requests, whose responses no visitor sees.
    fn record(
        &mut self,
        routes: Vec<RouteStatistics>,
        is_shadowed: impl Fn(ServiceId) -> bool,
        now: Instant,
    ) {
        let before = self.last_reading.take().filter(|last| now - last.at < INTERVAL_AGE_MAX);
        let mut totals = BTreeMap::new();
        let mut added = BTreeMap::new();
        self.relayed.retain(|_, relayed| now - relayed.end <= INTERVAL_AGE_MAX);
        for route in routes {
            let side = ((route.service, route.route.clone()), route.is_candidate);
            if let Some(before) = &before
                && !(route.is_candidate && is_shadowed(route.service))
            {
                let counts = Counts::between(before.totals.get(&side), &route);
                let interval = added.entry(side.0.clone()).or_insert(Interval {
                    start: before.at,
                    end: now,
                    counts: Counts::default(),
                    failure: RequestFailure::Abandoned,
                });
                if counts.errors > interval.counts.errors {
                    interval.failure = route.last_failure;
                }
                interval.counts.add(&counts);
                if let Some(relay) = route.relay.filter(|_| counts.relayed > 0) {
                    let earlier = self.relayed.get(&side.0);
                    let start = earlier.map_or(before.at, |relayed| relayed.start);
                    let requests = earlier
                        .map_or(0, |relayed| relayed.requests)
                        .saturating_add(counts.relayed);
                    self.relayed
                        .insert(side.0.clone(), Relayed { start, end: now, requests, relay });
                }
            }
            totals.insert(side, route);
        }
        for (key, interval) in added.into_iter().filter(|(_, new)| new.counts.requests > 0) {
            let has_success = interval.counts.successes > 0;
            let intervals = self.intervals.entry(key).or_default();
            intervals.push_back(interval);
            if has_success {
                intervals.iter_mut().for_each(|interval| interval.counts.unanswered = 0);
            }
        }
        self.intervals.retain(|_, intervals| {
            while let Some(first) = intervals.front()
                && (intervals.len() > INTERVALS_MAX
                    || !first.counts.is_bad()
                    || now - first.end > INTERVAL_AGE_MAX)
            {
                intervals.pop_front();
            }
            !intervals.is_empty()
        });
        self.last_reading = Some(Reading { at: now, totals });
    }

    fn failing(&self, table: &EndpointTable, now: Instant) -> Vec<FailingRoute> {
        let proxy = table.settings.as_ref().and_then(|settings| settings.proxy.as_ref());
        let is_trusted = |relay: &IpAddr| {
            proxy.is_some_and(|proxy| proxy.trusted_proxies.iter().any(|own| own.contains(relay)))
        };
        let untrusted = self
            .relayed
            .iter()
            .filter(|(_, relayed)| relayed.requests >= RELAYED_MIN && !is_trusted(&relayed.relay));
        let relayed = untrusted.map(|((service, route), relayed)| FailingRoute {
            service: *service,
            route: route.clone(),
            period: now - relayed.start,
            requests: relayed.requests,
            failed: 0,
            failure: RequestFailure::UntrustedRelay(relayed.relay),
            task: None,
        });
        let failing =
            self.intervals.iter().filter_map(|(key, intervals)| judge(key, intervals, table, now));
        failing.chain(relayed).collect()
    }
}

fn judge(
    key: &RouteKey,
    intervals: &VecDeque<Interval>,
    table: &EndpointTable,
    now: Instant,
) -> Option<FailingRoute> {
    let sum = |count| {
        let mut sum = Counts::default();
        intervals.iter().take(count).for_each(|interval| sum.add(&interval.counts));
        sum
    };
    let last_bad = intervals.iter().rposition(|interval| interval.counts.is_bad())?;
    let bad_count = intervals.iter().filter(|interval| interval.counts.is_bad()).count();
    let outage = sum(last_bad + 1);
    let is_clear = outage.failed() >= FAILURES_MIN || outage.failed() >= outage.requests;
    let has_recovered = last_bad + 1 < intervals.len() && now - intervals[last_bad].end >= RECOVERY;
    (bad_count >= BAD_INTERVALS_MIN && outage.is_bad() && is_clear && !has_recovered).then(|| {
        let all = sum(intervals.len());
        let (service, route) = key.clone();
        FailingRoute {
            service,
            route,
            period: now - intervals[0].start,
            requests: all.requests,
            failed: all.failed(),
            failure: intervals[last_bad].failure,
            task: outage.failing_replica(table),
        }
    })
}

/// Publishes the failing routes after each interval, also while the node has no session. It does not
/// query the proxy while the node serves no route.
pub(crate) async fn find(
    mut table: watch::Receiver<Arc<EndpointTable>>,
    networks: Arc<dyn NodeNetworks>,
    failing: watch::Sender<Vec<FailingRoute>>,
) -> Infallible {
    let mut history = RequestHistory::default();
    while table.wait_for(|table| serves_routes(table)).await.is_ok() {
        // Without an answer of the proxy, its next totals must not all count as new requests.
        let statistics = networks.proxy_statistics().await;
        let mut found = vec![];
        if let Some(proxy) = statistics.filter(|proxy| !proxy.routes.is_empty()) {
            let current = Arc::clone(&table.borrow());
            let is_shadowed = |id| {
                current.services.get(&id).is_some_and(|service| service.routing.shadow_share > 0)
            };
            history.record(proxy.routes, is_shadowed, Instant::now());
            found = history.failing(&current, Instant::now());
        }
        if !found.is_empty() || !failing.borrow().is_empty() {
            failing.send_replace(found);
        }
        tokio::time::sleep(INTERVAL).await;
        if !serves_routes(&table.borrow()) {
            history = RequestHistory::default();
            failing.send_replace(vec![]);
        }
    }
    // The table's sender is gone, so the agent is stopping and drops this future.
    std::future::pending().await
}

/// Sends the routes that [`find`] publishes to the leader of one session.
pub(crate) async fn report(
    mut failing: watch::Receiver<Vec<FailingRoute>>,
    outgoing: mpsc::Sender<wire::AgentMessage>,
) -> Infallible {
    // A new leader does not know them yet.
    if !failing.borrow_and_update().is_empty() {
        failing.mark_changed();
    }
    while failing.changed().await.is_ok() {
        let routes = failing.borrow_and_update().as_slice().into();
        let message = agent_message::Message::FailingRoutes(routes);
        // A full queue drops the report; the session detects the stuck stream.
        drop(outgoing.try_send(wire::AgentMessage { message: Some(message) }));
    }
    std::future::pending().await
}

fn serves_routes(table: &EndpointTable) -> bool {
    table.settings.as_ref().is_some_and(|settings| settings.proxy.is_some())
        && table.services.values().any(|service| !service.routing.routes.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn totals(good: u64, failed: u64) -> RouteStatistics {
        RouteStatistics {
            service: ServiceId::from_number(1),
            route: "web.test".to_owned(),
            is_candidate: false,
            responses: [0, good, 0, 0, failed],
            other_errors: 0,
            unanswered: 0,
            last_failure: RequestFailure::Status(500),
            failures_by_task: BTreeMap::new(),
            relayed: 0,
            relay: None,
            durations: vec![],
            seconds: 0.0,
        }
    }

    /// Has a letter for each interval, and returns `#` for those after which the route is failing.
    fn verdicts(intervals: &str, reading: impl Fn(u64, u64) -> RouteStatistics) -> String {
        let mut history = RequestHistory::default();
        let mut now = Instant::now();
        // These failures precede the first reading, and their time is unknown.
        let mut total = [0, 1000];
        history.record(vec![reading(total[0], total[1])], |_| true, now);
        let verdict = |letter| {
            let [good, failed] = match letter {
                '.' => [100, 0],
                '-' => [96, 4],
                '+' => [94, 6],
                'x' => [0, 100],
                '1' => [0, 1],
                '?' => [4, 1],
                _ => [0, 0],
            };
            total = [total[0] + good, total[1] + failed];
            now += INTERVAL;
            history.record(vec![reading(total[0], total[1])], |_| true, now);
            if history.failing(&EndpointTable::default(), now).is_empty() { '.' } else { '#' }
        };
        intervals.chars().map(verdict).collect()
    }

    #[test]
    fn route_fails_after_40_seconds_and_recovers_after_90() {
        for (intervals, expected) in [
            ("xxxxxx..........", "...###########.."),
            ("x.x.x.x.", "......##"),
            ("++++++", "...###"),
            ("--------", "........"),
            // A short interruption, and rare failures of a site with few visitors.
            (".xxx......", ".........."),
            ("?????", "....."),
            // Without a request, nothing shows that it works again.
            ("1  1  1  1           .", ".........############."),
        ] {
            assert_eq!(verdicts(intervals, totals), expected, "{intervals}");
        }
        let without_visitors = verdicts(&format!("xxxx{:100}", ""), totals);
        assert_eq!(without_visitors.rfind('#'), Some(90), "15 minutes after the first failure");
    }

    #[test]
    fn visitors_who_give_up_only_count_until_the_next_success() {
        let hanging = |good, failed| RouteStatistics {
            responses: [0, good, 0, failed, 0],
            unanswered: failed,
            other_errors: failed,
            ..totals(0, 0)
        };
        for (intervals, expected) in [
            ("..xxxxx.", ".....##."),
            // Long polls among other requests, on a busy site and on a quiet one.
            ("????????????", "............"),
            ("xx.xxx.xxx", ".........."),
        ] {
            assert_eq!(verdicts(intervals, hanging), expected, "{intervals}");
        }
    }

    #[test]
    fn neither_missing_pages_nor_copies_of_requests_count() {
        let scanned =
            |good, missing| RouteStatistics { responses: [0, good, 0, missing, 0], ..totals(0, 0) };
        assert_eq!(verdicts(".xxxxxx", scanned), ".......");
        let copies = |good, failed| RouteStatistics { is_candidate: true, ..totals(good, failed) };
        assert_eq!(verdicts("xxxx", copies), "....");
    }

    #[test]
    fn load_balancer_is_reported_from_ten_requests_until_it_pauses() {
        let relay = Some([10, 0, 0, 9].into());
        let relaying = |_, relayed| RouteStatistics { relayed, relay, ..totals(0, 0) };
        assert_eq!(verdicts("1111111111.", relaying), ".........##");
        assert_eq!(verdicts(&format!("x{:100}", ""), relaying).rfind('#'), Some(90));
    }

    #[test]
    fn only_a_replica_that_fails_alone_is_named() {
        let endpoint = |number| {
            let task = TaskId::from_number(number);
            let endpoint = types::endpoint_table::TaskEndpoint {
                task,
                service: ServiceId::from_number(1),
                slot: 1,
                node: types::NodeId::from_number(1),
                name: format!("web.{number}"),
                hostname: String::new(),
                attachments: vec![],
                serving: true,
                early_clients: types::endpoint_table::EarlyClients::None,
                weight: 1,
                is_candidate: false,
                may_have_rival: false,
                is_listed_early: false,
                shared_address: None,
                other_routes: vec![],
            };
            (task, Arc::new(endpoint))
        };
        for (present, good, [first, second], expected) in [
            (&[1, 2][..], 50, [1, 30], Some("web.2")),
            (&[1, 2], 50, [10, 30], None),
            (&[1, 2], 0, [0, 30], None),
            (&[2], 50, [0, 30], None),
            (&[1, 3], 50, [0, 30], None),
        ] {
            let tasks = present.iter().copied().map(endpoint).collect();
            let table = EndpointTable { tasks, ..EndpointTable::default() };
            let mut history = RequestHistory::default();
            let mut now = Instant::now();
            for round in 0..5 {
                let mut route = totals(round * good, round * (first + second));
                let of_task =
                    |(number, count): (_, u64)| (TaskId::from_number(number), round * count);
                route.failures_by_task = [(1, first), (2, second)].map(of_task).into();
                now += INTERVAL;
                history.record(vec![route], |_| false, now);
            }
            assert_eq!(history.failing(&table, now)[0].task.as_deref(), expected, "{present:?}");
        }
    }

    #[test]
    fn counts_continue_after_a_restart_of_the_proxy() {
        let mut history = RequestHistory::default();
        let mut now = Instant::now();
        for failed in [500, 510, 520, 10, 20] {
            now += INTERVAL;
            history.record(vec![totals(0, failed)], |_| false, now);
        }
        let [route] = history.failing(&EndpointTable::default(), now).try_into().unwrap();
        assert_eq!((route.failed, route.requests, route.period), (40, 40, 4 * INTERVAL));
        assert_eq!(route.failure, RequestFailure::Status(500));
    }
}
