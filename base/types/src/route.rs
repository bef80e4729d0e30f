//! Routes: HTTP requests for a host and a path reach a service through the proxies of the cluster.

mod of_cluster;
mod settings;
mod status;

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

pub use settings::{ProxySettings, RouteSettings};
pub use status::{
    FailingRoute, LoggedRequest, ProxyStatus, RequestCounts, RequestFailure, RequestReport,
    RouteList, RouteStatus,
};

use crate::duration;

/// Maximum number of routes of a service.
const ROUTES_MAX: usize = 100;
const HOST_BYTES_MAX: usize = 253;
const DNS_LABEL_BYTES_MAX: usize = 63;
const PATH_BYTES_MAX: usize = 255;
const PORT_DEFAULT: u16 = 80;
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(60);
const TIMEOUT_MAX: Duration = Duration::from_hours(24);

/// A route such as `shop.example.com/api,port=9000`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Route {
    /// Host name in lower case. A leading `*` stands for one DNS label.
    pub host: String,
    /// Prefix of the request path, in whole segments without a final slash; empty for all paths.
    pub path: String,
    /// The port in the container.
    pub port: u16,
    pub tls: Tls,
    /// Whether the proxy reaches tasks with HTTP/2 without TLS (h2c) instead of HTTP/1.1.
    pub is_h2c: bool,
    /// Whether the proxy strips the prefix `path` from requests before tasks receive them.
    pub strips: bool,
    /// Time limit until the headers of a response. As in `timeout=0`, zero means unlimited.
    pub timeout: Duration,
}

/// The source of a route's certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Tls {
    /// The ACME authority of the cluster.
    Auto,
    Off,
    /// The newest version of the secret with this name. Like all options, the name is lowercased.
    Secret(String),
}

/// Parses routes that are separated by white space.
pub fn list(text: &str) -> Result<Vec<Route>, String> {
    if text.split_whitespace().count() > ROUTES_MAX {
        return Err(format!("a service can have at most {ROUTES_MAX} routes"));
    }
    let mut routes: Vec<Route> = vec![];
    for word in text.split_whitespace() {
        let route: Route = word.parse()?;
        for other in routes.iter().filter(|other| other.host == route.host) {
            if other.path == route.path {
                return Err(format!("route {} is there twice", route.name()));
            }
            if other.tls != route.tls {
                return Err(format!("all routes of {} need the same tls", route.host));
            }
        }
        routes.push(route);
    }
    Ok(routes)
}

/// Parses `HOST[/PATH]`, and returns host and path in the form that [`Route`] describes.
pub fn host_and_path(text: &str) -> Result<(String, String), String> {
    let (raw_host, raw_path) = text.split_at(text.find('/').unwrap_or(text.len()));
    let host = raw_host.strip_suffix('.').unwrap_or(raw_host).to_ascii_lowercase();
    let is_label = |label: &str| {
        (1..=DNS_LABEL_BYTES_MAX).contains(&label.len())
            && !(label.starts_with('-') || label.ends_with('-'))
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
    };
    let mut labels = host.strip_prefix("*.").unwrap_or(&host).split('.');
    if host.len() > HOST_BYTES_MAX || !labels.all(is_label) {
        return Err("a route starts with a host name such as shop.example.com or *.example.com, without scheme \
                    and with its port as in HOST,port=8080; international names need their xn-- form".to_owned());
    }
    let path = raw_path.strip_suffix('/').unwrap_or(raw_path);
    let is_segment = |segment: &str| {
        !matches!(segment, "" | "." | "..")
            && segment.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._~".contains(&byte))
    };
    if path.len() > PATH_BYTES_MAX || !path.split('/').skip(1).all(is_segment) {
        return Err(format!(
            "the path must be a prefix such as /api/v2, with at most {PATH_BYTES_MAX} letters, digits and -._~"
        ));
    }
    Ok((host, path.to_owned()))
}

impl Route {
    /// Host and path, which identify it.
    #[must_use]
    pub fn name(&self) -> String {
        format!("{}{}", self.host, self.path)
    }

    /// Its address for a browser, given the ports of the proxies.
    #[must_use]
    pub fn url(&self, [http_port, https_port]: [u16; 2]) -> String {
        let (scheme, port) = match self.tls {
            Tls::Off => ("http", Some(http_port).filter(|port| *port != 80)),
            Tls::Auto | Tls::Secret(_) => ("https", Some(https_port).filter(|port| *port != 443)),
        };
        let port = port.map(|port| format!(":{port}")).unwrap_or_default();
        format!("{scheme}://{}{port}{}", self.host, self.path)
    }

    /// Whether both have the same host and path.
    #[must_use]
    pub fn has_name_of(&self, other: &Self) -> bool {
        self.host == other.host && self.path == other.path
    }

    /// Whether both have the same target: they reach a task on the same port and protocol.
    #[must_use]
    pub fn has_target_of(&self, other: &Self) -> bool {
        self.port == other.port && self.is_h2c == other.is_h2c
    }

    /// The same route with the port and protocol of `other`.
    #[must_use]
    pub fn with_target_of(self, other: &Self) -> Self {
        Self { port: other.port, is_h2c: other.is_h2c, ..self }
    }

    /// Whether its host can be in public DNS: it is not a wildcard, a single label, a name below
    /// `localhost`, or an IPv4 address, which is recognized by a number as its last label.
    #[must_use]
    pub fn is_in_dns(&self) -> bool {
        let is_domain = |tld: &str| tld != "localhost" && tld.parse::<u64>().is_err();
        !self.host.starts_with('*')
            && self.host.rsplit_once('.').is_some_and(|(_, tld)| is_domain(tld))
    }

