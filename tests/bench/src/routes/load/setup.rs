//! A node with proxies, their backends in the network namespace of a task, and a client machine.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{IpAddr, Ipv4Addr, TcpListener, TcpStream};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::{Child, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result};
use harness::server::Server;
use harness::site::Site;
use harness::{Lab, Node, Probe, Programs, wait_for, words};

use super::super::{HOST, deploy};
use super::peers::{self, OURS, Proxy};

/// An nginx, which answers `/gzip` with a table in HTML, and all other paths with 1 KiB.
pub(super) const BACKEND_PORT: u16 = 9000;
/// A server that sends or receives [`LARGE_BYTES`] without a disk.
pub(super) const LARGE_PORT: u16 = 9001;
pub(super) const LARGE_BYTES: u64 = 1 << 30;
const PAGE_BYTES: usize = 16 << 10;
const BLOCK_BYTES: usize = 256 << 10;

/// The fields are dropped in this order, and the peers end with the lab.
pub(super) struct Setup {
    _backend: Server,
    large_listener: TcpListener,
    pub(super) lab: Lab,
    peers: Vec<Reaped>,
    site: Site,
    /// The address at which the node of the proxies reaches the backends.
    task_address: IpAddr,
    client_index: usize,
}

struct Reaped(Child);

impl Setup {
    pub(super) fn new(programs: &Programs) -> Result<Self> {
        let mut lab = crate::swarm(programs, crate::SwarmSize { managers: 1, workers: 0 })?;
        let site = deploy(&lab)?;
        let manager = 0;
        let replicas = 1;
        let task = Probe::of_service(&lab, manager, "web", replicas)?.remove(0);
        let ingress = lab.node(0).ctl_json(&["network", "inspect", "ingress"])?;
        let subnet = ingress[0]["IPAM"]["Config"][0]["Subnet"].as_str().context("no subnet")?;
        let client_index = lab.add_node()?;
        let hosts = format!("{} {HOST}\n", lab.node(0).address());
        std::fs::write(lab.node(client_index).own_etc()?.join("hosts"), hosts)?;
        let large_listener =
            task.within(|| Ok(TcpListener::bind((Ipv4Addr::UNSPECIFIED, LARGE_PORT))?))?;
        let listener = large_listener.try_clone()?;
        std::thread::spawn(move || {
            // A client reports the errors of its connection.
            listener.incoming().map_while(Result::ok).for_each(|stream| drop(serve_large(&stream)));
        });
        lab.node(0).try_run(&format!(
            "service update -q --route-add {HOST}/large,port={LARGE_PORT},tls=secret:shop web"
        ))?;
        Ok(Self {
            _backend: start_backend(&lab, &task)?,
            large_listener,
            task_address: task.address_in(subnet)?,
            lab,
            peers: vec![],
            site,
            client_index,
        })
    }

    /// The machine that resolves [`HOST`] to the node of the proxies.
    pub(super) fn client(&self) -> &Node {
        self.lab.node(self.client_index)
    }

    pub(super) fn address(&self) -> IpAddr {
        self.lab.node(0).address()
    }

    pub(super) fn site(&self, proxy: Proxy) -> Site {
        self.site.with_https_port(proxy.port)
    }

    /// Adds a route of ours to the nginx in the task, and waits until it answers these headers.
    pub(super) fn add_route(&self, path: &str, options: &str, headers: &[&str]) -> Result<()> {
        let route = format!("{HOST}{path},port={BACKEND_PORT},tls=secret:shop{options}");
        self.lab.node(0).try_run(&format!("service update -q --route-add {route} web"))?;
        let get = || self.site(OURS).get(self.address(), path, headers).map(Ok);
        self.lab.outside(|| wait_for(path, get)).map(drop)
    }

    /// The peers run in the cgroup of the node, as our proxy does.
    pub(super) fn start_peers(&mut self, proxies: &[Proxy], nginx_locations: &str) -> Result<()> {
        for proxy in proxies {
            let command = peers::prepare(&self.lab, *proxy, self.task_address, nginx_locations)?;
            let home = format!("HOME={}", self.lab.dir().display());
            let mut shell = self.lab.node(0).command("env")?;
            shell.args(["-i", &home, "sh", "-c", &format!("cd; {command}")]);
            self.peers.push(Reaped(shell.stdout(Stdio::null()).spawn()?));
            let address = (self.address(), proxy.port);
            self.lab.outside(|| wait_for(proxy.name, || Ok(Ok(TcpStream::connect(address)?))))?;
        }
        Ok(())
    }

    /// The time of a proxy's processes, in user space and in the kernel.
    pub(super) fn cpu_time(&self, proxy: Proxy) -> Result<Duration> {
        let network_of = |process: &Path| Some(process.join("ns/net").metadata().ok()?.ino());
        let network = self.lab.node(0).inside(|| Ok(network_of("/proc/thread-self".as_ref())))?;
        let ticks_of = |process: &Path| {
            let stat = std::fs::read_to_string(process.join("stat")).ok()?;
            let (_, after_name) = stat.split_once(&format!("({})", proxy.name))?;
            let times = words(after_name).into_iter().skip(11).take(2);
            let ticks: Option<u64> = times.map(|field| field.parse::<u64>().ok()).sum();
            ticks.filter(|_| network_of(process) == network)
        };
        let processes = std::fs::read_dir("/proc")?.flatten();
        let ticks: u64 = processes.filter_map(|entry| ticks_of(&entry.path())).sum();
        Ok(Duration::from_millis(ticks * 1000 / rustix::param::clock_ticks_per_second()))
    }
}

impl Drop for Setup {
    fn drop(&mut self) {
        // Fails the `accept` of the server's thread, which then ends.
        let _ = rustix::net::shutdown(&self.large_listener, rustix::net::Shutdown::Both);
    }
}

impl Drop for Reaped {
    fn drop(&mut self) {
        drop(self.0.wait());
    }
}

fn start_backend(lab: &Lab, task: &Probe) -> Result<Server> {
    let mut random = harness::Random::new(1);
    let mut page = String::new();
    while page.len() < PAGE_BYTES {
        let [item, price] = [1_000_000, 1000].map(|limit| random.below(limit));
        page += &format!(
            "<tr><td><a href=\"/items/{item}\">Item {item}</a></td><td>{price}</td></tr>\n"
        );
    }
    std::fs::write(lab.dir().join("page.html"), &page[..PAGE_BYTES])?;
    let server_block = format!(
        "server {{ listen {BACKEND_PORT}; location / {{ return 200 {}; }}
           location /gzip {{ root .; try_files /page.html =404; }} }}",
        ".".repeat(1024)
    );
    let command = peers::prepare_nginx(lab, "backend", &server_block)?;
    task.within(|| Server::start(lab.dir(), "backend", &command))
}

/// Answers a `GET` with zeros, or discards the body of another request.
fn serve_large(mut stream: &TcpStream) -> io::Result<()> {
    let mut reader = BufReader::with_capacity(BLOCK_BYTES, stream);
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") && reader.read_line(&mut head)? > 0 {}
    let length = if head.starts_with("GET") { LARGE_BYTES } else { 0 };
    let mut body = reader.take(LARGE_BYTES - length);
    while let received @ 1.. = body.fill_buf()?.len() {
        body.consume(received);
    }
    let fields = format!("Content-Length: {length}\r\nConnection: close");
    stream.write_all(format!("HTTP/1.1 200 OK\r\n{fields}\r\n\r\n").as_bytes())?;
    let block = vec![0; BLOCK_BYTES];
    (0..length).step_by(BLOCK_BYTES).try_for_each(|_| stream.write_all(&block))
}
