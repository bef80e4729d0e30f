//! A node with sandboxes (network namespaces of containers), and DNS clients in them.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::io::{Read, Write};
use std::net::{IpAddr, SocketAddr, TcpStream, UdpSocket};
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use datapath::namespace::within;
use datapath_client::{
    DNS_ADDRESS, Datapath, NetworkRecords, Options, ProgramSource, RecordSet, SandboxId,
    SandboxView, TaskRecord,
};
use hickory_proto::op::{Edns, Message, Query};
use hickory_proto::rr::{Name, RecordType};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;
use test_machine::{Namespace, TIMEOUT, uninterrupted, with_timeout};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use types::NetworkId;

/// The program under test.
pub(crate) const PROGRAM: &str = env!("CARGO_BIN_EXE_swarm-datapath");

/// The DNS server of a sandbox.
pub(crate) const DNS_SERVER: SocketAddr = SocketAddr::new(IpAddr::V4(DNS_ADDRESS), 53);

/// The largest UDP response that queries announce, which is the usual limit of resolvers.
const RESPONSE_BYTES_MAX: u16 = 1232;

#[derive(Clone, Copy)]
pub(crate) struct TestNetwork {
    number: u8,
    name: &'static str,
}

pub(crate) const FRONT: TestNetwork = TestNetwork { number: 1, name: "front" };
pub(crate) const BACK: TestNetwork = TestNetwork { number: 2, name: "back" };

impl TestNetwork {
    pub(crate) fn id(self) -> NetworkId {
        NetworkId::from_number(self.number.into())
    }
}

/// Creates a network namespace for a sandbox.
pub(crate) fn new_namespace() -> Arc<OwnedFd> {
    let namespace = Namespace::new().unwrap();
    Arc::new(namespace.fd().try_clone_to_owned().unwrap())
}

/// A directory for the socket of the datapath process. Dropping it kills the process.
pub(crate) struct Machine {
    dir: TempDir,
}

impl Machine {
    pub(crate) fn new() -> Self {
        Self { dir: tempfile::tempdir().unwrap() }
    }

    pub(crate) fn socket(&self) -> PathBuf {
        self.dir.path().join("datapath.sock")
    }

    /// Copies the program and appends text, which changes its checksum and so its release.
    pub(crate) fn write_release(&self, name: &str) -> PathBuf {
        let program = self.dir.path().join(name);
        std::fs::copy(PROGRAM, &program).unwrap();
        let mut file = std::fs::File::options().append(true).open(&program).unwrap();
        writeln!(file, "{name}").unwrap();
        program
    }

    /// The PID of the process that listens on the socket.
    pub(crate) fn datapath_pid(&self) -> Option<Pid> {
        let stream = fd_socket::connect(&self.socket()).ok()?;
        let peer = rustix::net::sockopt::socket_peercred(&stream).ok()?;
        Some(peer.pid)
    }

    /// Creates a daemon that starts `program`.
    pub(crate) fn daemon_with_program(&self, program: &Path) -> Daemon {
        let (handle, service) = Datapath::new(Options {
            program: ProgramSource::Path(program.to_owned()),
            socket: self.socket(),
        });
        let shutdown = CancellationToken::new();
        let mut tasks = JoinSet::new();
        tasks.spawn(service.run(shutdown.clone()));
        Daemon { handle, shutdown, tasks }
    }

    pub(crate) fn daemon(&self) -> Daemon {
        self.daemon_with_program(Path::new(PROGRAM))
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        if let Some(pid) = self.datapath_pid() {
            // The process may have exited in the meantime.
            let _ = kill_process(pid, Signal::KILL);
        }
    }
}

/// Stands in for the daemon: a client of the datapath process, with its background task.
pub(crate) struct Daemon {
    pub(crate) handle: Datapath,
    shutdown: CancellationToken,
    tasks: JoinSet<()>,
}

impl Daemon {
    /// Stops like a daemon that is shut down.
    pub(crate) async fn stop(mut self) {
        self.shutdown.cancel();
        while self.tasks.join_next().await.is_some() {}
    }

    /// Sets the records of one service, see [`records`].
    pub(crate) async fn publish(&self, network: TestNetwork, service: &str, task_count: u8) {
        let records = records(network, service, task_count);
        self.handle.set_network(records).await.unwrap();
    }

