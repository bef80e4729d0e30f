//! The risks that open what a password, a list of addresses or the address of a port protects.

use std::collections::BTreeSet;
use std::path::Path;

use store::{Earlier, ObjectId, State};
use types::network::Protocol;
use types::risk::{Risk, RiskKind};
use types::route::{Exemptions, Route, serving};
use types::stack::STACK_LABEL;
use types::{Service, ServiceId, ServiceSpec};

use super::{Write, risk};

/// The protections of a route that another one lacks, in words.
struct Loss {
    protections: &'static str,
    options: &'static str,
    exemptions: &'static str,
}

impl Loss {
    /// A protection that `now` declines by name is no loss.
    fn between(was: &Route, now: &Route) -> Option<Self> {
        let loses_password = was.auth.is_some() && now.auth.is_none() && !now.exemptions.auth;
        let loses_list = was.restricts_addresses() && now.allow.is_empty() && !now.exemptions.allow;
        let (protections, options, exemptions) = match (loses_password, loses_list) {
            (true, true) => (
                "its password and its list of addresses",
                "the options auth and allow",
                "auth=off,allow=all",
            ),
            (true, false) => ("its password", "the option auth", "auth=off"),
            (false, true) => ("its list of addresses", "the option allow", "allow=all"),
            (false, false) => return None,
        };
        now.redirect.is_none().then_some(Self { protections, options, exemptions })
    }
}

/// The hosts and paths in the routes of the service `id` that a write leaves more open than they were.
pub(super) fn opened(write: Write<'_>, id: ServiceId) -> Vec<Risk> {
    let versions = || [write.before, write.after].into_iter().filter_map(|state| state.service(id));
    let to_risk = |place: Route| {
        let (was, owner) = write.before.serving_route(&place.host, &place.path)?;
        let (now, service) = write.after.serving_route(&place.host, &place.path)?;
        // If a route has ended, and its requests fall to another service, another risk says so.
        if !(now.has_name_of(&place) || service.id == owner.id) {
            return None;
        }
        let mut later = write.after.effective_route(now);
        // A path in maintenance admits no one, and inherits its list again afterward.
        if later.is_in_maintenance && later.allow.is_empty() {
            let reopened = Route { is_in_maintenance: false, ..now.clone() };
            later.allow = write.after.effective_route(&reopened).allow;
        }
        // An exemption only speaks for its own route, and not for one that has ended below it.
        if !now.has_name_of(&place) {
            later.exemptions = Exemptions::default();
        }
        let mut earlier = write.before.effective_route(was);
        if earlier.is_in_maintenance && !was.allow.is_empty() {
            earlier.is_in_maintenance = only_lists_testers(write.before, owner, was);
        }
        let Loss { protections, options, .. } = Loss::between(&earlier, &later)?;
        let name = place.name();
        let problem = format!("{name} of service {} loses {protections}", service.spec.name);
        let remedy =
            format!("if that is a mistake, deploy a route {name} with {options} of {}", was.name());
        Some(risk(RiskKind::Unprotected, service, &name, problem, &remedy))
    };
    versions().flat_map(|service| service.spec.routes()).filter_map(to_risk).collect()
}

/// Whether the history shows that `route` had no list of addresses before its own maintenance.
fn only_lists_testers(state: &State, owner: &Service, route: &Route) -> bool {
    let history = state.history(ObjectId::Service(owner.id));
    let before_maintenance = |spec: ServiceSpec| {
        let routes = spec.routes();
        let earlier = serving(routes.iter(), &route.host, &route.path)?;
        (!earlier.is_in_maintenance).then_some(earlier.allow.is_empty())
    };
    route.is_in_maintenance
        && history.iter().rev().filter_map(Earlier::spec).find_map(before_maintenance) == Some(true)
}

