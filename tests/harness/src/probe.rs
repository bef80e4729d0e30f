//! Network tests from inside a task: DNS, connections, datagrams, addresses.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream, UdpSocket};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use hickory_proto::op::{Edns, Message, Query, ResponseCode};
use hickory_proto::rr::{Name, RData, RecordType};
use sha2::{Digest as _, Sha256};
use test_machine::{Namespace, run, uninterrupted, wait_for};

use crate::{Lab, Node, http};

pub const DNS_SERVER: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(127, 0, 0, 11)), 53);

/// Timeout of a connection or datagram.
pub const ANSWER_MAX: Duration = Duration::from_secs(2);

/// Timeout of a DNS query. For external names, the DNS server waits up to 4 s per upstream server.
const DNS_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum size of a DNS response over UDP, in bytes.
const DNS_BYTES_MAX: u16 = 4096;
const WHOAMI_BYTES_MAX: usize = 4096;

/// The short ID of a container has twelve hexadecimal digits.
const SHORT_ID_BYTES: usize = 6;

/// A running task and its network namespace.
#[derive(Debug)]
pub struct Probe {
    /// The ID of the task.
    pub task: String,
    /// `SERVICE.SLOT`, as in `service ps`.
    pub name: String,
    /// Index of its node in the lab.
    pub node: usize,
    /// PID of the container's init process on the host.
    pub pid: u32,
    namespace: Namespace,
}

/// The response to a DNS query.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer {
    pub code: ResponseCode,
    /// Sorted addresses and names of the response.
    pub data: Vec<String>,
}

/// The default hostname of a task: the short ID of its container, from the SHA-256 of the task ID.
pub fn hostname(task: &str) -> String {
    let digest = Sha256::digest(task.as_bytes());
    digest.iter().take(SHORT_ID_BYTES).map(|byte| format!("{byte:02x}")).collect()
}

impl Probe {
    pub fn hostname(&self) -> String {
        hostname(&self.task)
    }

    /// Waits until exactly `count` tasks of a service run, and returns their probes. `manager` is
    /// the index of the node that runs `swarmctl`.
    pub fn of_service(lab: &Lab, manager: usize, service: &str, count: usize) -> Result<Vec<Self>> {
        let what = format!("{count} tasks of {service}");
        wait_for(&what, || Self::of_running(lab, manager, service, count))
    }

    /// Makes one attempt of [`Self::of_service`]. The inner error is the output of `service ps`,
    /// if another number of tasks runs or a task is still starting or stopping.
    pub fn of_running(
        lab: &Lab,
        manager: usize,
        service: &str,
        count: usize,
    ) -> Result<Result<Vec<Self>, String>> {
        let format = "{{.ID}} {{.Name}} {{.Node}} {{.DesiredState}} {{.CurrentState}}";
        let args = ["service", "ps", "--no-trunc", "--format", format, service];
        let list = lab.node(manager).ctl(&args)?;
        let mut probes = Vec::new();
        for line in list.lines() {
            let words: Vec<&str> = line.split(' ').collect();
            // Only an empty line has fewer columns.
            let [task, name, node_name, desired, current, ..] = words[..] else { continue };
            let has_ended =
                ["Complete", "Failed", "Shutdown", "Rejected", "Orphaned"].contains(&current);
            if desired == "Running" && current == "Running" {
                let node = lab
                    .nodes()
                    .iter()
                    .position(|candidate| candidate.name() == node_name)
                    .with_context(|| format!("the lab has no node {node_name}"))?;
                probes.push(Self::of_task(lab, node, task, name)?);
            } else if !has_ended {
                return Ok(Err(list));
            }
        }
        Ok(if probes.len() == count { Ok(probes) } else { Err(list) })
    }

    pub fn of_task(lab: &Lab, node: usize, task: &str, name: &str) -> Result<Self> {
        let pid = lab.node(node).container_pid(task)?;
        Ok(Self {
            task: task.to_owned(),
            name: name.to_owned(),
            node,
            pid,
            namespace: Namespace::of_process(pid)?,
        })
    }

    /// Runs `work` on a thread in the task's network namespace.
    pub fn within<T: Send>(&self, work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
        let result = self.namespace.inside(work);
        result.with_context(|| format!("in {} ({})", self.name, self.task))
    }

