//! Configures the proxy, the process that serves HTTP routes, and reports its problems. Its
//! [`Table`] is derived from the [`EndpointTable`]: the services and tasks that the managers send.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use background::TaskGroup;
use executor::{DeadPeers, ProxyStatistics, RouteStatistics};
use ipnet::IpNet;
use proxy_client::{
    Backend, Certificate, DURATION_BOUNDS, FailureKind, Keys, Proxy, RouteCounts, RoutedService,
    Status, Table, Trial,
};
use tokio::sync::watch;
use types::NetworkId;
use types::certificate::RouteKeys;
use types::endpoint_table::{EndpointTable, ServiceEndpoint, TaskEndpoint};
use types::network::Affinity;
use types::route::{RequestFailure, Route, TaskProtocol, Tls, page_key, passwords_key};

/// Interval at which the proxy's status is checked for problems.
const CHECK_PERIOD: Duration = Duration::from_secs(2);

/// The daemon's side of the proxy. A proxy that an earlier daemon has started keeps its table and
/// its keys until new ones are set.
pub(crate) struct Routes {
    pub(crate) proxy: Proxy,
    /// The latest endpoint table with its serial number.
    endpoints: watch::Sender<(u64, Arc<EndpointTable>)>,
    /// Serial number of the last endpoint table that was applied to the proxy.
    applied: watch::Receiver<u64>,
    /// The TLS certificates of the routes with their private keys.
    keys: watch::Sender<RouteKeys>,
    /// Why the proxy does not serve all its ports; empty if it does.
    pub(crate) problem: watch::Receiver<String>,
}

impl Routes {
    pub(crate) fn start(
        options: proxy_client::Options,
        dead_peers: watch::Receiver<DeadPeers>,
        tasks: &TaskGroup,
    ) -> Self {
        let (proxy, supervisor) = Proxy::new(options);
        let supervising = supervisor.run(tasks.stopping());
        tasks.spawn("connection to the proxy", async move {
            supervising.await;
            Ok(())
        });
        let endpoints = watch::Sender::default();
        let keys = watch::Sender::default();
        let sync = ProxySync {
            proxy: proxy.clone(),
            endpoints: endpoints.subscribe(),
            keys: keys.subscribe(),
            dead_peers,
            applied: watch::Sender::default(),
            problem: watch::Sender::default(),
        };
        let applied = sync.applied.subscribe();
        let problem = sync.problem.subscribe();
        tasks.spawn_endless("routes", sync.run());
        Self { proxy, endpoints, applied, keys, problem }
    }

    pub(crate) fn set_endpoints(&self, endpoints: Arc<EndpointTable>) {
        // The managers send settings to every node. One that has left must not keep the keys.
        if endpoints.settings.is_none() {
            self.set_keys(RouteKeys::default());
        }
        self.endpoints.send_modify(|(serial, latest)| {
            *serial += 1;
            *latest = endpoints;
        });
    }

    pub(crate) fn set_keys(&self, keys: RouteKeys) {
        self.keys.send_replace(keys);
    }

    /// Waits until the last table was passed to the proxy, successfully or not, or until shutdown.
    pub(crate) async fn flush(&self) {
        let (latest_serial, _) = *self.endpoints.borrow();
        drop(self.applied.clone().wait_for(|serial| *serial >= latest_serial).await);
    }

    pub(crate) async fn statistics(&self) -> Option<ProxyStatistics> {
        self.flush().await;
        let status = self.proxy.status().await?;
        Some(ProxyStatistics {
            is_up: status.error.is_empty() && status.taken_ports.is_empty(),
            connections: status.connections,
            routes: status.routes.into_iter().filter_map(route_statistics).collect(),
        })
    }
}

