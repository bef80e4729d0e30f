//! A test node: the proxy's client as the daemon runs it, a proxy process and tasks.

use std::path::Path;
use std::sync::Arc;

use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use proxy_client::{
    Backend, Certificate, Keys, Options, ProgramSource, Proxy, Route, RoutedService, Table,
};
use rustix::process::{Pid, Resource, Signal, getrlimit, kill_process, setrlimit};
use rustls::{ClientConfig, RootCertStore, SupportedProtocolVersion};
use test_machine::{Namespace, until};
use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio_rustls::{TlsConnector, client::TlsStream};
use tokio_util::sync::CancellationToken;

use crate::backend::Tasks;
use crate::client::Body;

pub(crate) const PROGRAM: &str = env!("CARGO_BIN_EXE_swarm-proxy");

pub(crate) struct Node {
    pub(crate) namespace: Namespace,
    pub(crate) dir: tempfile::TempDir,
    pub(crate) proxy: Proxy,
    pub(crate) table: Table,
    pub(crate) keys: Keys,
    pub(crate) tasks: Arc<Tasks>,
    /// The server of the tasks, and the drivers of HTTP/2 clients.
    pub(crate) background: JoinSet<()>,
    daemon: JoinSet<()>,
    roots: RootCertStore,
}

/// Task N, at 127.0.1.N on the node `nN`. Only task 2 belongs to the new version in a trial.
pub(crate) fn task(number: u32) -> Backend {
    Backend {
        address: u32::from_be_bytes([127, 0, 1, 0]) + number,
        task: format!("t{number}"),
        node: format!("n{number}"),
        is_candidate: number == 2,
        other_routes: vec![],
        name: format!("web.{number}"),
    }
}

/// A service with one route and the task `number`. Only `s.test` has TLS and ACME.
pub(crate) fn service(host: &str, path: &str, number: u32) -> RoutedService {
    let tls = host == "s.test";
    let route = Route {
        host: host.into(),
        path: path.into(),
        port: 8080,
        tls,
        acme: tls,
        ..Route::default()
    };
    RoutedService {
        id: format!("{host}{path}"),
        name: "web".into(),
        routes: vec![route],
        tasks: vec![task(number)],
        ..RoutedService::default()
    }
}

fn start_client(dir: &Path, program: &Path) -> (Proxy, JoinSet<()>) {
    let (proxy, supervisor) = Proxy::new(Options {
        program: ProgramSource::Path(program.into()),
        socket: dir.join("proxy.sock"),
    });
    (proxy, JoinSet::from_iter([supervisor.run(CancellationToken::new())]))
}

impl Node {
    pub(crate) async fn new() -> Self {
        let mut limit = getrlimit(Resource::Nofile);
        limit.current = limit.maximum;
        setrlimit(Resource::Nofile, limit).unwrap(); // Some tests open thousands of connections.
        let namespace = Namespace::new().unwrap();
        let dir = tempfile::tempdir().unwrap();
        namespace.enter().unwrap(); // The test's thread stays in it.
        let tasks = Arc::<Tasks>::default();
        let listener = TcpListener::bind("0.0.0.0:8080").await.unwrap();
        let background = JoinSet::from_iter([Arc::clone(&tasks).serve(listener)]);
        let issued = rcgen::generate_simple_self_signed(["s.test".into()]).unwrap();
        let mut roots = RootCertStore::empty();
        roots.add(issued.cert.der().clone()).unwrap();
        let pem = (issued.cert.pem() + &issued.signing_key.serialize_pem()).into();
        let keys = Keys {
            thumbprint: "print".into(), // It ends the answers to ACME challenges.
            certificates: vec![Certificate { host: "s.test".into(), pem }],
        };
        let table = Table {
            http_port: 80,
            https_port: 443,
            trusted_proxies: vec![],
            services: vec![service("a.test", "", 1), service("s.test", "", 1)],
        };
        let (proxy, daemon) = start_client(dir.path(), PROGRAM.as_ref());
        proxy.set_keys(keys.clone()).await;
        let node = Self { namespace, dir, proxy, table, keys, tasks, background, daemon, roots };
        node.apply().await;
        node
    }

