//! URLs of registries, token servers and storage servers.

use std::fmt::{self, Write as _};
use std::net::IpAddr;

const HTTP_PORT: u16 = 80;
pub(crate) const HTTPS_PORT: u16 = 443;

/// Scheme, host and port: the unit by which the client decides where credentials may go.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Origin {
    pub(crate) https: bool,
    /// In lower case, IPv6 addresses without brackets.
    pub(crate) host: String,
    pub(crate) port: u16,
}

impl Origin {
    /// Parses `host`, `host:port`, `[address]` or `[address]:port`.
    pub(crate) fn parse(https: bool, authority: &str) -> Option<Self> {
        let (host, after_host) = match authority.strip_prefix('[') {
            Some(rest) => {
                let (host, after_host) = rest.split_once(']')?;
                host.parse::<std::net::Ipv6Addr>().ok()?;
                (host, after_host)
            }
            None => authority.split_at(authority.find(':').unwrap_or(authority.len())),
        };
        let is_host_byte = |byte: u8| byte.is_ascii_alphanumeric() || b"-._:".contains(&byte);
        if host.is_empty() || !host.bytes().all(is_host_byte) {
            return None;
        }
        let port = match after_host.strip_prefix(':') {
            Some(port) if port.bytes().all(|byte| byte.is_ascii_digit()) => port.parse().ok()?,
            Some(_) => return None,
            None if after_host.is_empty() => default_port(https),
            None => return None,
        };
        Some(Self { https, host: host.to_ascii_lowercase(), port })
    }

    /// Like [`Self::parse`], with the scheme `https`.
    pub(crate) fn parse_https(authority: &str) -> Option<Self> {
        Self::parse(true, authority)
    }

    /// The address, if the host is not a name.
    pub(crate) fn ip(&self) -> Option<IpAddr> {
        self.host.parse().ok()
    }

    /// The same server without TLS: on port 80 instead of 443, otherwise on the same port.
    pub(crate) fn without_tls(&self) -> Self {
        let port = if self.port == HTTPS_PORT { HTTP_PORT } else { self.port };
        Self { https: false, port, ..self.clone() }
    }

    fn scheme(&self) -> &'static str {
        if self.https { "https" } else { "http" }
    }

    /// Host and port as in a `CONNECT` request.
    pub(crate) fn host_and_port(&self) -> String {
        if self.host.contains(':') {
            format!("[{}]:{}", self.host, self.port)
        } else {
            format!("{}:{}", self.host, self.port)
        }
    }
}

/// Host and port as in URLs and `Host` headers: without the default port.
impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = self.host_and_port();
        let default = format!(":{}", default_port(self.https));
        f.write_str(text.strip_suffix(&default).unwrap_or(&text))
    }
}

fn default_port(https: bool) -> u16 {
    if https { HTTPS_PORT } else { HTTP_PORT }
}

/// An absolute URL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Url {
    pub(crate) origin: Origin,
    /// Path and query. Starts with a slash.
    pub(crate) path: String,
}

impl Url {
    /// Parses an `http` or `https` URL. URLs with user names are refused.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (scheme, rest) = text.split_once("://")?;
        let https = match scheme.to_ascii_lowercase().as_str() {
            "https" => true,
            "http" => false,
            _ => return None,
        };
        let (authority, tail) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
        let path = without_fragment(tail);
        let slash = if path.starts_with('/') { "" } else { "/" };
        Some(Self { origin: Origin::parse(https, authority)?, path: format!("{slash}{path}") })
    }

    /// Resolves a `Location` relative to this URL. Registries behind a TLS proxy often name
    /// themselves with `http`: such a URL gets this origin, and so keeps HTTPS.
    pub(crate) fn join(&self, location: &str) -> Option<Self> {
        let location = location.trim();
        if let Some(rest) = location.strip_prefix("//") {
            return Self::parse(&format!("{}://{rest}", self.origin.scheme()));
        }
        if location.starts_with('/') {
            return Some(self.with_path(without_fragment(location).to_owned()));
        }
        if location.contains("://") {
            let mut url = Self::parse(location)?;
            // Behind a proxy, a registry may not know its public port, and omit it.
            let is_own_or_no_port = [self.origin.port, HTTP_PORT].contains(&url.origin.port);
            let drops_tls = self.origin.https && !url.origin.https;
            if drops_tls && self.origin.host == url.origin.host && is_own_or_no_port {
                url.origin = self.origin.clone();
            }
            return Some(url);
        }
        let path = self.path.split('?').next().unwrap_or_default();
        let parent = &path[..=path.rfind('/')?];
        Some(self.with_path(format!("{parent}{location}")))
    }

    /// Adds encoded parameters to the query.
    pub(crate) fn with_query(mut self, parameters: &str) -> Self {
        if !parameters.is_empty() {
            self.path.push(if self.path.contains('?') { '&' } else { '?' });
            self.path.push_str(parameters);
        }
        self
    }

    /// Whether both have the same host, port and path. The scheme can differ, and so can the port
    /// if each has the default of its scheme, because the text of an origin omits both.
    pub(crate) fn is_same_server(&self, other: &Self) -> bool {
        self.origin.to_string() == other.origin.to_string() && self.path == other.path
    }

    fn with_path(&self, path: String) -> Self {
        Self { origin: self.origin.clone(), path }
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}{}", self.origin.scheme(), self.origin, self.path)
    }
}

