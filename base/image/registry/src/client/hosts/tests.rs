//! Tests that load registry settings from `certs.d` directories in a temporary directory.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

use tls_client::TrustedCertificates;

use super::file::HostsFile;
use super::{Host, HostOptions, Purpose};
use crate::client::connect::PlainHttp;

struct Fixture {
    dir: tempfile::TempDir,
    insecure: Vec<String>,
    hub_mirrors: Vec<String>,
}

impl Fixture {
    fn new(files: &[(&str, &str)]) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        for (name, text) in files {
            let path = dir.path().join(name);
            std::fs::create_dir_all(path.parent().expect("has a parent")).expect("created");
            std::fs::write(path, text).expect("written");
        }
        Self { dir, insecure: vec![], hub_mirrors: vec![] }
    }

    /// Returns the servers to try first, usually mirrors, and the registry. Panics on a warning.
    fn load(&self, domain: &str, purpose: Purpose) -> Result<(Vec<Host>, Host), crate::Error> {
        self.load_with(domain, purpose, &|warning| panic!("{warning}"))
    }

    fn load_with(
        &self,
        domain: &str,
        purpose: Purpose,
        on_ignored: &dyn Fn(String),
    ) -> Result<(Vec<Host>, Host), crate::Error> {
        let dirs = ["containerd", "docker"].map(|name| self.dir.path().join(name));
        let options = HostOptions {
            dirs: &dirs,
            insecure: &self.insecure,
            hub_mirrors: &self.hub_mirrors,
            system_certificates: &Arc::new(TrustedCertificates::default()),
            connect_timeout: Duration::from_secs(30),
            pause_max: Duration::ZERO,
            on_ignored,
        };
        options.load(domain, purpose)
    }

    /// The URL of the tag list of the repository `a/b` at each server, in the order of attempts.
    fn urls(&self, domain: &str, purpose: Purpose) -> Vec<String> {
        let (mirrors, registry) = self.load(domain, purpose).expect("valid settings");
        assert!(!registry.is_mirror);
        let all = mirrors.iter().chain([&registry]);
        all.map(|host| host.object_url("a/b", "tags/list").to_string()).collect()
    }
}

#[test]
fn registries_without_settings_use_https() {
    let fixture = Fixture::new(&[]);
    for (domain, url) in [
        ("docker.io", "https://registry-1.docker.io/v2/a/b/tags/list"),
        ("Reg.example", "https://reg.example/v2/a/b/tags/list"),
        ("[::1]:5000", "https://[::1]:5000/v2/a/b/tags/list"),
    ] {
        assert_eq!(fixture.urls(domain, Purpose::Pull), [url]);
        let (_, registry) = fixture.load(domain, Purpose::Pull).expect("valid");
        assert_eq!(registry.rules.plain_http, PlainHttp::OnLoopback);
    }
}

#[test]
fn mirrors_are_used_in_file_order_for_their_purpose() {
    let content = r#"
        server = "https://up.example"
        [host."https://z.example"]
        capabilities = ["pull"]
        dial_timeout = "300ms"
        [host."http://a.example/v2/cache"]
        override_path = true
        [host."b.example:5000/x/"]
        capabilities = ["pull", "resolve"]
        [host."b.example:5000/x/".header]
        authorization = "Basic abc"
    "#;
    // containerd writes the directory of `host:port` as `host_port_`.
    let fixture = Fixture::new(&[("docker/reg.example_5000_/hosts.toml", content)]);
    let domain = "reg.example:5000";
    let upstream = "https://up.example/v2/a/b/tags/list";
    let pull_only = "https://z.example/v2/a/b/tags/list?ns=reg.example:5000";
    let with_path = "http://a.example/v2/cache/a/b/tags/list?ns=reg.example:5000";
    let with_header = "https://b.example:5000/x/v2/a/b/tags/list?ns=reg.example:5000";
    assert_eq!(fixture.urls(domain, Purpose::Pull), [pull_only, with_path, with_header, upstream]);
    assert_eq!(fixture.urls(domain, Purpose::Resolve), [with_path, with_header, upstream]);
    assert_eq!(fixture.urls(domain, Purpose::RegistryOnly), [upstream]);
    let (mirrors, registry) = fixture.load(domain, Purpose::Pull).expect("valid");
    assert_eq!(mirrors[0].rules.timeout, Duration::from_millis(300));
    assert_eq!(mirrors[1].repository_with_prefix("a/b"), "cache/a/b");
    assert_eq!(registry.repository_with_prefix("a/b"), "a/b");
    assert_eq!(mirrors[2].headers["authorization"], "Basic abc");
    assert!(registry.headers.is_empty());
}

