//! Lists routes with the state of their certificates and proxies. A route is a host name and path
//! that lead to a service, and a proxy is the process on a node that serves routes. With
//! `tls=auto` or `tls=dns`, the leader orders the certificate of a route from an ACME authority.

pub(crate) mod check;
pub(crate) mod files;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use acme::schedule;
use futures::StreamExt as _;
use store::{Action, State};
use types::node::NodeState;
use types::route::{
    FailingRoute, ProxySettings, ProxyStatus, Route, RouteList, RouteStatus, host_and_path,
};
use types::{Certificate, Node, NodeId, Timestamp};

use crate::{ControlApi, Error, Invalid, ServiceView};

/// Maximum number of hosts that are resolved at the same time.
const LOOKUPS_MAX: usize = 16;
/// Hosts that are not resolved in this time stay unchecked.
const DNS_TIMEOUT: Duration = Duration::from_secs(15);
/// The same for a caller that has not asked for the check.
const SHORT_DNS_TIMEOUT: Duration = Duration::from_secs(1);

impl ControlApi {
    /// Lists the routes, and reports hosts whose DNS records miss the proxies. Without `checks_dns`,
    /// it only resolves the hosts that have led to a node which has lost its proxy since.
    pub async fn list_routes(&self, checks_dns: bool) -> RouteList {
        let state = self.state();
        let mut list = route_list(&state);
        if !list.routes.is_empty()
            && let Some(present) = self.leader.proxies(proxies(&state)).await
        {
            list.proxies = present;
        }
        let is_suspect = |host: &str| {
            let mut last_addresses =
                state.certificate(host).into_iter().flat_map(|found| &found.addresses);
            last_addresses.any(|address| node_without_proxy(&state, *address).is_some())
        };
        // Public DNS cannot know wildcards, IP addresses and local names.
        let public = list.routes.iter().filter(|status| status.route.is_in_dns());
        let mut hosts: BTreeSet<String> = public.map(|status| status.route.host.clone()).collect();
        hosts.retain(|host| checks_dns || is_suspect(host));
        if hosts.is_empty() {
            return list;
        }
        let addresses_by_host: BTreeMap<_, _> = futures::stream::iter(hosts)
            .map(|host| async { (host.clone(), self.internet.resolve(host).await) })
            .buffer_unordered(LOOKUPS_MAX)
            .take_until(tokio::time::sleep(if checks_dns {
                DNS_TIMEOUT
            } else {
                SHORT_DNS_TIMEOUT
            }))
            .collect()
            .await;
        for status in &mut list.routes {
            let host = &status.route.host;
            let Some(addresses) = addresses_by_host.get(host) else { continue };
            status.dns_problem = dns_problem(&state, host, addresses).unwrap_or_default();
        }
        list
    }

    /// The routes whose visitors get errors. `None` if there is no leader that can tell.
    pub async fn failing_routes(&self) -> Option<Vec<FailingRoute>> {
        let mut routes = self.leader.failing_routes().await?;
        if self.deployer.is_some() {
            let state = self.state();
            routes.retain(|route| state.service(route.service).is_some());
        }
        Some(routes)
    }

    /// Repeats the failed certificate order of a host now, instead of after its delay.
    pub async fn retry_certificate(&self, host: &str) -> Result<(), Error> {
        let (host, _) = host_and_path(host).map_err(|problem| Invalid::new("Host", problem))?;
        let state = self.state();
        let now = self.system.now();
        let Some((route, _)) =
            state.routes_of_host(&host).find(|(route, _)| route.tls.is_ordered())
        else {
            return Err(Error::Precondition(format!(
                "{host} has no route with tls=auto or tls=dns"
            )));
        };
        if let Some(problem) = check::missing_setting(&state, route) {
            return Err(Error::Precondition(problem.to_owned()));
        }
        let certificate = state.certificate(&state.certificate_host(route));
        let Some(failed) = certificate.filter(|found| !found.failures.error.is_empty()) else {
            return Err(Error::Precondition(format!("no order for {host} has failed")));
        };
        let allowed_at = schedule::earliest(&failed.failures);
        if allowed_at > now {
            let minutes_rounded_up = allowed_at.since(now).as_secs() / 60 + 1;
            return Err(Error::Precondition(format!(
                "the limits of the authority allow the next attempt for {host} in \
                 {minutes_rounded_up} min"
            )));
        }
        let mut changed = Certificate::clone(failed);
        // A time in the past makes the order due at once.
        changed.failures.next_at = Timestamp::default();
        // A client that waits for the new order must not mistake the old error for its result.
        changed.failures.error.clear();
        self.propose(vec![Action::Update(changed.into())]).await.map(drop)
    }
}

