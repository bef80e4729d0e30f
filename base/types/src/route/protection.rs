//! The protections of routes: passwords and lists of addresses.
//!
//! A protection covers all requests that its route serves. So it also ends when `example.com/admin`
//! is removed beside an open `example.com`, or when an open route is added below it.

use super::Route;

impl Route {
    /// Whether `allow` protects it. During maintenance, the list only names those who may test it.
    #[must_use]
    pub fn restricts_addresses(&self) -> bool {
        !self.allow.is_empty() && !self.is_in_maintenance
    }

    #[must_use]
    pub fn is_protected(&self) -> bool {
        self.auth.is_some() || self.restricts_addresses()
    }

    /// Takes over the protections that `other` has.
    fn protect_like(&mut self, other: &Self) {
        if other.auth.is_some() {
            self.auth.clone_from(&other.auth);
        }
        if other.restricts_addresses() {
            self.allow.clone_from(&other.allow);
        }
    }

    /// Its protections and its maintenance in words, such as `password` and `only 2 networks`.
    #[must_use]
    pub fn protection(&self) -> Vec<String> {
        let networks = match self.allow.as_slice() {
            [] => None,
            [only] if only.prefix_len() == only.max_prefix_len() => Some(only.addr().to_string()),
            [only] => Some(only.to_string()),
            all => Some(format!("{} networks", all.len())),
        };
        let addresses = match (networks, self.is_in_maintenance) {
            (None, false) => None,
            (None, true) => Some("maintenance".to_owned()),
            (Some(networks), false) => Some(format!("only {networks}")),
            (Some(networks), true) => Some(format!("maintenance except {networks}")),
        };
        self.auth.iter().map(|_| "password".to_owned()).chain(addresses).collect()
    }
}

/// The one of `routes` that gets the requests for this host and path, as in the proxy: the routes of
/// the host, or else those of its wildcard, and among these the longest prefix.
pub fn serving<'r>(
    routes: impl Iterator<Item = &'r Route> + Clone,
    host: &str,
    path: &str,
) -> Option<&'r Route> {
    let chosen_host = if routes.clone().any(|route| route.host == host) {
        host.to_owned()
    } else {
        format!("*.{}", host.split_once('.')?.1)
    };
    let is_prefix = |route: &&Route| {
        path.strip_prefix(&route.path).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    };
    let of_host = routes.filter(|route| route.host == chosen_host);
    of_host.filter(is_prefix).max_by_key(|route| route.path.len())
}

/// The `earlier` routes of a service, changed so that they open nothing that its `present` ones protect.
#[must_use]
pub fn keep_protections(earlier: &[Route], present: &[Route]) -> Vec<Route> {
    let mut routes = earlier.to_vec();
    for route in routes.iter_mut().filter(|route| route.redirect.is_none()) {
        let Some(now) = serving(present.iter(), &route.host, &route.path) else { continue };
        // The program may have moved to another host, and have got its protection there.
        let moved =
            now.redirect.as_ref().and_then(|host| serving(present.iter(), host, &route.path));
        route.protect_like(moved.unwrap_or(now));
    }
    // Without a route of its own, a protected path would fall to a shorter one or to a wildcard.
    let inherited = routes.clone();
    for added in present.iter().filter(|route| route.redirect.is_none()) {
        let Some(cover) = serving(inherited.iter(), &added.host, &added.path) else { continue };
        // One route of a host hides the wildcard for all of its paths, so the others are kept too.
        let is_needed = if cover.host == added.host {
            added.is_protected() && cover.path != added.path
        } else {
            present.iter().any(|other| other.host == added.host && other.is_protected())
        };
        if !is_needed || cover.redirect.is_some() {
            continue;
        }
        let mut route = Route { host: added.host.clone(), ..cover.clone() };
        if cover.host != added.host {
            route.tls = added.tls.clone();
        }
        // A longer route would strip more than the tasks expect, so the whole shorter one is protected.
        if !cover.strips || cover.path.is_empty() {
            route.strips = false;
            route.path.clone_from(&added.path);
        }
        let index =
            routes.iter().position(|known| known.has_name_of(&route)).unwrap_or_else(|| {
                routes.push(route);
                routes.len() - 1
            });
        routes[index].protect_like(added);
    }
    routes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::route::list;

    #[test]
    fn earlier_routes_open_nothing_that_is_protected_now() {
        for (earlier, present, expected) in [
            ("a.test,port=1", "a.test,port=2,auth=secret:s", "a.test,port=1,auth=secret:s"),
            ("a.test,auth=secret:s", "a.test", "a.test,auth=secret:s"),
            ("a.test,auth=secret:s", "a.test,allow=::1", "a.test,auth=secret:s,allow=::1"),
            ("a.test", "a.test,allow=::1,maintenance,compress", "a.test"),
            (
                "a.test,port=1",
                "a.test,port=2 a.test/x,port=2,allow=::1",
                "a.test,port=1 a.test/x,port=1,allow=::1",
            ),
            ("a.test/x", "a.test,allow=::1", "a.test/x,allow=::1"),
            ("a.test/xy", "a.test/x,allow=::1", "a.test/xy"),
            ("*.a.test,tls=off", "b.a.test,allow=::1", "*.a.test,tls=off b.a.test,allow=::1"),
            (
                "*.a.test,tls=off",
                "b.a.test b.a.test/x,allow=::1",
                "*.a.test,tls=off b.a.test b.a.test/x,allow=::1",
            ),
            ("a.test/x,strip", "a.test/x,strip a.test/x/y,allow=::1", "a.test/x,strip,allow=::1"),
            ("a.test", "a.test,redirect=b.test b.test,allow=::1", "a.test,allow=::1"),
            ("a.test,redirect=b.test", "a.test,allow=::1", "a.test,redirect=b.test"),
        ] {
            let kept = keep_protections(&list(earlier).unwrap(), &list(present).unwrap());
            assert_eq!(kept, list(expected).unwrap(), "{earlier} after {present}");
        }
    }

    #[test]
    fn protection_is_described() {
        for (options, expected) in [
            ("compress", ""),
            ("auth=secret:s,allow=10.0.0.0/8", "password, only 10.0.0.0/8"),
            ("allow=::1+::2", "only 2 networks"),
            ("maintenance", "maintenance"),
            ("maintenance,allow=::1", "maintenance except ::1"),
        ] {
            let route: Route = format!("a.test,{options}").parse().unwrap();
            assert_eq!(route.protection().join(", "), expected);
        }
    }
}
