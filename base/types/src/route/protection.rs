//! The protections of routes: passwords and lists of addresses.
//!
//! A protection covers all requests that its route serves. So it also ends when `example.com/admin`
//! is removed beside an open `example.com`. The routes below it [inherit](super::inheritance) it.
//!
//! Protections and maintenance are no part of a release: a rollback admits no one that the present
//! routes refuse, and starts no maintenance. For example, the earlier route has `allow=A+B` and
//! `maintenance`, and the present one `allow=A` and `auth`. The rollback has `allow=A` and `auth`.

use std::collections::BTreeSet;

use ipnet::IpNet;

use super::options::NETWORKS_MAX;
use super::{Exemptions, Route};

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

    /// Whether a protection or maintenance keeps visitors out.
    #[must_use]
    pub fn refuses_visitors(&self) -> bool {
        self.is_protected() || self.is_in_maintenance
    }

    /// Lets it also refuse the visitors that `other` refuses.
    fn protect_like(&mut self, other: &Self) {
        if other.auth.is_some() {
            self.auth.clone_from(&other.auth);
        }
        let admits_nobody = |route: &Self| route.is_in_maintenance && route.allow.is_empty();
        self.allow = if admits_nobody(self) || admits_nobody(other) {
            vec![]
        } else {
            narrowed(&self.allow, &other.allow)
        };
        self.is_in_maintenance |= other.is_in_maintenance;
        if self.has_name_of(other) {
            self.exemptions.maintenance = other.exemptions.maintenance;
        }
        self.tidy_exemptions();
    }

    /// Takes over those protections of `present` that it would lack among the `routes` after a
    /// rollback. The ones that it still inherits stay those of the routes above it.
    pub fn keep_inherited(&mut self, routes: &[Self], present: &Self) {
        let unaided = self.inheriting(routes);
        let mut needed = unaided.clone();
        needed.protect_like(present);
        if needed.auth != unaided.auth {
            self.auth = needed.auth;
        }
        if needed.allow != unaided.allow || needed.is_in_maintenance != unaided.is_in_maintenance {
            self.allow = needed.allow;
            self.is_in_maintenance = needed.is_in_maintenance;
        }
        self.tidy_exemptions();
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

/// The networks that both lists of `allow` admit. If they share none, as after the move of an
/// office, the `present` list stays, so that the site stays open to its visitors.
fn narrowed(earlier: &[IpNet], present: &[IpNet]) -> Vec<IpNet> {
    if present.is_empty() {
        return earlier.to_vec();
    }
    let is_in = |list: &[IpNet], network: &IpNet| list.iter().any(|outer| outer.contains(network));
    let mut shared = earlier.to_vec();
    shared.retain(|network| is_in(present, network));
    for network in present {
        if is_in(earlier, network) && !is_in(&shared, network) {
            shared.push(*network);
        }
    }
    if (1..=NETWORKS_MAX).contains(&shared.len()) { shared } else { present.to_vec() }
}

/// Whether the change from `earlier` to `later` only concerns protections and maintenance. That
/// includes a route which only exists to protect a path of another one.
#[must_use]
pub fn differ_only_in_protections(earlier: &[Route], later: &[Route]) -> bool {
    let opened = |routes: &[Route]| -> BTreeSet<String> {
        let open = |route: &Route| Route {
            auth: None,
            allow: vec![],
            is_in_maintenance: false,
            exemptions: Exemptions::default(),
            ..route.clone()
        };
        routes.iter().map(|route| open(route).to_string()).collect()
    };
    opened(&keep_protections(earlier, later)) == opened(later)
}

/// The routes after a rollback from the `present` to the `earlier` ones. The result begins with the
/// earlier routes in their order. Each further one takes requests from one of those.
#[must_use]
pub fn keep_protections(earlier: &[Route], present: &[Route]) -> Vec<Route> {
    let mut reopened = earlier.to_vec();
    for route in reopened.iter_mut().filter(|route| route.is_in_maintenance) {
        route.is_in_maintenance = false;
        // The list may only have named the testers. The present route tells who else may visit.
        if present.iter().any(|now| now.has_name_of(route) && now.redirect.is_none()) {
            route.allow.clear();
        }
    }
    let mut routes = reopened.clone();
    for route in routes.iter_mut().filter(|route| route.redirect.is_none()) {
        let Some(now) = serving(present.iter(), &route.host, &route.path) else { continue };
        // The program may have moved to another host, and have got its protection there.
        let moved =
            now.redirect.as_ref().and_then(|host| serving(present.iter(), host, &route.path));
        route.protect_like(moved.unwrap_or(now));
    }
    // Without a route of its own, a protected path would fall to a shorter one or to a wildcard.
    for added in present.iter().filter(|route| route.redirect.is_none()) {
        let Some(cover) = serving(reopened.iter(), &added.host, &added.path) else { continue };
        // A path that is open beside a route in maintenance needs a route of its own too.
        let is_cover_closed =
            routes.iter().any(|route| route.has_name_of(cover) && route.is_in_maintenance);
        // One route of a host hides the wildcard for all of its paths, so the others are kept too.
        let is_needed = if cover.host == added.host {
            (added.refuses_visitors() || is_cover_closed) && cover.path != added.path
        } else {
            is_cover_closed
                || present.iter().any(|other| other.host == added.host && other.refuses_visitors())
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
            ("a.test,allow=::1+::2", "a.test,allow=::1", "a.test,allow=::1"),
            ("a.test,allow=::1", "a.test,allow=::1+::2", "a.test,allow=::1"),
            ("a.test,allow=::1+::2", "a.test,allow=::2+::3", "a.test,allow=::2"),
            ("a.test,allow=::/64+1::1", "a.test,allow=1::/64+::1", "a.test,allow=1::1+::1"),
            ("a.test,allow=::1", "a.test,allow=::2", "a.test,allow=::2"),
            ("a.test,auth=secret:old", "a.test,auth=secret:new", "a.test,auth=secret:new"),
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
    fn maintenance_neither_starts_nor_ends() {
        for (earlier, present, expected) in [
            ("a.test,maintenance", "a.test", "a.test"),
            ("a.test,maintenance,allow=::1", "a.test", "a.test"),
            ("a.test,maintenance,allow=::1", "a.test,allow=::/64", "a.test,allow=::/64"),
            ("a.test,maintenance,allow=::1", "b.test", "a.test,allow=::1"),
            ("a.test,maintenance,allow=::1", "a.test,maintenance", "a.test,maintenance"),
            ("a.test,allow=::1", "a.test,maintenance", "a.test,maintenance"),
            ("a.test", "a.test,allow=::1,maintenance,compress", "a.test,allow=::1,maintenance"),
            ("a.test", "a.test a.test/x,maintenance", "a.test a.test/x,maintenance"),
            ("a.test", "a.test,maintenance a.test/x", "a.test,maintenance a.test/x"),
            (
                "a.test",
                "a.test,maintenance a.test/x,maintenance=false",
                "a.test,maintenance a.test/x,maintenance=false",
            ),
            (
                "*.a.test,tls=off",
                "*.a.test,tls=off,maintenance b.a.test",
                "*.a.test,tls=off,maintenance b.a.test",
            ),
        ] {
            let kept = keep_protections(&list(earlier).unwrap(), &list(present).unwrap());
            assert_eq!(kept, list(expected).unwrap(), "{earlier} after {present}");
            assert_eq!(keep_protections(&kept, &kept), kept);
        }
    }

    #[test]
    fn protections_and_maintenance_are_no_release() {
        for (earlier, later, expected) in [
            ("a.test b.test", "b.test,auth=secret:s a.test,maintenance", true),
            ("a.test,allow=::1,maintenance", "a.test", true),
            ("a.test", "a.test a.test/x,allow=::1", true),
            ("a.test", "a.test a.test/x,allow=::1,port=81", false),
            ("a.test", "a.test,maintenance,compress", false),
            ("a.test", "a.test b.test,allow=::1", false),
        ] {
            let found = differ_only_in_protections(&list(earlier).unwrap(), &list(later).unwrap());
            assert_eq!(found, expected, "{earlier} to {later}");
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
