//! The routes of all services, their certificates, and their conflicts with each other and ports.

use std::collections::BTreeSet;
use std::sync::Arc;

use imbl::OrdMap;
use types::network::{Protocol, PublishedPort};
use types::route::{ProxySettings, Route, Tls, serving};
use types::secret::ContentId;
use types::{Node, Service, ServiceId, ServiceSpec};

use crate::conflict::{Checked, conflict};
use crate::replay::ROUTE_LEVEL;
use crate::{Kind, RefusalReason, State};

/// Maximum number of redirects in a row. Browsers give up after 20, which include those of others.
const REDIRECTS_MAX: usize = 10;

/// Routes by host, path and service.
#[derive(Clone, Debug, Default)]
pub(crate) struct RouteIndex {
    entries: OrdMap<(String, String, ServiceId), Arc<Route>>,
}

impl RouteIndex {
    pub(crate) fn add(&mut self, service: &Service) {
        for route in service.spec.routes() {
            self.entries
                .insert((route.host.clone(), route.path.clone(), service.id), Arc::new(route));
        }
    }

    pub(crate) fn remove(&mut self, service: &Service) {
        for route in service.spec.routes() {
            self.entries.remove(&(route.host, route.path, service.id));
        }
    }
}

impl State {
    /// Removes the routes of a service from the index until its next write, so that another service
    /// can claim them. Only for a private copy of the state, on which changes are drafted.
    pub fn release_routes(&mut self, service: &Service) {
        self.routes.remove(service);
    }

    /// All routes, ordered by host and path.
    pub fn routes(&self) -> impl Iterator<Item = (&Route, &Arc<Service>)> {
        self.routes_from(String::new())
    }