/// The paths that open because a route of `old` has ended, from which they have inherited. An order
/// to remove that route says nothing about them.
pub(super) fn orphaned(before: &State, after: &State, old: &Service) -> Vec<Risk> {
    let mut risks = vec![];
    for ended in old.spec.routes() {
        let others = || after.routes_of_host(&ended.host);
        if others().any(|(route, _)| route.has_name_of(&ended) && route.redirect.is_none()) {
            continue;
        }
        for (path, service) in others().filter(|(route, _)| route.is_below(&ended)) {
            let [was, now] = [before, after].map(|state| state.effective_route(path));
            let Some(loss) = Loss::between(&was, &now) else { continue };
            let name = path.name();
            let problem = format!(
                "{name} of service {} loses {}, which it has inherited from {}",
                service.spec.name,
                loss.protections,
                ended.name()
            );
            let remedy = format!("first give it {} itself, or {}", loss.options, loss.exemptions);
            risks.push(risk(RiskKind::Unprotected, service, &name, problem, &remedy));
        }
    }
    risks
}

/// The paths that a write leaves open below a protected route, in a swarm whose paths do not inherit
/// yet. Those that were open below it before stay so.
pub(super) fn not_inherited(write: Write<'_>, new: &Service) -> Vec<Risk> {
    let lacking = |state: &State, path: &Route| {
        let of_host = || state.routes_of_host(&path.host).map(|(route, _)| route);
        let own = of_host().find(|route| route.has_name_of(path))?;
        Loss::between(&own.inheriting(of_host()), own)
    };
    let mut risks = vec![];
    for route in new.spec.routes().iter().filter(|_| !write.after.paths_inherit()) {
        for (path, service) in write.after.routes_of_host(&route.host) {
            let Some(loss) = lacking(write.after, path) else { continue };
            if lacking(write.before, path).is_none() {
                let name = path.name();
                let problem = format!(
                    "{name} of service {} is open, because paths only inherit protections after \
                     `swarmctl upgrade --finish`",
                    service.spec.name
                );
                let remedy = format!("give it {} of the route above it", loss.options);
                risks.push(risk(RiskKind::Unprotected, service, &name, problem, &remedy));
            }
        }
    }
    risks
}

/// The published ports and other routes through which visitors newly get around the protection of a route.
pub(super) fn bypassed(write: Write<'_>, old: Option<&Service>, new: &Service) -> Vec<Risk> {
    let known = old.map(|old| bypasses(write.before, &old.spec)).unwrap_or_default();
    let present = bypasses(write.after, &new.spec);
    let added = present.into_iter().filter(|bypass| !known.contains(bypass));
    let to_risk = |(name, port): (String, u16)| {
        let problem = format!(
            "service {} also publishes the container's port {port}, where visitors get around the \
             protection of {name}",
            new.spec.name
        );
        let remedy = "remove the published port, which a route does not need";
        risk(RiskKind::Unprotected, new, &name, problem, remedy)
    };
    let earlier = old.map(|old| open_aliases(write.before, &old.spec)).unwrap_or_default();
    let aliases = open_aliases(write.after, &new.spec).into_iter();
    let of_aliases = aliases.filter(|pair| !earlier.contains(pair)).map(|[name, alias]| {
        let problem = format!("visitors of {alias} get around the protection of {name}");
        let remedy = format!("unless it has other pages, redirect {alias} or protect it too");
        risk(RiskKind::Unprotected, new, &name, problem, &remedy)
    });
    added.map(to_risk).chain(of_aliases).collect()
}

/// The names of each protected route, and of an open one that leads to the same pages under another host.
fn open_aliases(state: &State, spec: &ServiceSpec) -> Vec<[String; 2]> {
    let routes = Vec::from_iter(spec.routes().iter().map(|route| state.effective_route(route)));
    let mut pairs = vec![];
    for route in routes.iter().filter(|route| route.is_protected()) {
        let covers = |other: &&Route| Path::new(&route.path).starts_with(&other.path);
        let overlaps =
            |other: &&Route| covers(other) || Path::new(&other.path).starts_with(&route.path);
        let open = routes.iter().filter(overlaps).filter(|other| {
            // The longest path of a host gets the request.
            let mut of_host = routes.iter().filter(|next| next.host == other.host).filter(covers);
            other.host != route.host
                && other.port == route.port
                && other.redirect.is_none()
                && !(other.is_protected() || other.exemptions.auth || other.exemptions.allow)
                && of_host.all(|next| next.path.len() <= other.path.len())
        });
        pairs.extend(open.map(|other| [route.name(), other.name()]));
    }
    pairs
}

