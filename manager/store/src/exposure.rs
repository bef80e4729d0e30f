//! The routes and published ports of services after a rollback, which opens nothing.
//!
//! Those that the present version lacks stay removed. For example, a release removes the route of
//! an admin tool and then fails, and its rollback leaves that route out. But if a service has got
//! another route or port in place of its earlier ones, those return: the rollback removes the new
//! one, and would otherwise close the site. [`keep_protections`] then decides about the options.

use std::collections::BTreeMap;

use types::network::PublishedPort;
use types::route::{Route, keep_protections, serving};
use types::{Service, ServiceSpec};

use crate::State;

/// The ways in which visitors reach a service after a rollback.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Exposure {
    pub routes: Vec<Route>,
    pub ports: Vec<PublishedPort>,
    /// Those of `routes` that are open to all now, and get their earlier protection again.
    pub closed_routes: Vec<Route>,
    /// The earlier routes that stay removed.
    pub removed_routes: Vec<Route>,
    /// The earlier ports that stay removed.
    pub removed_ports: Vec<PublishedPort>,
}

impl Exposure {
    /// Gives a spec these routes and ports. A label that already has the routes keeps its spelling.
    pub fn apply_to(&self, spec: &mut ServiceSpec) {
        if spec.routes() != self.routes {
            spec.set_routes(&self.routes);
        }
        spec.endpoint.ports.clone_from(&self.ports);
    }
}

impl State {
    /// The exposure of each of the `earlier` specs after a rollback from the `present` services. They
    /// are compared as a whole, because a route or port may have moved between services of a stack.
    pub fn exposure_after_rollback(
        &self,
        present: &[&Service],
        earlier: &[&ServiceSpec],
    ) -> Vec<Exposure> {
        let present_specs = Vec::from_iter(present.iter().map(|service| &service.spec));
        let versions = Versions::new(&present_specs, earlier);
        let mut exposures = Vec::from_iter(earlier.iter().map(|spec| versions.returning(spec)));
        // A route that came back would take its requests from the protected one of another service.
        let is_free = |route: &Route| {
            self.serving_route(&route.host, &route.path).is_none_or(|(other, owner)| {
                !other.refuses_visitors() || present.iter().any(|own| own.id == owner.id)
            })
        };
        let mut owners = BTreeMap::new();
        let mut returning = vec![];
        for (index, exposure) in exposures.iter_mut().enumerate() {
            for route in std::mem::take(&mut exposure.routes).into_iter().filter(is_free) {
                owners.insert(route.name(), index);
                returning.push(route);
            }
        }
        let mut kept = keep_protections(&returning, &versions.present_routes);
        self.keep_inherited(&mut kept, present);
        for route in kept {
            if let Some(cover) = serving(returning.iter(), &route.host, &route.path) {
                let exposure = &mut exposures[owners[&cover.name()]];
                let now = serving(versions.present_routes.iter(), &route.host, &route.path);
                let is_open = now.is_some_and(|now| !self.effective_route(now).refuses_visitors());
                if route.is_protected() && is_open {
                    exposure.closed_routes.push(route.clone());
                }
                exposure.routes.push(route);
            }
        }
        exposures
    }

    /// Lets the `routes` after a rollback keep what they inherit now, even if the route above them
    /// leaves, or if their earlier options have declined it.
    fn keep_inherited(&self, routes: &mut [Route], present: &[&Service]) {
        for index in 0..routes.len() {
            let route = &routes[index];
            let Some((own, _)) = self.serving_route(&route.host, &route.path) else { continue };
            let effective = self.effective_route(own);
            if effective == *own || route.redirect.is_some() {
                continue;
            }
            let foreign = self
                .routes_of_host(&route.host)
                .filter(|(_, owner)| present.iter().all(|service| service.id != owner.id));
            let later = Vec::from_iter(foreign.map(|(other, _)| other).chain(&*routes).cloned());
            routes[index].keep_inherited(&later, &effective);
        }
    }
}

/// The services before and after a rollback.
struct Versions<'s> {
    present: &'s [&'s ServiceSpec],
    earlier: &'s [&'s ServiceSpec],
    present_routes: Vec<Route>,
}

