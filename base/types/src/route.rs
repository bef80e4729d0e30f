//! Routes: HTTP requests for a host and a path reach a service through the proxies of the cluster.

pub mod certificate;
mod inheritance;
mod of_cluster;
mod options;
mod protection;
mod settings;
mod status;

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

pub use inheritance::Exemptions;
use ipnet::IpNet;
pub use options::{PAGE_BYTES_MAX, page_key, passwords_key};
pub use protection::{differ_only_in_protections, keep_protections, serving};
pub use settings::{DnsSettings, ProxySettings, RouteSettings};
pub use status::{
    FailingRoute, LoggedRequest, ProxyStatus, RequestCounts, RequestFailure, RequestReport,
    RouteList, RouteStatus,
};

/// Maximum number of routes of a service.
const ROUTES_MAX: usize = 100;
const HOST_BYTES_MAX: usize = 253;
const DNS_LABEL_BYTES_MAX: usize = 63;
const PATH_BYTES_MAX: usize = 255;
const PORT_DEFAULT: u16 = 80;
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(60);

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
    pub protocol: TaskProtocol,
    /// Whether the proxy strips the prefix `path` from requests before tasks receive them.
    pub strips: bool,
    /// Time limit until the headers of a response. As in `timeout=0`, zero means unlimited.
    pub timeout: Duration,
    /// The host to which visitors are sent. The route then reaches no task.
    pub redirect: Option<String>,
    /// The name of the secret with the users and their passwords.
    pub auth: Option<String>,
    /// The networks from which visitors may come; empty for all.
    pub allow: Vec<IpNet>,
    pub compresses: bool,
    /// The name of the config with the page that replaces the proxy's own 502, 503 and 504.
    pub error_page: Option<String>,
    /// Whether all visitors get 503, except those that `allow` names.
    pub is_in_maintenance: bool,
    pub exemptions: Exemptions,
}

/// The protocol with which the proxy reaches the tasks of a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TaskProtocol {
    Http,
    /// HTTP/2 without TLS.
    H2c,
    /// HTTP/1.1 with TLS. The task may show any certificate, because its address identifies it.
    Https,
}

/// The source of a route's certificate.
#[derive(Clone, Debug, PartialEq, Eq, derive_more::Display)]
#[display(rename_all = "lowercase")]
pub enum Tls {
    /// The ACME authority of the cluster.
    Auto,
    /// The same authority, which validates the host through a DNS record.
    Dns,
    Off,
    /// The newest version of the secret with this name. Like all options, the name is lowercased.
    #[display("secret:{_0}")]
    Secret(String),
}

impl Tls {
    /// Whether the cluster gets the certificate from its authority.
    #[must_use]
    pub fn is_ordered(&self) -> bool {
        matches!(self, Self::Auto | Self::Dns)
    }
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
    /// A route with the default options.
    fn new(host: String, path: String) -> Self {
        Self {
            host,
            path,
            port: PORT_DEFAULT,
            tls: Tls::Auto,
            protocol: TaskProtocol::Http,
            strips: false,
            timeout: TIMEOUT_DEFAULT,
            redirect: None,
            auth: None,
            allow: vec![],
            compresses: false,
            error_page: None,
            is_in_maintenance: false,
            exemptions: Exemptions::default(),
        }
    }

    /// The same route with only the options that a task records.
    #[must_use]
    pub fn basic(&self) -> Self {
        let tls = match &self.tls {
            // The parser refuses `tls=auto` for a wildcard.
            Tls::Dns | Tls::Auto if !self.is_in_dns() => Tls::Off,
            Tls::Dns => Tls::Auto,
            other => other.clone(),
        };
        let Self { port, protocol, strips, timeout, .. } = *self;
        Self {
            port,
            tls,
            protocol,
            strips,
            timeout,
            ..Self::new(self.host.clone(), self.path.clone())
        }
    }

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
            _ => ("https", Some(https_port).filter(|port| *port != 443)),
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
        self.port == other.port && self.protocol == other.protocol
    }

    /// The same route with the port and protocol of `other`, unless one of them is a redirect.
    #[must_use]
    pub fn with_target_of(self, other: &Self) -> Self {
        if self.redirect.is_some() || other.redirect.is_some() {
            return self;
        }
        Self { port: other.port, protocol: other.protocol, ..self }
    }

    /// Whether its host can be in public DNS: it is not a wildcard, a single label, a name below
    /// `localhost`, or an IPv4 address, which is recognized by a number as its last label.
    #[must_use]
    pub fn is_in_dns(&self) -> bool {
        is_domain(&self.host) && !self.host.starts_with('*')
    }
}

fn is_domain(host: &str) -> bool {
    host.rsplit_once('.').is_some_and(|(_, tld)| tld != "localhost" && tld.parse::<u64>().is_err())
}

