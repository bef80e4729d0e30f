//! The risks that open what a password or a list of addresses protects.

use types::network::Protocol;
use types::risk::{Risk, RiskKind};
use types::route::Route;
use types::{Service, ServiceId, ServiceSpec};

use super::{Write, risk};

/// The hosts and paths in the routes of the service `id` that a write leaves more open than they were.
pub(super) fn opened(write: Write<'_>, id: ServiceId) -> Vec<Risk> {
    let versions = || [write.before, write.after].into_iter().filter_map(|state| state.service(id));
    let to_risk = |place: Route| {
        let (was, owner) = write.before.serving_route(&place.host, &place.path)?;
        let (now, service) = write.after.serving_route(&place.host, &place.path)?;
        // If a route has ended, and its requests fall to another service, another risk says so.
        if now.redirect.is_some() || !(now.has_name_of(&place) || service.id == owner.id) {
            return None;
        }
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
        let problem = format!("{name} of service {} loses {lost}", service.spec.name);
        let remedy =
            format!("if that is a mistake, deploy a route {name} with {options} of {}", was.name());
        Some(risk(RiskKind::Unprotected, service, &name, problem, &remedy))
    };
    versions().flat_map(|service| service.spec.routes()).filter_map(to_risk).collect()
}

/// The published ports through which visitors newly get around the protection of a route.
pub(super) fn bypassed(old: Option<&Service>, new: &Service) -> Vec<Risk> {
    let known = old.map(|old| bypasses(&old.spec)).unwrap_or_default();
    let added = bypasses(&new.spec).into_iter().filter(|bypass| !known.contains(bypass));
    let to_risk = |(name, port): (String, u16)| {
        let problem = format!(
            "service {} also publishes the container's port {port}, where visitors get around the \
             protection of {name}",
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
