//! Finds and deletes the *flows* (connections that conntrack knows) whose backend no longer exists.
//!
//! A client connects to a *frontend*, such as a virtual IP, and NAT leads the flow to one of the
//! *backends* of that service. After a deletion, a [`Probe`] notifies the end that still exists.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use crate::attribute::{Attributes, Reader, attribute_types};
use crate::error::{Error, Result};
use crate::expression::TCP;
use crate::probe::{Probe, Prober};
use crate::service::{Backend, Frontend, Protocol, Service};
use crate::socket::Socket;
use crate::table::family_of;
use crate::transaction::{ALL_FAMILIES, RequestHeader, Response, dump, message_type, request};

const NFNL_SUBSYS_CTNETLINK: u16 = 1;
const IPCTNL_MSG_CT_GET: u16 = 1;
const IPCTNL_MSG_CT_DELETE: u16 = 2;
const IPCTNL_MSG_CT_GET_STATS: u16 = 5;
const IPS_SEEN_REPLY: u32 = 2;

// From `linux/netfilter/nfnetlink_conntrack.h`.
attribute_types! {
    CTA_TUPLE_ORIG = 1, CTA_TUPLE_REPLY = 2, CTA_STATUS = 3, CTA_PROTOINFO = 4, CTA_ID = 12,
    CTA_ZONE = 18, CTA_STATUS_MASK = 26, CTA_TUPLE_IP = 1, CTA_TUPLE_PROTO = 2,
    CTA_IP_V4_SRC = 1, CTA_IP_V4_DST = 2, CTA_IP_V6_SRC = 3, CTA_IP_V6_DST = 4,
    CTA_PROTO_NUM = 1, CTA_PROTO_SRC_PORT = 2, CTA_PROTO_DST_PORT = 3,
    CTA_PROTOINFO_TCP = 1, CTA_PROTOINFO_TCP_STATE = 1, CTA_STATS_GLOBAL_ENTRIES = 1,
}

/// Which connections the kernel lists, at a cost of 3 µs for each listed one. There is no search by
/// address, because most kernels invert that filter for IPv6.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Search {
    All,
    /// Connections without a reply. Kernels before 5.15 ignore this filter.
    Unanswered,
}

/// A connection, reduced to the relevant fields.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Flow {
    pub(crate) protocol: u8,
    pub(crate) client: SocketAddr,
    /// Destination before translation.
    pub(crate) destination: IpAddr,
    pub(crate) destination_port: u16,
    /// Source of the replies.
    pub(crate) responder: IpAddr,
    /// Whether no reply was seen yet.
    pub(crate) is_unanswered: bool,
}

/// The end of a deleted connection that still exists, and must learn of the deletion.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Survivor {
    Client,
    Server,
}

impl Flow {
    /// The packet that makes the remaining end of a TCP connection notice its deletion.
    fn probe(&self, survivor: Survivor) -> Option<Probe> {
        let server = SocketAddr::new(self.destination, self.destination_port);
        let (from, to) = match survivor {
            Survivor::Client => (server, self.client),
            Survivor::Server => (self.client, server),
        };
        (self.protocol == TCP).then_some(Probe { from, to })
    }

    fn is_for(&self, frontend: &Frontend) -> bool {
        let matches_address = frontend.address.is_ipv4() == self.destination.is_ipv4()
            && (frontend.address.is_unspecified() || frontend.address == self.destination);
        let matches_port = frontend.port.is_none_or(|port| {
            port.protocol.number() == self.protocol && port.number == self.destination_port
        });
        matches_address && matches_port
    }

    /// Returns the remaining end, if the other one belonged to an ended task with one of `gone`.
    pub(crate) fn survivor_of_ended(&self, gone: &BTreeSet<IpAddr>) -> Option<Survivor> {
        if gone.contains(&self.responder) {
            return Some(Survivor::Client);
        }
        gone.contains(&self.client.ip()).then_some(Survivor::Server)
    }

    /// Returns the remaining end if the connection must be deleted because the service at
    /// `frontend` has changed from `before` to `after`.
    pub(crate) fn survivor_of_change(
        &self,
        frontend: &Frontend,
        before: Option<&Service>,
        after: Option<&Service>,
    ) -> Option<Survivor> {
        // A caller marks an ended task with a service without backends at that task's own address.
        if after.is_some_and(|service| service.backends.is_empty()) {
            if *frontend == Frontend::address(self.responder) {
                return Some(Survivor::Client);
            }
            if *frontend == Frontend::address(self.client.ip()) {
                return Some(Survivor::Server);
            }
        }
        self.is_stale(frontend, before, after).then_some(Survivor::Client)
    }