impl FromStr for Route {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut parts = text.trim().split(',');
        let (host, path) = host_and_path(parts.next().unwrap_or_default())?;
        let mut route = Self::new(host, path);
        let mut seen_keys = vec![];
        for option in parts.map(str::to_ascii_lowercase) {
            let (key, value) = option.split_once('=').unwrap_or((&option, ""));
            // An unset variable in `maintenance=${MAINTENANCE}` must not close the site.
            if matches!(option.as_str(), "compress=" | "maintenance=") {
                return Err(format!("{key} must be true or false, and not empty"));
            }
            route.set_option(key, value)?;
            if seen_keys.iter().any(|known| known == key) {
                return Err(format!("option {key} is there twice"));
            }
            seen_keys.push(key.to_owned());
        }
        route.check_combination(&seen_keys)?;
        route.tidy_exemptions();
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
        match self.protocol {
            TaskProtocol::Http => {}
            TaskProtocol::H2c => f.write_str(",protocol=h2c")?,
            TaskProtocol::Https => f.write_str(",protocol=https")?,
        }
        if self.strips {
            f.write_str(",strip=true")?;
        }
        match self.timeout {
            time if time == TIMEOUT_DEFAULT => {}
            time if time.subsec_nanos() == 0 => write!(f, ",timeout={}s", time.as_secs())?,
            time => write!(f, ",timeout={}ms", time.as_millis())?,
        }
        if let Some(host) = &self.redirect {
            write!(f, ",redirect={host}")?;
        }
        if let Some(name) = &self.auth {
            write!(f, ",auth=secret:{name}")?;
        } else if self.exemptions.auth {
            f.write_str(",auth=off")?;
        }
        if self.exemptions.allow {
            f.write_str(",allow=all")?;
        }
        for (index, network) in self.allow.iter().enumerate() {
            write!(f, "{}{network}", if index == 0 { ",allow=" } else { "+" })?;
        }
        if self.compresses {
            f.write_str(",compress")?;
        }
        if let Some(name) = &self.error_page {
            write!(f, ",error-page=config:{name}")?;
        }
        if self.is_in_maintenance {
            f.write_str(",maintenance")?;
        } else if self.exemptions.maintenance {
            f.write_str(",maintenance=false")?;
        }
        Ok(())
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
            ("*.a.example,tls=DNS", "*.a.example,tls=dns"),
            ("www.a.example,redirect=A.example.", "www.a.example,redirect=a.example"),
            ("a.example,compress=false,maintenance=false,auth=off,allow=all", "a.example"),
            (
                "a.example/x,maintenance=false,allow=ALL,auth=off",
                "a.example/x,auth=off,allow=all,maintenance=false",
            ),
            (
                "a.example,maintenance=true,error-page=config:P,compress=true,auth=secret:S",
                "a.example,auth=secret:s,compress,error-page=config:p,maintenance",
            ),
            (
                "a.example,allow=192.0.2.7+2001:DB8::/32",
                "a.example,allow=192.0.2.7/32+2001:db8::/32",
            ),
        ] {
            let routes = list(text).unwrap();
            assert_eq!(routes[0].to_string(), canonical);
            assert_eq!(list(canonical).unwrap(), routes);
            let basic = routes[0].basic();
            assert_eq!(basic.to_string().parse().as_ref(), Ok(&basic));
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
            ("*.localhost,tls=dns", "tls=off"),
            ("*.com,tls=dns", "tls=off"),
            ("a.example,redirect=a.example", "loop"),
            ("a.example,redirect=https://b.example", "only a host name"),
            ("a.example,redirect=b.example/x", "only a host name"),
            ("a.example,redirect=*.b.example", "only a host name"),
            ("a.example,redirect=b.example,port=80", "cannot have the option port"),
            ("a.example,auth=secret:s,redirect=b.example", "cannot have the option auth"),
            ("a.example,auth=anna:pw", "secret:NAME"),
            ("a.example,allow=", "at least one"),
            ("a.example,allow", "at least one"),
            ("a.example,allow=10.0.0.0/8+", "\"\" is no network"),
            ("a.example,allow=10.0.0.0/33", "\"10.0.0.0/33\" is no network"),
            ("a.example,allow=10.0.0.1/8", "10.0.0.0/8"),
            ("a.example,allow=::ffff:10.0.0.1", "as IPv4"),
            ("a.example,allow=10.0.0.0/8,10.1.0.0/16", "with +"),
            (&format!("a.example,allow=::1{}", "+::1".repeat(100)), "at most 100"),
            ("a.example,error-page=secret:p", "config:NAME"),
            ("a.example,compress=gzip", "true or false"),
            ("a.example,maintenance=", "true or false"),
            ("a.example A.example/", "twice"),
            ("a.example a.example/b,tls=off", "same tls"),
            (&"a.example ".repeat(101), "at most 100"),
        ] {
            let error = list(text).unwrap_err();
            assert!(error.contains(problem), "{text}: {error}");
        }
    }
}
