//! Conntrack entries: finds and deletes those whose backend no longer exists.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use crate::attribute::{Attributes, Reader};
use crate::compile::family_of;
use crate::error::{Error, Result};
use crate::probe::{Probe, Prober, TCP};
use crate::service::{Backend, Frontend, Protocol, Service};
use crate::socket::Socket;
use crate::transaction::{ALL_FAMILIES, RequestHeader, Response, dump, request};

/// `NFNL_SUBSYS_CTNETLINK`
const CTNETLINK: u16 = 1;
/// `IPCTNL_MSG_CT_GET`, `IPCTNL_MSG_CT_DELETE`
const GET: u16 = 1;
const DELETE: u16 = 2;

/// `CTA_STATUS`, `CTA_STATUS_MASK`, `IPS_SEEN_REPLY`
const STATUS: u16 = 3;
const STATUS_MASK: u16 = 26;
const SEEN_REPLY: u32 = 2;

/// Which connections the kernel lists; each costs 3 µs. There is no search by address, because
/// most kernels invert that filter for IPv6.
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
        let address = frontend.address.is_ipv4() == self.destination.is_ipv4()
            && (frontend.address.is_unspecified() || frontend.address == self.destination);
        let port = frontend.port.is_none_or(|port| {
            port.protocol.number() == self.protocol && port.number == self.destination_port
        });
        address && port
    }

    /// Returns the remaining end if the other one had an address in `ended`.
    pub(crate) fn survivor_of_ended(&self, ended: &BTreeSet<IpAddr>) -> Option<Survivor> {
        match [self.responder, self.client.ip()].map(|address| ended.contains(&address)) {
            [true, _] => Some(Survivor::Client),
            [false, true] => Some(Survivor::Server),
            [false, false] => None,
        }
    }

    /// Returns the remaining end if the connection must be deleted because the service at
    /// `frontend` has changed from `before` to `after`.
    pub(crate) fn survivor_of_change(
        &self,
        frontend: &Frontend,
        before: Option<&Service>,
        after: Option<&Service>,
    ) -> Option<Survivor> {
        // An address without backends stands for an ended task, so all its connections end.
        if after.is_some_and(|service| service.backends.is_empty()) {
            if *frontend == Frontend::address(self.responder) {
                return Some(Survivor::Client);
            }
            if *frontend == Frontend::address(self.client.ip()) {
                return Some(Survivor::Server);
            }
        }
        let is_stale = self.is_stale(frontend, before, after);
        is_stale.then_some(Survivor::Client)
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
        let was_backend = before.is_some_and(|service| service.has(self.responder));
        let may_move =
            self.protocol == Protocol::Udp.number() || (self.is_unanswered && was_backend);
        if !may_move || !self.is_for(frontend) {
            return false;
        }
        if after.is_some_and(|service| service.has(self.responder)) {
            return false;
        }
        // A virtual IP is only used by its service. The port number of a published port can also
        // belong to unrelated connections of the node, which must not be deleted.
        let served_before = before.is_some_and(|service| !service.serving().is_empty());
        let began_to_serve = !served_before && after.is_some();
        !frontend.address.is_unspecified() || was_backend || began_to_serve
    }
}

/// Whether connections may need to be deleted, so that they are only read if necessary.
pub(crate) fn can_become_stale(
    frontend: &Frontend,
    before: Option<&Service>,
    after: Option<&Service>,
) -> bool {
    // Only UDP flows can start before there is a backend and continue without translation.
    let had_backends = before.is_some_and(|service| !service.serving().is_empty());
    let began_to_serve = !had_backends && after.is_some() && frontend.carries_udp();
    let mut backends = before.into_iter().flat_map(|service| &service.backends);
    let is_gone = |backend: &Backend| !after.is_some_and(|service| service.has(backend.address));
    began_to_serve || backends.any(is_gone)
}

fn conntrack_header(what: &'static str, message: u16, family: u8) -> RequestHeader {
    RequestHeader { what, kind: (CTNETLINK << 8) | message, family }
}