    /// Whether a connection has lost its backend: the backend was removed from the service, or the
    /// connection started before the service existed and was never translated. Established TCP
    /// connections stay with their backend. UDP flows and unanswered handshakes can move, so that
    /// their next packet reaches another backend.
    fn is_stale(
        &self,
        frontend: &Frontend,
        before: Option<&Service>,
        after: Option<&Service>,
    ) -> bool {
        let was_backend = before.is_some_and(|service| service.has_backend(self.responder));
        let may_move =
            self.protocol == Protocol::Udp.number() || (self.is_unanswered && was_backend);
        if !may_move || !self.is_for(frontend) {
            return false;
        }
        if after.is_some_and(|service| service.has_backend(self.responder)) {
            return false;
        }
        let began_to_serve = !is_serving(before) && after.is_some();
        // A virtual IP is only used by its service. The port number of a published port can also
        // belong to unrelated connections of the node, which must not be deleted.
        let is_virtual_ip = !frontend.address.is_unspecified();
        is_virtual_ip || was_backend || began_to_serve
    }
}

/// Whether the service exists and has a backend that receives new connections.
fn is_serving(service: Option<&Service>) -> bool {
    service.is_some_and(|service| !service.serving().is_empty())
}

/// Whether connections may need to be deleted, so that they are only read if necessary.
pub(crate) fn can_become_stale(
    frontend: &Frontend,
    before: Option<&Service>,
    after: Option<&Service>,
) -> bool {
    // Only UDP flows can start before there is a backend and continue without translation.
    let began_to_serve = !is_serving(before) && after.is_some() && frontend.carries_udp();
    let mut backends = before.into_iter().flat_map(|service| &service.backends);
    let is_gone =
        |backend: &Backend| !after.is_some_and(|service| service.has_backend(backend.address));
    began_to_serve || backends.any(is_gone)
}

fn conntrack_header(what: &'static str, message: u16, family: u8) -> RequestHeader {
    RequestHeader { what, kind: message_type(NFNL_SUBSYS_CTNETLINK, message), family }
}

/// Returns the number of connections in the namespace; `None` after an error. This can save a dump,
/// which takes milliseconds even if empty, because the kernel scans all namespaces.
fn count_flows(socket: &mut Socket) -> Option<u32> {
    let mut count = None;
    let header = conntrack_header("counting connections", IPCTNL_MSG_CT_GET_STATS, ALL_FAMILIES);
    let keep =
        |response: Response<'_>| count = Reader(response.body).number(CTA_STATS_GLOBAL_ENTRIES);
    request(socket, header, |_| {}, keep).ok()?;
    count
}

/// Deletes the connections for which `survivor_of` names a remaining end, and returns their number.
/// That end of a TCP connection receives a probe, so it notices immediately.
///
/// # Errors
/// If some of them were not deleted. The caller must repeat it.
pub(crate) fn delete_flows(
    socket: &mut Socket,
    search: Search,
    survivor_of: impl Fn(&Flow) -> Option<Survivor>,
) -> Result<usize> {
    if count_flows(socket) == Some(0) {
        return Ok(0);
    }
    let found = dump(
        socket,
        conntrack_header("reading connections", IPCTNL_MSG_CT_GET, ALL_FAMILIES),
        |filter| {
            if search == Search::Unanswered {
                // Lists only flows in whose status this bit is 0.
                filter.number(CTA_STATUS, 0).number(CTA_STATUS_MASK, IPS_SEEN_REPLY);
            }
        },
        |found: &mut Vec<(Flow, Option<Probe>, Entry)>, response| {
            let reader = Reader(response.body);
            if !is_closed(reader)
                && let Some(flow) = flow_in(reader)
                && let Some(survivor) = survivor_of(&flow)
            {
                found.push((flow, flow.probe(survivor), Entry::of(reader)));
            }
            Ok(())
        },
    )?;
    let probes: Vec<Probe> = found.iter().filter_map(|(_, probe, _)| *probe).collect();
    // The sockets are opened before the deletions: after a failure, nothing could find a deleted
    // connection again to notify its remaining end.
    let open = || Prober::open(&probes).map_err(|source| Error::Probe { source });
    let prober = if probes.is_empty() { None } else { Some(socket.in_own_namespace(open)?) };
    try_all(&found, |(flow, probe, entry)| {
        let family = family_of(flow.destination).number();
        let header = conntrack_header("deleting a connection", IPCTNL_MSG_CT_DELETE, family);
        match request(socket, header, |attributes| entry.write(attributes), |_| {}) {
            // The entry has expired.
            Err(error) if error.is_not_found() => {}
            deleted => deleted?,
        }
        if let (Some(prober), Some(probe)) = (&prober, probe) {
            prober.send(probe);
        }
        Ok(())
    })?;
    Ok(found.len())
}

