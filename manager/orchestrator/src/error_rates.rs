//! A control loop that adds up the requests of each step of a trial, for the orchestrator to judge.

use std::collections::BTreeMap;
use std::time::Duration;

use store::{Action, Change, Plan, PlanContext, Planner, State};
use types::route::{RequestCounts, RequestReport};
use types::trial::{Trial, Verdict};
use types::{Service, ServiceId, Timestamp};

/// Interval at which the sums are judged.
const PERIOD: Duration = Duration::from_millis(500);

/// Adds up the request counts that proxies report. The sums are only stored when their verdict
/// changes, so a new leader counts again.
#[derive(Debug, Default)]
pub struct ErrorRates {
    /// The start of each step, and its requests.
    steps: BTreeMap<ServiceId, (Timestamp, RequestCounts)>,
}

impl ErrorRates {
    /// Adds the report of a proxy, unless it belongs to another step than the present one.
    pub fn record(&mut self, report: &RequestReport) {
        if let Some((start, sum)) = self.steps.get_mut(&report.service)
            && *start == report.counted_since
        {
            *sum = sum.zip(report.counts, u64::saturating_add);
        }
    }

    /// Starts a new sum when the trial of a service has reached a step whose error rate counts.
    fn follow(&mut self, service: &Service) {
        if let Some(start) = service.counted_since().filter(|start| start.is_set())
            && self.steps.get(&service.id).is_none_or(|(known, _)| *known != start)
        {
            self.steps.insert(service.id, (start, RequestCounts::default()));
        }
    }
}

impl Planner for ErrorRates {
    fn observe(&mut self, change: &Change) {
        if let Some(service) = change.object().as_service() {
            self.follow(service);
        }
    }

    fn resync(&mut self, state: &State) {
        state.services().for_each(|service| self.follow(service));
    }

    fn plan(&mut self, context: &mut PlanContext<'_>) -> Plan {
        let state = context.state;
        let mut plan = Plan::default();
        self.steps.retain(|id, (start, sum)| {
            let Some(service) =
                state.service(*id).filter(|service| service.counted_since() == Some(*start))
            else {
                return false;
            };
            plan.transactions.extend(
                with_verdict(service, *sum).map(|changed| vec![Action::Update(changed.into())]),
            );
            plan.wake_at_latest(context.now.plus(PERIOD));
            true
        });
        plan
    }
}

/// The service with these requests, if they have another verdict than the stored ones.
fn with_verdict(service: &Service, requests: RequestCounts) -> Option<Service> {
    let trial = service.trial?;
    let limit = service.spec.max_error_rate()?;
    let verdict = requests.verdict(limit);
    (verdict != Verdict::TooFewRequests && verdict != trial.requests.verdict(limit))
        .then(|| Service { trial: Some(Trial { requests, ..trial }), ..service.clone() })
}
