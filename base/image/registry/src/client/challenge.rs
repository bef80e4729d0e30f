//! The `WWW-Authenticate` headers of registries, with their deviations from the standard.

use http::HeaderMap;
use http::header::WWW_AUTHENTICATE;

/// The kind of credentials that a registry requires.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Challenge {
    /// A user name and password.
    Basic,
    /// A token from another server.
    Bearer(Bearer),
}

/// Where to get a token.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Bearer {
    /// The URL of the token server.
    pub(crate) realm: String,
    /// The name of the registry at the token server. Some registries omit it.
    pub(crate) service: Option<String>,
    /// The suggested rights, such as `repository:web:pull`, separated by spaces. Can be empty.
    pub(crate) scope: String,
}

impl Challenge {
    /// The best supported challenge: tokens before passwords.
    pub(crate) fn select(headers: &HeaderMap) -> Option<Self> {
        let values =
            headers.get_all(WWW_AUTHENTICATE).iter().filter_map(|value| value.to_str().ok());
        let schemes: Vec<_> = values.flat_map(parse).collect();
        let bearer = schemes.iter().find_map(Scheme::to_bearer).map(Self::Bearer);
        let has_basic = schemes.iter().any(|scheme| scheme.name.eq_ignore_ascii_case("basic"));
        bearer.or(has_basic.then_some(Self::Basic))
    }
}

/// Parses a `WWW-Authenticate` header and discards the result. Only for fuzz tests.
pub fn parse_challenge(header: &str) {
    let mut headers = HeaderMap::new();
    if let Ok(value) = header.as_bytes().try_into() {
        headers.insert(WWW_AUTHENTICATE, value);
    }
    drop(Challenge::select(&headers));
}

/// An authentication scheme, with the names and values of its parameters.
struct Scheme {
    name: String,
    parameters: Vec<(String, String)>,
}

impl Scheme {
    fn to_bearer(&self) -> Option<Bearer> {
        let get = |name: &str| {
            let (_, value) =
                self.parameters.iter().find(|(key, _)| key.eq_ignore_ascii_case(name))?;
            (!value.is_empty()).then(|| value.clone())
        };
        let realm = get("realm").filter(|_| self.name.eq_ignore_ascii_case("bearer"))?;
        Some(Bearer { realm, service: get("service"), scope: get("scope").unwrap_or_default() })
    }
}

/// Splits a header into schemes. Each starts at a word without `=`; earlier parameters are ignored.
fn parse(header: &str) -> Vec<Scheme> {
    let mut schemes: Vec<Scheme> = Vec::new();
    let mut rest = header;
    loop {
        rest = rest.trim_start_matches([' ', '\t', ',']);
        if rest.is_empty() {
            return schemes;
        }
        let end = rest.find([' ', '\t', ',', '=']).unwrap_or(rest.len());
        let (word, after_word) = rest.split_at(end);
        if let Some(after_equals) = after_word.trim_start().strip_prefix('=') {
            let (value, after_value) = parse_value(after_equals.trim_start());
            if let Some(scheme) = schemes.last_mut() {
                scheme.parameters.push((word.to_owned(), value));
            }
            rest = after_value;
        } else {
            schemes.push(Scheme { name: word.to_owned(), parameters: Vec::new() });
            rest = after_word;
        }
    }
}

/// A value with or without quotes, and the text after it. The closing quote may be missing.
fn parse_value(text: &str) -> (String, &str) {
    let Some(quoted) = text.strip_prefix('"') else {
        let end = text.find([',', ' ', '\t']).unwrap_or(text.len());
        return (text[..end].to_owned(), &text[end..]);
    };
    let mut value = String::new();
    let mut chars = quoted.char_indices();
    while let Some((at, character)) = chars.next() {
        match character {
            '"' => return (value, &quoted[at + 1..]),
            '\\' => value.extend(chars.next().map(|(_, escaped)| escaped)),
            other => value.push(other),
        }
    }
    (value, "")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn select(values: &[&str]) -> Option<Challenge> {
        let values = values.iter().map(|value| (WWW_AUTHENTICATE, value.parse().expect("valid")));
        Challenge::select(&values.collect())
    }

    fn bearer(realm: &str, service: Option<&str>, scope: &str) -> Option<Challenge> {
        Some(Challenge::Bearer(Bearer {
            realm: realm.to_owned(),
            service: service.map(str::to_owned),
            scope: scope.to_owned(),
        }))
    }

    #[test]
    fn challenges_of_real_registries_are_understood() {
        let hub = r#"Bearer realm="https://auth.docker.io/token",service="registry.docker.io""#;
        let realm = "https://auth.docker.io/token";
        assert_eq!(select(&[hub]), bearer(realm, Some("registry.docker.io"), ""));
        let google = r#"Bearer realm="https://gcr.io/v2/token",service=gcr.io"#;
        assert_eq!(select(&[google]), bearer("https://gcr.io/v2/token", Some("gcr.io"), ""));
        let nexus = r#"BASIC realm="Sonatype Nexus Repository Manager""#;
        assert_eq!(select(&[nexus]), Some(Challenge::Basic));
    }

    #[test]
    fn tokens_come_before_passwords() {
        let expected = bearer("https://a/t", None, "repository:a:pull,push");
        let scope = r#"scope="repository:a:pull,push""#;
        let combined_header = format!(r#"Basic realm="x", bearer  Realm = "https://a/t", {scope}"#);
        assert_eq!(select(&[&combined_header]), expected);
        let bearer_header = format!(r#"Bearer realm="https://a/t",{scope}"#);
        assert_eq!(select(&["Negotiate", "Basic realm=x", &bearer_header]), expected);
    }

    #[test]
    fn missing_closing_quote_is_tolerated_but_unusable_headers_are_not() {
        let expected = bearer(r#"https://a/"t"#, Some("s"), "");
        assert_eq!(select(&[r#"Bearer service=s,realm="https://a/\"t"#]), expected);
        for unusable in ["", "Negotiate abc==", "Bearer service=x", r#"realm="x""#, "=,="] {
            assert_eq!(select(&[unusable]), None, "{unusable}");
        }
    }

    proptest! {
        #[test]
        fn any_header_is_parsed(header in "[ -~]{0,60}") {
            let _must_not_panic = select(&[&header]);
        }
    }
}
