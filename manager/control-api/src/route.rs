//! Lists routes with the state of their certificates and proxies. A route is a host name and path
//! that lead to a service, and a proxy is the process on a node that serves routes.

pub(crate) mod check;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use acme::schedule;
use futures::StreamExt as _;
use store::{Action, State};
use types::Node;
use types::node::{NodeState, is_public};
use types::route::{ProxyStatus, Route, RouteList, RouteStatus, Tls, host_and_path};
use types::{Certificate, Timestamp};

use crate::{ControlApi, Error, Invalid, ServiceView};

/// Maximum number of hosts that are resolved at the same time.
const LOOKUPS_MAX: usize = 16;
/// Hosts that are not resolved in this time stay unchecked.
const DNS_TIMEOUT: Duration = Duration::from_secs(15);

impl ControlApi {
    /// Lists the routes. With `checks_dns`, also reports hosts whose DNS records miss the proxies.
    pub async fn list_routes(&self, checks_dns: bool) -> RouteList {
        let state = self.state();
        let mut list = route_list(&state);
        let routes = list.routes.iter().map(|status| &status.route);
        let to_check = routes.filter(|route| checks_dns && route.is_in_dns());
        let hosts: BTreeSet<String> = to_check.map(|route| route.host.clone()).collect();
        let lookups = futures::stream::iter(hosts)
            .map(|host| async { (host.clone(), self.internet.resolve(host).await) });
        let found: BTreeMap<_, _> = lookups
            .buffer_unordered(LOOKUPS_MAX)
            .take_until(tokio::time::sleep(DNS_TIMEOUT))
            .collect()
            .await;
        for status in &mut list.routes {
            let problem = found
                .get(&status.route.host)
                .and_then(|addresses| dns_problem(&state, &status.route.host, addresses));
            status.dns_problem = problem.unwrap_or_default();
        }
        list
    }

    /// Repeats the failed certificate order of a host now, instead of after its delay.
    pub async fn retry_certificate(&self, host: &str) -> Result<(), Error> {
        let (host, _) = host_and_path(host).map_err(|problem| Invalid::new("Host", problem))?;
        let state = self.state();
        let now = self.system.now();
        if !state.routes_of_host(&host).any(|(route, _)| route.tls == Tls::Auto) {
            return Err(Error::Precondition(format!("{host} has no route with tls=auto")));
        }
        self.stored_cluster()?
            .acme()
            .ok_or_else(|| Error::Precondition(check::NO_AUTHORITY.to_owned()))?;
        let Some(failed) =
            state.certificate(&host).filter(|certificate| !certificate.failures.error.is_empty())
        else {
            return Err(Error::Precondition(format!("no order for {host} has failed")));
        };
        let earliest = schedule::earliest(&failed.failures);
        if earliest > now {
            return Err(Error::Precondition(format!(
                "the limits of the authority allow the next attempt for {host} in {} min",
                earliest.since(now).as_secs() / 60 + 1
            )));
        }
        let mut changed = Certificate::clone(failed);
        // The earliest possible time makes the order due at once.
        changed.failures.next_at = Timestamp::default();
        // A client that waits for the new order must not mistake the old error for its result.
        changed.failures.error.clear();
        self.propose(vec![Action::Update(changed.into())]).await.map(drop)
    }
}

#[must_use]
pub fn route_list(state: &State) -> RouteList {
    let mut views = BTreeMap::new();
    let routes = state.routes().map(|(route, service)| {
        route_status(
            state,
            route,
            views.entry(service.id).or_insert_with(|| ServiceView::new(state, service)),
        )
    });
    let proxies = state.proxy_nodes().map(|node| ProxyStatus {
        hostname: node.hostname(),
        addr: address_for_dns(node),
        is_down: node.status.state == NodeState::Down,
        problem: node
            .description
            .as_ref()
            .map(|description| description.network.proxy_problem.clone())
            .unwrap_or_default(),
    });
    let mut list = RouteList { routes: routes.collect(), proxies: proxies.collect() };
    list.proxies.sort_by(|a, b| a.hostname.cmp(&b.hostname));
    list
}

fn route_status(state: &State, route: &Route, view: &ServiceView) -> RouteStatus {
    let mut validity = None;
    let mut next_order_at = None;
    let mut problem = None;
    if route.tls == Tls::Auto {
        let certificate = state.certificate(&route.host);
        let settings = state.cluster().and_then(|cluster| cluster.acme());
        validity = certificate
            .and_then(|certificate| certificate.issued.as_ref())
            .map(|issued| (issued.not_before, issued.not_after));
        next_order_at = certificate.zip(settings).map(|(certificate, settings)| {
            schedule::order_at(certificate, &settings.acme_directory)
        });
        problem = match settings {
            Some(_) => certificate.map(|certificate| certificate.failures.error.clone()),
            None => Some(check::NO_AUTHORITY.to_owned()),
        };
    } else {
        match check::secret_chain(state, route) {
            Ok(chain) => validity = chain.map(|chain| (chain.not_before, chain.not_after)),
            Err(error) => problem = Some(error),
        }
    }
    let (not_before, not_after) = validity.unwrap_or_default();
    RouteStatus {
        route: route.clone(),
        service: view.service.spec.name.clone(),
        running_tasks: view.running_tasks,
        desired_tasks: view.desired_tasks,
        not_before,
        not_after,
        next_order_at: next_order_at.unwrap_or_default(),
        certificate_problem: problem.unwrap_or_default(),
        dns_problem: String::new(),
    }
}

/// The problem if an address `found` in DNS does not lead to a proxy. The address of a NAT gateway
/// or outside load balancer counts if the ACME authority has reached a proxy through it. If the
/// setting `trusted_proxies` names load balancers, an unknown address may be one, and is accepted.
fn dns_problem(state: &State, host: &str, found: &BTreeSet<IpAddr>) -> Option<String> {
    if found.is_empty() {
        return Some("the host has no address in DNS, or the manager's resolver fails".to_owned());
    }
    let validated = state
        .certificates()
        .filter(|certificate| certificate.issued.is_some() && certificate.failures.count == 0);
    let known: BTreeSet<IpAddr> = state
        .proxy_nodes()
        .flat_map(|node| addresses_of(node))
        .chain(validated.flat_map(|certificate| certificate.addresses.iter().copied()))
        .collect();
    if !state.cluster()?.proxy_settings().trusted_proxies.is_empty() {
        return None;
    }
    // One wrong record is a problem: browsers choose any record, and ACME authorities prefer AAAA.
    let wrong = found.difference(&known).next()?;
    Some(format!("{host} points to {wrong}, which is not the address of a node with a proxy"))
}

/// The address that a node uses in the swarm, and then its public ones.
fn addresses_of(node: &Node) -> impl Iterator<Item = IpAddr> {
    let networks = node.description.iter().map(|description| &description.network);
    let public = networks.flat_map(|network| &network.public_addresses);
    node.status.addr.into_iter().chain(public.copied())
}

/// The address that DNS should have for a node. A public one is preferred, because nodes often
/// communicate in a private network that outside clients do not reach.
fn address_for_dns(node: &Node) -> Option<IpAddr> {
    let public = addresses_of(node).find(|address| address.is_ipv4() && is_public(*address));
    public.or(node.status.addr)
}

#[cfg(test)]
mod tests;