/// Returns the number of connections in the namespace, if the kernel provides it. This can save a
/// dump, which takes milliseconds even if empty, because the kernel scans all namespaces.
fn count(socket: &mut Socket) -> Option<u32> {
    const GET_STATISTICS: u16 = 5;
    const ENTRIES: u16 = 1;
    let mut count = None;
    let header = conntrack_header("counting connections", GET_STATISTICS, ALL_FAMILIES);
    let keep = |response: Response<'_>| count = Reader(response.body).number(ENTRIES);
    request(socket, header, |_| {}, keep).ok()?;
    count
}

/// Deletes the connections for which `survivor` names a remaining end, and returns their number.
/// That end of a TCP connection receives a probe, so it notices immediately.
///
/// # Errors
/// If some of them were not deleted. The caller must repeat it.
pub(crate) fn delete_flows(
    socket: &mut Socket,
    search: Search,
    survivor: impl Fn(&Flow) -> Option<Survivor>,
) -> Result<usize> {
    let mut found = Vec::new();
    if count(socket) == Some(0) {
        return Ok(0);
    }
    dump(
        socket,
        conntrack_header("reading connections", GET, ALL_FAMILIES),
        |filter| {
            if search == Search::Unanswered {
                filter.number(STATUS, 0).number(STATUS_MASK, SEEN_REPLY);
            }
        },
        |response| {
            let Some(response) = response else {
                // The dump starts again.
                found.clear();
                return Ok(());
            };
            let reader = Reader(response.body);
            if !is_closed(reader)
                && let Some(flow) = flow_in(reader)
                && let Some(survivor) = survivor(&flow)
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
    let prober = if probes.is_empty() { None } else { Some(socket.inside(open)?) };
    try_all(&found, |(flow, probe, entry)| {
        let family = family_of(flow.destination).number();
        let header = conntrack_header("deleting a connection", DELETE, family);
        match request(socket, header, |a| entry.write(a), |_| {}) {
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
    let results: Vec<Result<()>> = items.iter().map(work).collect();
    results.into_iter().collect()
}

/// Attributes that identify an entry, copied from the kernel's response.
struct Entry(Vec<(u16, Vec<u8>)>);

impl Entry {
    /// `CTA_TUPLE_ORIG`, `CTA_ID`, `CTA_ZONE`.
    const KINDS: [u16; 3] = [1, 12, 18];

    fn of(reader: Reader<'_>) -> Self {
        let parts = reader.filter(|(kind, _)| Self::KINDS.contains(kind));
        Self(parts.map(|(kind, value)| (kind, value.to_vec())).collect())
    }

    fn write(&self, attributes: &mut Attributes<'_>) {
        const TUPLE: u16 = 1;
        for (kind, value) in &self.0 {
            if *kind == TUPLE {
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
    /// `CTA_PROTOINFO`, `CTA_PROTOINFO_TCP`, `CTA_PROTOINFO_TCP_STATE`
    const PROTOCOL: u16 = 4;
    const OF_TCP: u16 = 1;
    const STATE: u16 = 1;
    /// `TCP_CONNTRACK_TIME_WAIT`
    const TIME_WAIT: u8 = 7;
    let state = || reader.nested(PROTOCOL)?.nested(OF_TCP)?.find(STATE);
    state() == Some(&[TIME_WAIT])
}

fn flow_in(reader: Reader<'_>) -> Option<Flow> {
    /// `CTA_TUPLE_ORIG`, `CTA_TUPLE_REPLY`
    const ORIGINAL: u16 = 1;
    const REPLY: u16 = 2;
    let original = reader.nested(ORIGINAL)?;
    let reply = reader.nested(REPLY)?;
    // A tuple contains addresses (1) and the protocol (2). The addresses are source and destination
    // for IPv4 (1, 2) or IPv6 (3, 4). The protocol has a number (1) and both ports (2, 3).
    let addresses = original.nested(1)?;
    let ports = original.nested(2)?;
    // Protocols without ports have no port attributes.
    let port = |kind| {
        let bytes = ports.find(kind).and_then(|bytes| bytes.first_chunk::<2>());
        bytes.map_or(0, |bytes| u16::from_be_bytes(*bytes))
    };
    Some(Flow {
        protocol: *ports.find(1)?.first()?,
        client: SocketAddr::new(address_in(addresses, 1, 3)?, port(2)),
        destination: address_in(addresses, 2, 4)?,
        destination_port: port(3),
        responder: address_in(reply.nested(1)?, 1, 3)?,
        is_unanswered: reader.number(STATUS).is_some_and(|bits| bits & SEEN_REPLY == 0),
    })
}

fn address_in(reader: Reader<'_>, v4: u16, v6: u16) -> Option<IpAddr> {
    if let Some(bytes) = reader.find(v4) {
        return bytes.first_chunk::<4>().map(|bytes| (*bytes).into());
    }
    let bytes = reader.find(v6)?;
    bytes.first_chunk::<16>().map(|bytes| (*bytes).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    const VIP: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 2));

    fn ip(last: u8) -> IpAddr {
        IpAddr::from([10, 0, 0, last])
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
        let two = Service::new([Backend::new(ip(5)), Backend::new(ip(6))]);
        let one = Service::new([Backend::new(ip(6))]);
        let drained = Service::new([Backend::new(ip(5)).with_weight(0), Backend::new(ip(6))]);
        let stale = |responder, before: Option<&Service>, after: Option<&Service>| {
            flow(responder).is_stale(&frontend, before, after)
        };
        assert!(stale(ip(5), Some(&two), Some(&one)));
        assert!(!stale(ip(6), Some(&two), Some(&one)));
        assert!(!stale(ip(5), Some(&two), Some(&drained)), "draining flows continue");
        assert!(stale(ip(5), Some(&two), None));
        assert!(stale(VIP, None, Some(&one)), "it is older than the service");
        assert!(stale(VIP, Some(&Service::default()), Some(&one)));
        assert!(stale(ip(9), Some(&two), Some(&one)), "an earlier process chose this backend");
        let tcp = Flow { protocol: TCP, ..flow(ip(5)) };
        assert!(!tcp.is_stale(&frontend, Some(&two), Some(&one)));
        let unanswered = Flow { is_unanswered: true, ..tcp };
        assert!(unanswered.is_stale(&frontend, Some(&two), Some(&one)));
        assert!(!unanswered.is_stale(&frontend, Some(&two), Some(&drained)));
        assert!(!unanswered.is_stale(&frontend, Some(&one), None), "it never led to a backend");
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
    fn refused_address_has_no_connections() {
        let flow = Flow { protocol: TCP, ..flow(ip(5)) };
        let refused = Service::default();
        let survivor =
            |last, after| flow.survivor_of_change(&Frontend::address(ip(last)), None, Some(after));
        assert_eq!(survivor(5, &refused), Some(Survivor::Client));
        assert_eq!(survivor(9, &refused), Some(Survivor::Server));
        assert_eq!(survivor(6, &refused), None);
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
        let one = Service::new([Backend::new(ip(5))]);
        let two = Service::new([Backend::new(ip(5)), Backend::new(ip(6))]);
        assert!(!can_become_stale(&frontend, Some(&one), Some(&two)));
        assert!(can_become_stale(&frontend, Some(&two), Some(&one)));
        assert!(can_become_stale(&frontend, None, Some(&one)));
        assert!(can_become_stale(&frontend, Some(&one), None));
        for frontend in Frontend::published(Protocol::Tcp, 80) {
            assert!(can_become_stale(&frontend, Some(&two), Some(&one)));
            assert!(!can_become_stale(&frontend, None, Some(&one)));
            assert!(!can_become_stale(&frontend, Some(&one), Some(&two)));
        }
    }
}
