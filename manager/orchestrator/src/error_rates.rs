//! A control loop that adds up the requests and errors in each step of a trial (a canary or
//! blue-green deployment). The orchestrator fails the trial if the stored error rate is too high.

use std::collections::BTreeMap;
use std::time::Duration;

use store::{Action, Change, Plan, PlanContext, Planner, State};
use types::route::{RequestCounts, RequestReport};
use types::trial::{Trial, Verdict};
use types::{Service, ServiceId, Timestamp};

/// Interval at which the sums get a verdict: whether their error rate is within the limit.
const PERIOD: Duration = Duration::from_millis(500);

/// Adds up the request counts that proxies report. The sums are only stored when their verdict
/// changes, so a new leader counts again.
#[derive(Debug, Default)]
pub struct ErrorRates {
    /// For each service, the start of the current step of its trial, and the requests since then.
    steps: BTreeMap<ServiceId, (Timestamp, RequestCounts)>,
}

impl ErrorRates {
    /// Adds the report of a proxy, unless it belongs to another step than the present one.
    pub fn record(&mut self, report: &RequestReport) {
        if let Some((start, sum)) = self.steps.get_mut(&report.service)
            && *start == report.counted_since
        {
            // Adds each counter of the report to the same counter of the sum.
            *sum = sum.zip(report.counts, u64::saturating_add);
        }
    }

    /// Starts a new sum when the trial of a service has reached a step whose error rate counts.
    fn track_step(&mut self, service: &Service) {
        // A start of zero means that requests are only counted for the autoscaler.
        let Some(start) = service.counted_since().filter(|start| start.is_set()) else { return };
        let is_tracked = self.steps.get(&service.id).is_some_and(|(known, _)| *known == start);
        if !is_tracked {
            self.steps.insert(service.id, (start, RequestCounts::default()));
        }
    }
}

impl Planner for ErrorRates {
    fn observe(&mut self, change: &Change) {
        if let Some(service) = change.object().as_service() {
            self.track_step(service);
        }
    }

    fn resync(&mut self, state: &State) {
        state.services().for_each(|service| self.track_step(service));
    }

    fn plan(&mut self, context: &mut PlanContext<'_>) -> Plan {
        let state = context.state;
        let mut plan = Plan::default();
        let current_start = |id: ServiceId| state.service(id)?.counted_since();
        self.steps.retain(|id, (start, _)| current_start(*id) == Some(*start));
        for (id, (_, sum)) in &self.steps {
            let changed = state.service(*id).and_then(|service| with_new_verdict(service, *sum));
            if let Some(service) = changed {
                plan.transactions.push(vec![Action::Update(service.into())]);
            }
            plan.wake_at_latest(context.now.plus(PERIOD));
        }
        plan
    }
}

/// The service with `requests` stored in its trial. `None` if they are too few for a verdict, or
/// have the same verdict as the stored counts.
fn with_new_verdict(service: &Service, requests: RequestCounts) -> Option<Service> {
    let trial = service.trial?;
    let limit = service.spec.max_error_rate()?;
    let verdict = requests.verdict(limit);
    let is_new = verdict != Verdict::TooFewRequests && verdict != trial.requests.verdict(limit);
    is_new.then(|| Service { trial: Some(Trial { requests, ..trial }), ..service.clone() })
}
