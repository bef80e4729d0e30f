//! Keeps other users of the machine, and other pages in the browser, away from the dashboard.
//!
//! The printed address contains a random token, which the browser exchanges for a cookie:
//!
//! ```text
//! GET /?token=TOKEN    sets the cookie for the random path /BASE/, and redirects there
//! GET /BASE/nodes      needs the cookie, a loopback host, and no other origin
//! ```

use http::{HeaderMap, Method, Uri};
use subtle::ConstantTimeEq as _;

use crate::address::parameter;

const COOKIE_PREFIX: &str = "swarm-dashboard=";

pub(crate) struct Access {
    port: u16,
    token: String,
    /// The random prefix of all paths. Browsers send a cookie to every port of a host, but only
    /// below its path, so the local server of another user cannot obtain it.
    pub(crate) base: String,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Verdict<'a> {
    /// The request is for the address with the token, and receives the cookie.
    Login,
    /// The request has the cookie. Contains its path below the base.
    Permitted(&'a str),
    Refused(&'static str),
}

impl Access {
    pub(crate) fn new(port: u16) -> std::io::Result<Self> {
        let random = || getrandom::u64().map(|number| format!("{number:016x}"));
        Ok(Self { port, token: random()? + &random()?, base: format!("/{}/", random()?) })
    }

    pub(crate) fn url(&self) -> String {
        format!("http://127.0.0.1:{}/?token={}", self.port, self.token)
    }

    pub(crate) fn cookie(&self) -> String {
        format!("{COOKIE_PREFIX}{}; Path={}; HttpOnly; SameSite=Strict", self.token, self.base)
    }

    pub(crate) fn check<'a>(
        &self,
        method: &Method,
        uri: &'a Uri,
        headers: &HeaderMap,
    ) -> Verdict<'a> {
        let header =
            |name: &str| headers.get(name).map(|header| String::from_utf8_lossy(header.as_bytes()));
        let is_token = |text: &str| bool::from(text.as_bytes().ct_eq(self.token.as_bytes()));
        // The host check stops DNS rebinding. Any port is allowed, because a tunnel can change it.
        let host = header("host").unwrap_or_default();
        if !matches!(host.split(':').next(), Some("127.0.0.1" | "localhost")) {
            return Verdict::Refused("The host must be 127.0.0.1 or localhost.");
        }
        // Browsers omit `Origin` from same-origin GET requests, but always send it with POST.
        let has_own_origin = header("origin")
            .map_or(method == Method::GET, |origin| origin == format!("http://{host}"));
        if has_own_origin
            && method == Method::GET
            && is_token(&parameter(uri.query().unwrap_or_default(), "token"))
        {
            return Verdict::Login;
        }
        if !has_own_origin
            || !matches!(header("sec-fetch-site").as_deref(), None | Some("none" | "same-origin"))
        {
            return Verdict::Refused("The request comes from another origin.");
        }
        let cookies = header("cookie").unwrap_or_default();
        let has_token = cookies
            .split(';')
            .filter_map(|cookie| cookie.trim().strip_prefix(COOKIE_PREFIX))
            .any(is_token);
        match uri.path().strip_prefix(&self.base) {
            Some(path) if has_token => Verdict::Permitted(path),
            _ => Verdict::Refused("Open the address that `swarmctl dashboard` has printed."),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_need_token_host_and_origin() {
        let access = Access { port: 1, token: "t".to_owned(), base: "/b/".to_owned() };
        // Each request has a valid host and cookie, and the header of its row replaces or adds one.
        for (method, uri, (name, value), expected) in [
            (Method::GET, "/?token=t", ("cookie", ""), "Login"),
            (Method::GET, "/?token=t", ("host", "localhost.example.com"), "Refused"),
            (Method::GET, "/?token=", ("cookie", ""), "Refused"),
            (Method::GET, "/b/nodes", ("cookie", "a=ü; swarm-dashboard=t"), "Permitted"),
            (Method::GET, "/b/nodes", ("cookie", "swarm-dashboard=tt"), "Refused"),
            (Method::GET, "/b/nodes", ("sec-fetch-site", "same-site"), "Refused"),
            (Method::GET, "/b/nodes", ("origin", "null"), "Refused"),
            (Method::POST, "/b/apply", ("origin", "http://localhost:1"), "Permitted"),
            (Method::POST, "/b/apply", ("origin", "http://localhost:2"), "Refused"),
            // The header is irrelevant: this POST lacks an origin.
            (Method::POST, "/b/apply", ("accept", "*/*"), "Refused"),
        ] {
            let mut headers = HeaderMap::new();
            for (name, value) in
                [("host", "localhost:1"), ("cookie", "swarm-dashboard=t"), (name, value)]
            {
                headers.insert(name, value.as_bytes().try_into().unwrap());
            }
            let verdict = format!("{:?}", access.check(&method, &uri.parse().unwrap(), &headers));
            assert!(verdict.starts_with(expected), "{uri} {name}: {value}: {verdict}");
        }
    }
}
