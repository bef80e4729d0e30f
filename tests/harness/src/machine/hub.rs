//! The servers that replace the internet for virtual machines: DNS, a registry and a web server.
//! They run on the hub, which is the host side of the network that [`super::isolate`] creates.

use std::fs;
use std::net::{IpAddr, TcpStream, UdpSocket};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::{RData, Record, RecordType};
use test_machine::network::{HUB, Subnet};
use test_machine::{busybox, eventually, uninterrupted};
use test_registry::{Authority, Registry, Settings, TestImage, Tls};
use tokio::runtime::Runtime;

use crate::server::Server;

/// The host name of the hub. Only the hub's DNS server knows it, so a successful lookup proves that
/// the whole resolver chain of a machine works.
pub const NAME: &str = "hub.test";

/// The registry's part of image names, which must be `NAME:REGISTRY_PORT`.
pub const REGISTRY: &str = "hub.test:5000";

const REGISTRY_PORT: u16 = 5000;
const HTTP_PORT: u16 = 80;
const DNS_PORT: u16 = 53;
const QUERY_BYTES_MAX: usize = 4096;

pub struct Hub {
    /// The directory of the web server. Its `ca.crt` verifies the registry.
    pub files: PathBuf,
    registry: Registry,
    _web: Server,
    _runtime: Runtime,
}

impl Hub {
    /// Starts the servers, with their files in `dir`. The DNS server runs until this process exits.
    pub fn start(dir: &Path) -> Result<Self> {
        let address = Subnet::NODES.address(HUB);
        let socket = UdpSocket::bind((Subnet::dns_server(), DNS_PORT))?;
        std::thread::spawn(move || {
            loop {
                if let Err(error) = answer_query(&socket) {
                    eprintln!("failed to answer a DNS query: {error:#}");
                }
            }
        });

        let authority = Authority::new();
        let settings = Settings {
            listen: (address, REGISTRY_PORT).into(),
            tls: Some(Tls { identity: authority.issue(&[NAME]), client_ca: None }),
            ..Settings::default()
        };
        let runtime = Runtime::new()?;
        let registry = runtime.block_on(Registry::start(settings))?;

        let site = "hub"; // Names the directory of the web server, and its log.
        let files = dir.join(site);
        fs::create_dir(&files)?;
        fs::write(files.join("ca.crt"), authority.pem())?;
        fs::write(files.join("index.html"), NAME)?;
        let command = format!("{} httpd -f -p {address}:{HTTP_PORT} -h {site}", busybox::PROGRAM);
        let web = Server::start(dir, site, &command)?;
        eventually("the web server", || Ok(TcpStream::connect((address, HTTP_PORT)).is_ok()))?;
        Ok(Self { files, registry, _web: web, _runtime: runtime })
    }

    /// Adds the image `busybox:TAG` from pairs of an architecture and its program, and returns its
    /// full name. A layer with the tag ensures that each tag has a new blob to download.
    pub fn push_busybox(&self, tag: &str, programs: &[(&str, PathBuf)]) -> Result<String> {
        let mut images = vec![];
        for (architecture, path) in programs {
            let program = fs::read(path).with_context(|| path.display().to_string())?;
            let no_variant = "";
            let image = TestImage::new()
                .platform("linux", architecture, no_variant)
                .layer(&[("bin/busybox", &program, 0o755), ("bin/sh", &program, 0o755)])
                .layer(&[("tag", tag, 0o644)]);
            images.push(image);
        }
        self.registry.push_index("busybox", tag, &images);
        self.registry.clear_requests(); // `has_served_blob` only counts later requests.
        Ok(format!("{REGISTRY}/busybox:{tag}"))
    }

    /// Adds the image in an archive to the registry, under a name such as `library/redis:7`.
    pub fn add_image(&self, name: &str, archive: &Path) -> Result<()> {
        self.registry.add_layout(name, archive).map(drop)
    }

    /// Whether a machine has requested a blob since the last image was added.
    pub fn has_served_blob(&self, client: IpAddr) -> bool {
        let mut requests = self.registry.requests().into_iter();
        requests.any(|request| request.client.ip() == client && request.path.contains("/blobs/"))
    }
}

fn answer_query(socket: &UdpSocket) -> Result<()> {
    let mut packet = [0; QUERY_BYTES_MAX];
    let (length, client) = uninterrupted(|| socket.recv_from(&mut packet))?;
    let query = Message::from_vec(&packet[..length])?;
    let question = query.queries.first().context("it has no question")?.clone();
    let mut response = query.into_response();
    response.metadata.recursion_available = true;
    if question.name().to_lowercase().to_ascii() != format!("{NAME}.") {
        response.metadata.response_code = ResponseCode::NXDomain;
    } else if question.query_type() == RecordType::A {
        let address = RData::A(Subnet::NODES.address(HUB).into());
        let ttl_seconds = 60;
        response.add_answer(Record::from_rdata(question.name().clone(), ttl_seconds, address));
    }
    socket.send_to(&response.to_vec()?, client)?;
    Ok(())
}
