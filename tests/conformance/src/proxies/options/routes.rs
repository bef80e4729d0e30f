//! The routes with options in our proxy. `proxies/nginx.conf` and `proxies/routers.yaml` give the
//! peers the same ones.

use std::path::Path;

use anyhow::Result;
use harness::authority::self_signed;
use percent_encoding::percent_decode_str;
use proxy_client::{Certificate, Keys, Route, RoutedService};

pub(in crate::proxies) const SERVER_PORT: u16 = 9000;
pub(in crate::proxies) const TRUSTED_PROXY: &str = "127.0.0.2";
pub(super) const PAGE: &str = "<h1>Back soon</h1>";
const ALLOWED: [&str; 3] = ["127.0.0.3/32", "203.0.113.0/24", "2001:db8::/32"];
const PASSWORDS_KEY: &str = "secret:staff";
const PAGE_KEY: &str = "config:page";

/// `htpasswd -nB` has written the last line, for the password `builder`.
const PASSWORDS: &str = "#dave:gone\nalice:wonder\ncarol:a:b ä\n\
    bob:$2y$05$cybYXGN6B0LPiSMyh3CHh.Lks672nTYqQGXXaGtOsWZmTY1vRkVte\n";
/// The same users. In nginx, a second colon starts a comment, so that password needs a hash.
pub(in crate::proxies) const NGINX_PASSWORDS: &str = "#dave:{PLAIN}gone\nalice:{PLAIN}wonder\n\
    carol:{SHA}fW9g8Cj2D4HubFYMs5FSqxPI3K8=\n\
    bob:$2y$05$cybYXGN6B0LPiSMyh3CHh.Lks672nTYqQGXXaGtOsWZmTY1vRkVte\n";

fn open(host: &str, path: &str) -> Route {
    Route {
        host: host.into(),
        path: path.into(),
        port: SERVER_PORT.into(),
        tls: ["s.test", "t.test", "u.test"].contains(&host),
        ..Route::default()
    }
}

fn with_password(host: &str, path: &str) -> Route {
    Route { passwords: Some(PASSWORDS_KEY.into()), ..open(host, path) }
}

fn with_page(path: &str) -> Route {
    Route { error_page: Some(PAGE_KEY.into()), ..open("p.test", path) }
}

/// The routes that lead to the server.
pub(in crate::proxies) fn with_task() -> Vec<Route> {
    let allow = || ALLOWED.map(String::from).to_vec();
    vec![
        open("p.test", ""),
        with_password("p.test", "/admin"),
        with_password("p.test", "/deep/er"),
        Route { allow: allow(), ..open("p.test", "/office") },
        Route { allow: allow(), ..with_password("p.test", "/both") },
        Route { allow: allow(), is_in_maintenance: true, ..with_page("/closed") },
        Route { compresses: true, ..open("p.test", "/zip") },
        with_password("locked.test", ""),
        with_password("*.wild.test", ""),
        open("s.test", ""),
        with_password("s.test", "/admin"),
        with_password("t.test", ""),
        open("u.test", ""),
    ]
}

pub(in crate::proxies) fn service_without_tasks() -> RoutedService {
    let redirect = Route { redirect: Some("p.test".into()), ..open("www.p.test", "") };
    RoutedService {
        id: "idle".into(),
        routes: vec![with_page("/down"), redirect],
        ..RoutedService::default()
    }
}

/// Also writes the certificates for the peers to `dir`.
pub(in crate::proxies) fn keys(dir: &Path) -> Result<Keys> {
    self_signed(dir, "shared", "DNS:s.test,DNS:t.test")?;
    self_signed(dir, "other", "DNS:u.test")?;
    let shared = std::fs::read(dir.join("shared.pem"))?;
    let files: [(&str, Vec<u8>); 5] = [
        ("s.test", shared.clone()),
        ("t.test", shared),
        ("u.test", std::fs::read(dir.join("other.pem"))?),
        (PASSWORDS_KEY, PASSWORDS.into()),
        (PAGE_KEY, PAGE.into()),
    ];
    let certificates = files.map(|(name, pem)| Certificate { host: name.into(), pem }).into();
    Ok(Keys { thumbprint: String::new(), certificates })
}

/// Whether a lenient server reads the host and the target that it has received as those of a
/// protected route. This is independent of the proxy's own reading.
pub(super) fn is_protected(host: &str, target: &str) -> bool {
    let lower_host = host.to_lowercase();
    let name = lower_host.split(':').next().unwrap_or_default().trim_end_matches('.');
    let raw_path = target.split('?').next().unwrap_or_default();
    let decoded = percent_decode_str(raw_path).decode_utf8_lossy().to_lowercase();
    let mut segments = vec![];
    for segment in decoded.split(['/', '\\']) {
        match segment.split([';', '\0']).next().unwrap_or_default() {
            "" | "." => {}
            ".." => segments.truncate(segments.len().saturating_sub(1)),
            // Drops an extension, or spaces at the end.
            other => segments.push(other.split(['.', ' ']).next().unwrap_or_default()),
        }
    }
    let path = format!("/{}/", segments.join("/"));
    with_task().iter().any(|route| {
        let suffix = route.host.strip_prefix('*');
        let has_host = suffix.map_or(name == route.host, |suffix| name.ends_with(suffix));
        route.is_guarded() && has_host && path.starts_with(&format!("{}/", route.path))
    })
}