/// The status of all routes and proxies, without checking DNS.
#[must_use]
pub fn route_list(state: &State) -> RouteList {
    // The tasks of a service are counted only once, even if it has several routes.
    let mut views = BTreeMap::new();
    let routes = state.routes().map(|(route, service)| {
        let view = views.entry(service.id).or_insert_with(|| ServiceView::new(state, service));
        route_status(state, route, view)
    });
    let settings = state.cluster().map_or_else(ProxySettings::default, |cluster| ProxySettings {
        trusted_proxies: vec![],
        ..cluster.proxy_settings()
    });
    let proxies = proxies(state).into_iter().map(|(_, proxy)| proxy).collect();
    RouteList { routes: routes.collect(), proxies, settings }
}

/// The proxies with their nodes, ordered by hostname.
fn proxies(state: &State) -> Vec<(NodeId, ProxyStatus)> {
    let status = |node: &Node| ProxyStatus {
        hostname: node.hostname(),
        addr: node.address_for_clients(),
        is_down: node.status.state == NodeState::Down,
        is_disconnected: matches!(node.status.state, NodeState::Disconnected | NodeState::Unknown),
        problem: node
            .description
            .as_ref()
            .map(|description| description.network.proxy_problem.clone())
            .unwrap_or_default(),
    };
    let mut proxies = Vec::from_iter(state.proxy_nodes().map(|node| (node.id, status(node))));
    proxies.sort_by_cached_key(|(_, proxy)| proxy.hostname.clone());
    proxies
}

fn route_status(state: &State, route: &Route, view: &ServiceView) -> RouteStatus {
    let mut status = RouteStatus {
        route: state.effective_route(route),
        service: view.service.spec.name.clone(),
        running_tasks: view.running_tasks,
        desired_tasks: view.desired_tasks,
        not_before: Timestamp::default(),
        not_after: Timestamp::default(),
        next_order_at: Timestamp::default(),
        certificate_problem: String::new(),
        dns_problem: String::new(),
    };
    if route.tls.is_ordered() {
        describe_ordered_certificate(state, &mut status);
        return status;
    }
    match check::secret_chain(state, route) {
        Ok(Some(chain)) => {
            RouteStatus { not_before: chain.not_before, not_after: chain.not_after, ..status }
        }
        Ok(None) => status,
        Err(certificate_problem) => RouteStatus { certificate_problem, ..status },
    }
}

/// Fills in the validity, the next order and the last error of a certificate from the authority.
fn describe_ordered_certificate(state: &State, status: &mut RouteStatus) {
    let served = state.served_certificate(&status.route);
    if let Some(issued) = served.and_then(|certificate| certificate.issued.as_ref()) {
        status.not_before = issued.not_before;
        status.not_after = issued.not_after;
    }
    if let Some(problem) = check::missing_setting(state, &status.route) {
        problem.clone_into(&mut status.certificate_problem);
    } else if let Some(settings) = state.cluster().and_then(|cluster| cluster.acme())
        && let Some(certificate) = state.certificate(&state.certificate_host(&status.route))
    {
        status.next_order_at = schedule::order_at(certificate, &settings.acme_directory);
        status.certificate_problem.clone_from(&certificate.failures.error);
    }
}

/// The node with this address, unless a proxy has the address too, as behind a common NAT gateway.
fn node_without_proxy(state: &State, address: IpAddr) -> Option<&Node> {
    let owners = || state.nodes().filter(|node| node.addresses().any(|own| own == address));
    let node = owners().next()?;
    (!owners().any(|node| state.has_proxy(node))).then_some(&**node)
}

/// The problem if an address `found` in DNS does not lead to a proxy. The address of a NAT gateway
/// or outside load balancer counts if the ACME authority has reached a proxy through it. If the
/// setting `trusted_proxies` names load balancers, an unknown address may be one, and is accepted.
fn dns_problem(state: &State, host: &str, found: &BTreeSet<IpAddr>) -> Option<String> {
    if found.is_empty() {
        return Some("the host has no address in DNS, or the manager's resolver fails".to_owned());
    }
    if !state.cluster()?.proxy_settings().trusted_proxies.is_empty() {
        return None;
    }
    // The authority can have reached a proxy there before the node was demoted.
    for address in found {
        if let Some(node) = node_without_proxy(state, *address) {
            let name = node.hostname();
            return Some(format!("{host} points to {address}, but node {name} has no proxy"));
        }
    }
    let validated = state
        .certificates()
        .filter(|certificate| certificate.issued.is_some() && certificate.failures.count == 0);
    let known: BTreeSet<IpAddr> = state
        .proxy_nodes()
        .flat_map(|node| node.addresses())
        .chain(validated.flat_map(|certificate| certificate.addresses.iter().copied()))
        .collect();
    // No authority reaches a proxy for a certificate by DNS, so the address of a NAT stays unknown.
    let is_by_dns = state.routes_of_host(host).any(|(route, _)| {
        route.tls == types::route::Tls::Dns || state.certificate_host(route) != route.host
    });
    if is_by_dns && !known.iter().copied().any(types::node::is_public) {
        return None;
    }
    // One wrong record is a problem: browsers choose any record, and ACME authorities prefer AAAA.
    let wrong = found.difference(&known).next()?;
    Some(format!("{host} points to {wrong}, which is not the address of a node with a proxy"))
}

#[cfg(test)]
mod tests;
