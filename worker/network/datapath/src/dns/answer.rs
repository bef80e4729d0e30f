//! Responses to the DNS queries of a sandbox, which is the network namespace of a container.

use std::net::IpAddr;

use datapath_client::SandboxView;
use hickory_proto::op::{Edns, Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::rdata::{A, AAAA, PTR};
use hickory_proto::rr::{DNSClass, Name, RData, Record, RecordType};
use rand::RngExt;
use rand::seq::SliceRandom;
use types::network::TASK_DNS_TTL_SECS;

use super::name;
use super::zone::{Found, Zone};

/// TTL of virtual IPs in seconds. A virtual IP lives as long as its service, so this limits how
/// long clients miss a service that was recreated under the same name. Docker's 600 seconds leave
/// clients with dead addresses.
pub const VIRTUAL_TTL: u32 = 5;

/// Maximum UDP response for clients that do not announce a size (RFC 1035).
const UDP_BYTES_DEFAULT: usize = 512;

/// Maximum UDP response. It travels over the loopback interface, so it is not fragmented.
pub const UDP_BYTES_MAX: usize = 4096;

/// Length of the header in bytes.
const HEADER_BYTES: usize = 12;

/// Transport of a query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transport {
    /// Long responses are truncated.
    Udp,
    Tcp,
}

/// How to continue with a packet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    Reply(Vec<u8>),
    /// The name is unknown here: query an upstream server.
    Forward,
    /// The packet is not a query.
    Ignore,
}

/// Answers a query for the sandbox whose networks and DNS settings are in `view`.
///
/// Addresses are in random order, which spreads clients that use the first one.
pub fn answer(
    packet: &[u8],
    transport: Transport,
    view: &SandboxView,
    zone: &Zone,
    random: &mut impl RngExt,
) -> Outcome {
    let Ok(query) = Message::from_vec(packet) else { return malformed(packet) };
    if query.metadata.message_type != MessageType::Query {
        return Outcome::Ignore;
    }
    if query.metadata.op_code != OpCode::Query {
        return error_reply(&query, ResponseCode::NotImp);
    }
    let [question] = &*query.queries else { return error_reply(&query, ResponseCode::FormErr) };
    if query.edns.as_ref().is_some_and(|edns| edns.version() != 0) {
        return error_reply(&query, ResponseCode::BADVERS);
    }
    match records(question, view, zone, random) {
        Some(answers) => {
            let mut reply = response(&query, ResponseCode::NoError);
            reply.metadata.authoritative = true;
            reply.answers = answers;
            encode(reply, size_limit(&query, transport))
        }
        None if is_local_only(question, view) => error_reply(&query, ResponseCode::NXDomain),
        None => Outcome::Forward,
    }
}

/// Creates an error response for a packet that could not be forwarded.
#[must_use]
pub fn failure(packet: &[u8]) -> Outcome {
    match Message::from_vec(packet) {
        Ok(query) => error_reply(&query, ResponseCode::ServFail),
        Err(_) => malformed(packet),
    }
}

/// The records that answer a question: `None` if the name is unknown here, and an empty list if the
/// name exists but has no records of the requested type.
fn records(
    question: &Query,
    view: &SandboxView,
    zone: &Zone,
    random: &mut impl RngExt,
) -> Option<Vec<Record>> {
    if question.query_class() != DNSClass::IN {
        return None;
    }
    let queried = question.name();
    let normalized = name::normalize(queried)?;
    if let Some(address) = name::parse_reverse(&normalized) {
        let names = zone.find_address(&view.networks, address)?;
        if question.query_type() != RecordType::PTR {
            return Some(Vec::new());
        }
        let record = |text: String| {
            let data = RData::PTR(PTR(name::parse(&text)?));
            Some(Record::from_rdata(queried.clone(), TASK_DNS_TTL_SECS, data))
        };
        return Some(names.into_iter().filter_map(record).collect());
    }
    let found = zone.find(&view.networks, &normalized)?;
    Some(address_records(queried, question.query_type(), found, random))
}

