//! The request rate of a service, as the sum over all proxies. Reports and plans are not in step,
//! so a plan adds up a proxy's reports since the last plan, or reuses the last ones if none is new.

use std::collections::BTreeMap;
use std::time::Duration;

use types::{Node, NodeId, Timestamp};

use super::demand::{Load, WINDOW};

#[derive(Debug, Default)]
pub(super) struct RequestRates {
    by_proxy: BTreeMap<NodeId, Reports>,
}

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
        let unsummed =
            self.by_proxy.remove(&node).filter(|old| !old.are_summed).unwrap_or_default();
        let reports = Reports {
            requests: unsummed.requests.saturating_add(requests),
            elapsed: unsummed.elapsed.saturating_add(elapsed),
            received_at: now,
            are_summed: false,
        };
        self.by_proxy.insert(node, reports);
    }

    /// Returns the bounds of the rate, in billionths of a request per second, and forgets expired
    /// reports. If a proxy has no recent report, a message names it, and the upper bound is at
    /// least `capacity`, the rate for which the current replicas are meant.
    pub(super) fn sum(
        &mut self,
        proxies: &[&Node],
        capacity: u64,
        now: Timestamp,
    ) -> (Load, Option<String>) {
        self.by_proxy.retain(|_, reports| now.since(reports.received_at) <= WINDOW);
        let mut rate = 0_u64;
        for reports in self.by_proxy.values_mut() {
            reports.are_summed = true;
            // One factor of 10^9 converts nanoseconds to seconds, the other gives billionths.
            let proxy_rate = (u128::from(reports.requests) * 10_u128.pow(18))
                .checked_div(reports.elapsed.as_nanos());
            rate = rate.saturating_add(u64::try_from(proxy_rate.unwrap_or(0)).unwrap_or(u64::MAX));
        }
        let silent = proxies.iter().find(|node| !self.by_proxy.contains_key(&node.id));
        let most = if silent.is_some() { rate.max(capacity) } else { rate };
        let load = Load { least: rate, most };
        (load, silent.map(|node| format!("node {} reports no requests", node.hostname())))
    }
}
