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

mod refusals;

use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use executor::{NodeNetworks, RouteStatistics};
use proto::dispatcher::{self as wire, agent_message};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use types::ServiceId;
use types::endpoint_table::EndpointTable;
use types::route::{FailingRoute, RequestFailure};

use self::refusals::Refusals;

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

/// A service, with the host and path of one of its routes.
type RouteKey = (ServiceId, String);

#[derive(Clone, Copy, Default)]
struct Counts {
    requests: u64,
    failed: u64,
    /// The responses with a status from 400 to 499.
    refused: u64,
}

impl Counts {
    fn of(route: &RouteStatistics) -> Self {
        let [.., responses_4xx, responses_5xx] = route.responses;
        Self {
            requests: route.responses.iter().sum(),
            failed: responses_5xx + route.unanswered,
            // The proxy counts a visitor who gives up as 499.
            refused: responses_4xx.saturating_sub(route.unanswered),
        }
    }

    /// The increase of totals. They begin again with each process of the proxy, and with each trial.
    fn since(self, earlier: Self) -> Self {
        let requests = self.requests.checked_sub(earlier.requests);
        let increase = requests.zip(self.failed.checked_sub(earlier.failed));
        increase.map_or(self, |(requests, failed)| Self {
            requests,
            failed,
            refused: self.refused.saturating_sub(earlier.refused),
        })
    }

    fn plus(self, other: Self) -> Self {
        Self {
            requests: self.requests + other.requests,
            failed: self.failed + other.failed,
            refused: self.refused + other.refused,
        }
    }

    fn is_bad(self) -> bool {
        self.failed.saturating_mul(100) > self.requests.saturating_mul(FAILED_PERCENT_MAX)
    }
}

#[derive(Clone, Copy)]
struct Interval {
    start: Instant,
    end: Instant,
    counts: Counts,
    failure: RequestFailure,
}

struct Reading {
    at: Instant,
    /// By route, and by whether they count the candidates of a trial.
    totals: BTreeMap<(RouteKey, bool), Counts>,
}

/// The recent requests of the node's proxy.
#[derive(Default)]
struct RequestHistory {
    last_reading: Option<Reading>,
    /// Each list begins with a bad interval, so a route that works has none.
    intervals: BTreeMap<RouteKey, VecDeque<Interval>>,
    refusals: BTreeMap<RouteKey, Refusals>,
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
        for route in routes {
            let total = Counts::of(&route);
            let side = ((route.service, route.route), route.is_candidate);
            if let Some(before) = &before
                && !(route.is_candidate && is_shadowed(route.service))
            {
                let counts = total.since(before.totals.get(&side).copied().unwrap_or_default());
                let interval = added.entry(side.0.clone()).or_insert(Interval {
                    start: before.at,
                    end: now,
                    counts: Counts::default(),
                    failure: RequestFailure::Unknown,
                });
                if counts.failed > interval.counts.failed {
                    interval.failure = route.last_failure;
                }
                interval.counts = interval.counts.plus(counts);
            }
            totals.insert(side, total);
        }
        self.refusals.retain(|_, series| !series.has_expired(now));
        for (key, interval) in added.into_iter().filter(|(_, new)| new.counts.requests > 0) {
            let Counts { requests, failed, refused } = interval.counts;
            if requests > failed + refused {
                self.refusals.insert(key.clone(), Refusals::after_success(now));
            } else if let Some(series) = self.refusals.get_mut(&key) {
                series.add(&interval);
            }
            self.intervals.entry(key).or_default().push_back(interval);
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

    fn failing(&self, now: Instant) -> Vec<FailingRoute> {
        let refusing =
            self.refusals.iter().filter_map(|(key, series)| Some((key, series.judge(key, now)?)));
        let failing = self
            .intervals
            .iter()
            .filter_map(|(key, intervals)| Some((key, judge(key, intervals, now)?)));
        // Of two verdicts about a route, the later one stays.
        let mut by_route = BTreeMap::new();
        by_route.extend(refusing.chain(failing));
        by_route.into_values().collect()
    }
}

fn judge(key: &RouteKey, intervals: &VecDeque<Interval>, now: Instant) -> Option<FailingRoute> {
    let sum = |count| {
        let counts = intervals.iter().take(count).map(|interval| interval.counts);
        counts.fold(Counts::default(), Counts::plus)
    };
    let last_bad = intervals.iter().rposition(|interval| interval.counts.is_bad())?;
    let bad_count = intervals.iter().filter(|interval| interval.counts.is_bad()).count();
    let outage = sum(last_bad + 1);
    let is_clear = outage.failed >= FAILURES_MIN || outage.failed >= outage.requests;
    let has_recovered = last_bad + 1 < intervals.len() && now - intervals[last_bad].end >= RECOVERY;
    (bad_count >= BAD_INTERVALS_MIN && outage.is_bad() && is_clear && !has_recovered).then(|| {
        let Counts { requests, failed, .. } = sum(intervals.len());
        let (service, route) = key.clone();
        let period = now - intervals[0].start;
        let failure = intervals[last_bad].failure;
        FailingRoute { service, route, period, requests, failed, failure }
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
            found = history.failing(Instant::now());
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
        let routes = failing.borrow_and_update().iter().map(Into::into).collect();
        let message = agent_message::Message::FailingRoutes(wire::FailingRoutes { routes });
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
            if history.failing(now).is_empty() { '.' } else { '#' }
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
    fn visitors_who_give_up_count_but_copies_of_requests_do_not() {
        let hanging = |good, failed| RouteStatistics {
            responses: [0, good, 0, failed, 0],
            unanswered: failed,
            ..totals(0, 0)
        };
        assert_eq!(verdicts("xxxx", hanging), "...#");
        let copies = |good, failed| RouteStatistics { is_candidate: true, ..totals(good, failed) };
        assert_eq!(verdicts("xxxx", copies), "....");
    }

    #[test]
    fn only_an_unbroken_series_of_refusals_after_a_success_counts() {
        let refusing =
            |good, refused| RouteStatistics { responses: [0, good, 0, refused, 0], ..totals(0, 0) };
        for (intervals, expected) in [
            (".xxxxx.", "....##."),
            (".xxx+xxx", "........"),
            (".1111111", "........"),
            ("xxxxxx", "......"),
            (".             xxxxx", "..................."),
        ] {
            assert_eq!(verdicts(intervals, refusing), expected, "{intervals}");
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
        let [route] = history.failing(now).try_into().unwrap();
        assert_eq!((route.failed, route.requests, route.period), (40, 40, 4 * INTERVAL));
        assert_eq!(route.failure, RequestFailure::Status(500));
    }
}
