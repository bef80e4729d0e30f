//! Checks routes, their certificates in secrets, and the cluster's settings for routes.

use std::time::Duration;

use acme::Chain;
use seal::StoreKey;
use store::State;
use types::network::{NetworkTarget, PORTS_DYNAMIC};
use types::route::{Route, RouteSettings, Tls};
use types::secret::ContentId;
use types::stack::STACK_LABEL;
use types::{Service, ServiceSpec, Timestamp};

use crate::Invalid;

/// The problem of a route with `tls=auto` in a cluster without an ACME authority.
pub(crate) const NO_AUTHORITY: &str = "the swarm has no authority for certificates: accept the \
                                       terms of one with `swarmctl update --acme letsencrypt`";
/// The problem of a route with `tls=dns` in a cluster without a DNS provider.
const NO_PROVIDER: &str = "the swarm has no DNS provider for certificates: set one with `swarmctl \
                           update --acme-dns PROVIDER --acme-dns-secret NAME`";
/// Maximum length of each of the lists `constraints` and `trusted_proxies` in the settings.
const LIST_MAX: usize = 100;
/// The validity of a new certificate may begin this far in the future, because clocks differ.
const CLOCK_SKEW_MAX: Duration = Duration::from_mins(5);

/// The problem with the routes of `service`, which replaces `stored` unless it is new. The store
/// checks conflicts between services.
pub(crate) fn routes_problem(
    state: &State,
    stored: Option<&Service>,
    service: &Service,
) -> Option<String> {
    let spec = &service.spec;
    if spec.mode.is_job() {
        return Some("a job cannot have routes".to_owned());
    }
    let is_isolated =
        spec.task.networks.iter().any(|network| network.target == NetworkTarget::None);
    if is_isolated && spec.task.sidecar().is_none() {
        return Some("proxies cannot reach tasks on network none".to_owned());
    }
    let stored_routes = stored.map(|stored| stored.spec.routes()).unwrap_or_default();
    let stable_routes = service.stable_spec().task_routes();
    // During a trial (a canary deployment) the old, "stable" tasks also get requests. They need a
    // route with the same port, or with the same host and path.
    let lacks_stable_target = |route: &Route| {
        service.open_trial().is_some()
            && route.redirect.is_none()
            && !stable_routes.iter().any(|old| old.port == route.port || old.has_name_of(route))
    };
    spec.routes().iter().find_map(|route| match &route.tls {
        // A route that exists already must not block other updates of its service.
        _ if missing_setting(state, route).is_some() && !stored_routes.contains(route) => {
            missing_setting(state, route)
                .map(|problem| format!("{problem}, or add tls=off or tls=secret:NAME"))
        }
        Tls::Secret(name) if state.secret_by_name(name).is_none() => {
            Some(match spec.labels.get(STACK_LABEL) {
                Some(stack) => format!(
                    "secret {name} not found; the names of this stack's secrets start with {stack}_"
                ),
                None => format!("secret {name} not found"),
            })
        }
        _ if lacks_stable_target(route) => Some(format!(
            "the stable tasks have no route to port {}: add it in an update of its own, or remove \
             the steps",
            route.port
        )),
        // The certificate in the secret, if there is one, must match the host.
        _ => secret_chain(state, route).err(),
    })
}

/// The setting that the cluster lacks to order the certificate of a route.
pub(super) fn missing_setting(state: &State, route: &Route) -> Option<&'static str> {
    match state.cluster().and_then(|cluster| cluster.acme()) {
        None => route.tls.is_ordered().then_some(NO_AUTHORITY),
        Some(settings) => {
            (route.tls == Tls::Dns && settings.acme_dns.is_none()).then_some(NO_PROVIDER)
        }
    }
}

