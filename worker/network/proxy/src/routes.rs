//! The table of routes, indexed by host and path.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use proxy_client::{RouteCounts, Table};

use crate::balancer::Balancer;
use crate::counters::Counters;
use crate::guard::Guard;
use crate::refusal::Refusal;
use crate::target;
use crate::task::Task;
use crate::trial::{PerSide, Side};

/// One version of the table.
#[derive(Default)]
pub struct Routes {
    hosts: HashMap<String, Host>,
    /// By service ID.
    pub(crate) balancers: HashMap<String, Arc<Balancer>>,
    pub(crate) http_port: u32,
    pub(crate) https_port: u32,
    trusted_proxies: Vec<IpNet>,
}

/// The routes of a host or wildcard.
#[derive(Default)]
pub struct Host {
    pub(crate) name: String,
    /// Whether any of its routes has TLS, and likewise ACME.
    pub(crate) has_tls: bool,
    pub(crate) has_acme: bool,
    has_guard: bool,
    /// Sorted by path.
    routes: Vec<Arc<Route>>,
    /// Length of the longest path in `routes`, which limits the search for a prefix.
    path_bytes_max: usize,
}

pub struct Route {
    pub spec: proxy_client::Route,
    pub(crate) balancer: Arc<Balancer>,
    pub(crate) counters: Arc<PerSide<Counters>>,
    /// `None` if all visitors may pass.
    pub(crate) guard: Option<Guard>,
}

impl Routes {
    /// The next version. Tasks and routes that stay keep their connections and counters.
    pub fn updated(&self, table: Table) -> Self {
        let trusted_proxies = table.trusted_proxies.iter().filter_map(|text| text.parse().ok());
        let mut next = Self {
            hosts: HashMap::with_capacity(self.hosts.len()),
            balancers: HashMap::with_capacity(table.services.len()),
            http_port: table.http_port,
            https_port: table.https_port,
            trusted_proxies: trusted_proxies.collect(), // The daemon sends only valid networks.
        };
        for mut service in table.services {
            let specs = std::mem::take(&mut service.routes);
            let old_balancer = self.balancers.get(&service.id);
            let balancer = Balancer::new(service, old_balancer);
            for spec in specs {
                let old_route = self
                    .hosts
                    .get(&spec.host)
                    .and_then(|host| host.exact(spec.path.as_bytes()))
                    .filter(|route| route.balancer.spec.id == balancer.spec.id);
                let counters =
                    old_route.map_or_else(Arc::default, |route| Arc::clone(&route.counters));
                let old_guard = old_route.and_then(|route| route.guard.as_ref());
                let guard = spec.is_guarded().then(|| Guard::new(&spec, old_guard));
                next.insert(Route { spec, balancer: Arc::clone(&balancer), counters, guard });
            }
            next.balancers.insert(balancer.spec.id.clone(), balancer);
        }
        for host in next.hosts.values_mut() {
            host.routes.sort_by(|left, right| left.spec.path.cmp(&right.spec.path));
        }
        next
    }

    fn insert(&mut self, route: Route) {
        let host = self.hosts.entry(route.spec.host.clone()).or_default();
        host.name.clone_from(&route.spec.host);
        host.has_tls |= route.spec.tls;
        host.has_acme |= route.spec.acme;
        host.has_guard |= route.guard.is_some();
        host.path_bytes_max = host.path_bytes_max.max(route.spec.path.len());
        host.routes.push(Arc::new(route));
    }

    /// The host with this name, or else the wildcard for its first label.
    pub fn host(&self, name: &str) -> Option<&Host> {
        self.hosts.get(name).or_else(|| {
            let (_, parent_domain) = name.split_once('.')?;
            self.hosts.get(&format!("*.{parent_domain}"))
        })
    }

    pub(crate) fn trusts(&self, address: IpAddr) -> bool {
        self.trusted_proxies.iter().any(|network| network.contains(&address))
    }

    pub(crate) fn tasks(&self) -> impl Iterator<Item = &Arc<Task>> {
        self.balancers.values().flat_map(|balancer| balancer.tasks())
    }

    /// The counts of every route. Most have no trial, so an unused candidate side is omitted.
    pub(crate) fn counts(&self) -> Vec<RouteCounts> {
        let mut counts = Vec::new();
        for route in self.hosts.values().flat_map(|host| &host.routes) {
            for side in [Side::Stable, Side::Candidate] {
                let counters = route.counters.get(side);
                if side == Side::Stable || counters.is_used() {
                    counts.push(counters.read(route.balancer.spec.id.clone(), route.name(), side));
                }
            }
        }
        counts
    }
}

impl Host {
    /// The route for a path. Tasks receive paths unchanged and normalize them in different ways, so
    /// a path is refused if normalizing it would select another route.
    pub fn route(&self, path: &str) -> Result<&Arc<Route>, Refusal> {
        let route = self.longest_prefix(path.as_bytes());
        if let Some(normalized) = target::normalized_path(path)?
            && self.longest_prefix(&normalized).map(Arc::as_ptr) != route.map(Arc::as_ptr)
        {
            return Err(Refusal::InvalidPath);
        }
        route.ok_or(Refusal::NoRoute)
    }

    /// The guarded route to which the most lenient server would assign a path. Express and ASP.NET
    /// ignore case, Rails reads `/admin.json` as `/admin`, and others trim spaces and final dots.
    pub(crate) fn guarded_lookalike(&self, path: &str) -> Option<&Arc<Route>> {
        if !self.has_guard {
            return None;
        }
        let normalized = target::normalized_path(path).ok().flatten();
        let bytes = normalized.as_deref().unwrap_or(path.as_bytes());
        // An open route below a guarded one only ends that guard for its own spelling.
        let matches = |route: &&Arc<Route>| match route.guard {
            Some(_) => target::resembles(bytes, &route.spec.path),
            None => bytes
                .strip_prefix(route.spec.path.as_bytes())
                .is_some_and(|rest| rest.first().is_none_or(|byte| *byte == b'/')),
        };
        let rank = |route: &&Arc<Route>| (route.spec.path.len(), route.guard.is_some());
        self.routes.iter().filter(matches).max_by_key(rank).filter(|route| route.guard.is_some())
    }