#[test]
fn registries_can_have_their_settings_in_a_section() {
    const HTTPS_URL: &str = "https://reg.example:5000";
    const HTTP_URL: &str = "http://reg.example:5000";
    const HUB_URL: &str = "https://registry-1.docker.io";
    let server_line = format!("server = '{HTTPS_URL}'\n");
    for (domain, optional_server_line, section_url, expected_url) in [
        ("reg.example:5000", server_line.as_str(), HTTPS_URL, HTTPS_URL),
        ("reg.example:5000", "", HTTPS_URL, HTTPS_URL),
        ("reg.example:5000", "", HTTP_URL, HTTP_URL),
        ("reg.example:5000", server_line.as_str(), HTTP_URL, HTTPS_URL),
        ("docker.io", "server = 'https://docker.io'\n", HUB_URL, HUB_URL),
        ("docker.io", "", "https://docker.io", HUB_URL),
    ] {
        let unix_text = format!(
            "{optional_server_line}header = {{ a = 'top', b = 'top' }}
            [host.'{section_url}']
            capabilities = ['pull', 'resolve']
            dial_timeout = '2s'
            header.a = 'section'\n"
        );
        // The second variant has a byte order mark and Windows line endings.
        for text in [unix_text.clone(), format!("\u{feff}{}", unix_text.replace('\n', "\r\n"))] {
            let path = format!("containerd/{domain}/hosts.toml");
            let fixture = Fixture::new(&[(&path, &text)]);
            for purpose in [Purpose::Pull, Purpose::RegistryOnly] {
                let (mirrors, registry) = fixture.load(domain, purpose).expect("valid");
                assert!(mirrors.is_empty(), "{text}");
                assert_eq!(registry.url.to_string(), format!("{expected_url}/v2"), "{text}");
                assert!(!registry.is_mirror);
                assert_eq!(registry.rules.timeout, Duration::from_secs(2));
                let headers = ["a", "b"].map(|name| registry.headers[name].to_str().ok());
                assert_eq!(headers, [Some("section"), Some("top")]);
                let may_be_plain = registry.rules.plain_http == PlainHttp::Allowed;
                assert_eq!(may_be_plain, section_url == HTTP_URL, "{text}");
            }
        }
    }
}

#[test]
fn sections_of_registries_keep_their_place() {
    let content = r#"
        [host."https://reg.example"]
        [host."https://other.example"]
        [host."https://reg.example/cache"]
    "#;
    let fixture = Fixture::new(&[("docker/reg.example/hosts.toml", content)]);
    let (hosts, _) = fixture.load("reg.example", Purpose::Pull).expect("valid");
    let actual: Vec<_> = hosts.iter().map(|host| (host.url.to_string(), host.is_mirror)).collect();
    let expected = [
        ("https://reg.example/v2", false),
        ("https://other.example/v2", true),
        ("https://reg.example/cache/v2", false),
    ];
    assert_eq!(actual, expected.map(|(url, is_mirror)| (url.to_owned(), is_mirror)));
}

#[test]
fn default_settings_only_apply_without_own_ones() {
    let default = r#"host."https://any.example" = {}"#;
    let own = r#"server = "http://other.example""#;
    let fixture = Fixture::new(&[
        ("containerd/_default/hosts.toml", default),
        ("docker/reg.example/hosts.toml", own),
    ]);
    let own_urls = ["http://other.example/v2/a/b/tags/list"];
    assert_eq!(fixture.urls("reg.example", Purpose::Pull), own_urls);
    assert_eq!(fixture.urls("x.example", Purpose::Pull).len(), 2, "mirror and registry");
}

