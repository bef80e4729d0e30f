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
    pub(crate) base_path: String,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Verdict<'a> {
    /// The URL contains the token, so the response sets the cookie.
    Login,
    /// The request has the cookie. Contains its path below the base path.
    Permitted(&'a str),
    /// Contains the reason, which is shown to the user.
    Refused(&'static str),
}

impl Access {
    pub(crate) fn new(port: u16) -> std::io::Result<Self> {
        let random_64_bits = || getrandom::u64().map(|number| format!("{number:016x}"));
        let token = random_64_bits()? + &random_64_bits()?;
        Ok(Self { port, token, base_path: format!("/{}/", random_64_bits()?) })
    }

    pub(crate) fn login_url(&self) -> String {
        format!("http://127.0.0.1:{}/?token={}", self.port, self.token)
    }

    pub(crate) fn set_cookie_header(&self) -> String {
        format!("{COOKIE_PREFIX}{}; Path={}; HttpOnly; SameSite=Strict", self.token, self.base_path)
    }

    pub(crate) fn check<'a>(
        &self,
        method: &Method,
        uri: &'a Uri,
        headers: &HeaderMap,
    ) -> Verdict<'a> {
        let header =
            |name: &str| headers.get(name).map(|value| String::from_utf8_lossy(value.as_bytes()));
        let is_token = |text: &str| bool::from(text.as_bytes().ct_eq(self.token.as_bytes()));
        // The host check stops DNS rebinding. Any port is allowed, because a tunnel can change it.
        let host = header("host").unwrap_or_default();
        if !matches!(host.split(':').next(), Some("127.0.0.1" | "localhost")) {
            return Verdict::Refused("The host must be 127.0.0.1 or localhost.");
        }
        // Browsers omit `Origin` from same-origin GET requests, but always send it with POST.
        let has_own_origin = match header("origin") {
            Some(origin) => origin == format!("http://{host}"),
            None => method == Method::GET,
        };
        let url_has_token = is_token(&parameter(uri.query().unwrap_or_default(), "token"));
        if has_own_origin && method == Method::GET && url_has_token {
            return Verdict::Login;
        }
        // `Sec-Fetch-Site` also reveals GET requests from other pages. Only a login may be one.
        let site = header("sec-fetch-site");
        if !has_own_origin || !matches!(site.as_deref(), None | Some("none" | "same-origin")) {
            return Verdict::Refused("The request comes from another origin.");
        }
        let cookies = header("cookie").unwrap_or_default();
        let has_token = cookies
            .split(';')
            .filter_map(|cookie| cookie.trim().strip_prefix(COOKIE_PREFIX))
            .any(is_token);
        match uri.path().strip_prefix(&self.base_path) {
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
        let access = Access { port: 1, token: "t".to_owned(), base_path: "/b/".to_owned() };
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
            headers.insert("host", "localhost:1".parse().unwrap());
            headers.insert("cookie", "swarm-dashboard=t".parse().unwrap());
            headers.insert(name, value.as_bytes().try_into().unwrap());
            let verdict = format!("{:?}", access.check(&method, &uri.parse().unwrap(), &headers));
            assert!(verdict.starts_with(expected), "{uri} {name}: {value}: {verdict}");
        }
    }
}
