//! Netlink exchanges with netfilter: atomic transactions, dumps (listings) and single requests.
//!
//! A transaction is one datagram with changes between two markers. The kernel reports each rejected
//! change, and acknowledges a message, with `NLMSG_ERROR`. Each exchange first drains the socket,
//! because one that has failed can leave responses behind.

use std::io;

use crate::attribute::{Attributes, Reader, nfta};
use crate::error::{Error, Result};
use crate::socket::{ResponseBuffer, Socket};
use crate::table::{Family, TableName};

/// `NFNL_SUBSYS_NFTABLES`
pub(crate) const NFTABLES: u16 = 10;

/// In place of a family: no restriction.
pub(crate) const ALL_FAMILIES: u8 = 0;

const BATCH_BEGIN: u16 = 0x10;
const BATCH_END: u16 = 0x11;
const NLMSG_ERROR: u16 = 2;
const NLMSG_DONE: u16 = 3;
const NLM_F_REQUEST: u16 = 1;
const NLM_F_ACK: u16 = 4;
const NLM_F_DUMP: u16 = 0x300;
const NLM_F_CREATE: u16 = 0x400;
const NLM_F_APPEND: u16 = 0x800;
const NLM_F_DUMP_INTERRUPTED: u16 = 0x10;
/// The error message contains only the header of the request.
const NLM_F_CAPPED: u16 = 0x100;
const NLM_F_ACK_TLVS: u16 = 0x200;
const NLMSGERR_ATTR_MSG: u16 = 1;

const NETLINK_HEADER_BYTES: usize = 16;
/// The netlink header and `struct nfgenmsg`.
const HEADER_BYTES: usize = NETLINK_HEADER_BYTES + 4;
const ERRNO_BYTES: usize = 4;
const FLAGS_OFFSET: usize = 6;

/// Maximum number of attempts for a dump that concurrent changes interrupt.
const DUMP_TRIES: u32 = 20;

/// The type of a netlink message, which has the subsystem in its high byte.
pub(crate) const fn message_type(subsystem: u16, message: u16) -> u16 {
    (subsystem << 8) | message
}

/// Messages that change objects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Message {
    AddTable = 0,
    RemoveTable = 2,
    AddChain = 3,
    RemoveChain = 5,
    AddRule = 6,
    RemoveRule = 8,
    AddMap = 9,
    RemoveMap = 11,
    AddElements = 12,
    RemoveElements = 14,
}

impl Message {
    fn flags(self) -> u16 {
        match self {
            Self::AddTable | Self::AddChain | Self::AddMap | Self::AddElements => NLM_F_CREATE,
            Self::AddRule => NLM_F_CREATE | NLM_F_APPEND,
            Self::RemoveTable
            | Self::RemoveChain
            | Self::RemoveRule
            | Self::RemoveMap
            | Self::RemoveElements => 0,
        }
    }
}

/// A transaction under construction.
#[derive(Debug)]
pub(crate) struct Transaction {
    bytes: Vec<u8>,
    /// The kind of each change in `bytes`.
    messages: Vec<Message>,
    /// Number of the last change, counted from one.
    sequence: u32,
    last_message_start: usize,
    last_map_id: u32,
}

impl Transaction {
    pub(crate) fn new() -> Self {
        let mut bytes = Vec::with_capacity(4096);
        write_batch_marker(&mut bytes, BATCH_BEGIN);
        Self { bytes, messages: Vec::new(), sequence: 0, last_message_start: 0, last_map_id: 0 }
    }

    /// Returns an ID for a map in this transaction, which the kernel requires.
    pub(crate) fn next_map_id(&mut self) -> u32 {
        self.last_map_id += 1;
        self.last_map_id
    }

