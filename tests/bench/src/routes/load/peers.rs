//! The other proxies, and their configurations. Each keeps enough idle connections to the backend
//! for all clients, writes no log, and stores no body on a disk.

use std::net::IpAddr;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context as _, Result, bail};
use harness::clients::{self, Client};
use harness::debian::Debian;
use harness::image::WEB_PORT;
use harness::{Lab, run};
use serde_json::json;

use super::super::HOST;
use super::setup::{BACKEND_PORT, LARGE_PORT};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Proxy {
    /// The name of its processes.
    pub(super) name: &'static str,
    pub(super) port: u16,
}

pub(super) const OURS: Proxy = Proxy { name: "swarm-proxy", port: 443 };
pub(super) const NGINX: Proxy = Proxy { name: "nginx", port: 8443 };
pub(super) const HAPROXY: Proxy = Proxy { name: "haproxy", port: 8444 };
pub(super) const CADDY: Proxy = Proxy { name: "caddy", port: 8441 };
pub(super) const TRAEFIK: Proxy = Proxy { name: "traefik", port: 8442 };

impl Proxy {
    pub(super) fn url(self, path: &str) -> String {
        format!("https://{HOST}:{}{path}", self.port)
    }
}

/// Returns the command that starts a peer in the directory of the lab. `locations` are for nginx,
/// and can pass requests to `http://task`.
pub(super) fn prepare(lab: &Lab, peer: Proxy, task: IpAddr, locations: &str) -> Result<String> {
    match peer {
        NGINX => prepare_nginx(lab, "nginx", &nginx_servers(task, locations)),
        HAPROXY => prepare_haproxy(lab, task),
        CADDY => prepare_caddy(lab, task),
        TRAEFIK => prepare_traefik(lab, task),
        Proxy { name, .. } => bail!("{name} is no peer"),
    }
}

fn unpack(lab: &Lab, package: &str, directory: &str) -> Result<()> {
    for file in Debian::open(&clients::directory()?.join("debian"))?.packages(&[package])? {
        run(Command::new("dpkg-deb").arg("-x").arg(file).arg(lab.dir().join(directory)))?;
    }
    Ok(())
}

fn install(peer: Client) -> Result<PathBuf> {
    peer.install().with_context(|| format!("{peer:?} is missing"))
}

/// Unpacks and configures an nginx, and returns the command that starts it.
pub(super) fn prepare_nginx(lab: &Lab, name: &str, servers: &str) -> Result<String> {
    unpack(lab, "nginx", name)?;
    // The default temporary paths only exist if the package is installed.
    let paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
        .map(|kind| format!("{kind}_temp_path {name}/tmp;"))
        .concat();
    let config = format!(
        "daemon off; user root; pid {name}.pid; worker_processes auto; events {{ worker_connections 1000; }}
         http {{ access_log off; keepalive_requests 1000000; {paths} {servers} }}"
    );
    std::fs::write(lab.dir().join(format!("{name}.conf")), config)?;
    Ok(format!("{name}/usr/sbin/nginx -e stderr -p $PWD -c {name}.conf 2>{name}.errors"))
}

fn nginx_servers(task: IpAddr, locations: &str) -> String {
    format!(
        "upstream task {{ server {task}:{BACKEND_PORT}; keepalive 128; keepalive_requests 1000000; }}
         server {{
           listen {port} ssl http2; ssl_protocols TLSv1.3;
           ssl_certificate shop.crt; ssl_certificate_key shop.key;
           proxy_http_version 1.1; proxy_set_header Connection '';
           client_max_body_size 0; proxy_request_buffering off; proxy_max_temp_file_size 0;
           location /gzip {{ gzip on; gzip_comp_level 2; gzip_vary on; proxy_pass http://task; }}
           location /large {{ proxy_pass http://{task}:{LARGE_PORT}; }}
           location /socket {{
             proxy_set_header Upgrade $http_upgrade; proxy_set_header Connection upgrade;
             proxy_pass http://{task}:{WEB_PORT};
           }}
           {locations}
         }}",
        port = NGINX.port
    )
}

fn prepare_haproxy(lab: &Lab, task: IpAddr) -> Result<String> {
    unpack(lab, "haproxy", "haproxy")?;
    let config = format!(
        "global\n maxconn 1000
         defaults\n mode http\n timeout connect 5s\n timeout client 60s\n timeout server 60s
         frontend shop
           bind :{port} ssl crt shop.pem alpn h2,http/1.1
           use_backend gzip if {{ path /gzip }}
           use_backend large if {{ path /large }}
           use_backend socket if {{ path /socket }}
           default_backend plain
         backend plain\n server task {task}:{BACKEND_PORT}
         backend gzip\n compression algo gzip\n server task {task}:{BACKEND_PORT}
         backend socket\n server task {task}:{WEB_PORT}
         backend large\n server task {task}:{LARGE_PORT}\n",
        port = HAPROXY.port
    );
    std::fs::write(lab.dir().join("haproxy.cfg"), config)?;
    let libraries = "haproxy/usr/lib:$(echo haproxy/usr/lib/*-linux-gnu)";
    Ok(format!("LD_LIBRARY_PATH={libraries} haproxy/usr/sbin/haproxy -f haproxy.cfg"))
}

fn prepare_caddy(lab: &Lab, task: IpAddr) -> Result<String> {
    let config = format!(
        "{{\n admin off\n auto_https off\n}}\n{origin} {{\n tls shop.crt shop.key\n \
         reverse_proxy {task}:{BACKEND_PORT} {{\n transport http {{\n \
         keepalive_idle_conns_per_host 128\n}}\n}}\n}}\n",
        origin = CADDY.url("")
    );
    std::fs::write(lab.dir().join("Caddyfile"), config)?;
    Ok(format!("{} run 2>caddy.log", install(Client::Caddy)?.display()))
}

fn prepare_traefik(lab: &Lab, task: IpAddr) -> Result<String> {
    let servers = json!([{"url": format!("http://{task}:{BACKEND_PORT}")}]);
    let config = json!({
        "tls": {"certificates": [{"certFile": "shop.crt", "keyFile": "shop.key"}]},
        "http": {
            "routers": {"shop": {"rule": format!("Host(`{HOST}`)"), "service": "task", "tls": {}}},
            "services": {"task": {"loadBalancer": {"servers": servers}}},
        },
    });
    std::fs::write(lab.dir().join("routers.yaml"), config.to_string())?;
    Ok(format!(
        "{} --global.checknewversion=false --entrypoints.tls.address=:{} \
         --providers.file.filename=routers.yaml --providers.file.watch=false",
        install(Client::Traefik)?.display(),
        TRAEFIK.port
    ))
}