fn address_records(
    queried: &Name,
    record_type: RecordType,
    found: Found,
    random: &mut impl RngExt,
) -> Vec<Record> {
    let Found { mut addresses, is_virtual } = found;
    addresses.retain(|address| match (record_type, address) {
        (RecordType::A, IpAddr::V4(_))
        | (RecordType::AAAA, IpAddr::V6(_))
        | (RecordType::ANY, _) => true,
        (_, _) => false,
    });
    addresses.shuffle(random);
    let ttl = if is_virtual { VIRTUAL_TTL } else { TASK_DNS_TTL_SECS };
    let record = |address| {
        let data = match address {
            IpAddr::V4(address) => RData::A(A(address)),
            IpAddr::V6(address) => RData::AAAA(AAAA(address)),
        };
        Record::from_rdata(queried.clone(), ttl, data)
    };
    addresses.into_iter().map(record).collect()
}

/// Whether an unknown name gets NXDOMAIN instead of being forwarded. A sandbox can request this for
/// names without a dot (`keeps_single_labels`), so that its clients try their search list.
fn is_local_only(question: &Query, view: &SandboxView) -> bool {
    view.forwarding.keeps_single_labels
        && question.name().num_labels() == 1
        && matches!(question.query_type(), RecordType::A | RecordType::AAAA)
}

fn response(query: &Message, code: ResponseCode) -> Message {
    let mut reply = Message::response(query.metadata.id, query.metadata.op_code);
    reply.metadata.recursion_desired = query.metadata.recursion_desired;
    reply.metadata.recursion_available = true;
    reply.metadata.response_code = code;
    reply.queries.clone_from(&query.queries);
    if query.edns.is_some() {
        let mut edns = Edns::new();
        edns.set_max_payload(u16::try_from(UDP_BYTES_MAX).unwrap_or(u16::MAX));
        edns.set_rcode_high(code.high());
        reply.set_edns(edns);
    }
    reply
}

fn error_reply(query: &Message, code: ResponseCode) -> Outcome {
    // Repeats at most one question, so that a flood of rejected queries costs little.
    let mut reply = response(query, code);
    reply.queries.truncate(1);
    encode(reply, UDP_BYTES_DEFAULT)
}

/// Answers an unparsable packet with FORMERR, provided that it has the header of a query.
fn malformed(packet: &[u8]) -> Outcome {
    let Some(header) = packet.first_chunk::<HEADER_BYTES>() else { return Outcome::Ignore };
    let is_response = header[2] & 0x80 != 0;
    if is_response {
        return Outcome::Ignore;
    }
    let mut reply = [0; HEADER_BYTES];
    reply[..2].copy_from_slice(&header[..2]);
    // Byte 2: QR (response), with the opcode and RD of the query. Byte 3: RA, and code 1 (FORMERR).
    reply[2] = 0x80 | header[2] & 0x79;
    reply[3] = 0x80 | 1;
    Outcome::Reply(reply.to_vec())
}

fn size_limit(query: &Message, transport: Transport) -> usize {
    match (transport, &query.edns) {
        (Transport::Tcp, _) => usize::from(u16::MAX),
        (Transport::Udp, None) => UDP_BYTES_DEFAULT,
        (Transport::Udp, Some(edns)) => {
            usize::from(edns.max_payload()).clamp(UDP_BYTES_DEFAULT, UDP_BYTES_MAX)
        }
    }
}

/// Encodes a response. If it is too long, records are dropped and the truncation flag is set: the
/// client can repeat the query over TCP or use the remaining addresses.
fn encode(mut reply: Message, limit: usize) -> Outcome {
    loop {
        match reply.to_vec() {
            Ok(bytes) if bytes.len() <= limit => return Outcome::Reply(bytes),
            Ok(bytes) if !reply.answers.is_empty() => {
                // Estimate how many records to drop, assuming that all have about the same length.
                let count = reply.answers.len();
                let surplus = (bytes.len() - limit) * count / (bytes.len() - HEADER_BYTES);
                let kept_count = count.saturating_sub(surplus.max(1));
                reply.answers.truncate(kept_count);
                reply.metadata.truncation = true;
            }
            // The response cannot be encoded, or is too long even without records.
            Ok(_) | Err(_) => return Outcome::Ignore,
        }
    }
}

#[cfg(test)]
mod tests;