impl<'s> Versions<'s> {
    fn new(present: &'s [&'s ServiceSpec], earlier: &'s [&'s ServiceSpec]) -> Self {
        let present_routes = present.iter().flat_map(|spec| spec.routes()).collect();
        Self { present, earlier, present_routes }
    }

    /// Divides the routes and ports of an earlier spec into those that return and the removed ones.
    fn returning(&self, spec: &ServiceSpec) -> Exposure {
        let successors = self.successors(spec);
        let mut staying = spec.routes();
        staying.retain(|route| self.present_routes.iter().any(|now| now.has_name_of(route)));
        // A redirect admits no one, and a path below a route that stays reaches the service anyway.
        let opens = |route: &Route| {
            route.redirect.is_none() && serving(staying.iter(), &route.host, &route.path).is_none()
        };
        let is_new = |port: &&PublishedPort| {
            !spec.endpoint.ports.iter().any(|old| is_same_target(old, port))
        };
        let new_routes = successors.iter().flat_map(|now| now.routes()).filter(opens);
        let new_ports = successors.iter().flat_map(|now| &now.endpoint.ports).filter(is_new);
        let new_targets = Vec::from_iter(
            new_routes.map(|route| route.port).chain(new_ports.map(|port| port.target_port)),
        );
        let route_returns = |route: &Route| !opens(route) || new_targets.contains(&route.port);
        let port_returns = |port: &PublishedPort| {
            !self.present_forms(port, &successors).is_empty()
                || new_targets.contains(&port.target_port)
        };
        // If nothing would lead to the service, the later version has probably changed its port.
        let all_return = !new_targets.is_empty()
            && !spec.routes().iter().any(|route| route.redirect.is_none() && route_returns(route))
            && !spec.endpoint.ports.iter().any(port_returns);
        let (routes, removed_routes) =
            spec.routes().into_iter().partition(|route| all_return || route_returns(route));
        let mut exposure = Exposure { routes, removed_routes, ..Exposure::default() };
        for port in &spec.endpoint.ports {
            let published = self.present_forms(port, &successors);
            if !spec.task.rules().keeps_ports_closed() {
                exposure.ports.push(port.clone());
            } else if !all_return && !port_returns(port) {
                exposure.removed_ports.push(port.clone());
            } else {
                exposure.ports.push(narrowed(port, &published));
            }
        }
        exposure
    }

    /// The present service with the name of `spec`, or else those that it may have been renamed to.
    fn successors(&self, spec: &ServiceSpec) -> Vec<&'s ServiceSpec> {
        if let Some(same) = self.present.iter().copied().find(|now| now.name == spec.name) {
            return vec![same];
        }
        let is_added = |now: &&ServiceSpec| self.earlier.iter().all(|old| old.name != now.name);
        self.present.iter().copied().filter(is_added).collect()
    }

    /// The present ports with the number of an earlier one, or else those with its target.
    fn present_forms(
        &self,
        port: &PublishedPort,
        successors: &[&'s ServiceSpec],
    ) -> Vec<&'s PublishedPort> {
        let ports_of = |specs: &[&'s ServiceSpec]| -> Vec<&'s PublishedPort> {
            specs.iter().copied().flat_map(|spec| &spec.endpoint.ports).collect()
        };
        let mut found = ports_of(self.present);
        // The number 0 stands for any free one.
        found.retain(|now| {
            now.published_port != 0
                && (now.published_port, now.protocol) == (port.published_port, port.protocol)
        });
        if found.is_empty() {
            found = ports_of(successors);
            found.retain(|now| is_same_target(now, port));
        }
        found
    }
}

fn is_same_target(first: &PublishedPort, second: &PublishedPort) -> bool {
    (first.target_port, first.protocol) == (second.target_port, second.protocol)
}