    /// A prefix ends at a segment boundary. The root's path is empty, and so matches everything.
    fn longest_prefix(&self, path: &[u8]) -> Option<&Arc<Route>> {
        (0..=path.len().min(self.path_bytes_max))
            .rev()
            .filter(|&end| path.get(end).is_none_or(|&byte| byte == b'/'))
            .find_map(|end| self.exact(&path[..end]))
    }

    fn exact(&self, path: &[u8]) -> Option<&Arc<Route>> {
        let index = self.routes.binary_search_by_key(&path, |route| route.spec.path.as_bytes());
        self.routes.get(index.ok()?)
    }
}

impl Route {
    /// Host and path.
    pub fn name(&self) -> String {
        format!("{}{}", self.spec.host, self.spec.path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::{SeedableRng, rngs::StdRng, seq::IndexedRandom};

    fn routes() -> Routes {
        let routes = [
            ("a.test", ""),
            ("a.test", "/api"),
            ("a.test", "/api/v1"),
            ("b.test", "/b"),
            ("*.test", ""),
        ]
        .map(|(host, path)| proxy_client::Route {
            host: host.into(),
            path: path.into(),
            ..Default::default()
        });
        let service = proxy_client::RoutedService { routes: routes.into(), ..Default::default() };
        Routes::default().updated(Table { services: vec![service], ..Table::default() })
    }

    fn find(routes: &Routes, host: &str, path: &str) -> Result<String, Refusal> {
        let name = target::host(&host.parse().unwrap())?.into_owned();
        Ok(routes.host(&name).ok_or(Refusal::NoRoute)?.route(path)?.name())
    }

    #[test]
    fn exact_host_and_longest_prefix_win() {
        for (host, path, expected) in [
            ("A.Test.:80", "/apis", Ok("a.test")),
            ("a.test", "/api", Ok("a.test/api")),
            ("a.test", "/api/v1/", Ok("a.test/api/v1")),
            ("a.test", "/api/x%2Fy//.z", Ok("a.test/api")),
            ("a.test", "/api/./x/.", Ok("a.test/api")),
            ("c.test", "/api", Ok("*.test")),
            ("b.test", "/", Err(Refusal::NoRoute)),
            ("d.c.test", "/", Err(Refusal::NoRoute)),
            ("test", "/", Err(Refusal::NoRoute)),
            ("*.test", "/", Err(Refusal::InvalidHost)),
            (".test", "/", Err(Refusal::InvalidHost)),
            ("a.test:@b.test", "/", Err(Refusal::InvalidHost)),
        ] {
            assert_eq!(find(&routes(), host, path), expected.map(String::from), "{host}{path}");
        }
    }

    #[test]
    fn dot_segments_and_ambiguous_paths_are_refused() {
        let dot_segments = ["/./api", "/x/../y", "/%2e%2E/", "/x/..;/y", r"/x\..\y", "/..%00"];
        let ambiguous = ["*", "//api", "/api%2fv1", "/%61pi", "/api;x"];
        for path in dot_segments.into_iter().chain(ambiguous) {
            assert_eq!(find(&routes(), "a.test", path), Err(Refusal::InvalidPath), "{path}");
        }
    }

    #[test]
    fn other_spellings_of_a_path_meet_its_guard() {
        let specs = ["", "/admin", "/admin/open", "/a/b"].map(|path| proxy_client::Route {
            host: "a.test".into(),
            path: path.into(),
            is_in_maintenance: matches!(path, "/admin" | "/a/b"),
            ..Default::default()
        });
        let service = proxy_client::RoutedService { routes: specs.into(), ..Default::default() };
        let routes =
            Routes::default().updated(Table { services: vec![service], ..Table::default() });
        for (paths, expected) in [
            ("/admin /ADMIN/x /admin.json /admin%20 /admin./x /%20admin /admin%a0", Some("/admin")),
            ("/ADMIN/open /admin/open.json /admin/OPEN /%41dmin //Admin /admin%3f", Some("/admin")),
            ("/A/b /a./b /a%20/B.json", Some("/a/b")),
            ("/ /admins /admin-x /admin_x /x/admin /admin/open/x /a /a.x/b", None),
        ] {
            for path in paths.split(' ') {
                let found = routes.host("a.test").unwrap().guarded_lookalike(path);
                assert_eq!(found.map(|route| route.spec.path.as_str()), expected, "{path}");
            }
        }
    }

    #[test]
    fn normalizing_an_accepted_path_never_changes_its_route() {
        let routes = routes();
        let mut random = StdRng::seed_from_u64(1);
        // "/" occurs twice, so that paths have more segments.
        let pieces = ["/", "/", "api", "v1", ".", "%2e", "%2f", "\\", "%61pi"];
        let normalizations =
            [("%2e", "."), ("%2f", "/"), ("\\", "/"), ("//", "/"), ("/./", "/"), ("%61", "a")];
        for _ in 0..20_000 {
            let mut path = String::from("/");
            path.extend((0..5).map(|_| *pieces.choose(&mut random).unwrap()));
            if let Ok(route) = find(&routes, "a.test", &path) {
                for (from, to) in normalizations.sample(&mut random, 4) {
                    path = path.replace(from, to);
                    assert_eq!(find(&routes, "a.test", &path).as_ref(), Ok(&route), "{path}");
                }
            }
        }
    }
}