    pub(crate) async fn restart_daemon(&mut self, program: impl AsRef<Path>) {
        self.daemon.shutdown().await;
        (self.proxy, self.daemon) = start_client(self.dir.path(), program.as_ref());
    }

    /// Sends `self.table` to the proxy, and waits until it is applied, also if the process is slow.
    pub(crate) async fn apply(&self) {
        if self.proxy.set_table(Some(self.table.clone())).await.is_err() {
            until("the proxy", async || self.proxy.status().await.unwrap().error.is_empty()).await;
        }
    }

    /// Changes the service of `a.test`.
    pub(crate) async fn change(&mut self, change: impl FnOnce(&mut RoutedService)) {
        change(&mut self.table.services[0]);
        self.apply().await;
    }

    /// The counts of `a.test` for the new version of a trial, or else for the old one.
    async fn counts(&self, is_candidate: bool) -> proxy_client::RouteCounts {
        self.apply().await; // Waits until a process runs.
        let mut routes = self.proxy.status().await.unwrap().routes.into_iter();
        routes
            .find(|counts| counts.route == "a.test" && counts.is_candidate == is_candidate)
            .unwrap_or_default()
    }

    pub(crate) async fn stable_counts(&self) -> proxy_client::RouteCounts {
        self.counts(false).await
    }

    pub(crate) async fn candidate_counts(&self) -> proxy_client::RouteCounts {
        self.counts(true).await
    }

    pub(crate) async fn tls_handshake(
        &self,
        version: &'static SupportedProtocolVersion,
    ) -> std::io::Result<TlsStream<TcpStream>> {
        self.handshake(version, |config| config.alpn_protocols = vec!["h2".into()], b"").await
    }

    /// Sends `preamble` in plaintext, and then begins TLS for `s.test`.
    pub(crate) async fn handshake(
        &self,
        version: &'static SupportedProtocolVersion,
        configure: impl FnOnce(&mut ClientConfig),
        preamble: &[u8],
    ) -> std::io::Result<TlsStream<TcpStream>> {
        #[expect(deprecated, reason = "a test takes the only provider that is compiled in")]
        let mut config = ClientConfig::builder_with_protocol_versions(&[version])
            .with_root_certificates(self.roots.clone())
            .with_no_client_auth();
        configure(&mut config);
        let mut stream = TcpStream::connect(format!("127.0.0.1:{}", self.table.https_port)).await?;
        stream.set_nodelay(true)?;
        stream.write_all(preamble).await?;
        TlsConnector::from(Arc::new(config)).connect("s.test".try_into().unwrap(), stream).await
    }

    pub(crate) async fn http2(&mut self) -> http2::SendRequest<Body> {
        let stream = TokioIo::new(self.tls_handshake(&rustls::version::TLS13).await.unwrap());
        let (sender, driver) = http2::handshake(TokioExecutor::new(), stream).await.unwrap();
        self.background.spawn(async { drop(driver.await) }); // Requests report its errors.
        sender
    }

    /// The processes that were started with the socket of this test.
    pub(crate) fn pids(&self) -> Vec<i32> {
        let socket = format!("--socket\0{}/", self.dir.path().display());
        std::fs::read_dir("/proc")
            .unwrap()
            .filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok())
            .filter(|pid| {
                std::fs::read_to_string(format!("/proc/{pid}/cmdline"))
                    .is_ok_and(|line| line.contains(&socket))
            })
            .collect()
    }

    pub(crate) fn signal(&self, signal: Signal) {
        for pid in self.pids() {
            // It may have ended.
            let _ = kill_process(Pid::from_raw(pid).unwrap(), signal);
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.signal(Signal::KILL);
    }
}