    /// Sends a DNS query, and repeats it over TCP if the response is truncated.
    pub fn resolve(&self, name: &str, kind: RecordType) -> Result<Answer> {
        self.within(|| query_dns(name, kind))
            .with_context(|| format!("failed to resolve {name} {kind}"))
    }

    /// Sorted IPv4 and IPv6 addresses of a name; empty if it does not exist.
    pub fn addresses_of(&self, name: &str) -> Result<Vec<IpAddr>> {
        let mut addresses = Vec::new();
        for kind in [RecordType::A, RecordType::AAAA] {
            for address in self.resolve(name, kind)?.data {
                addresses.push(address.parse::<IpAddr>()?);
            }
        }
        addresses.sort();
        Ok(addresses)
    }

    /// Sorted names of an address, with trailing dots; empty if there are none.
    pub fn names_of(&self, address: IpAddr) -> Result<Vec<String>> {
        let name = Name::from(address);
        Ok(self.resolve(&name.to_ascii(), RecordType::PTR)?.data)
    }

    /// Fetches a page and returns its body.
    pub fn get(&self, address: SocketAddr, path: &str) -> Result<String> {
        self.within(|| http::get(address, path, ANSWER_MAX))
    }

    /// The response of the example service: `host` (see [`hostname`]), `version` and
    /// `client` (the source address).
    pub fn whoami(&self, address: SocketAddr) -> Result<BTreeMap<String, String>> {
        Ok(parse_whoami(&self.get(address, "/whoami")?))
    }

    pub fn connect(&self, address: SocketAddr) -> Result<TcpStream> {
        self.within(|| {
            let stream = TcpStream::connect_timeout(&address, ANSWER_MAX)
                .with_context(|| format!("connecting to {address}"))?;
            stream.set_read_timeout(Some(ANSWER_MAX))?;
            stream.set_write_timeout(Some(ANSWER_MAX))?;
            Ok(stream)
        })
    }

    pub fn whoami_udp(&self, address: SocketAddr) -> Result<BTreeMap<String, String>> {
        self.within(|| whoami_udp(address))
    }

    /// Addresses of all interfaces except loopback: `(interface, address, prefix length)`.
    pub fn addresses(&self) -> Result<Vec<(String, IpAddr, u8)>> {
        let list = self.ip(&["-o", "addr", "show", "scope", "global"])?;
        let lines = list.lines().map(|line| {
            let words: Vec<&str> = line.split_whitespace().collect();
            let [_, interface, _, cidr, ..] = words[..] else {
                bail!("ip printed fewer than four words: {line}");
            };
            // For a point-to-point address, `ip` prints the prefix length after the peer instead.
            let (address, prefix) = cidr.split_once('/').unwrap_or((cidr, "0"));
            Ok((interface.to_owned(), address.parse()?, prefix.parse()?))
        });
        lines.collect()
    }

    /// The task's address in a subnet such as `10.0.9.0/24` or `fd00::/64`.
    pub fn address_in(&self, subnet: &str) -> Result<IpAddr> {
        let (network, prefix) =
            subnet.split_once('/').context("the subnet has no prefix length")?;
        let network: IpAddr = network.parse()?;
        let prefix: u32 = prefix.parse()?;
        let addresses = self.addresses()?;
        let found =
            addresses.iter().find(|(_, address, _)| is_in_subnet(*address, network, prefix));
        let (_, address, _) =
            found.with_context(|| format!("{} has {addresses:?}, none in {subnet}", self.name))?;
        Ok(*address)
    }

    /// Output of an `ip` command in the namespace.
    pub fn ip(&self, words: &[&str]) -> Result<String> {
        self.within(|| run(Command::new("ip").args(words)))
    }
}

impl Node {
    /// Host PID of the init process of the container that runs the task with this ID.
    pub fn container_pid(&self, task: &str) -> Result<u32> {
        let entries = std::fs::read_dir("/proc").context("reading /proc")?;
        let cgroup = format!("/{}/{task}", self.cgroup_parent());
        // A process may end during the search, so one whose files cannot be read is skipped.
        let pids = entries
            .flatten()
            .filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok())
            .filter(|pid| is_init_in(*pid, &cgroup).unwrap_or(false));
        match pids.collect::<Vec<_>>()[..] {
            [pid] => Ok(pid),
            ref pids => bail!("containers of task {task} on {}: {pids:?}", self.name()),
        }
    }
}

