//! Our proxy, its *peers* nginx and Traefik, and the server behind them, in one network namespace.

use std::io::{self, BufReader, Write as _};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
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
use super::options::routes::{self, SERVER_PORT};
use super::shape::Case;
use super::{Facts, client};
use crate::files;

/// nginx needs a separate port for HTTP/2 without TLS.
const NGINX_HTTP2_PORT: u16 = 181;

/// The value of each variant is the port on which that proxy listens for HTTP. The ports must match
/// `proxies/nginx.conf` and the options of Traefik.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Proxy {
    Ours = 80,
    Nginx = 81,
    Traefik = 82,
}

impl Proxy {
    pub(super) fn http_port(self, version: &str) -> u16 {
        if self == Self::Nginx && version == "2" { NGINX_HTTP2_PORT } else { self as u16 }
    }

    pub(super) fn https_port(self) -> u16 {
        match self {
            Self::Ours => 443,
            Self::Nginx => 444,
            Self::Traefik => 445,
        }
    }
}

/// The response that the server sends next, and the request that it has received.
#[derive(Default)]
struct Exchange {
    head: String,
    body: Vec<u8>,
    status_code: String,
    request: Option<Message>,
}

pub(super) struct Lab {
    pub(super) runtime: Runtime,
    current_exchange: Arc<Mutex<Exchange>>,
    pub(super) versions: String,
}

pub(super) fn without_peers(work: impl FnOnce(&Lab) -> Result<()> + Send) -> Result<()> {
    with_lab(|lab, _| work(lab))
}

pub(super) fn with_peers(work: impl FnOnce(&Lab) -> Result<()> + Send) -> Result<()> {
    let traefik = Client::Traefik.install().context("Traefik is missing")?;
    let packages = Debian::open(&clients::directory()?.join("debian"))?.packages(&["nginx"])?;
    with_lab(|lab, dir| {
        for package in packages {
            run(Command::new("dpkg-deb").arg("-x").arg(package).arg(dir))?;
        }
        for name in ["nginx.conf", "routers.yaml"] {
            std::fs::write(dir.join(name), files::read(&format!("proxies/{name}"))?)?;
        }
        std::fs::write(dir.join("nginx.passwords"), routes::NGINX_PASSWORDS)?;
        let trust = format!("forwardedheaders.trustedips={}", routes::TRUSTED_PROXY);
        let command = format!(
            "usr/sbin/nginx -e stderr -p $PWD -c nginx.conf & {} --global.checknewversion=false \
             --entrypoints.web.address=:82 --entrypoints.web.{trust} \
             --entrypoints.tls.address=:445 --entrypoints.tls.{trust} \
             --providers.file.filename=routers.yaml",
            traefik.display()
        );
        let peers = Server::start(dir, "peers", &command)?;
        let nginx_output =
            run(Command::new("sh").current_dir(dir).args(["-c", "usr/sbin/nginx -v 2>&1"]))?;
        let nginx_version = nginx_output.trim().trim_start_matches("nginx version: ");
        let traefik_output = run(Command::new(traefik).arg("version"))?;
        let traefik_version = traefik_output.split_whitespace().nth(1).unwrap_or_default();
        lab.versions = format!("{nginx_version} and Traefik {traefik_version}");
        for peer in [Proxy::Nginx, Proxy::Traefik] {
            lab.wait_for(peer).with_context(|| peers.output())?;
        }
        work(lab)
    })
}

fn with_lab(work: impl FnOnce(&mut Lab, &Path) -> Result<()> + Send) -> Result<()> {
    let program = Programs::find()?.swarmd.with_file_name("swarm-proxy");
    let dir = tempfile::tempdir()?;
    let keys = routes::keys(dir.path())?;
    Namespace::new()?.inside(|| {
        let mut lab = Lab {
            runtime: Runtime::new()?,
            current_exchange: Arc::default(),
            versions: String::new(),
        };
        let listener = TcpListener::bind(("127.0.0.1", SERVER_PORT))?;
        let exchange = Arc::clone(&lab.current_exchange);
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let exchange = Arc::clone(&exchange);
                // A proxy can give up a request, which its client then notices.
                std::thread::spawn(move || drop(serve(&stream, &exchange)));
            }
        });
        let (proxy, service) = proxy_client::Proxy::new(Options {
            program: ProgramSource::Path(program),
            socket: dir.path().join("proxy.sock"),
        });
        lab.runtime.spawn(service.run(CancellationToken::new()));
        lab.runtime.block_on(proxy.set_keys(keys));
        // The error is ignored: a slow proxy gets the table later, and `wait_for` waits for that.
        drop(lab.runtime.block_on(proxy.set_table(Some(table()))));
        let result = lab
            .wait_for(Proxy::Ours)
            .and_then(|()| super::options::request::wait_for_keys(&lab))
            .and_then(|()| work(&mut lab, dir.path()));
        // Removing the table makes the proxy exit. A failure here must not hide `result`.
        drop(lab.runtime.block_on(proxy.set_table(None)));
        result
    })
}

