//! The observed state of routes and proxies, and the requests that they count.

use std::net::IpAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{ProxySettings, Route};
use crate::{ServiceId, Timestamp};

/// The result of `route ls`. As in its protobuf message, absent values are zero or empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RouteList {
    /// Ordered by host and path.
    pub routes: Vec<RouteStatus>,
    pub proxies: Vec<ProxyStatus>,
    /// Only the ports, because deployers also receive this list.
    pub settings: ProxySettings,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RouteStatus {
    pub route: Route,
    /// Name of the service to which it leads.
    pub service: String,
    pub running_tasks: u64,
    pub desired_tasks: u64,
    /// The certificate is valid from `not_before` to `not_after`. Both are zero without one.
    pub not_before: Timestamp,
    pub not_after: Timestamp,
    /// Time of the next order of a certificate; zero if it is unknown.
    pub next_order_at: Timestamp,
    /// Why the certificate is missing or was not renewed; empty without a problem.
    pub certificate_problem: String,
    /// Why the host does not seem to resolve to a proxy; empty if it does, or was not checked.
    pub dns_problem: String,
}

impl RouteStatus {
    /// The time from which the renewal is late: the start of the last sixth of the certificate's
    /// lifetime. Zero without a certificate.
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
    /// Whether its daemon has no connection to the managers, so that the proxy learns of no change.
    pub is_disconnected: bool,
    /// Why it does not serve all ports; empty without a problem.
    pub problem: String,
}

/// Numbers of requests to a service's stable tasks and to its candidates, the tasks with the new
/// spec in a canary deployment. An error is a request with the status 5xx or without a response.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct RequestCounts {
    pub stable: u64,
    pub stable_errors: u64,
    pub candidate: u64,
    pub candidate_errors: u64,
}

impl RequestCounts {
    /// Combines each counter with the same counter of `other`.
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
    /// Start of the trial's step that was counted; zero if proxies only count for autoscaling.
    pub counted_since: Timestamp,
    /// Time since the previous report.
    pub elapsed: Duration,
    pub counts: RequestCounts,
}

/// A route whose visitors get errors, as one proxy sees it, or the sum of all proxies that do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FailingRoute {
    pub service: ServiceId,
    /// Host and path.
    pub route: String,
    /// The time up to now in which the requests were counted.
    pub period: Duration,
    pub requests: u64,
    pub failed: u64,
    /// The reason of the last failure.
    pub failure: RequestFailure,
    /// The name of the replica that has caused nearly all failures, while others have not.
    pub task: Option<String>,
}

impl FailingRoute {
    /// The load balancer, if this report is about one that is not trusted instead of about errors.
    #[must_use]
    pub fn relay(&self) -> Option<IpAddr> {
        match self.failure {
            RequestFailure::UntrustedRelay(address) => Some(address),
            _ => None,
        }
    }
}

/// The reason why a visitor has not received a proper response.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RequestFailure {
    /// A proxy of another release has counted the failure.
    #[default]
    Unknown,
    /// A task has answered with this status, which is 500 or higher.
    Status(u16),
    /// The tasks have refused or closed the connection, or have not spoken HTTP.
    NoResponse,
    /// The tasks only speak TLS on the port of the route.
    ExpectsTls,
    /// The tasks have not accepted the connection, or their nodes are lost.
    Unreachable,
    NoTask,
    /// The proxy had too many open requests.
    Overloaded,
    /// The time limit of the route has passed.
    Timeout,
    /// The visitor has waited for long, and has given up.
    Abandoned,
    /// The proxy has no valid content of the secret that the option `auth` names.
    MissingPasswords,
    /// The request has forwarding headers from this private address, which is not trusted. It need
    /// not have failed, but the proxy has taken the load balancer for the visitor.
    UntrustedRelay(IpAddr),
}

/// An entry of the access log: a request that a proxy has answered.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LoggedRequest {
    /// The time of the response.
    pub time: Timestamp,
    /// The time for which the client has waited for the headers of the response.
    pub duration: Duration,
    /// The address of the visitor, also behind a trusted load balancer.
    pub client: String,
    pub method: String,
    /// In lower case, and without the port.
    pub host: String,
    /// Without the query.
    pub path: String,
    /// 499 if the client has not waited for the response.
    pub status: u32,
    /// Empty if the proxy has answered by itself.
    pub service: String,
    /// For a failed or slow request, the name of the last task that was tried.
    pub task: Option<String>,
}

impl LoggedRequest {
    /// The duration from which a request is slow.
    pub const SLOW: Duration = Duration::from_secs(1);

    /// Whether it was sent to a host, which can be a wildcard. An empty one matches all requests.
    #[must_use]
    pub fn is_for(&self, host: &str) -> bool {
        let parent = self.host.split_once('.').map(|(_label, parent)| parent);
        host.is_empty()
            || self.host == host
            || (parent.is_some() && parent == host.strip_prefix("*."))
    }
}
