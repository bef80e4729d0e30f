//! The routes of all services, their certificates, and their conflicts with each other and ports.

use std::sync::Arc;

use imbl::OrdMap;
use types::feature_level::ROUTE_LEVEL;
use types::network::{Protocol, PublishedPort};
use types::route::{ProxySettings, Route, Tls};
use types::secret::ContentId;
use types::{Node, Service, ServiceId, ServiceSpec};

use crate::conflict::{Checked, conflict};
use crate::{Kind, RefusalReason, State};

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

    pub fn routes_of_host(&self, host: &str) -> impl Iterator<Item = (&Route, &Arc<Service>)> {
        self.routes_from(host.to_owned()).take_while(move |(route, _)| route.host == host)
    }

    /// The routes whose certificate is in this secret. A config contains none.
    pub fn routes_with(&self, content: ContentId) -> impl Iterator<Item = (&Route, &Arc<Service>)> {
        let tls = match content {
            ContentId::Secret(id) => {
                self.secret(id).map(|secret| Tls::Secret(secret.spec.name.to_lowercase()))
            }
            ContentId::Config(_) => None,
        };
        self.routes().filter(move |(route, _)| tls.as_ref().is_some_and(|tls| route.tls == *tls))
    }

    /// The routes of `host` and of all later hosts. None below the feature level for routes.
    fn routes_from(&self, host: String) -> impl Iterator<Item = (&Route, &Arc<Service>)> {
        let limit = if self.supports_routes() { usize::MAX } else { 0 };
        let routes = self.routes.entries.range((host, String::new(), ServiceId::MIN)..).take(limit);
        routes.filter_map(|((_host, _path, id), route)| Some((&**route, self.service(*id)?)))
    }

    /// Whether the cluster has the feature level for routes. Below that level the store ignores
    /// routes: older daemons see only a label, and all managers must apply a transaction alike.
    fn supports_routes(&self) -> bool {
        self.cluster().is_some_and(|cluster| cluster.feature_level >= ROUTE_LEVEL)
    }

    /// Whether a node would run a proxy if routes exist.
    pub fn has_proxy(&self, node: &Node) -> bool {
        self.cluster().is_some_and(|cluster| cluster.has_proxy(node))
    }

    pub fn proxy_nodes(&self) -> impl Iterator<Item = &Arc<Node>> {
        self.nodes().filter(|node| self.has_proxy(node))
    }

    pub(crate) fn check_routes_if_supported(&self, id: ServiceId, spec: &ServiceSpec) -> Checked {
        if self.supports_routes() { self.check_route_conflicts(id, spec) } else { Ok(()) }
    }

    /// Checks routes and proxy ports regardless of the feature level, because the first route is
    /// validated before the level is raised.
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
        routes.iter().try_for_each(|route| self.check_route(id, route))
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
