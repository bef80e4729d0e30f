//! The routes of a proxy, and the tasks behind them.

use prost::Message;

/// Everything that a proxy needs apart from the TLS certificates and their keys.
#[derive(Clone, PartialEq, Message)]
pub struct Table {
    #[prost(uint32, tag = "1")]
    pub http_port: u32,
    #[prost(uint32, tag = "2")]
    pub https_port: u32,
    /// Networks of load balancers in CIDR notation. Their forwarding headers are kept.
    #[prost(string, repeated, tag = "3")]
    pub trusted_proxies: Vec<String>,
    #[prost(message, repeated, tag = "4")]
    pub services: Vec<RoutedService>,
}

#[derive(Clone, PartialEq, Message)]
pub struct RoutedService {
    #[prost(string, tag = "1")]
    pub id: String,
    #[prost(string, tag = "2")]
    pub name: String,
    #[prost(message, repeated, tag = "3")]
    pub routes: Vec<Route>,
    /// The tasks that are ready for requests.
    #[prost(message, repeated, tag = "4")]
    pub tasks: Vec<Backend>,
    /// Whether a hash of the visitor's address selects the task, which keeps it on one task.
    #[prost(bool, tag = "5")]
    pub hashes_source: bool,
    /// The running canary or blue-green deployment. [`Backend::is_candidate`] counts only with one.
    #[prost(message, optional, tag = "6")]
    pub trial: Option<Trial>,
}

/// A task that receives requests.
#[derive(Clone, PartialEq, Message)]
pub struct Backend {
    /// IPv4 address, as from `Ipv4Addr::to_bits`. Later tasks can reuse it; their IDs differ.
    #[prost(uint32, tag = "1")]
    pub address: u32,
    /// ID of the task.
    #[prost(string, tag = "2")]
    pub task: String,
    /// ID of its node.
    #[prost(string, tag = "3")]
    pub node: String,
    /// Whether it runs the new version in a trial.
    #[prost(bool, tag = "4")]
    pub is_candidate: bool,
    /// The routes for which this task has another port or protocol, as during an update.
    #[prost(message, repeated, tag = "5")]
    pub other_routes: Vec<Route>,
    /// The name of the task, such as `web.2`.
    #[prost(string, tag = "6")]
    pub name: String,
}

/// A host and path that lead to a service.
#[derive(Clone, PartialEq, Message)]
pub struct Route {
    /// The host name in lower case. A wildcard starts with `*.`.
    #[prost(string, tag = "1")]
    pub host: String,
    /// A prefix like `/a/b` of unreserved characters (RFC 3986), or empty for all paths.
    #[prost(string, tag = "2")]
    pub path: String,
    /// The port in the container.
    #[prost(uint32, tag = "3")]
    pub port: u32,
    /// Whether visitors use HTTPS.
    #[prost(bool, tag = "4")]
    pub tls: bool,
    /// Whether the proxy answers ACME challenges for the host.
    #[prost(bool, tag = "5")]
    pub acme: bool,
    /// Whether the tasks speak HTTP/2.
    #[prost(bool, tag = "6")]
    pub h2c: bool,
    /// Whether `path` is removed from requests.
    #[prost(bool, tag = "7")]
    pub strip: bool,
    /// Limit between the end of a request and the response headers; 0 disables it.
    #[prost(uint64, tag = "8")]
    pub timeout_ms: u64,
    /// The host to which visitors are sent instead of a task.
    #[prost(string, optional, tag = "9")]
    pub redirect: Option<String>,
    /// The name of the file with its passwords in [`crate::Keys`].
    #[prost(string, optional, tag = "10")]
    pub passwords: Option<String>,
    /// The networks from which visitors may come, in CIDR notation; empty for all.
    #[prost(string, repeated, tag = "11")]
    pub allow: Vec<String>,
    #[prost(bool, tag = "12")]
    pub compresses: bool,
    /// The name of the file with its error page in [`crate::Keys`].
    #[prost(string, optional, tag = "13")]
    pub error_page: Option<String>,
    /// Whether only the visitors in `allow` reach a task, and all others get 503.
    #[prost(bool, tag = "14")]
    pub is_in_maintenance: bool,
    /// Whether the tasks speak TLS.
    #[prost(bool, tag = "15")]
    pub https: bool,
}

impl Table {
    pub fn routes(&self) -> impl Iterator<Item = &Route> {
        self.services.iter().flat_map(|service| &service.routes)
    }
}

impl Route {
    /// Whether it can only be served with the [`crate::Keys`] from the managers.
    #[must_use]
    pub fn needs_keys(&self) -> bool {
        self.tls || self.passwords.is_some()
    }

    /// Whether it keeps some visitors from the tasks.
    #[must_use]
    pub fn is_guarded(&self) -> bool {
        self.passwords.is_some() || !self.allow.is_empty() || self.is_in_maintenance
    }
}

/// How requests are divided between stable tasks and candidates, which run the new version.
#[derive(Clone, PartialEq, Message)]
pub struct Trial {
    /// Percentage for the candidates.
    #[prost(uint32, tag = "1")]
    pub share: u32,
    /// Whether candidates only receive copies of the requests, while stable tasks answer.
    #[prost(bool, tag = "2")]
    pub is_shadow: bool,
    /// A request that meets one of these conditions goes to the candidates, whatever the share.
    #[prost(message, repeated, tag = "3")]
    pub matches: Vec<Match>,
}

/// A header or cookie with an exact value.
#[derive(Clone, PartialEq, Message)]
pub struct Match {
    #[prost(bool, tag = "1")]
    pub is_cookie: bool,
    #[prost(string, tag = "2")]
    pub name: String,
    #[prost(string, tag = "3")]
    pub value: String,
}
