//! The servers that replace the internet for virtual machines: DNS, a registry and a web server on
//! the hub, the host side of their network. They need the namespaces of [`super::isolate`].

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

/// The registry's part of image names.
pub const REGISTRY: &str = "hub.test:5000";

const REGISTRY_PORT: u16 = 5000;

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
        let socket = UdpSocket::bind((Subnet::dns_server(), 53))?;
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

        let files = dir.join("hub");
        fs::create_dir(&files)?;
        fs::write(files.join("ca.crt"), authority.pem())?;
        fs::write(files.join("index.html"), NAME)?;
        let line = format!("{} httpd -f -p {address}:80 -h hub", busybox::PROGRAM);
        let web = Server::start(dir, "hub", &line)?;
        eventually("the web server", || Ok(TcpStream::connect((address, 80)).is_ok()))?;
        Ok(Self { files, registry, _web: web, _runtime: runtime })
    }

    /// Adds the image `busybox:TAG` from pairs of an architecture and its program, and returns its
    /// full name. A layer with the tag ensures that each tag has a new blob to download.
    pub fn push_busybox(&self, tag: &str, programs: &[(&str, PathBuf)]) -> Result<String> {
        let mut images = vec![];
        for (architecture, program) in programs {
            let program = fs::read(program).with_context(|| program.display().to_string())?;
            let no_variant = "";
            let image = TestImage::new().platform("linux", architecture, no_variant);
            let image =
                image.layer(&[("bin/busybox", &program, 0o755), ("bin/sh", &program, 0o755)]);
            images.push(image.layer(&[("tag", tag, 0o644)]));
        }
        self.registry.push_index("busybox", tag, &images);
        self.registry.clear_requests();
        Ok(format!("{REGISTRY}/busybox:{tag}"))
    }

    /// Whether a machine has requested a blob since the last image was added.
    pub fn has_served_blob(&self, client: IpAddr) -> bool {
        let mut requests = self.registry.requests().into_iter();
        requests.any(|request| request.client.ip() == client && request.path.contains("/blobs/"))
    }
}

fn answer_query(socket: &UdpSocket) -> Result<()> {
    let mut packet = [0; 4096];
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
