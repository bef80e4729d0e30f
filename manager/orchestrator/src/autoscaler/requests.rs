//! The request rate of a service, as the sum over all proxies.

use std::collections::BTreeMap;
use std::time::Duration;

use types::{Node, NodeId, Timestamp};

use super::demand::{Load, WINDOW};

#[derive(Debug, Default)]
pub(super) struct RequestRates(BTreeMap<NodeId, Reports>);

/// The totals of the reports that one proxy has sent since [`RequestRates::sum`] last used any.
#[derive(Debug, Default)]
struct Reports {
    requests: u64,
    elapsed: Duration,
    received_at: Timestamp,
    /// Whether `sum` has used them. It uses them again until the next report replaces them.
    are_summed: bool,
}

impl RequestRates {
    pub(super) fn add(&mut self, node: NodeId, requests: u64, elapsed: Duration, now: Timestamp) {
        let unsummed = self.0.remove(&node).filter(|report| !report.are_summed).unwrap_or_default();
        let reports = Reports {
            requests: unsummed.requests.saturating_add(requests),
            elapsed: unsummed.elapsed.saturating_add(elapsed),
            received_at: now,
            are_summed: false,
        };
        self.0.insert(node, reports);
    }

    /// Returns the rate in billionths of a request per second, and a message that names the first
    /// proxy without a recent report. If there is one, the rate may be as high as `capacity`.
    pub(super) fn sum(
        &mut self,
        proxies: &[&Node],
        capacity: u64,
        now: Timestamp,
    ) -> (Load, Option<String>) {
        self.0.retain(|_, report| now.since(report.received_at) <= WINDOW);
        let mut rate = 0_u64;
        for reports in self.0.values_mut() {
            reports.are_summed = true;
            // One factor of 10^9 converts nanoseconds to seconds, the other gives billionths.
            let proxy_rate = (u128::from(reports.requests) * 10_u128.pow(18))
                .checked_div(reports.elapsed.as_nanos());
            rate = rate.saturating_add(u64::try_from(proxy_rate.unwrap_or(0)).unwrap_or(u64::MAX));
        }
        let silent = proxies.iter().find(|node| !self.0.contains_key(&node.id));
        let mut load = Load::default();
        load.add(rate, if silent.is_some() { rate.max(capacity) } else { rate });
        (load, silent.map(|node| format!("node {} reports no requests", node.hostname())))
    }
}