fn table() -> Table {
    let plain = Route { host: "a.test".into(), port: SERVER_PORT.into(), ..Route::default() };
    let service = RoutedService {
        routes: [vec![plain], routes::with_task()].concat(),
        tasks: vec![Backend { address: Ipv4Addr::LOCALHOST.into(), ..Backend::default() }],
        ..RoutedService::default()
    };
    Table {
        http_port: Proxy::Ours as u32,
        https_port: Proxy::Ours.https_port().into(),
        trusted_proxies: vec![format!("{}/32", routes::TRUSTED_PROXY)],
        services: vec![service, routes::service_without_tasks()],
    }
}

fn serve(mut stream: &TcpStream, exchange: &Mutex<Exchange>) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let mut input = BufReader::new(stream);
    let mut request = Message::read_head(&mut input)?;
    if request.header("expect").is_some() {
        stream.write_all(b"HTTP/1.1 100 Continue\r\n\r\n")?;
    }
    request.read_body(&mut input, Unframed::Empty)?;
    let mut exchange = exchange.lock();
    let mut response = exchange.head.clone().into_bytes();
    if !client::response_has_no_body(request.method(), &exchange.status_code) {
        response.extend(&exchange.body);
    }
    exchange.request = Some(request);
    drop(exchange);
    stream.write_all(&response)
}

impl Lab {
    fn wait_for(&self, proxy: Proxy) -> Result<()> {
        let default_case = Case { shapes: vec![] };
        eventually("a proxy", || Ok(self.exchange(proxy, &default_case)?["status"] == "200"))
    }

    /// Makes the server answer the next request as a case describes. Returns the status code.
    pub(super) fn prepare_response(&self, case: &Case<'_>) -> String {
        let status = case.value_or("status", "200 OK");
        let (framing_header, body) = message::framed(&case.value_or("download", "length 10"));
        let mut head = String::new();
        for interim_code in case.value_or("interim", "").split_whitespace() {
            head.extend(["HTTP/1.1 ", interim_code, " Interim\r\nLink: </a.css>\r\n\r\n"]);
        }
        head.extend(["HTTP/1.1 ", &status, "\r\nConnection: close\r\n", &framing_header]);
        head.extend(case.headers("response").into_iter().map(|line| line + "\r\n"));
        let code = &status[.."200".len()];
        *self.current_exchange.lock() =
            Exchange { head: head + "\r\n", body, status_code: code.to_owned(), request: None };
        code.to_owned()
    }

    /// The request that the server has received since [`Self::prepare_response`].
    pub(super) fn take_request(&self) -> Option<Message> {
        self.current_exchange.lock().request.take()
    }

    /// Sends the request of a case through a proxy, and returns what client and server have seen.
    pub(super) fn exchange(&self, proxy: Proxy, case: &Case<'_>) -> Result<Facts> {
        let code = self.prepare_response(case);
        let version = case.value_or("version", "1.1");
        // nginx hangs on some interim responses, so the peers get a short timeout. If a peer
        // exceeds it, the case is merely not compared.
        let timeout = Duration::from_millis(if proxy == Proxy::Ours { 20_000 } else { 500 });
        let mut interim = vec![];
        let connecting = client::connect(Ipv4Addr::LOCALHOST, proxy.http_port(&version));
        let response = self.runtime.block_on(connecting).ok().and_then(|stream| {
            if version == "2" {
                self.runtime.block_on(client::send_http2(stream, case, timeout)).ok()
            } else {
                client::send_http1(client::blocking(stream, timeout).ok()?, case, &mut interim).ok()
            }
        });
        // Whether the head of a response arrives before its connection ends depends on timing, so
        // an error and a missing body both count as incomplete.
        let Some(response) = response.filter(|response| response.body.is_some()) else {
            return Ok([("status".to_owned(), "incomplete".to_owned())].into());
        };
        let mut facts = Facts::from([("status".to_owned(), response.status().to_owned())]);
        if let Some(request) = self.take_request() {
            // `100 Continue` is optional unless the client waits for it to send a body.
            let awaits_100 = case.headers("header").iter().any(|line| line.starts_with("Expect"))
                && version != "1.0"
                && request.body != Some(vec![]);
            interim.retain(|status| status != "100" || awaits_100);
            interim.dedup();
            facts.insert("interim".to_owned(), interim.join(" "));
            facts.insert("request".to_owned(), message::abbreviated(&request.first_line));
            facts.insert("request.host".to_owned(), request.header("host").unwrap_or_default());
            request.describe("request", &case.headers("header"), &mut facts);
            response.describe("response", &case.headers("response"), &mut facts);
        }
        if version == "1.0" || client::response_has_no_body(&case.value_or("method", "GET"), &code)
        {
            // The header `Trailer` announces trailers, which these responses cannot have.
            facts.remove("response.trailer");
        }
        Ok(facts)
    }
}