/// Whether a process is in this cgroup, and is PID 1 of its container.
fn is_init_in(pid: u32, cgroup: &str) -> std::io::Result<bool> {
    let groups = std::fs::read_to_string(format!("/proc/{pid}/cgroup"))?;
    if !groups.lines().any(|line| line.ends_with(cgroup)) {
        return Ok(false);
    }
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    // The last number of `NSpid` is the PID in the innermost namespace, the container's.
    let pids = status.lines().find(|line| line.starts_with("NSpid:"));
    Ok(pids.and_then(|line| line.split_whitespace().next_back()) == Some("1"))
}

fn is_in_subnet(address: IpAddr, network: IpAddr, prefix: u32) -> bool {
    match (address, network) {
        (IpAddr::V4(address), IpAddr::V4(network)) => {
            let mask = u32::MAX.checked_shl(32 - prefix).unwrap_or(0);
            (address.to_bits() ^ network.to_bits()) & mask == 0
        }
        (IpAddr::V6(address), IpAddr::V6(network)) => {
            let mask = u128::MAX.checked_shl(128 - prefix).unwrap_or(0);
            (address.to_bits() ^ network.to_bits()) & mask == 0
        }
        (IpAddr::V4(_), IpAddr::V6(_)) | (IpAddr::V6(_), IpAddr::V4(_)) => false,
    }
}

fn query_dns(name: &str, kind: RecordType) -> Result<Answer> {
    let mut query = Message::query();
    query.metadata.recursion_desired = true;
    query.add_query(Query::query(Name::from_ascii(name)?, kind));
    let mut edns = Edns::new();
    edns.set_max_payload(DNS_BYTES_MAX);
    query.set_edns(edns);
    let bytes = query.to_vec()?;

    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
    socket.set_read_timeout(Some(DNS_TIMEOUT))?;
    socket.connect(DNS_SERVER)?;
    socket.send(&bytes)?;
    let mut packet = vec![0; usize::from(u16::MAX)];
    let length = uninterrupted(|| socket.recv(&mut packet)).context("waiting for the response")?;
    let mut reply = Message::from_vec(&packet[..length])?;
    if reply.metadata.truncation {
        let mut stream = TcpStream::connect_timeout(&DNS_SERVER, DNS_TIMEOUT)?;
        stream.set_read_timeout(Some(DNS_TIMEOUT))?;
        // Over TCP, two bytes with its length precede each message.
        let query_length = u16::try_from(bytes.len())?.to_be_bytes();
        stream.write_all(&[&query_length[..], &bytes].concat())?;
        let mut reply_length = [0; 2];
        stream.read_exact(&mut reply_length)?;
        packet.resize(u16::from_be_bytes(reply_length).into(), 0);
        stream.read_exact(&mut packet)?;
        reply = Message::from_vec(&packet)?;
    }
    ensure!(reply.metadata.id == query.metadata.id, "a response to another query");
    let mut data = Vec::new();
    for record in &reply.answers {
        data.push(match &record.data {
            RData::A(address) => address.0.to_string(),
            RData::AAAA(address) => address.0.to_string(),
            RData::PTR(name) => name.0.to_ascii(),
            other => bail!("unexpected response type: {other}"),
        });
    }
    data.sort();
    Ok(Answer { code: reply.metadata.response_code, data })
}

/// Sends a datagram to the example service from the calling thread's network namespace, and returns
/// the response.
pub fn whoami_udp(address: SocketAddr) -> Result<BTreeMap<String, String>> {
    let any: IpAddr = match address {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((any, 0))?;
    socket.set_read_timeout(Some(ANSWER_MAX))?;
    socket.connect(address)?;
    socket.send(b"who?")?;
    let mut packet = [0; WHOAMI_BYTES_MAX];
    let length = uninterrupted(|| socket.recv(&mut packet))
        .with_context(|| format!("waiting for a datagram from {address}"))?;
    Ok(parse_whoami(&String::from_utf8_lossy(&packet[..length])))
}

/// Parses the `name=value` pairs in a response of the example service.
#[must_use]
pub fn parse_whoami(text: &str) -> BTreeMap<String, String> {
    let words = text.split_whitespace().filter_map(|word| word.split_once('='));
    words.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}
