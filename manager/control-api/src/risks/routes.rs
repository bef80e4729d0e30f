//! The risks that open what a password or a list of addresses protects.

use store::State;
use types::network::Protocol;
use types::risk::{Risk, RiskKind};
use types::route::{Route, serving};
use types::{Service, ServiceSpec};

use super::risk;

/// The hosts and paths that `old` has protected, and that are more open in the state `after`.
pub(super) fn opened(after: &State, old: &Service) -> Vec<Risk> {
    let earlier = old.spec.routes();
    if !earlier.iter().any(Route::is_protected) {
        return vec![];
    }
    let later = after.service(old.id).map(|service| service.spec.routes()).unwrap_or_default();
    let to_risk = |place: &Route| {
        let was = serving(earlier.iter(), &place.host, &place.path)?;
        // The route can have moved to another service. If it has ended, another risk says so.
        let mut of_host = after.routes_of_host(&place.host).map(|(route, _)| route);
        let now = of_host
            .find(|route| route.path == place.path)
            .or_else(|| serving(later.iter(), &place.host, &place.path))
            .filter(|route| route.redirect.is_none())?;
        let loses_password = was.auth.is_some() && now.auth.is_none();
        let loses_list = was.restricts_addresses() && now.allow.is_empty();
        let (lost, options) = match (loses_password, loses_list) {
            (true, true) => {
                ("its password and its list of addresses", "the options auth and allow")
            }
            (true, false) => ("its password", "the option auth"),
            (false, true) => ("its list of addresses", "the option allow"),
            (false, false) => return None,
        };
        let name = place.name();
        let problem = format!("{name} of service {} loses {lost}", old.spec.name);
        let remedy = format!("if that is a mistake, give the route {name} {options}");
        Some(risk(RiskKind::Unprotected, old, &name, problem, &remedy))
    };
    earlier.iter().chain(&later).filter_map(to_risk).collect()
}

/// The published ports through which visitors newly get around the protection of a route.
pub(super) fn bypassed(old: Option<&Service>, new: &Service) -> Vec<Risk> {
    let known = old.map(|old| bypasses(&old.spec)).unwrap_or_default();
    let added = bypasses(&new.spec).into_iter().filter(|bypass| !known.contains(bypass));
    let to_risk = |(name, port): (String, u16)| {
        let problem = format!(
            "service {} also publishes port {port}, where visitors get around the protection of \
             {name}",
            new.spec.name
        );
        let remedy = "remove the published port, which a route does not need";
        risk(RiskKind::Unprotected, new, &name, problem, remedy)
    };
    added.map(to_risk).collect()
}

/// The name and the port of each protected route whose port is published beyond the loopback.
fn bypasses(spec: &ServiceSpec) -> Vec<(String, u16)> {
    let is_published = |route: &Route| {
        spec.endpoint.ports.iter().any(|port| {
            port.protocol == Protocol::Tcp
                && port.target_port == route.port
                && port.host_ip.is_none_or(|address| !address.is_loopback())
        })
    };
    let routes = spec.routes().into_iter();
    let exposed = routes.filter(|route| route.is_protected() && is_published(route));
    exposed.map(|route| (route.name(), route.port)).collect()
}