/// `None` for malformed counts. The last bucket of durations has no upper bound.
fn route_statistics(counts: RouteCounts) -> Option<RouteStatistics> {
    let upper_bounds = DURATION_BOUNDS.iter().copied().chain([f64::MAX]);
    let last_failure = match counts.last_failure() {
        FailureKind::Unknown => RequestFailure::Unknown,
        FailureKind::Status => RequestFailure::Status(counts.last_status.try_into().ok()?),
        FailureKind::NoResponse => RequestFailure::NoResponse,
        FailureKind::ExpectsTls => RequestFailure::ExpectsTls,
        FailureKind::Unreachable => RequestFailure::Unreachable,
        FailureKind::NoTask => RequestFailure::NoTask,
        FailureKind::Overloaded => RequestFailure::Overloaded,
        FailureKind::Timeout => RequestFailure::Timeout,
        FailureKind::MissingPasswords => RequestFailure::MissingPasswords,
    };
    let by_task = counts.failures_by_task.into_iter();
    Some(RouteStatistics {
        failures_by_task: by_task
            .filter_map(|(id, count)| Some((id.parse().ok()?, count)))
            .collect(),
        relayed: counts.relayed,
        relay: counts.relay.parse().ok(),
        last_failure,
        unanswered: counts.unanswered,
        service: counts.service.parse().ok()?,
        route: counts.route,
        is_candidate: counts.is_candidate,
        responses: counts.responses.try_into().ok()?,
        other_errors: counts.other_errors,
        durations: upper_bounds.zip(counts.duration_buckets).collect(),
        seconds: counts.duration_sum,
    })
}

/// Sends the latest table, keys and dead peers to the proxy, and watches its status.
struct ProxySync {
    proxy: Proxy,
    endpoints: watch::Receiver<(u64, Arc<EndpointTable>)>,
    keys: watch::Receiver<RouteKeys>,
    dead_peers: watch::Receiver<DeadPeers>,
    applied: watch::Sender<u64>,
    problem: watch::Sender<String>,
}

impl ProxySync {
    async fn run(mut self) {
        // `None` before the first table; `Some(None)` if the node needs no proxy.
        let mut sent = None;
        let mut last_taken_ports: Vec<u32> = vec![];
        let mut last_error = String::new();
        let mut check = tokio::time::interval(CHECK_PERIOD);
        check.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            let needs_check = matches!(sent, Some(Some(_))) || !self.problem.borrow().is_empty();
            tokio::select! {
                biased;
                Ok(()) = self.keys.changed() => {
                    let keys = proxy_keys(&self.keys.borrow_and_update());
                    self.proxy.set_keys(keys).await;
                }
                Ok(()) = self.dead_peers.changed() => {
                    let dead = self.dead_peers.borrow_and_update().clone().unwrap_or_default();
                    self.proxy.set_lost(dead.iter().map(ToString::to_string).collect()).await;
                }
                Ok(()) = self.endpoints.changed() => {
                    let (serial, endpoints) = self.endpoints.borrow_and_update().clone();
                    let table = proxy_table(&endpoints);
                    if sent.as_ref() != Some(&table) {
                        // After an error, `Proxy` retries and reports it in its status.
                        drop(self.proxy.set_table(table.clone()).await);
                        sent = Some(table);
                    }
                    self.applied.send_replace(serial);
                }
                _ = check.tick(), if needs_check => {
                    // Without a status, no proxy is wanted, so there is no problem either.
                    let Status { taken_ports, error, .. } =
                        self.proxy.status().await.unwrap_or_default();
                    if taken_ports != last_taken_ports || error != last_error {
                        last_taken_ports.clone_from(&taken_ports);
                        last_error.clone_from(&error);
                        let describe = move || describe_problem(&taken_ports, error);
                        self.problem.send_replace(background::blocking(describe).await);
                    }
                }
                else => return,
            }
        }
    }
}

/// Describes the problem of the proxy. Blocks, because it searches for the programs on taken ports.
fn describe_problem(taken_ports: &[u32], error: String) -> String {
    let taken = taken_ports.iter().map(|port| {
        let program = u16::try_from(*port).ok().and_then(network::program_on_tcp_port);
        format!("port {port}/tcp is in use by {}", program.as_deref().unwrap_or("another program"))
    });
    let failure = (!error.is_empty()).then_some(error);
    taken.chain(failure).collect::<Vec<_>>().join("; ")
}

fn proxy_keys(keys: &RouteKeys) -> Keys {
    let certificates = keys
        .certificates
        .iter()
        .map(|(host, pem)| Certificate { host: host.clone(), pem: pem.bytes().to_vec() });
    Keys { thumbprint: keys.thumbprint.clone(), certificates: certificates.collect() }
}