/// Calls `work` for all items, also after an error. Returns the first error.
fn try_all<T>(items: &[T], work: impl FnMut(&T) -> Result<()>) -> Result<()> {
    // Collecting directly into a `Result` would stop at the first error.
    let results: Vec<Result<()>> = items.iter().map(work).collect();
    results.into_iter().collect()
}

/// Attributes that identify an entry, copied from the kernel's response.
struct Entry(Vec<(u16, Vec<u8>)>);

impl Entry {
    fn of(reader: Reader<'_>) -> Self {
        let parts = reader.filter(|(kind, _)| [CTA_TUPLE_ORIG, CTA_ID, CTA_ZONE].contains(kind));
        Self(parts.map(|(kind, value)| (kind, value.to_vec())).collect())
    }

    fn write(&self, attributes: &mut Attributes<'_>) {
        for (kind, value) in &self.0 {
            if *kind == CTA_TUPLE_ORIG {
                attributes.nested_bytes(*kind, value);
            } else {
                attributes.bytes(*kind, value);
            }
        }
    }
}

/// Whether both ends have closed a TCP connection. The kernel keeps its entry for two minutes, so
/// these are most entries of a busy node. A new connection with the same ports replaces it, and is
/// balanced again.
fn is_closed(reader: Reader<'_>) -> bool {
    const TCP_CONNTRACK_TIME_WAIT: u8 = 7;
    let tcp = reader.nested(CTA_PROTOINFO).and_then(|info| info.nested(CTA_PROTOINFO_TCP));
    tcp.and_then(|info| info.bytes(CTA_PROTOINFO_TCP_STATE)) == Some(&[TCP_CONNTRACK_TIME_WAIT][..])
}

fn flow_in(reader: Reader<'_>) -> Option<Flow> {
    let original = reader.nested(CTA_TUPLE_ORIG)?;
    let addresses = original.nested(CTA_TUPLE_IP)?;
    let transport = original.nested(CTA_TUPLE_PROTO)?;
    let reply_addresses = reader.nested(CTA_TUPLE_REPLY)?.nested(CTA_TUPLE_IP)?;
    let source = address_in(addresses, CTA_IP_V4_SRC, CTA_IP_V6_SRC)?;
    // Protocols without ports have no port attributes.
    let port = |kind| {
        let bytes = transport.bytes(kind).and_then(|bytes| bytes.first_chunk::<2>());
        bytes.map_or(0, |bytes| u16::from_be_bytes(*bytes))
    };
    Some(Flow {
        protocol: *transport.bytes(CTA_PROTO_NUM)?.first()?,
        client: SocketAddr::new(source, port(CTA_PROTO_SRC_PORT)),
        destination: address_in(addresses, CTA_IP_V4_DST, CTA_IP_V6_DST)?,
        destination_port: port(CTA_PROTO_DST_PORT),
        responder: address_in(reply_addresses, CTA_IP_V4_SRC, CTA_IP_V6_SRC)?,
        is_unanswered: reader.number(CTA_STATUS).is_some_and(|bits| bits & IPS_SEEN_REPLY == 0),
    })
}