/// A port that was open on all addresses keeps the one to which the present version has bound it.
fn narrowed(earlier: &PublishedPort, present: &[&PublishedPort]) -> PublishedPort {
    let is_bound = |port: &PublishedPort| {
        port.host_ip.is_some_and(|address| !address.is_unspecified()) || !port.interface.is_empty()
    };
    match present.first() {
        Some(now) if !is_bound(earlier) && present.iter().all(|port| is_bound(port)) => {
            PublishedPort {
                host_ip: now.host_ip,
                interface: now.interface.clone(),
                mode: now.mode,
                ..earlier.clone()
            }
        }
        Some(_) | None => earlier.clone(),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use types::stack::ComposeOptions;

    use super::*;

    /// Each service is its name, and then its routes and its ports, as in `web a.test 8080>80@lo`.
    fn specs(text: &str) -> Vec<ServiceSpec> {
        let parse = |text: &str| {
            let mut words = text.split(' ');
            let name = words.next().unwrap().to_owned();
            let mut spec = ServiceSpec { name, ..ServiceSpec::default() };
            Arc::make_mut(&mut spec.task).compose = Some(ComposeOptions::default());
            let mut routes = vec![];
            for word in words {
                let (numbers, interface) = word.split_once('@').unwrap_or((word, ""));
                match numbers.split_once('>') {
                    Some((published, target)) => spec.endpoint.ports.push(PublishedPort {
                        published_port: published.parse().unwrap(),
                        target_port: target.parse().unwrap(),
                        interface: interface.to_owned(),
                        ..PublishedPort::default()
                    }),
                    None => routes.push(word.parse().unwrap()),
                }
            }
            spec.set_routes(&routes);
            spec
        };
        text.split("; ").map(parse).collect()
    }

    fn rolled_back(present: &str, mut earlier: Vec<ServiceSpec>) -> Vec<ServiceSpec> {
        let service = |spec| Service::new(types::ServiceId::MIN, spec);
        let present = Vec::from_iter(specs(present).into_iter().map(service));
        let exposures = State::default()
            .exposure_after_rollback(&Vec::from_iter(&present), &Vec::from_iter(&earlier));
        exposures.iter().zip(&mut earlier).for_each(|(exposure, spec)| exposure.apply_to(spec));
        earlier
    }

    #[test]
    fn removed_routes_and_ports_only_return_in_place_of_new_ones() {
        for (earlier, present, expected) in [
            ("web a.test b.test", "web a.test", Some("web a.test")),
            ("web a.test; db 5432>5432", "web a.test c.test; db", Some("web a.test; db")),
            ("web a.test; admin b.test 81>80", "web a.test", Some("web a.test; admin")),
            ("web a.test; admin a.test/admin", "web a.test; admin", Some("web a.test; admin")),
            ("web a.test b.test", "web a.test a.test/x", Some("web a.test")),
            ("web a.test 5432>5432", "web a.test c.test", Some("web a.test")),
            ("web 81>80 5432>5432", "web a.test,port=80", Some("web 81>80")),
            ("web a.test b.test,port=9", "web a.test 81>80", Some("web a.test")),
            ("db 5432>5432", "db 5432>5432@lo", Some("db 5432>5432@lo")),
            ("db 5432>5432", "db 5433>5432@lo", Some("db 5432>5432@lo")),
            // The others return as they were.
            ("db 5432>5432@lo", "db 5432>5432", None),
            ("web a.test", "web typo.test", None),
            ("web a.test", "front b.test", None),
            ("web a.test", "web 8080>80", None),
            ("web 8080>80", "web a.test", None),
            ("web 8080>80", "web 8080>81", None),
            ("web 0>80", "web 0>80", None),
            ("web a.test 81>80; api", "web; api a.test 81>80", None),
            ("web a.test; api a.test/v1", "web a.test; api a.test/v2", None),
            ("web a.test a.test/x,allow=::1; api", "web; api a.test", None),
            ("web a.test b.test,redirect=a.test", "web a.test", None),
        ] {
            let expected = specs(expected.unwrap_or(earlier));
            assert_eq!(rolled_back(present, specs(earlier)), expected, "{earlier} after {present}");
        }
    }

    #[test]
    fn ports_return_under_the_rules_of_docker() {
        let mut earlier = specs("db 5432>5432");
        Arc::make_mut(&mut earlier[0].task).compose = None;
        assert_eq!(rolled_back("db", earlier.clone()), earlier);
    }
}
