//! Our proxy, its *peers* nginx and Traefik, and the server behind them, in one network namespace.

use std::io::{self, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use harness::clients::{self, Client};
use harness::debian::Debian;
use harness::server::Server;
use harness::{Namespace, Programs, eventually, run};
use parking_lot::Mutex;
use proxy_client::{Backend, Options, ProgramSource, Route, RoutedService, Table};
use tokio::runtime::Runtime;
use tokio_util::sync::CancellationToken;

use super::message::{self, Message, Unframed};
use super::shape::Case;
use super::{Facts, client};

const SERVER_PORT: u16 = 9000;
/// nginx needs a separate port for HTTP/2 without TLS.
const NGINX_HTTP2_PORT: u16 = 181;

/// The settings for a reverse proxy that the manuals of web applications usually recommend.
const NGINX: &str = "daemon off; user root; pid nginx.pid; events {} http {
    access_log off; client_max_body_size 0;
    client_body_temp_path tmp; proxy_temp_path tmp; fastcgi_temp_path tmp; uwsgi_temp_path tmp; scgi_temp_path tmp;
    server { listen 81; listen 181 http2; location / {
        proxy_pass http://127.0.0.1:9000; proxy_http_version 1.1; proxy_set_header Host $http_host;
        proxy_set_header X-Forwarded-For $remote_addr; proxy_set_header X-Forwarded-Proto $scheme;
        proxy_set_header X-Real-IP $remote_addr;
    } } }";
const TRAEFIK: &str = r#"{"http": {"routers": {"a": {"rule": "Host(`a.test`)", "service": "a"}},
    "services": {"a": {"loadBalancer": {"servers": [{"url": "http://127.0.0.1:9000"}]}}}}}"#;

/// The value of each variant is the port on which that proxy listens.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Proxy {
    Ours = 80,
    Nginx = 81,
    Traefik = 82,
}

/// The response that the server sends next, and the request that it has received.
#[derive(Default)]
struct Script {
    head: String,
    body: Vec<u8>,
    status: String,
    request: Option<Message>,
}

pub(super) struct Lab {
    runtime: Runtime,
    script: Arc<Mutex<Script>>,
    pub(super) versions: String,
}

pub(super) fn without_peers(work: impl FnOnce(&Lab) -> Result<()> + Send) -> Result<()> {
    with_lab(|lab, _| work(lab))
}

/// Runs `work` in a lab that also has nginx and Traefik.
pub(super) fn with_peers(work: impl FnOnce(&Lab) -> Result<()> + Send) -> Result<()> {
    let traefik = Client::Traefik.install().context("Traefik is missing")?;
    let packages = Debian::open(&clients::directory()?.join("debian"))?.packages(&["nginx"])?;
    with_lab(|lab, dir| {
        for package in packages {
            run(Command::new("dpkg-deb").arg("-x").arg(package).arg(dir))?;
        }
        std::fs::write(dir.join("nginx.conf"), NGINX)?;
        std::fs::write(dir.join("routers.yaml"), TRAEFIK)?;
        let line = format!(
            "usr/sbin/nginx -e stderr -p $PWD -c nginx.conf & {} --global.checknewversion=false \
             --entrypoints.web.address=:82 --providers.file.filename=routers.yaml",
            traefik.display()
        );
        let peers = Server::start(dir, "peers", &line)?;
        let nginx =
            run(Command::new("sh").current_dir(dir).args(["-c", "usr/sbin/nginx -v 2>&1"]))?;
        let traefik = run(Command::new(traefik).arg("version"))?;
        let traefik = traefik.split_whitespace().nth(1).unwrap_or_default();
        lab.versions =
            format!("{} and Traefik {traefik}", nginx.trim().trim_start_matches("nginx version: "));
        for peer in [Proxy::Nginx, Proxy::Traefik] {
            lab.wait_for(peer).with_context(|| peers.output())?;
        }
        work(lab)
    })
}

fn with_lab(work: impl FnOnce(&mut Lab, &Path) -> Result<()> + Send) -> Result<()> {
    let program = Programs::find()?.swarmd.with_file_name("swarm-proxy");
    let dir = tempfile::tempdir()?;
    Namespace::new()?.inside(|| {
        let mut lab =
            Lab { runtime: Runtime::new()?, script: Arc::default(), versions: String::new() };
        let listener = TcpListener::bind(("127.0.0.1", SERVER_PORT))?;
        let script = Arc::clone(&lab.script);
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let script = Arc::clone(&script);
                // A proxy can give up a request, which its client then notices.
                std::thread::spawn(move || drop(serve(&stream, &script)));
            }
        });
        let (proxy, service) = proxy_client::Proxy::new(Options {
            program: ProgramSource::Path(program),
            socket: dir.path().join("proxy.sock"),
        });
        lab.runtime.spawn(service.run(CancellationToken::new()));
        // This fails if the proxy starts slowly on a busy machine, so `wait_for` decides.
        drop(lab.runtime.block_on(proxy.set_table(Some(table()))));
        let result = lab.wait_for(Proxy::Ours).and_then(|()| work(&mut lab, dir.path()));
        // Removing the table makes the process of the proxy exit.
        drop(lab.runtime.block_on(proxy.set_table(None)));
        result
    })
}

