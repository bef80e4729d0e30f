//! A path inherits the password, the list of addresses and the maintenance of the routes above it.
//!
//! Each of the three comes from the nearest route of the host that sets it. With `a.test,auth=…` and
//! `a.test/api,allow=…`, the path `/api` has both protections, whichever service it belongs to. The
//! options `auth=off`, `allow=all` and `maintenance=false` end one for a path and all below it.

use super::Route;

/// A service that orders its own certificate answers its authority here, which has no password.
const ACME_PATH: &str = "/.well-known/acme-challenge";

/// The protections that a path declines to inherit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Exemptions {
    /// `auth=off`
    pub auth: bool,
    /// `allow=all`
    pub allow: bool,
    /// `maintenance=false`
    pub maintenance: bool,
}

impl Route {
    /// Whether `other` has the same host and a shorter prefix of its path.
    #[must_use]
    pub fn is_below(&self, other: &Self) -> bool {
        let rest = self.path.strip_prefix(&other.path);
        self.host == other.host && rest.is_some_and(|rest| rest.starts_with('/'))
    }

    /// The route with the protections that it inherits from `routes`.
    #[must_use]
    pub fn inheriting<'r>(&'r self, routes: impl IntoIterator<Item = &'r Self>) -> Self {
        if self.path.is_empty() || self.redirect.is_some() || self.path == ACME_PATH {
            return self.clone();
        }
        let mut nearest_first =
            Vec::from_iter(routes.into_iter().filter(|other| self.is_below(other)).chain([self]));
        nearest_first.sort_by_key(|route| std::cmp::Reverse(route.path.len()));
        let nearest = |decides: &dyn Fn(&Self) -> bool| {
            nearest_first.iter().copied().find(|route| decides(route)).unwrap_or(self)
        };
        let auth = nearest(&|route| route.auth.is_some() || route.exemptions.auth).auth.clone();
        let is_in_maintenance =
            nearest(&|route| route.is_in_maintenance || route.exemptions.maintenance)
                .is_in_maintenance;
        // The addresses of `allow` pass the maintenance, so a list from further above would open it.
        let has_list = |route: &Self| {
            !route.allow.is_empty()
                || route.exemptions.allow
                || (is_in_maintenance && route.is_in_maintenance)
        };
        Self { auth, allow: nearest(&has_list).allow.clone(), is_in_maintenance, ..self.clone() }
    }

    /// Drops the exemptions that mean nothing, so that equal routes have one spelling.
    pub(super) fn tidy_exemptions(&mut self) {
        let is_path = !self.path.is_empty();
        self.exemptions.auth &= is_path && self.auth.is_none();
        self.exemptions.allow &= is_path && self.allow.is_empty();
        self.exemptions.maintenance &= is_path && !self.is_in_maintenance;
    }
}

#[cfg(test)]
mod tests {
    use crate::route::list;

    #[test]
    fn path_has_each_protection_of_the_nearest_route_that_sets_it() {
        // The last column has the protections of the last route.
        for (routes, expected) in [
            ("a.test,auth=secret:s,allow=::1 a.test/x", "password, only ::1"),
            ("a.test,auth=secret:s a.test/x,allow=::1", "password, only ::1"),
            ("a.test,allow=::1 a.test/x,allow=::2", "only ::2"),
            ("a.test,auth=secret:s,allow=::1 a.test/x,auth=off", "only ::1"),
            ("a.test,auth=secret:s,allow=::1 a.test/x,allow=all", "password"),
            ("a.test,auth=secret:s a.test/x,auth=off a.test/x/y", ""),
            ("a.test,auth=secret:s a.test/x,redirect=b.test a.test/x/y", "password"),
            ("a.test,maintenance,allow=::1 a.test/x", "maintenance except ::1"),
            ("a.test,maintenance a.test/x,maintenance=false", ""),
            ("a.test,allow=::1 a.test/x,maintenance", "maintenance"),
            ("a.test,allow=::1 a.test/x,maintenance a.test/x/y,maintenance=false", "only ::1"),
            ("a.test,auth=secret:s a.test/x,redirect=b.test", ""),
            ("a.test,auth=secret:s a.test/.well-known/acme-challenge", ""),
            ("a.test/x,auth=secret:s a.test/xy", ""),
            ("a.test/x/y,auth=secret:s a.test/x", ""),
            ("b.test,auth=secret:s a.test/x", ""),
        ] {
            let parsed = list(routes).unwrap();
            let last = parsed.last().unwrap().inheriting(&parsed);
            assert_eq!(last.protection().join(", "), expected, "{routes}");
            assert_eq!(last.inheriting(&parsed), last, "{routes}");
            assert_eq!(last.to_string().parse(), Ok(last), "{routes}");
        }
    }
}
