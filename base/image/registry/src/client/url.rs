//! URLs of registries, token servers and storage servers.

use std::fmt;
use std::net::IpAddr;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use url::Position;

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
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-._:[]".contains(&byte);
        let url = Url::parse(&format!("{}://{authority}", scheme(https)))?;
        authority.bytes().all(is_allowed).then_some(url.origin)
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

fn scheme(https: bool) -> &'static str {
    if https { "https" } else { "http" }
}

fn default_port(https: bool) -> u16 {
    if https { HTTPS_PORT } else { HTTP_PORT }
}

/// An absolute URL.
#[derive(Clone, Debug, PartialEq, Eq, derive_more::Display)]
#[display("{}://{origin}{path}", scheme(origin.https))]
pub(crate) struct Url {
    pub(crate) origin: Origin,
    /// Path and query. Starts with a slash.
    pub(crate) path: String,
}

impl Url {
    /// Parses an `http` or `https` URL. URLs with user names are refused.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        // URLs that parsers disagree on are refused: only browsers take `\` for `/`.
        let start = text.split(['?', '#']).next()?;
        if !start.contains("://") || start.contains('\\') {
            return None;
        }
        Self::of(&url::Url::parse(text).ok()?)
    }

    fn of(url: &url::Url) -> Option<Self> {
        let has_login = !url.username().is_empty() || url.password().is_some();
        if has_login || !matches!(url.scheme(), "http" | "https") {
            return None;
        }
        let origin = Origin {
            https: url.scheme() == "https",
            host: url.host_str()?.trim_matches(['[', ']']).to_owned(),
            port: url.port_or_known_default()?,
        };
        Some(Self { origin, path: url[Position::BeforePath..Position::AfterQuery].to_owned() })
    }

    /// Resolves a `Location` relative to this URL. Registries behind a TLS proxy often name
    /// themselves with `http`: such a URL gets this origin, and so keeps HTTPS.
    pub(crate) fn join(&self, location: &str) -> Option<Self> {
        let mut url = Self::of(&url::Url::parse(&self.to_string()).ok()?.join(location).ok()?)?;
        // Behind a proxy, a registry may not know its public port, and omit it.
        let is_own_or_no_port = [self.origin.port, HTTP_PORT].contains(&url.origin.port);
        let drops_tls = self.origin.https && !url.origin.https;
        if drops_tls && self.origin.host == url.origin.host && is_own_or_no_port {
            url.origin = self.origin.clone();
        }
        Some(url)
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
}

/// Encodes parameters for a query or a form. `:/,` are valid in queries and stay, so that scopes
/// remain readable.
pub(crate) fn encode_query(parameters: &[(&str, &str)]) -> String {
    const RESERVED: &AsciiSet =
        &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    const ESCAPED: &AsciiSet = &RESERVED.remove(b':').remove(b'/').remove(b',');
    let pairs = parameters
        .iter()
        .map(|(name, value)| format!("{name}={}", utf8_percent_encode(value, ESCAPED)));
    pairs.collect::<Vec<_>>().join("&")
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
            (
                "https://xn--bcher-kva.example/a%2Fb?c=%2B+",
                "https://xn--bcher-kva.example/a%2Fb?c=%2B+",
            ),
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