fn table() -> Table {
    let service = RoutedService {
        routes: vec![Route { host: "a.test".into(), port: SERVER_PORT.into(), ..Route::default() }],
        tasks: vec![Backend {
            address: std::net::Ipv4Addr::LOCALHOST.into(),
            ..Backend::default()
        }],
        ..RoutedService::default()
    };
    Table {
        http_port: Proxy::Ours as u32,
        https_port: 443,
        trusted_proxies: vec![],
        services: vec![service],
    }
}

/// Answers one request.
fn serve(mut stream: &TcpStream, script: &Mutex<Script>) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let mut input = BufReader::new(stream);
    let mut request = Message::read_head(&mut input)?;
    if request.header("expect").is_some() {
        stream.write_all(b"HTTP/1.1 100 Continue\r\n\r\n")?;
    }
    request.read_body(&mut input, Unframed::Empty)?;
    let mut script = script.lock();
    let mut response = script.head.clone().into_bytes();
    if !client::has_no_body(request.method(), &script.status) {
        response.extend(&script.body);
    }
    script.request = Some(request);
    drop(script);
    stream.write_all(&response)
}

impl Lab {
    fn wait_for(&self, proxy: Proxy) -> Result<()> {
        let plain = Case { shapes: vec![] };
        eventually("a proxy", || Ok(self.exchange(proxy, &plain)?["status"] == "200"))
    }

    /// Sends the request of a case through a proxy, and returns what client and server have seen.
    /// `case.get(PART, DEFAULT)` gives a part of the request or the response.
    pub(super) fn exchange(&self, proxy: Proxy, case: &Case<'_>) -> Result<Facts> {
        let status = case.get("status", "200 OK");
        let (framing, body) = message::framed(&case.get("download", "length 10"));
        let mut head = String::new();
        for interim in case.get("interim", "").split_whitespace() {
            head.extend(["HTTP/1.1 ", interim, " Interim\r\nLink: </a.css>\r\n\r\n"]);
        }
        head.extend(["HTTP/1.1 ", &status, "\r\nConnection: close\r\n", &framing]);
        head.extend(case.headers("response").into_iter().map(|line| line + "\r\n"));
        let code = &status[..3];
        *self.script.lock() =
            Script { head: head + "\r\n", body, status: code.to_owned(), request: None };

        // nginx hangs on some interim responses, so the peers get a short timeout. A peer that
        // exceeds it only makes the case useless.
        let timeout = Duration::from_millis(if proxy == Proxy::Ours { 20_000 } else { 500 });
        let mut interim = vec![];
        let response = if case.get("version", "") == "2" {
            let port = if proxy == Proxy::Nginx { NGINX_HTTP2_PORT } else { proxy as u16 };
            self.runtime.block_on(client::http2(port, case, timeout)).ok()
        } else {
            client::http1(proxy as u16, case, timeout, &mut interim).ok()
        };
        let mut facts = Facts::new();
        // Whether the head of a response arrives before its connection ends depends on timing.
        let Some(response) = response.filter(|response| response.body.is_some()) else {
            return Ok([("status".to_owned(), "incomplete".to_owned())].into());
        };
        facts.insert("status".to_owned(), response.status().to_owned());
        if let Some(request) = self.script.lock().request.take() {
            // `100 Continue` is optional unless the client waits for it.
            let awaits_100 = case.headers("header").iter().any(|line| line.starts_with("Expect"))
                && case.get("version", "") != "1.0";
            interim.retain(|status| status != "100" || awaits_100 && request.body != Some(vec![]));
            interim.dedup();
            facts.insert("interim".to_owned(), interim.join(" "));
            facts.insert("request".to_owned(), message::abbreviated(&request.first_line));
            facts.insert("request.host".to_owned(), request.header("host").unwrap_or_default());
            request.describe("request", &case.headers("header"), &mut facts);
            response.describe("response", &case.headers("response"), &mut facts);
        }
        if case.get("version", "") == "1.0" || client::has_no_body(&case.get("method", ""), code) {
            // The header `Trailer` announces trailers, which these responses cannot have.
            facts.remove("response.trailer");
        }
        Ok(facts)
    }
}
