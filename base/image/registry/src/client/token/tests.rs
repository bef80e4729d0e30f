//! Tests of the allowed token servers, of fingerprints of credentials, and of token lifetimes.

use super::*;

fn origin(url: &str) -> Origin {
    Url::parse(url).expect("a valid URL").origin
}

#[test]
fn token_servers_need_https_unless_they_share_the_host_of_an_http_registry() {
    let [https, http] = ["https://reg.example:5000", "http://reg.example:5000"].map(origin);
    for (token_server, registry, expected_url) in [
        ("https://auth.example/t", &https, Some("https://auth.example/t")),
        ("https://auth.example/t", &http, Some("https://auth.example/t")),
        ("http://auth.example/t", &https, None),
        ("http://auth.example/t", &http, None),
        ("http://reg.example:81/t", &http, Some("http://reg.example:81/t")),
        ("http://reg.example:81/t", &https, None),
        // Behind a TLS proxy, a registry names itself with `http`; the URL is corrected.
        ("http://reg.example/t?a=b", &https, Some("https://reg.example:5000/t?a=b")),
        ("http://sub.reg.example/t", &http, None),
        ("https://user@auth.example/t", &https, None),
        ("file:///etc/passwd", &https, None),
        ("/token", &https, None),
    ] {
        let found = token_server_url(token_server, registry).ok().map(|url| url.to_string());
        assert_eq!(found.as_deref(), expected_url, "{token_server} from {registry:?}");
    }
}

#[test]
fn fingerprints_distinguish_all_parts() {
    let password = |username: &str, password: &str| Credentials::Password {
        username: username.to_owned(),
        password: password.to_owned(),
    };
    // Only its kind distinguishes this token from the first password.
    let token = Credentials::IdentityToken { username: "a".to_owned(), token: "b".to_owned() };
    let all = [password("a", "b"), password("a", "c"), password("b", "b"), token];
    let fingerprints: std::collections::HashSet<_> = all.iter().map(fingerprint).collect();
    assert_eq!(fingerprints.len(), all.len());
    assert_eq!(fingerprint(&password("a", "b")), fingerprint(&all[0]));
}

#[test]
fn lifetimes_have_a_default() {
    let seconds = |json: &str| {
        let grant: Grant = serde_json::from_str(json).expect("valid");
        grant.lifetime().as_secs()
    };
    assert_eq!(seconds(r#"{"token":"a","expires_in":300}"#), 300);
    assert_eq!(seconds(r#"{"token":"a"}"#), 60, "the default of the specification");
    assert_eq!(seconds(r#"{"token":"a","expires_in":0}"#), 60);
    assert_eq!(seconds(r#"{"token":"a","expires_in":1e300}"#), 60);
}
