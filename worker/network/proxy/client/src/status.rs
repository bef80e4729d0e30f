//! State and counters of a proxy.

use std::collections::{BTreeMap, HashSet};

use prost::{Enumeration, Message};

use crate::Table;

/// Upper bounds of the buckets for the time until the response headers, in seconds.
pub const DURATION_BOUNDS: &[f64] =
    &[0.001, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 10.0];

/// Number of classes of HTTP statuses, 1xx to 5xx.
pub const STATUS_CLASSES: usize = 5;

/// Limit for counters, so that sums cannot overflow even if the proxy process is compromised.
const COUNT_MAX: u64 = 1 << 48;

#[derive(Clone, PartialEq, Message)]
pub struct Status {
    /// Ports of the table that another program has bound.
    #[prost(uint32, repeated, tag = "1")]
    pub taken_ports: Vec<u32>,
    /// Why the proxy does not run; empty if it does.
    #[prost(string, tag = "2")]
    pub error: String,
    /// Open connections of visitors.
    #[prost(uint64, tag = "3")]
    pub connections: u64,
    /// The stable side of every route, and the candidate side once it had a request.
    #[prost(message, repeated, tag = "4")]
    pub routes: Vec<RouteCounts>,
}

/// Totals for one side of a route (its old or its new version), since the process or route began.
#[derive(Clone, PartialEq, Message)]
pub struct RouteCounts {
    /// ID of the service.
    #[prost(string, tag = "1")]
    pub service: String,
    /// Host and path.
    #[prost(string, tag = "2")]
    pub route: String,
    /// Whether it counts the new version in a trial, which includes mirrored requests.
    #[prost(bool, tag = "3")]
    pub is_candidate: bool,
    /// By status class. A missing response counts as 5xx, or as 4xx if the visitor is at fault.
    #[prost(uint64, repeated, tag = "4")]
    pub responses: Vec<u64>,
    /// One for each of [`DURATION_BOUNDS`], and one for the rest. Not cumulative.
    #[prost(uint64, repeated, tag = "5")]
    pub duration_buckets: Vec<u64>,
    /// Sum of the times until the response headers, in seconds.
    #[prost(double, tag = "6")]
    pub duration_sum: f64,
    /// Requests that were counted with a status below 500, but were abandoned by their visitor,
    /// were interrupted or ended with a gRPC error.
    #[prost(uint64, tag = "7")]
    pub other_errors: u64,
    /// Those of `other_errors` whose visitor has waited for long, so that the task seems to hang.
    #[prost(uint64, tag = "8")]
    pub unanswered: u64,
    /// The reason of the last request that was counted as 5xx.
    #[prost(enumeration = "FailureKind", tag = "9")]
    pub last_failure: i32,
    /// The last status from 500 on with which a task has answered.
    #[prost(uint32, tag = "10")]
    pub last_status: u32,
    /// The responses from 500 on, by the ID of the present task that has caused them.
    #[prost(btree_map = "string, uint64", tag = "11")]
    pub failures_by_task: BTreeMap<String, u64>,
    /// Requests with forwarding headers from a private address that is not trusted.
    #[prost(uint64, tag = "12")]
    pub relayed: u64,
    /// The address of a recent one of them.
    #[prost(string, tag = "13")]
    pub relay: String,
}

/// The reason why a visitor has not received a proper response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
#[repr(i32)]
pub enum FailureKind {
    Unknown = 0,
    /// A task has answered with [`RouteCounts::last_status`].
    Status = 1,
    NoResponse = 2,
    Unreachable = 3,
    NoTask = 4,
    Overloaded = 5,
    Timeout = 6,
    // The number 7 is reserved.
    MissingPasswords = 8,
    ExpectsTls = 9,
}

impl RouteCounts {
    fn is_well_formed(&self) -> bool {
        self.responses.len() == STATUS_CLASSES
            && self.duration_buckets.len() == DURATION_BOUNDS.len() + 1
            && self.other_errors < COUNT_MAX
            && self.unanswered < COUNT_MAX
            && self.relayed < COUNT_MAX
            && self.failures_by_task.values().all(|&count| count < COUNT_MAX)
            && self.responses.iter().chain(&self.duration_buckets).all(|&count| count < COUNT_MAX)
            && (0.0..COUNT_MAX as f64).contains(&self.duration_sum)
    }
}

impl Status {
    /// Keeps only well-formed counters for the routes of `table`, each route and side once. Clears
    /// `taken_ports` and `error`, which the daemon fills in itself.
    pub(crate) fn checked(mut self, table: &Table) -> Self {
        let mut expected = HashSet::new();
        for service in &table.services {
            for route in &service.routes {
                let name = format!("{}{}", route.host, route.path);
                for is_candidate in [false, true] {
                    expected.insert((service.id.clone(), name.clone(), is_candidate));
                }
            }
        }
        self.routes.retain(|counts| {
            let key = (counts.service.clone(), counts.route.clone(), counts.is_candidate);
            counts.is_well_formed() && expected.remove(&key)
        });
        Self {
            connections: self.connections.min(COUNT_MAX),
            routes: self.routes,
            ..Self::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Route, RoutedService};

    #[test]
    fn invented_counters_are_dropped() {
        let service = RoutedService { routes: vec![Route::default()], ..RoutedService::default() };
        let table = Table { services: vec![service], ..Table::default() };
        let good = RouteCounts {
            responses: vec![1; STATUS_CLASSES],
            duration_buckets: vec![1; DURATION_BOUNDS.len() + 1],
            ..RouteCounts::default()
        };
        // Five entries are damaged, and the last duplicates the only valid one.
        let mut routes = vec![good.clone(); 7];
        routes[0].route.push('x');
        routes[1].responses.clear();
        routes[2].duration_buckets.push(0);
        routes[3].responses[0] = u64::MAX;
        routes[4].duration_sum = f64::NAN;
        let status = Status { routes, ..Status::default() };
        assert_eq!(status.checked(&table).routes, [good]);
    }
}