    /// Appends a change to a table. `write` adds the attributes that follow the table's name.
    pub(crate) fn push(
        &mut self,
        message: Message,
        (family, table): &TableName,
        write: impl FnOnce(&mut Attributes<'_>),
    ) {
        self.messages.push(message);
        self.sequence += 1;
        self.last_message_start = self.bytes.len();
        let kind = message_type(NFTABLES, message as u16);
        write_message(
            &mut self.bytes,
            kind,
            message.flags(),
            self.sequence,
            family.number(),
            |attributes| write(attributes.string(nfta::TABLE_NAME, table)),
        );
    }

    /// Size of the transaction in bytes.
    pub(crate) fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Commits the transaction. On errors nothing is applied, and the error names the first
    /// rejected change.
    pub(crate) fn commit(mut self, socket: &mut Socket) -> Result<()> {
        if self.sequence == 0 {
            return Ok(());
        }
        // Only the last message requests an acknowledgment, which arrives after all errors.
        let at = self.last_message_start + FLAGS_OFFSET;
        let with_ack = u16::from_ne_bytes([self.bytes[at], self.bytes[at + 1]]) | NLM_F_ACK;
        self.bytes[at..at + 2].copy_from_slice(&with_ack.to_ne_bytes());
        write_batch_marker(&mut self.bytes, BATCH_END);
        socket.drain();
        socket.send(&self.bytes)?;
        let mut buffer = ResponseBuffer::new();
        let mut rejected = None;
        let mut is_acknowledged = false;
        while let Some(datagram) = socket.receive(&mut buffer)? {
            for response in Responses(datagram) {
                if response.kind != NLMSG_ERROR {
                    continue;
                }
                is_acknowledged |= response.sequence == self.sequence;
                if let Some(error) = self.error_in(&response) {
                    rejected.get_or_insert(error);
                }
            }
        }
        match rejected {
            Some(error) => Err(error),
            None if is_acknowledged => Ok(()),
            None => Err(Error::Unanswered),
        }
    }

    fn error_in(&self, response: &Response<'_>) -> Option<Error> {
        let (source, explanation) = response.error()?;
        Some(Error::Rejected { step: self.describe(response.sequence), explanation, source })
    }

    /// Describes the change with this sequence number.
    fn describe(&self, sequence: u32) -> String {
        // The sent messages have the format of responses. The first one is the batch marker.
        let mut changes = Responses(&self.bytes).skip(1).zip(&self.messages);
        let Some((sent, message)) = changes.find(|(sent, _)| sent.sequence == sequence) else {
            return "committing the transaction".to_owned();
        };
        let attributes = Reader(sent.body);
        let name = |kind| attributes.string(kind).unwrap_or("?");
        let table = name(nfta::TABLE_NAME);
        let object = |action: &str, kind: u16| format!("{action} {table}/{}", name(kind));
        let elements = |action: &str| {
            let count = attributes.nested(nfta::SET_ELEM_LIST_ELEMENTS).map_or(0, Iterator::count);
            format!("{action} {count} elements of map {table}/{}", name(nfta::SET_ELEM_LIST_SET))
        };
        match message {
            Message::AddTable => format!("adding table {table}"),
            Message::RemoveTable => format!("removing table {table}"),
            Message::AddChain => object("adding chain", nfta::CHAIN_NAME),
            Message::RemoveChain => object("removing chain", nfta::CHAIN_NAME),
            Message::AddRule => object("adding a rule to chain", nfta::RULE_CHAIN),
            Message::RemoveRule => object("emptying chain", nfta::RULE_CHAIN),
            Message::AddMap => object("adding map", nfta::SET_NAME),
            Message::RemoveMap => object("removing map", nfta::SET_NAME),
            Message::AddElements => elements("adding"),
            Message::RemoveElements => elements("removing"),
        }
    }
}

/// Appends the start or the end of a transaction, without flags and with the sequence number zero.
fn write_batch_marker(bytes: &mut Vec<u8>, kind: u16) {
    write_message(bytes, kind, 0, 0, ALL_FAMILIES, |_| {});
}

/// Appends a message with its netlink and netfilter headers.
fn write_message(
    bytes: &mut Vec<u8>,
    kind: u16,
    flags: u16,
    sequence: u32,
    family: u8,
    write: impl FnOnce(&mut Attributes<'_>),
) {
    // A batch marker names the subsystem that its transaction is for.
    let resource = if matches!(kind, BATCH_BEGIN | BATCH_END) { NFTABLES } else { 0 };
    let start = bytes.len();
    bytes.extend_from_slice(&[0; 4]); // The length, which is set below.
    bytes.extend_from_slice(&kind.to_ne_bytes());
    bytes.extend_from_slice(&(NLM_F_REQUEST | flags).to_ne_bytes());
    bytes.extend_from_slice(&sequence.to_ne_bytes());
    bytes.extend_from_slice(&[0; 4]); // The port ID, which the kernel knows.
    bytes.extend_from_slice(&[family, 0]); // The zero is the version.
    bytes.extend_from_slice(&resource.to_be_bytes());
    write(&mut Attributes(bytes));
    let length = u32::try_from(bytes.len() - start).expect("a message is far below 4 GiB");
    bytes[start..start + 4].copy_from_slice(&length.to_ne_bytes());
}

/// A received message without its netfilter header.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Response<'a> {
    pub(crate) kind: u16,
    flags: u16,
    sequence: u32,
    family: u8,
    /// Attributes; for errors everything after the netlink header.
    pub(crate) body: &'a [u8],
}

impl Response<'_> {
    pub(crate) fn family(&self) -> Option<Family> {
        Family::ALL.into_iter().find(|family| family.number() == self.family)
    }

    /// The error and the kernel's explanation; `None` for an acknowledgment or a truncated message.
    fn error(&self) -> Option<(io::Error, Option<String>)> {
        let errno = i32::from_ne_bytes(*self.body.first_chunk::<4>()?);
        if errno == 0 {
            return None;
        }
        // The error number is followed by a copy of the request or its header, then by attributes.
        let request_length = u32::from_ne_bytes(*self.body.get(ERRNO_BYTES..)?.first_chunk::<4>()?);
        let skip = if self.flags & NLM_F_CAPPED != 0 {
            ERRNO_BYTES + NETLINK_HEADER_BYTES
        } else {
            ERRNO_BYTES + usize::try_from(request_length).ok()?.next_multiple_of(4)
        };
        let explanation = match self.body.get(skip..) {
            Some(attributes) if self.flags & NLM_F_ACK_TLVS != 0 => {
                Reader(attributes).string(NLMSGERR_ATTR_MSG).map(str::to_owned)
            }
            _ => None,
        };
        Some((io::Error::from_raw_os_error(-errno), explanation))
    }
}

