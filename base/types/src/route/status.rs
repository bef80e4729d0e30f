//! The observed state of routes and proxies, and the requests that they count.

use std::net::IpAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::Route;
use crate::{ServiceId, Timestamp};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RouteList {
    /// Ordered by host and path.
    pub routes: Vec<RouteStatus>,
    pub proxies: Vec<ProxyStatus>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RouteStatus {
    pub route: Route,
    /// Name of the service.
    pub service: String,
    pub running_tasks: u64,
    pub desired_tasks: u64,
    /// The validity of its certificate; not set without one.
    pub not_before: Timestamp,
    pub not_after: Timestamp,
    /// Time of the next order; not set if it is not known.
    pub next_order_at: Timestamp,
    /// Why the certificate is missing or was not renewed.
    pub certificate_problem: String,
    /// Why the host does not seem to lead to a proxy. Only checked on request.
    pub dns_problem: String,
}

impl RouteStatus {
    /// Start of the last sixth of the certificate's lifetime, at which it should have been
    /// replaced.
    #[must_use]
    pub fn late_at(&self) -> Timestamp {
        self.not_before.plus(self.not_after.since(self.not_before) / 6 * 5)
    }
}

/// A node with a proxy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProxyStatus {
    pub hostname: String,
    pub addr: Option<IpAddr>,
    pub is_down: bool,
    /// Why it does not serve all ports.
    pub problem: String,
}

/// Requests to the sides of a service. Errors have the status 5xx or no response.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct RequestCounts {
    pub stable: u64,
    pub stable_errors: u64,
    pub candidate: u64,
    pub candidate_errors: u64,
}

impl RequestCounts {
    /// Combines each of its numbers with that of `other`.
    #[must_use]
    pub fn zip(self, other: Self, combine: fn(u64, u64) -> u64) -> Self {
        Self {
            stable: combine(self.stable, other.stable),
            stable_errors: combine(self.stable_errors, other.stable_errors),
            candidate: combine(self.candidate, other.candidate),
            candidate_errors: combine(self.candidate_errors, other.candidate_errors),
        }
    }
}

/// The requests of a service through one proxy since its previous report.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestReport {
    pub service: ServiceId,
    /// See [`Service::counted_since`](crate::Service::counted_since).
    pub counted_since: Timestamp,
    pub elapsed: Duration,
    pub counts: RequestCounts,
}