/// The ports on which this node serves routes, such as `80/tcp`.
pub(crate) fn served_ports(endpoints: &EndpointTable) -> Vec<String> {
    let Some(table) = proxy_table(endpoints) else { return vec![] };
    let mut routes = table.services.iter().flat_map(|service| &service.routes);
    let https = routes.any(|route| route.tls).then_some(table.https_port);
    let ports = [table.http_port].into_iter().chain(https);
    // The number 0 disables a port.
    ports.filter(|port| *port != 0).map(|port| format!("{port}/tcp")).collect()
}

/// Derives the configuration of the proxy; `None` without routes or without the ingress network.
fn proxy_table(endpoints: &EndpointTable) -> Option<Table> {
    let settings = endpoints.settings.as_ref()?.proxy.as_ref()?;
    let ingress = endpoints.networks.values().find(|network| network.spec.ingress)?.id;
    let routed = endpoints.services.values().filter(|service| !service.routing.routes.is_empty());
    let mut services: BTreeMap<_, _> =
        routed.map(|entry| (entry.service, (entry, vec![]))).collect();
    for task in endpoints.tasks.values().filter(|task| task.serving) {
        if let Some((_, tasks)) = services.get_mut(&task.service) {
            tasks.extend(backend(task, ingress));
        }
    }
    if services.is_empty() {
        return None;
    }
    let services = services.into_values().map(|(entry, tasks)| routed_service(entry, tasks));
    Some(Table {
        http_port: settings.http_port.into(),
        https_port: settings.https_port.into(),
        trusted_proxies: settings.trusted_proxies.iter().map(ToString::to_string).collect(),
        services: services.collect(),
    })
}

/// `None` if the task has no IPv4 address: a shared one, or its own on the ingress network.
fn backend(task: &TaskEndpoint, ingress: NetworkId) -> Option<Backend> {
    let on_ingress = task.attachments.iter().filter(|attachment| attachment.network == ingress);
    let own = on_ingress.flat_map(|attachment| &attachment.addresses).map(IpNet::addr);
    let ipv4 = task.shared_address.into_iter().chain(own).find_map(|address| match address {
        IpAddr::V4(address) => Some(address),
        IpAddr::V6(_) => None,
    })?;
    Some(Backend {
        address: ipv4.into(),
        task: task.task.to_string(),
        name: task.name.clone(),
        node: task.node.to_string(),
        is_candidate: task.is_candidate,
        other_routes: task.other_routes.iter().map(proxy_route).collect(),
    })
}

fn proxy_route(route: &Route) -> proxy_client::Route {
    proxy_client::Route {
        host: route.host.clone(),
        path: route.path.clone(),
        port: route.port.into(),
        tls: route.tls != Tls::Off,
        acme: route.tls == Tls::Auto,
        h2c: route.protocol == TaskProtocol::H2c,
        https: route.protocol == TaskProtocol::Https,
        strip: route.strips,
        timeout_ms: route.timeout.as_millis().try_into().unwrap_or(u64::MAX),
        redirect: route.redirect.clone(),
        passwords: route.auth.as_deref().map(passwords_key),
        allow: route.allow.iter().map(ToString::to_string).collect(),
        compresses: route.compresses,
        error_page: route.error_page.as_deref().map(page_key),
        is_in_maintenance: route.is_in_maintenance,
    }
}

fn routed_service(service: &ServiceEndpoint, tasks: Vec<Backend>) -> RoutedService {
    let routing = &service.routing;
    let matches = routing.matches.iter().map(|rule| proxy_client::Match {
        is_cookie: rule.is_cookie,
        name: rule.name.clone(),
        value: rule.value.clone(),
    });
    RoutedService {
        id: service.service.to_string(),
        name: service.name.clone(),
        routes: routing.routes.iter().map(proxy_route).collect(),
        hashes_source: service.affinity == Affinity::SourceIp,
        // During a canary or blue-green deployment, candidates are the tasks of the new version.
        // They either answer a share of the requests or receive copies of it; the other share is 0.
        trial: tasks.iter().any(|task| task.is_candidate).then(|| Trial {
            share: service.candidate_share.max(routing.shadow_share).into(),
            is_shadow: routing.shadow_share > 0,
            matches: matches.collect(),
        }),
        tasks,
    }
}