/// The ports of databases that a stack newly publishes through Docker's API. `docker stack deploy`
/// sends `127.0.0.1:5432:5432` as `5432:5432`, so the user may have meant the loopback address.
pub(super) fn database_ports(old: Option<&Service>, new: &Service) -> Vec<Risk> {
    /// SQL Server, Oracle, etcd, MySQL, PostgreSQL, RabbitMQ, CouchDB, Redis, PgBouncer, Neo4j, InfluxDB,
    /// ClickHouse, Cassandra, Elasticsearch, Memcached, CockroachDB and MongoDB.
    const DATABASES: [u16; 17] = [
        1433, 1521, 2379, 3306, 5432, 5672, 5984, 6379, 6432, 7687, 8086, 8123, 9042, 9200, 11211,
        26257, 27017,
    ];
    const CONSOLES: [&str; 5] =
        ["adminer", "mongo-express", "pgadmin", "phpmyadmin", "redisinsight"];
    let open = |service: &Service| {
        let ports = service.spec.endpoint.ports.iter();
        let is_console =
            CONSOLES.iter().any(|name| service.spec.task.container.image.contains(name));
        let named = ports.filter(|port| port.published_port != 0 && port.host_ip.is_none());
        BTreeSet::from_iter(
            named
                .map(|port| port.target_port)
                .filter(|port| is_console || DATABASES.contains(port)),
        )
    };
    let to_risk = |port: u16| {
        let problem = format!(
            "service {} publishes the database port {port} on all addresses, because Docker's client \
             drops an address such as 127.0.0.1",
            new.spec.name
        );
        let remedy =
            "remove the port, which other services do not need, or use `swarmctl stack deploy`";
        risk(RiskKind::Unprotected, new, &port.to_string(), problem, remedy)
    };
    let added = &open(new) - &old.map(open).unwrap_or_default();
    added.into_iter().filter(|_| new.spec.labels.contains_key(STACK_LABEL)).map(to_risk).collect()
}

/// The passwords of databases that are newly empty in a stack of Docker's client, which sends a variable
/// that is not set in the same way.
pub(super) fn empty_passwords(old: Option<&Service>, new: &Service) -> Vec<Risk> {
    let is_new =
        |entry: &&String| old.is_none_or(|old| !old.spec.task.container.env.contains(entry));
    let entries = new.spec.task.container.env.iter().filter(is_new);
    let names = entries.filter_map(|entry| entry.strip_suffix('=')).filter(|name| {
        ["POSTGRES", "MYSQL", "MARIADB", "MONGO"].iter().any(|server| name.starts_with(server))
            && name.ends_with("PASSWORD")
            && !name.contains(['=', ' '])
            && new.spec.labels.contains_key(STACK_LABEL)
    });
    let to_risk = |name| {
        let problem = format!("service {} has an empty {name}", new.spec.name);
        risk(
            RiskKind::Unprotected,
            new,
            name,
            problem,
            "export its variable, because Docker's client reads no .env",
        )
    };
    names.map(to_risk).collect()
}

/// The name and the port of each protected route whose port is published beyond the loopback.
fn bypasses(state: &State, spec: &ServiceSpec) -> Vec<(String, u16)> {
    let is_published = |route: &Route| {
        spec.endpoint.ports.iter().any(|port| {
            port.protocol == Protocol::Tcp
                && port.target_port == route.port
                && port.host_ip.is_none_or(|address| !address.is_loopback())
        })
    };
    let routes = spec.routes().into_iter().map(|route| state.effective_route(&route));
    let exposed = routes.filter(|route| route.is_protected() && is_published(route));
    exposed.map(|route| (route.name(), route.port)).collect()
}