#[test]
fn docker_mirrors_are_for_the_hub() {
    let mut fixture = Fixture::new(&[]);
    fixture.hub_mirrors = vec!["https://m.example/path/".to_owned()];
    let mirror = "https://m.example/path/v2/a/b/tags/list?ns=docker.io";
    assert_eq!(fixture.urls("docker.io", Purpose::Pull)[0], mirror);
    assert_eq!(fixture.urls("ghcr.io", Purpose::Pull).len(), 1, "only the registry");
}

#[test]
fn insecure_registries_are_selected_by_name_or_subnet() {
    let mirror = r#"host."https://m.example" = {}"#;
    let mut fixture = Fixture::new(&[("docker/reg.example:5000/hosts.toml", mirror)]);
    // `*` is an invalid entry, and matches nothing.
    fixture.insecure = [
        "reg.example:5000",
        "10.0.0.0/8",
        "http://Url.example:5000/",
        "https://slash.example/v2/",
        "*",
    ]
    .map(str::to_owned)
    .to_vec();
    for (domain, rule) in [
        ("url.example:5000", PlainHttp::Allowed),
        ("slash.example", PlainHttp::Allowed),
        ("url.example", PlainHttp::OnLoopback),
        ("reg.example:5000", PlainHttp::Allowed),
        ("10.1.1.1:80", PlainHttp::Allowed),
        ("reg.example", PlainHttp::OnLoopback),
        ("11.1.1.1", PlainHttp::OnLoopback),
    ] {
        let (mirrors, registry) = fixture.load(domain, Purpose::Pull).expect("valid");
        assert_eq!(registry.rules.plain_http, rule, "{domain}");
        // A mirror does not become insecure with its registry.
        assert!(mirrors.iter().all(|host| host.rules.plain_http == PlainHttp::OnLoopback));
    }
}

#[test]
fn settings_without_effect_are_reported() {
    let content = r#"
        server = "https://reg.example"
        plain_http = true
        [host."https://cache.example"]
        capabilities = ["pull"]
        dial_addr = "unix:///run/cache.sock"
        [host."https://other.example"]
        dial_addr = "unix:///run/cache.sock"
    "#;
    let fixture = Fixture::new(&[("containerd/reg.example/hosts.toml", content)]);
    let warnings = RefCell::new(vec![]);
    let record_warning = |warning| warnings.borrow_mut().push(warning);
    let loaded = fixture.load_with("reg.example", Purpose::Pull, &record_warning);
    let (mirrors, _registry) = loaded.expect("valid");
    assert_eq!(mirrors.len(), 2);
    let warnings = warnings.into_inner();
    assert_eq!(warnings.len(), 2, "{warnings:?}");
    assert!(warnings[0].contains("hosts.toml: `dial_addr`"), "{warnings:?}");
    assert!(warnings[1].contains("hosts.toml: `plain_http`"), "{warnings:?}");
}

#[test]
fn dial_timeouts_have_the_format_of_go_and_zero_selects_the_default() {
    for (text, seconds) in [("1m30s", Some(90)), ("1h", Some(3600)), ("0s", None)] {
        let file = HostsFile::parse(&format!("dial_timeout = '{text}'")).unwrap();
        let expected = seconds.map(Duration::from_secs);
        assert_eq!(file.settings.dial_timeout(), Ok(expected), "{text}");
    }
}

#[test]
fn invalid_settings_name_file_and_problem() {
    for (file_name, text, problem) in [
        ("hosts.toml", "a = 1\nserver = 2", "line 2: invalid type"),
        ("hosts.toml", "server = 'ftp://x'", "`ftp://x` is not"),
        ("hosts.toml", "dial_timeout = '1x'", "`1x`"),
        ("hosts.toml", "ca = 'none.pem'", "none.pem"),
        ("hosts.toml", "header = { 'a b' = 'c' }", "`a b`"),
        ("a.cert", "", "missing key a.key for client certificate a.cert"),
        ("a.key", "", "missing client certificate a.cert for key a.key"),
        ("ca.crt", "-----BEGIN CERTIFICATE-----\nx", "invalid certificate"),
    ] {
        let fixture = Fixture::new(&[(&format!("docker/reg.example/{file_name}"), text)]);
        let message = fixture.load("reg.example", Purpose::Pull).err().expect(text).to_string();
        assert!(message.contains(problem), "{text}: {message}");
        assert!(message.contains("docker/reg.example"), "{message}");
    }
}