/// Iterates over the messages in a datagram.
pub(crate) struct Responses<'a>(pub(crate) &'a [u8]);

impl<'a> Iterator for Responses<'a> {
    type Item = Response<'a>;

    fn next(&mut self) -> Option<Response<'a>> {
        // `struct nlmsghdr`: length, type, flags, sequence number and port ID.
        let header = *self.0.first_chunk::<NETLINK_HEADER_BYTES>()?;
        let u16_at = |at: usize| u16::from_ne_bytes([header[at], header[at + 1]]);
        let u32_at = |at: usize| {
            u32::from_ne_bytes([header[at], header[at + 1], header[at + 2], header[at + 3]])
        };
        let length = usize::try_from(u32_at(0)).ok()?;
        let message = self.0.get(..length)?;
        let kind = u16_at(4);
        let family = message.get(NETLINK_HEADER_BYTES).copied().unwrap_or(ALL_FAMILIES);
        let is_status = kind == NLMSG_ERROR || kind == NLMSG_DONE;
        let skip = if is_status { NETLINK_HEADER_BYTES } else { HEADER_BYTES };
        let body = message.get(skip..)?;
        self.0 = self.0.get(length.next_multiple_of(4)..).unwrap_or_default();
        Some(Response { kind, flags: u16_at(FLAGS_OFFSET), sequence: u32_at(8), family, body })
    }
}

/// The type and family of a request outside of a transaction.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RequestHeader {
    /// Description for errors.
    pub(crate) what: &'static str,
    /// Subsystem and message type.
    pub(crate) kind: u16,
    /// Table family, or [`ALL_FAMILIES`].
    pub(crate) family: u8,
}

/// Sends the request and returns what `collect` makes of the responses. If the objects changed
/// meanwhile, starts again with an empty collection.
pub(crate) fn dump<T: Default>(
    socket: &mut Socket,
    header: RequestHeader,
    write: impl Fn(&mut Attributes<'_>),
    collect: impl Fn(&mut T, Response<'_>) -> Result<()>,
) -> Result<T> {
    let mut request = Vec::new();
    let RequestHeader { what, kind, family } = header;
    write_message(&mut request, kind, NLM_F_DUMP, 1, family, write);
    for _ in 0..DUMP_TRIES {
        socket.drain();
        socket.send(&request)?;
        let mut collected = T::default();
        if read_dump(socket, what, |response| collect(&mut collected, response))? {
            return Ok(collected);
        }
    }
    Err(Error::Unstable { what, tries: DUMP_TRIES })
}

/// Reads a dump to its end. Returns false if it is inconsistent.
fn read_dump(
    socket: &mut Socket,
    what: &'static str,
    mut each: impl FnMut(Response<'_>) -> Result<()>,
) -> Result<bool> {
    let mut buffer = ResponseBuffer::new();
    let mut is_consistent = true;
    loop {
        let Some(datagram) = socket.receive(&mut buffer)? else { return Err(Error::Unanswered) };
        for response in Responses(datagram) {
            // In an error message, the flags have other meanings.
            is_consistent &=
                response.flags & NLM_F_DUMP_INTERRUPTED == 0 || response.kind == NLMSG_ERROR;
            match response.kind {
                NLMSG_DONE => return Ok(is_consistent),
                NLMSG_ERROR => {
                    let Some((source, explanation)) = response.error() else {
                        return Ok(is_consistent);
                    };
                    // This error also reports a concurrent change.
                    if source.raw_os_error() == Some(libc::EINTR) {
                        return Ok(false);
                    }
                    return Err(Error::Rejected { step: what.to_owned(), explanation, source });
                }
                _ => each(response)?,
            }
        }
    }
}

/// Sends a request outside of a transaction, passes on the responses, and waits for the
/// acknowledgment.
pub(crate) fn request(
    socket: &mut Socket,
    header: RequestHeader,
    write: impl FnOnce(&mut Attributes<'_>),
    mut each: impl FnMut(Response<'_>),
) -> Result<()> {
    let mut buffer = ResponseBuffer::new();
    let mut bytes = Vec::new();
    let RequestHeader { what, kind, family } = header;
    write_message(&mut bytes, kind, NLM_F_ACK, 1, family, write);
    socket.drain();
    socket.send(&bytes)?;
    while let Some(datagram) = socket.receive(&mut buffer)? {
        for response in Responses(datagram) {
            if response.kind != NLMSG_ERROR {
                each(response);
                continue;
            }
            return response.error().map_or(Ok(()), |(source, explanation)| {
                let step = what.to_owned();
                Err(Error::Rejected { step, explanation, source })
            });
        }
    }
    Err(Error::Unanswered)
}