fn address_in(reader: Reader<'_>, v4: u16, v6: u16) -> Option<IpAddr> {
    if let Some(bytes) = reader.bytes(v4) {
        return bytes.first_chunk::<4>().map(|bytes| (*bytes).into());
    }
    let bytes = reader.bytes(v6)?;
    bytes.first_chunk::<16>().map(|bytes| (*bytes).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    const VIP: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 2));

    fn ip(last_octet: u8) -> IpAddr {
        IpAddr::from([10, 0, 0, last_octet])
    }

    /// A UDP flow from 10.0.0.9 to port 53 of [`VIP`], which `responder` answers.
    fn flow(responder: IpAddr) -> Flow {
        Flow {
            protocol: Protocol::Udp.number(),
            client: SocketAddr::new(ip(9), 40000),
            destination: VIP,
            destination_port: 53,
            responder,
            is_unanswered: false,
        }
    }

    #[test]
    fn only_flows_without_backend_are_stale() {
        let frontend = Frontend::address(VIP);
        let both = Service::new([Backend::new(ip(5)), Backend::new(ip(6))]);
        let single = Service::new([Backend::new(ip(6))]);
        let drained = Service::new([Backend::new(ip(5)).with_weight(0), Backend::new(ip(6))]);
        let stale = |responder, before: Option<&Service>, after: Option<&Service>| {
            flow(responder).is_stale(&frontend, before, after)
        };
        assert!(stale(ip(5), Some(&both), Some(&single)));
        assert!(!stale(ip(6), Some(&both), Some(&single)));
        assert!(!stale(ip(5), Some(&both), Some(&drained)), "draining flows continue");
        assert!(stale(ip(5), Some(&both), None));
        assert!(stale(VIP, None, Some(&single)), "it is older than the service");
        assert!(stale(VIP, Some(&Service::default()), Some(&single)));
        assert!(stale(ip(9), Some(&both), Some(&single)), "an earlier process chose this backend");
        let tcp = Flow { protocol: TCP, ..flow(ip(5)) };
        assert!(!tcp.is_stale(&frontend, Some(&both), Some(&single)));
        let unanswered = Flow { is_unanswered: true, ..tcp };
        assert!(unanswered.is_stale(&frontend, Some(&both), Some(&single)));
        assert!(!unanswered.is_stale(&frontend, Some(&both), Some(&drained)));
        assert!(!unanswered.is_stale(&frontend, Some(&single), None), "it never led to a backend");
    }

    #[test]
    fn one_failed_deletion_does_not_prevent_the_others() {
        let mut deleted = Vec::new();
        let result = try_all(&[1, 2, 3], |number| {
            deleted.push(*number);
            if *number == 2 {
                return Ok(());
            }
            let what = if *number == 1 { "first" } else { "last" };
            Err(Error::Malformed { what })
        });
        assert_eq!(deleted, [1, 2, 3]);
        assert!(matches!(result, Err(Error::Malformed { what: "first" })));
    }

    #[test]
    fn address_of_ended_task_loses_its_connections() {
        let tcp = Flow { protocol: TCP, ..flow(ip(5)) };
        let no_backends = Service::default();
        let survivor =
            |last, after| tcp.survivor_of_change(&Frontend::address(ip(last)), None, Some(after));
        assert_eq!(survivor(5, &no_backends), Some(Survivor::Client));
        assert_eq!(survivor(9, &no_backends), Some(Survivor::Server));
        assert_eq!(survivor(6, &no_backends), None);
        assert_eq!(survivor(5, &Service::new([Backend::new(ip(6))])), None);
    }

    #[test]
    fn published_port_flows_are_matched_by_port() {
        let [frontend, other_family] = Frontend::published(Protocol::Udp, 53);
        let before = Service::new([Backend::new(ip(5))]);
        let after = Service::new([Backend::new(ip(6))]);
        assert!(flow(ip(5)).is_stale(&frontend, Some(&before), Some(&after)));
        assert!(!flow(ip(5)).is_stale(&other_family, Some(&before), Some(&after)));
        assert!(
            !flow(ip(9)).is_stale(&frontend, Some(&before), Some(&after)),
            "it never led to a backend"
        );
        assert!(flow(VIP).is_stale(&frontend, None, Some(&after)), "it is older than the service");
        let [elsewhere, _] = Frontend::published(Protocol::Udp, 54);
        assert!(!flow(ip(5)).is_stale(&elsewhere, Some(&before), Some(&after)));
    }

    #[test]
    fn connections_are_read_only_when_needed() {
        let frontend = Frontend::address(VIP);
        let single = Service::new([Backend::new(ip(5))]);
        let both = Service::new([Backend::new(ip(5)), Backend::new(ip(6))]);
        assert!(!can_become_stale(&frontend, Some(&single), Some(&both)));
        assert!(can_become_stale(&frontend, Some(&both), Some(&single)));
        assert!(can_become_stale(&frontend, None, Some(&single)));
        assert!(can_become_stale(&frontend, Some(&single), None));
        for frontend in Frontend::published(Protocol::Tcp, 80) {
            assert!(can_become_stale(&frontend, Some(&both), Some(&single)));
            assert!(!can_become_stale(&frontend, None, Some(&single)));
            assert!(!can_become_stale(&frontend, Some(&single), Some(&both)));
        }
    }
}