    pub(crate) async fn add_sandbox(
        &self,
        id: &str,
        networks: &[TestNetwork],
        namespace: &Arc<OwnedFd>,
    ) {
        self.add_sandbox_with_view(id, view(networks), namespace).await;
    }

    pub(crate) async fn add_sandbox_with_view(
        &self,
        id: &str,
        view: SandboxView,
        namespace: &Arc<OwnedFd>,
    ) {
        let id: SandboxId = id.parse().unwrap();
        let request = self.handle.set_sandbox(id, Arc::clone(namespace), view);
        let dns_ports = with_timeout(request).await.unwrap();
        assert!(dns_ports.udp != 0 && dns_ports.tcp != 0, "{dns_ports:?}");
    }
}

/// The DNS settings of a sandbox on these networks, without upstream servers.
pub(crate) fn view(networks: &[TestNetwork]) -> SandboxView {
    SandboxView {
        networks: networks.iter().map(|network| network.id()).collect(),
        dns_port: DNS_SERVER.port(),
        ..SandboxView::default()
    }
}

/// Records of one service in network number N: its virtual IP is 10.N.0.1, and its task I has the
/// name `SERVICE.I` and the addresses 10.N.1.I and fd00::1:I.
pub(crate) fn records(network: TestNetwork, service: &str, task_count: u8) -> NetworkRecords {
    let TestNetwork { number, name } = network;
    let task = |index: u8| TaskRecord {
        names: vec![format!("{service}.{index}")],
        addresses: vec![
            [10, number, 1, index].into(),
            [0xfd00, 0, 0, 0, 0, 0, 1, u16::from(index)].into(),
        ],
        node: None,
        is_serving: true,
    };
    NetworkRecords {
        network: network.id(),
        name: name.to_owned(),
        sets: vec![RecordSet {
            owner: format!("owner-of-{service}"),
            version: 1,
            names: vec![service.to_owned()],
            virtual_ips: vec![[10, number, 0, 1].into()],
            tasks: (1..=task_count).map(task).collect(),
        }],
    }
}

pub(crate) fn query(name: &str, record_type: RecordType) -> Message {
    let mut message = Message::query();
    message.metadata.recursion_desired = true;
    message.add_query(Query::query(Name::from_ascii(name).unwrap(), record_type));
    let mut edns = Edns::new();
    edns.set_max_payload(RESPONSE_BYTES_MAX);
    message.set_edns(edns);
    message
}

/// Sends a query in a sandbox and waits for one response.
pub(crate) fn resolve(namespace: &OwnedFd, query: &Message) -> Message {
    let socket = within(namespace, || UdpSocket::bind("127.0.0.1:0")).unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    socket.send_to(&query.to_vec().unwrap(), DNS_SERVER).unwrap();
    let mut packet = [0; datapath::dns::answer::UDP_BYTES_MAX];
    let (length, from) = uninterrupted(|| socket.recv_from(&mut packet)).unwrap();
    assert_eq!(from, DNS_SERVER);
    let reply = Message::from_vec(&packet[..length]).unwrap();
    assert_eq!(reply.metadata.id, query.metadata.id);
    reply
}

pub(crate) fn resolve_tcp(namespace: &OwnedFd, query: &Message) -> Message {
    let mut stream = within(namespace, || TcpStream::connect(DNS_SERVER)).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let packet = query.to_vec().unwrap();
    stream.write_all(&u16::try_from(packet.len()).unwrap().to_be_bytes()).unwrap();
    stream.write_all(&packet).unwrap();
    let mut length = [0; 2];
    stream.read_exact(&mut length).unwrap();
    let mut packet = vec![0; u16::from_be_bytes(length).into()];
    stream.read_exact(&mut packet).unwrap();
    Message::from_vec(&packet).unwrap()
}

/// The IPv4 addresses of a name, sorted.
pub(crate) fn addresses(namespace: &OwnedFd, name: &str) -> Vec<String> {
    record_texts(&resolve(namespace, &query(name, RecordType::A)))
}

pub(crate) fn record_texts(reply: &Message) -> Vec<String> {
    let mut texts: Vec<_> = reply.answers.iter().map(|record| record.data.to_string()).collect();
    texts.sort();
    texts
}

/// A path with which another process can open a descriptor of this one.
pub(crate) fn descriptor_path(fd: &OwnedFd) -> String {
    format!("/proc/{}/fd/{}", std::process::id(), fd.as_raw_fd())
}