    pub fn routes_of_host<'s>(
        &'s self,
        host: &str,
    ) -> impl Iterator<Item = (&'s Route, &'s Arc<Service>)> {
        self.routes_from(host.to_owned()).take_while(move |(route, _)| route.host == host)
    }

    /// The routes that use this secret or config: for a certificate, passwords or an error page.
    pub fn routes_with(&self, content: ContentId) -> impl Iterator<Item = (&Route, &Arc<Service>)> {
        self.routes().filter(move |(route, _)| self.is_file_of(content, route))
    }

    pub fn is_file_of(&self, content: ContentId, route: &Route) -> bool {
        match content {
            ContentId::Secret(id) => {
                self.secret(id).is_some_and(|secret| route.uses_secret(&secret.spec.name))
            }
            ContentId::Config(id) => {
                self.config(id).is_some_and(|config| route.uses_config(&config.spec.name))
            }
        }
    }

    /// The route that gets the requests for a host and a path.
    pub fn serving_route(&self, host: &str, path: &str) -> Option<(&Route, &Arc<Service>)> {
        let wildcard = format!("*.{}", host.split_once('.').unwrap_or_default().1);
        let candidates =
            Vec::from_iter(self.routes_of_host(host).chain(self.routes_of_host(&wildcard)));
        let found = serving(candidates.iter().map(|(route, _)| *route), host, path)?;
        candidates.into_iter().find(|(route, _)| route.has_name_of(found))
    }

    /// Whether paths inherit protections. Those of an upgraded swarm stay open until it is settled.
    pub fn paths_inherit(&self) -> bool {
        self.cluster().is_some_and(|cluster| cluster.is_settled)
    }

    /// A route as the proxies serve it: with the protections that it inherits.
    pub fn effective_route(&self, route: &Route) -> Route {
        let others = self.routes_of_host(&route.host).map(|(other, _)| other);
        if self.paths_inherit() { route.inheriting(others) } else { route.clone() }
    }

    /// The routes of `host` and of all later hosts. None below [`ROUTE_LEVEL`].
    fn routes_from(&self, host: String) -> impl Iterator<Item = (&Route, &Arc<Service>)> {
        let limit = if self.has_reached(ROUTE_LEVEL) { usize::MAX } else { 0 };
        let routes = self.routes.entries.range((host, String::new(), ServiceId::MIN)..).take(limit);
        routes.filter_map(|((_host, _path, id), route)| Some((&**route, self.service(*id)?)))
    }

    /// Whether a node would run a proxy if routes exist.
    pub fn has_proxy(&self, node: &Node) -> bool {
        self.cluster().is_some_and(|cluster| cluster.has_proxy(node))
    }

    pub fn proxy_nodes(&self) -> impl Iterator<Item = &Arc<Node>> {
        self.nodes().filter(|node| self.has_proxy(node))
    }

    pub(crate) fn check_routes_if_supported(&self, id: ServiceId, spec: &ServiceSpec) -> Checked {
        if self.has_reached(ROUTE_LEVEL) { self.check_route_conflicts(id, spec) } else { Ok(()) }
    }

    /// Checks routes and proxy ports.
    pub fn check_route_conflicts(&self, id: ServiceId, spec: &ServiceSpec) -> Checked {
        let settings = self.cluster().map(|cluster| cluster.proxy_settings()).unwrap_or_default();
        let routes = spec.routes();
        let is_proxy_port = |port: &&PublishedPort| {
            port.protocol == Protocol::Tcp && settings.ports().contains(&port.published_port)
        };
        if let Some(port) = spec.endpoint.ports.iter().find(is_proxy_port) {
            let others = self.routes().filter(|(_, service)| service.id != id);
            let mut all_routes = others
                .map(|(route, service)| (route, &service.spec))
                .chain(routes.iter().map(|route| (route, spec)));
            // The proxy only occupies its ports while at least one route exists.
            if let Some((route, owner)) = all_routes.next() {
                return conflict(format!(
                    "port {}/tcp is in use by route {} of service {}: publish another port, or \
                     move the routes with `swarmctl update --route-ports`",
                    port.published_port,
                    route.name(),
                    owner.name
                ));
            }
        }
        if routes.is_empty() {
            return Ok(());
        }
        if self.ingress().is_none() {
            let text = "routes need an ingress network: create one with `network create --ingress \
                        -d overlay NAME`";
            return conflict(text.to_owned());
        }
        self.check_proxy_ports(&settings, Some(id))?;
        routes.iter().try_for_each(|route| self.check_route(id, route))?;
        let mut redirects = routes.iter().filter(|route| route.redirect.is_some());
        redirects.try_for_each(|route| self.check_redirect(id, &routes, route))
    }

    /// Follows the redirects from `start`, as they will be when the service `id` has the routes `own`.
    ///
    /// A request keeps its path, so a repeated host means a loop. But longer paths than that of `start`
    /// can take another way. Each one that a route on the way names is therefore followed too.
    fn check_redirect(&self, id: ServiceId, own: &[Route], start: &Route) -> Checked {
        let mut paths = vec![start.path.as_str()];
        let mut known_paths = BTreeSet::from([start.path.as_str()]);
        while let Some(path) = paths.pop() {
            let mut visited = vec![];
            let mut next = Some(start.host.as_str());
            while let Some(host) = next {
                let is_loop = visited.contains(&host);
                visited.push(host);
                if is_loop || visited.len() > REDIRECTS_MAX + 1 {
                    let what = if is_loop { "a loop" } else { "too long a chain" };
                    let hosts = visited.join(" -> ");
                    return conflict(format!(
                        "the redirects {hosts} form {what}: let the last host reach a service"
                    ));
                }
                let wildcard = format!("*.{}", host.split_once('.').unwrap_or_default().1);
                let stored = self.routes_of_host(host).chain(self.routes_of_host(&wildcard));
                let foreign = stored.filter(|(_, owner)| owner.id != id).map(|(route, _)| route);
                let candidates: Vec<&Route> = foreign.chain(own).collect();
                let longer = candidates
                    .iter()
                    .filter(|route| route.redirect.is_some() && route.path.starts_with(path));
                let longer_paths = longer.map(|route| route.path.as_str());
                paths.extend(longer_paths.filter(|path| known_paths.insert(path)));
                let reached = serving(candidates.iter().copied(), host, path);
                next = reached.and_then(|route| route.redirect.as_deref());
            }
        }
        Ok(())
    }

    fn check_route(&self, id: ServiceId, route: &Route) -> Checked {
        if let Tls::Secret(name) = &route.tls
            && self.secret_by_name(name).is_none()
        {
            return Err((RefusalReason::NotFound, Kind::Secret.with_name(name)));
        }
        for (other, service) in
            self.routes_of_host(&route.host).filter(|(_, service)| service.id != id)
        {
            let name = other.name();
            let owner = &service.spec.name;
            if other.path == route.path {
                return conflict(format!(
                    "route {name} already belongs to service {owner}: remove it there first"
                ));
            }
            if other.tls != route.tls {
                return conflict(format!(
                    "route {name} of service {owner} has tls={}, and all routes of a host must \
                     agree: use the same, or remove it there first",
                    other.tls
                ));
            }
        }
        Ok(())
    }

    /// Checks whether the present routes can use these settings.
    pub(crate) fn check_proxy_settings(&self, settings: &ProxySettings) -> Checked {
        let has_routes = self.routes().next().is_some();
        if has_routes { self.check_proxy_ports(settings, None) } else { Ok(()) }
    }

    /// Checks that the ports of the proxy are free. Those of the service `ignored` count as free.
    fn check_proxy_ports(&self, settings: &ProxySettings, ignored: Option<ServiceId>) -> Checked {
        for published_port in settings.ports() {
            let mut holders = self.allocations().port_holders(Protocol::Tcp, published_port);
            let holder =
                holders.find(|(id, _)| Some(*id) != ignored).and_then(|(id, _)| self.service(id));
            let port = PublishedPort {
                published_port,
                protocol: Protocol::Tcp,
                ..PublishedPort::default()
            };
            let publisher = holder.map(|holder| format!("service {}", holder.spec.name));
            // The swarm itself can also occupy the port, for the traffic between nodes.
            if let Some(occupant) = publisher.as_deref().or_else(|| self.reserved_purpose(&port)) {
                return conflict(format!(
                    "routes need port {published_port}/tcp, which is in use by {occupant}: free \
                     it, or select other ports with `swarmctl update --route-ports`"
                ));
            }
        }
        Ok(())
    }
}
