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

/// A virtual IP lives as long as its service, so this limits how long clients keep the old address
/// of a service that was recreated under the same name. Docker's 600 seconds are too long for that.
pub const VIRTUAL_TTL_SECS: u32 = 5;

/// Maximum UDP response for clients that do not announce a size (RFC 1035).
const UDP_BYTES_DEFAULT: usize = 512;

/// Maximum UDP response. It travels over the loopback interface, so it is not fragmented.
pub const UDP_BYTES_MAX: usize = 4096;

/// The header starts with the ID of the query (two bytes), and two bytes of flags and codes.
const HEADER_BYTES: usize = 12;
// In byte 2 of the header.
const RESPONSE_FLAG: u8 = 0x80;
const OPCODE_AND_RECURSION_DESIRED: u8 = 0x79;
// In byte 3 of the header.
const RECURSION_AVAILABLE: u8 = 0x80;
const FORMAT_ERROR: u8 = 1;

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
    /// Send nothing: the packet is not a query, or its response cannot be encoded.
    Ignore,
}

/// Answers a query from the records in `zone`, for a sandbox with the networks and settings `view`.
///
/// Addresses are in random order, which spreads clients that use the first one.
pub fn answer(
    packet: &[u8],
    transport: Transport,
    sandbox_id: &str,
    view: &SandboxView,
    zone: &Zone,
    random: &mut impl RngExt,
) -> Outcome {
    let Ok(query) = Message::from_vec(packet) else { return malformed(packet) };
    if query.metadata.message_type != MessageType::Query {
        return Outcome::Ignore;
    }
    if query.metadata.op_code != OpCode::Query {
        return error_response(&query, ResponseCode::NotImp);
    }
    let [question] = &*query.queries else { return error_response(&query, ResponseCode::FormErr) };
    if query.edns.as_ref().is_some_and(|edns| edns.version() != 0) {
        return error_response(&query, ResponseCode::BADVERS);
    }
    match records(question, sandbox_id, view, zone, random) {
        Some(answers) => {
            let mut response = new_response(&query, ResponseCode::NoError);
            response.metadata.authoritative = true;
            response.answers = answers;
            encode(response, size_limit(&query, transport))
        }
        None if must_not_forward(question, view) => error_response(&query, ResponseCode::NXDomain),
        None => Outcome::Forward,
    }
}

/// Creates an error response for a packet that could not be forwarded.
#[must_use]
pub fn server_failure(packet: &[u8]) -> Outcome {
    match Message::from_vec(packet) {
        Ok(query) => error_response(&query, ResponseCode::ServFail),
        Err(_) => malformed(packet),
    }
}

/// The records that answer a question: `None` if the name is unknown here, and an empty list if the
/// name exists but has no records of the requested type.
fn records(
    question: &Query,
    sandbox_id: &str,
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
        let names = zone.names_of(&view.networks, address)?;
        if question.query_type() != RecordType::PTR {
            return Some(Vec::new());
        }
        // A container can have a name that is not valid in DNS, which is left out.
        let record = |text: String| {
            let data = RData::PTR(PTR(name::parse(&text)?));
            Some(Record::from_rdata(queried.clone(), TASK_DNS_TTL_SECS, data))
        };
        return Some(names.into_iter().filter_map(record).collect());
    }
    let mut found = zone.find(&view.networks, &normalized)?;
    if found.addresses.is_empty() {
        // The service has neither a virtual IP nor a healthy task. The health check of its first
        // task may call this name.
        found.addresses = zone.own_addresses(&view.networks, &normalized, sandbox_id);
    }
    Some(address_records(queried, question.query_type(), found, random))
}

fn address_records(
    queried: &Name,
    record_type: RecordType,
    found: Found,
    random: &mut impl RngExt,
) -> Vec<Record> {
    let Found { mut addresses, is_virtual } = found;
    addresses.retain(|address| match address {
        IpAddr::V4(_) => matches!(record_type, RecordType::A | RecordType::ANY),
        IpAddr::V6(_) => matches!(record_type, RecordType::AAAA | RecordType::ANY),
    });
    addresses.shuffle(random);
    let ttl = if is_virtual { VIRTUAL_TTL_SECS } else { TASK_DNS_TTL_SECS };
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
/// address lookups of names without a dot, so that its clients continue with their search list.
fn must_not_forward(question: &Query, view: &SandboxView) -> bool {
    view.forwarding.keeps_single_labels
        && question.name().num_labels() == 1
        && matches!(question.query_type(), RecordType::A | RecordType::AAAA)
}

fn new_response(query: &Message, code: ResponseCode) -> Message {
    let mut response = Message::response(query.metadata.id, query.metadata.op_code);
    response.metadata.recursion_desired = query.metadata.recursion_desired;
    response.metadata.recursion_available = true;
    response.metadata.response_code = code;
    response.queries.clone_from(&query.queries);
    if query.edns.is_some() {
        let mut edns = Edns::new();
        edns.set_max_payload(u16::try_from(UDP_BYTES_MAX).expect("the limit is below 64 KiB"));
        // The header has only four bits for the code, which is not enough for BADVERS.
        edns.set_rcode_high(code.high());
        response.set_edns(edns);
    }
    response
}

fn error_response(query: &Message, code: ResponseCode) -> Outcome {
    // Repeats at most one question, so that a flood of rejected queries costs little.
    let mut response = new_response(query, code);
    response.queries.truncate(1);
    encode(response, UDP_BYTES_DEFAULT)
}

/// Answers an unparsable packet with FORMERR, provided that it has the header of a query.
fn malformed(packet: &[u8]) -> Outcome {
    let Some(header) = packet.first_chunk::<HEADER_BYTES>() else { return Outcome::Ignore };
    let is_response = header[2] & RESPONSE_FLAG != 0;
    if is_response {
        return Outcome::Ignore;
    }
    let mut response = [0; HEADER_BYTES];
    response[..2].copy_from_slice(&header[..2]);
    response[2] = RESPONSE_FLAG | (header[2] & OPCODE_AND_RECURSION_DESIRED);
    response[3] = RECURSION_AVAILABLE | FORMAT_ERROR;
    Outcome::Reply(response.to_vec())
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
fn encode(mut response: Message, limit: usize) -> Outcome {
    loop {
        match response.to_vec() {
            Ok(bytes) if bytes.len() <= limit => return Outcome::Reply(bytes),
            Ok(bytes) if !response.answers.is_empty() => {
                // Estimate how many records to drop, assuming that all have about the same length.
                let count = response.answers.len();
                let surplus_count = (bytes.len() - limit) * count / (bytes.len() - HEADER_BYTES);
                let kept_count = count.saturating_sub(surplus_count.max(1));
                response.answers.truncate(kept_count);
                response.metadata.truncation = true;
            }
            // The response cannot be encoded, or is too long even without records.
            Ok(_) | Err(_) => return Outcome::Ignore,
        }
    }
}

#[cfg(test)]
mod tests;