fn without_fragment(text: &str) -> &str {
    text.split_once('#').map_or(text, |(start, _fragment)| start)
}

/// Encodes parameters for a query or a form.
pub(crate) fn encode_query(parameters: &[(&str, &str)]) -> String {
    let pairs = parameters.iter().map(|(name, value)| format!("{name}={}", percent_encode(value)));
    pairs.collect::<Vec<_>>().join("&")
}

/// Encodes a value. `:/,` are valid in queries and stay, so that scopes remain readable.
fn percent_encode(text: &str) -> String {
    let mut encoded = String::new();
    for byte in text.bytes() {
        if byte.is_ascii_alphanumeric() || b"-._~:/,".contains(&byte) {
            encoded.push(char::from(byte));
        } else {
            write!(encoded, "%{byte:02X}").expect("a String takes any text");
        }
    }
    encoded
}

#[cfg(test)]
mod tests {
    use super::{Origin, Url, encode_query};

    fn url(text: &str) -> Url {
        Url::parse(text).unwrap_or_else(|| panic!("{text}"))
    }

    #[test]
    fn urls_are_parsed_strictly() {
        for (text, shown) in [
            ("https://Reg.example", "https://reg.example/"),
            ("HTTP://reg.example:80/v2/?a=b#c", "http://reg.example/v2/?a=b"),
            ("https://[::1]:5000?a", "https://[::1]:5000/?a"),
            ("https://reg.example:80", "https://reg.example:80/"),
        ] {
            assert_eq!(url(text).to_string(), shown);
        }
        for text in [
            "reg.example",
            "ftp://reg.example",
            "https://",
            "https://:443",
            "https://user@reg.example",
            "https://reg.example\\@evil.example/",
            "https://reg.example:99999",
            "https://reg.example:+80",
            "https://[::1]evil.example",
            "https://[reg.example]",
        ] {
            assert_eq!(Url::parse(text), None, "{text}");
        }
    }

    #[test]
    fn locations_are_relative_to_the_response() {
        let base = url("https://reg.example:5000/v2/web/blobs/uploads/?mount=a");
        for (location, joined) in [
            ("/v2/x?_state=1", "https://reg.example:5000/v2/x?_state=1"),
            ("x?a", "https://reg.example:5000/v2/web/blobs/uploads/x?a"),
            ("//cdn.example/x", "https://cdn.example/x"),
            ("http://cdn.example/x", "http://cdn.example/x"),
            ("http://reg.example/x", "https://reg.example:5000/x"),
            ("http://reg.example:5000/x", "https://reg.example:5000/x"),
            ("http://reg.example:5001/x", "http://reg.example:5001/x"),
        ] {
            let found = base.join(location).map(|url| url.to_string());
            assert_eq!(found.as_deref(), Some(joined), "{location}");
        }
        assert_eq!(base.join("file:///etc/passwd"), None);
    }

    #[test]
    fn plain_registries_use_port_80_by_default() {
        let plain = |authority| {
            let origin = Origin::parse_https(authority).expect("valid");
            origin.without_tls().host_and_port()
        };
        assert_eq!(plain("reg.example"), "reg.example:80");
        assert_eq!(plain("reg.example:5000"), "reg.example:5000");
    }

    #[test]
    fn parameters_are_encoded() {
        let query = encode_query(&[("scope", "repository:a/b:pull,push"), ("account", "a&b=c +ü")]);
        assert_eq!(query, "scope=repository:a/b:pull,push&account=a%26b%3Dc%20%2B%C3%BC");
        let url = url("https://reg.example/t?x=1").with_query(&query);
        assert!(url.path.starts_with("/t?x=1&scope="));
    }
}
