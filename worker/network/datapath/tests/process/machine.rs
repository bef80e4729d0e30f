//! A node with sandboxes (network namespaces of containers), and DNS clients in them.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::io::{Read, Write};
use std::net::{IpAddr, TcpStream, UdpSocket};
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use datapath::namespace::within;
use datapath_client::{
    Datapath, NetworkRecords, Options, ProgramSource, RecordSet, SandboxId, SandboxView, TaskRecord,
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

/// The number and the name of a network.
#[derive(Clone, Copy)]
pub(crate) struct TestNetwork(u8, &'static str);

pub(crate) const FRONT: TestNetwork = TestNetwork(1, "front");
pub(crate) const BACK: TestNetwork = TestNetwork(2, "back");

impl TestNetwork {
    pub(crate) fn id(self) -> NetworkId {
        NetworkId::from_number(self.0.into())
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

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// The PID of the process that listens on the socket.
    pub(crate) fn process(&self) -> Option<Pid> {
        let stream = fd_socket::connect(&self.socket()).ok()?;
        let peer = rustix::net::sockopt::socket_peercred(&stream).ok()?;
        Some(peer.pid)
    }

    /// Creates a daemon that starts `program`.
    pub(crate) fn daemon_with(&self, program: &Path) -> Daemon {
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
        self.daemon_with(Path::new(PROGRAM))
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        if let Some(pid) = self.process() {
            let _ = kill_process(pid, Signal::KILL);
        }
    }
}

/// The daemon's client of the process.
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
        self.add_sandbox_with(id, view(networks), namespace).await;
    }

    pub(crate) async fn add_sandbox_with(
        &self,
        id: &str,
        view: SandboxView,
        namespace: &Arc<OwnedFd>,
    ) {
        let id: SandboxId = id.parse().unwrap();
        let set = self.handle.set_sandbox(id, Arc::clone(namespace), view);
        let ports = with_timeout(set).await.unwrap();
        assert!(ports.udp != 0 && ports.tcp != 0);
    }
}

/// The DNS settings of a sandbox on these networks, without upstream servers.
pub(crate) fn view(networks: &[TestNetwork]) -> SandboxView {
    SandboxView {
        networks: networks.iter().map(|network| network.id()).collect(),
        dns_port: 53,
        ..SandboxView::default()
    }
}

/// Records of one service in network number N: its virtual IP is 10.N.0.1, and its task I has the
/// name `SERVICE.I` and the addresses 10.N.1.I and fd00::1:I.
pub(crate) fn records(network: TestNetwork, service: &str, task_count: u8) -> NetworkRecords {
    let TestNetwork(n, name) = network;
    let task = |i: u8| TaskRecord {
        names: vec![format!("{service}.{i}")],
        addresses: vec![[10, n, 1, i].into(), IpAddr::from([0xfd00, 0, 0, 0, 0, 0, 1, i.into()])],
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
            virtual_ips: vec![[10, n, 0, 1].into()],
            tasks: (1..=task_count).map(task).collect(),
        }],
    }
}

pub(crate) fn query(name: &str, record_type: RecordType) -> Message {
    let mut message = Message::query();
    message.metadata.recursion_desired = true;
    message.add_query(Query::query(Name::from_ascii(name).unwrap(), record_type));
    let mut edns = Edns::new();
    edns.set_max_payload(1232);
    message.set_edns(edns);
    message
}

/// Sends a query in a sandbox and waits for one response.
pub(crate) fn resolve(namespace: &OwnedFd, query: &Message) -> Message {
    let socket = within(namespace, || UdpSocket::bind("127.0.0.1:0")).unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    socket.send_to(&query.to_vec().unwrap(), "127.0.0.11:53").unwrap();
    let mut packet = [0; 4096];
    let (length, from) = uninterrupted(|| socket.recv_from(&mut packet)).unwrap();
    assert_eq!(from, "127.0.0.11:53".parse().unwrap());
    let reply = Message::from_vec(&packet[..length]).unwrap();
    assert_eq!(reply.metadata.id, query.metadata.id);
    reply
}

pub(crate) fn resolve_tcp(namespace: &OwnedFd, query: &Message) -> Message {
    let mut stream = within(namespace, || TcpStream::connect("127.0.0.11:53")).unwrap();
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

/// The addresses of a name, sorted.
pub(crate) fn addresses(namespace: &OwnedFd, name: &str) -> Vec<String> {
    record_texts(&resolve(namespace, &query(name, RecordType::A)))
}

pub(crate) fn record_texts(reply: &Message) -> Vec<String> {
    let mut texts: Vec<_> = reply.answers.iter().map(|record| record.data.to_string()).collect();
    texts.sort();
    texts
}

/// A path to a descriptor of this process.
pub(crate) fn descriptor_path(fd: &OwnedFd) -> String {
    format!("/proc/{}/fd/{}", std::process::id(), fd.as_raw_fd())
}