    fn set_option(&mut self, key: &str, value: &str) -> Result<(), &'static str> {
        match (key, value) {
            ("port", _) => {
                let port = value.parse().ok().filter(|port| *port > 0);
                self.port = port.ok_or("port must be a number from 1 to 65535")?;
            }
            ("tls", "auto") => self.tls = Tls::Auto,
            ("tls", "off") => self.tls = Tls::Off,
            ("tls", _) => {
                let is_name = |name: &&str| {
                    !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_graphic())
                };
                let name = value.strip_prefix("secret:").filter(is_name);
                self.tls =
                    Tls::Secret(name.ok_or("tls must be auto, off or secret:NAME")?.to_owned());
            }
            ("protocol", "http" | "h2c") => self.is_h2c = value == "h2c",
            ("protocol", _) => return Err("protocol must be http or h2c"),
            // A bare `strip` has an empty value, and means true.
            ("strip", "" | "true" | "false") => self.strips = value != "false",
            ("strip", _) => return Err("strip must be true or false"),
            ("timeout", _) => {
                let is_valid = |time: &Duration| {
                    let is_whole_millis = time.subsec_nanos().is_multiple_of(1_000_000);
                    *time <= TIMEOUT_MAX && is_whole_millis
                };
                let time = duration::parse(value).ok().filter(is_valid);
                self.timeout =
                    time.ok_or("timeout must be 0 or a duration from 1ms to 24h, such as 60s")?;
            }
            _ => {
                return Err(
                    "the options are port, tls, protocol, strip and timeout, separated by commas without spaces",
                );
            }
        }
        Ok(())
    }
}

impl FromStr for Route {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut parts = text.trim().split(',');
        let (host, path) = host_and_path(parts.next().unwrap_or_default())?;
        let mut route = Self {
            host,
            path,
            port: PORT_DEFAULT,
            tls: Tls::Auto,
            is_h2c: false,
            strips: false,
            timeout: TIMEOUT_DEFAULT,
        };
        let mut seen_keys = vec![];
        for option in parts.map(str::to_ascii_lowercase) {
            let (key, value) = option.split_once('=').unwrap_or((&option, ""));
            route.set_option(key, value)?;
            if seen_keys.iter().any(|known| known == key) {
                return Err(format!("option {key} is there twice"));
            }
            seen_keys.push(key.to_owned());
        }
        if route.tls == Tls::Auto && !route.is_in_dns() {
            return Err(format!(
                "no authority can validate {} over HTTP: add tls=off or tls=secret:NAME",
                route.host
            ));
        }
        Ok(route)
    }
}

/// Omits the options with their default values.
impl fmt::Display for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name())?;
        if self.port != PORT_DEFAULT {
            write!(f, ",port={}", self.port)?;
        }
        if self.tls != Tls::Auto {
            write!(f, ",tls={}", self.tls)?;
        }
        if self.is_h2c {
            f.write_str(",protocol=h2c")?;
        }
        if self.strips {
            f.write_str(",strip=true")?;
        }
        match self.timeout {
            time if time == TIMEOUT_DEFAULT => Ok(()),
            time if time.subsec_nanos() == 0 => write!(f, ",timeout={}s", time.as_secs()),
            time => write!(f, ",timeout={}ms", time.as_millis()),
        }
    }
}

impl fmt::Display for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Auto => f.write_str("auto"),
            Self::Off => f.write_str("off"),
            Self::Secret(name) => write!(f, "secret:{name}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spellings_of_a_route_are_equal() {
        for (text, canonical) in [
            ("Shop.Example.COM./,port=80,TLS=Auto,timeout=1m", "shop.example.com"),
            ("a.example/Api/v2/,strip,port=9", "a.example/Api/v2,port=9,strip=true"),
            ("*.example.com,tls=secret:Wild", "*.example.com,tls=secret:wild"),
            (
                "localhost,protocol=h2c,tls=off,timeout=0",
                "localhost,tls=off,protocol=h2c,timeout=0s",
            ),
            ("a.example,timeout=1.5s\r\n", "a.example,timeout=1500ms"),
        ] {
            let routes = list(text).unwrap();
            assert_eq!(routes[0].to_string(), canonical);
            assert_eq!(list(canonical).unwrap(), routes);
        }
    }

    #[test]
    fn invalid_routes_name_what_is_allowed() {
        for (text, problem) in [
            ("https://a.example", "without scheme"),
            ("a.example:8080", "without scheme"),
            ("bücher.example", "xn--"),
            ("a.*.example", "host name"),
            ("a..example", "host name"),
            ("/api", "host name"),
            ("a.example/a/../b", "the path"),
            ("a.example//", "the path"),
            ("a.example/api/*", "the path"),
            ("a.example,port=0", "1 to 65535"),
            ("a.example, port=1", "without spaces"),
            ("a.example,port=1,port=2", "twice"),
            ("a.example,tls=secret:", "secret:NAME"),
            ("a.example,timeout=1us", "1ms to 24h"),
            ("*.example.com", "tls=off"),
            ("web.localhost", "tls=off"),
            ("10.0.0.1", "tls=off"),
            ("true", "tls=off"), // A host name with a single label.
            ("a.example A.example/", "twice"),
            ("a.example a.example/b,tls=off", "same tls"),
            (&"a.example ".repeat(101), "at most 100"),
        ] {
            let error = list(text).unwrap_err();
            assert!(error.contains(problem), "{text}: {error}");
        }
    }
}
