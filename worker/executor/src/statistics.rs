//! Statistics of a machine's containers, networks and HTTP proxy, for monitoring.

use std::collections::BTreeMap;
use std::time::Duration;

/// Resource usage of the containers in a slot, the stable position of a replica in its service.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ContainerStatistics {
    pub service: String,
    /// The slot; 0 in a global service.
    pub slot: u64,
    /// Number of containers in the slot, which can be two during an update.
    pub containers: u64,
    /// Processor time that the containers of the slot have used.
    pub cpu: Duration,
    /// Memory in bytes, without cached files that the kernel can drop.
    pub memory_bytes: u64,
    /// Number of processes and threads.
    pub processes: u64,
    pub read_bytes: u64,
    pub written_bytes: u64,
}

/// Counters of a machine's networks since the daemon started.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NetworkStatistics {
    /// Number of networks that this machine knows.
    pub networks: usize,
    /// Comparisons of the kernel's networks with the desired state.
    pub passes: u64,
    /// Repaired differences, by kind.
    pub repairs: BTreeMap<String, u64>,
    /// Changes that the kernel rejected.
    pub failed_changes: u64,
}

/// The state of a machine's HTTP proxy, and the counters of its routes since its start.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ProxyStatistics {
    /// Whether it runs and has all of its ports.
    pub is_up: bool,
    /// Number of open connections of visitors.
    pub connections: u64,
    pub routes: Vec<RouteStatistics>,
}

/// The requests of a route (a host and a path) to one version of its service.
#[derive(Clone, Debug, PartialEq)]
pub struct RouteStatistics {
    pub service: types::ServiceId,
    /// Host and path.
    pub route: String,
    /// Whether this is the new version in a canary or blue-green deployment.
    pub is_candidate: bool,
    /// Numbers of responses by status class, from 1xx to 5xx.
    pub responses: [u64; 5],
    /// Requests that failed without a 5xx status: they were left unanswered, were interrupted or
    /// ended with a gRPC error.
    pub other_errors: u64,
    /// Those of `other_errors` whose visitor has waited for long.
    pub unanswered: u64,
    /// The reason of the last request that was counted as 5xx.
    pub last_failure: types::route::RequestFailure,
    /// The responses from 500 on, by the present task that has caused them.
    pub failures_by_task: std::collections::BTreeMap<types::TaskId, u64>,
    /// Requests with forwarding headers from a private address that is not trusted.
    pub relayed: u64,
    /// The address of a recent one of them.
    pub relay: Option<std::net::IpAddr>,
    /// Histogram of durations: the upper bound of each bucket in seconds, and the number of
    /// requests in that bucket alone.
    pub durations: Vec<(f64, u64)>,
    /// Sum of the durations of all requests, in seconds.
    pub seconds: f64,
}