/// The certificate chain in the secret of a route. `None` if the route uses no secret, or if the
/// cluster has no key for secrets yet, which happens in the dry run of the first stack with one.
pub(super) fn secret_chain(state: &State, route: &Route) -> Result<Option<Chain>, String> {
    let key =
        state.cluster().and_then(|cluster| StoreKey::try_from(cluster.content_key.bytes()).ok());
    let (Tls::Secret(name), Some(key)) = (&route.tls, key) else { return Ok(None) };
    let stored = state
        .chain(route)
        .ok_or_else(|| format!("secret {name} has a driver, but routes need stored content"))?;
    key.open(&stored.context, stored.sealed)
        .map_err(acme::Error::from)
        .and_then(|pem| Chain::check(&pem, &route.host))
        .map(Some)
        .map_err(|error| format!("secret {name}: {error}"))
}

/// Checks new content of a secret against the routes that use it. The routes of `stack` need not
/// match the certificate, because the same deployment can still change their hosts.
pub(crate) fn check_new_content(
    state: &State,
    id: ContentId,
    pem: &[u8],
    stack: Option<&String>,
    now: Timestamp,
) -> Result<(), Invalid> {
    let ContentId::Secret(secret) = id else { return Ok(()) };
    let tls = state.secret(secret).map(|secret| Tls::Secret(secret.spec.name.to_lowercase()));
    for (route, service) in state.routes().filter(|(route, _)| Some(&route.tls) == tls.as_ref()) {
        let is_stored_valid =
            || matches!(secret_chain(state, route), Ok(Some(stored)) if stored.is_valid_at(now));
        let is_valid =
            |chain: &Chain| chain.is_valid_at(now) || chain.is_valid_at(now.plus(CLOCK_SKEW_MAX));
        let reason = match Chain::check(pem, &route.host) {
            // A certificate that is not valid now may only replace one that is not valid either.
            Ok(chain) if is_valid(&chain) || !is_stored_valid() => continue,
            Ok(chain) => format!(
                "the certificate is only valid from {} to {}, and the present one is still valid",
                chain.not_before, chain.not_after
            ),
            Err(_) if stack.is_some() && service.spec.labels.get(STACK_LABEL) == stack => continue,
            Err(error) => error.to_string(),
        };
        let name = &service.spec.name;
        let problem = format!("route {} of service {name} cannot use it: {reason}", route.name());
        return Err(Invalid::new("Data", problem));
    }
    Ok(())
}

/// The warning for the first HTTPS route of a cluster whose ingress network is not encrypted.
pub(crate) fn plaintext_warning(state: &State, spec: &ServiceSpec) -> Option<String> {
    let is_first_https_route = spec.routes().iter().any(|route| route.tls != Tls::Off)
        && state.routes().all(|(route, _)| route.tls == Tls::Off);
    let has_plaintext_ingress = state.ingress().is_some_and(|ingress| !ingress.spec.encrypted);
    if !(is_first_https_route && has_plaintext_ingress) {
        return None;
    }
    let warning = "HTTPS ends at the proxy: between nodes, requests are plaintext until you run \
                   `swarmctl update --encrypt-all`";
    Some(warning.to_owned())
}

pub(crate) fn check_settings(settings: &RouteSettings) -> Result<(), Invalid> {
    let [http, https] = settings.proxy.ports();
    let is_reserved = |port: u16| port == 0 || PORTS_DYNAMIC.contains(&port);
    if http == https || is_reserved(http) || is_reserved(https) {
        let problem = format!(
            "cannot use ports {http},{https}: they must differ, and be neither 0 nor among the \
             automatically published ones, {} to {}",
            PORTS_DYNAMIC.start(),
            PORTS_DYNAMIC.end()
        );
        return Err(Invalid::new("Routes.Proxy", problem));
    }
    if settings.constraints.len() > LIST_MAX || settings.proxy.trusted_proxies.len() > LIST_MAX {
        let problem =
            format!("there can be at most {LIST_MAX} constraints and {LIST_MAX} trusted proxies");
        return Err(Invalid::new("Routes", problem));
    }
    if let Some(constraint) =
        settings.constraints.iter().find(|constraint| !constraint.has_known_key())
    {
        let problem = format!(
            "{:?} is no constraint such as node.role==manager or node.labels.edge==true",
            constraint.to_string()
        );
        return Err(Invalid::new("Routes.Constraints", problem));
    }
    acme::check_settings(settings).map_err(|error| Invalid::new("Routes.ACME", error))
}
