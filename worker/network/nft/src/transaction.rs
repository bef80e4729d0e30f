//! Atomic transactions of nftables messages.

use std::io;

use crate::attribute::{Attributes, Reader};
use crate::error::{Error, Result};
use crate::socket::{Buffer, Socket};
use crate::table::Family;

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

/// `struct nlmsghdr` and `struct nfgenmsg`.
const HEADER_BYTES: usize = 20;
const FLAGS_OFFSET: usize = 6;

/// Maximum number of attempts for a dump that concurrent changes interrupt.
const DUMP_TRIES: u32 = 20;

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
    /// Number of the last change, counted from one.
    sequence: u32,
    last_message_start: usize,
    last_map_id: u32,
}

impl Transaction {
    pub(crate) fn new() -> Self {
        let mut bytes = Vec::with_capacity(4096);
        write_batch_marker(&mut bytes, BATCH_BEGIN);
        Self { bytes, sequence: 0, last_message_start: 0, last_map_id: 0 }
    }

    /// Returns an ID for a map in this transaction, which the kernel requires.
    pub(crate) fn next_id(&mut self) -> u32 {
        self.last_map_id += 1;
        self.last_map_id
    }

    pub(crate) fn push(
        &mut self,
        message: Message,
        family: Family,
        write: impl FnOnce(&mut Attributes<'_>),
    ) {
        self.sequence += 1;
        self.last_message_start = self.bytes.len();
        write_message(
            &mut self.bytes,
            (NFTABLES << 8) | message as u16,
            message.flags(),
            self.sequence,
            family.number(),
            0,
            write,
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
        let mut buffer = Buffer::new();
        let mut rejected = None;
        let mut is_done = false;
        while let Some(datagram) = socket.receive(&mut buffer)? {
            for response in Responses(datagram) {
                if response.kind != NLMSG_ERROR {
                    continue;
                }
                is_done |= response.sequence == self.sequence;
                if let Some(error) = self.error_in(&response) {
                    rejected.get_or_insert(error);
                }
            }
        }
        match rejected {
            Some(error) => Err(error),
            None if is_done => Ok(()),
            None => Err(Error::Unanswered),
        }
    }

    fn error_in(&self, response: &Response<'_>) -> Option<Error> {
        let (source, explanation) = response.error()?;
        Some(Error::Rejected { step: self.describe(response.sequence), explanation, source })
    }

    /// Describes the change with this sequence number.
    fn describe(&self, sequence: u32) -> String {
        let Some(message) = Responses(&self.bytes).find(|message| {
            message.sequence == sequence && message.kind >> 8 == NFTABLES && sequence != 0
        }) else {
            return "committing the transaction".to_owned();
        };
        let attributes = Reader(message.body);
        let name = |kind| attributes.string(kind).unwrap_or("?");
        let table = name(1);
        let describe_object = |kind: u16, what: &str| format!("{what} {table}/{}", name(kind));
        let elements = |what: &str| {
            let count = attributes.nested(3).map_or(0, Iterator::count);
            format!("{what} {count} elements of map {table}/{}", name(2))
        };
        // Each pattern is a value of `Message`. Attribute 3 or 2 holds the name of the object.
        match message.kind & 0xff {
            0 => format!("adding table {table}"),
            2 => format!("removing table {table}"),
            3 => describe_object(3, "adding chain"),
            5 => describe_object(3, "removing chain"),
            6 => describe_object(2, "adding a rule to chain"),
            8 => describe_object(2, "emptying chain"),
            9 => describe_object(2, "adding map"),
            11 => describe_object(2, "removing map"),
            12 => elements("adding"),
            14 => elements("removing"),
            other => format!("message {other} for table {table}"),
        }
    }
}

/// Appends the start or the end of a transaction, without flags and with the sequence number zero.
fn write_batch_marker(bytes: &mut Vec<u8>, kind: u16) {
    write_message(bytes, kind, 0, 0, ALL_FAMILIES, NFTABLES, |_| {});
}

/// Appends a message with its netfilter header. `resource` is zero except in a batch marker.
fn write_message(
    bytes: &mut Vec<u8>,
    kind: u16,
    flags: u16,
    sequence: u32,
    family: u8,
    resource: u16,
    write: impl FnOnce(&mut Attributes<'_>),
) {
    let start = bytes.len();
    bytes.extend_from_slice(&[0; 4]);
    bytes.extend_from_slice(&kind.to_ne_bytes());
    bytes.extend_from_slice(&(NLM_F_REQUEST | flags).to_ne_bytes());
    bytes.extend_from_slice(&sequence.to_ne_bytes());
    bytes.extend_from_slice(&[0; 4]);
    bytes.extend_from_slice(&[family, 0]);
    bytes.extend_from_slice(&resource.to_be_bytes());
    write(&mut Attributes(bytes));
    let length = u32::try_from(bytes.len() - start).expect("messages are chunked");
    bytes[start..start + 4].copy_from_slice(&length.to_ne_bytes());
}

/// A received message without its netfilter header.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Response<'a> {
    pub(crate) kind: u16,
    flags: u16,
    sequence: u32,
    family: u8,
    /// Attributes; for errors everything after the first header.
    pub(crate) body: &'a [u8],
}

impl Response<'_> {
    pub(crate) fn family(&self) -> Option<Family> {
        Family::ALL.into_iter().find(|family| family.number() == self.family)
    }

    /// Returns the error of this message, unless it is an acknowledgment.
    fn error(&self) -> Option<(io::Error, Option<String>)> {
        let errno = i32::from_ne_bytes(*self.body.first_chunk::<4>()?);
        if errno == 0 {
            return None;
        }
        // After the error number (4 bytes) comes a copy of the request, complete or only its header
        // (16 bytes), then optional attributes.
        let request_length = u32::from_ne_bytes(*self.body.get(4..)?.first_chunk::<4>()?);
        let skip = if self.flags & NLM_F_CAPPED != 0 {
            20
        } else {
            4 + usize::try_from(request_length).ok()?.next_multiple_of(4)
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
        let header = *self.0.first_chunk::<16>()?;
        let u16_at = |at: usize| u16::from_ne_bytes([header[at], header[at + 1]]);
        let u32_at = |at: usize| {
            u32::from_ne_bytes([header[at], header[at + 1], header[at + 2], header[at + 3]])
        };
        let length = usize::try_from(u32_at(0)).ok()?;
        let message = self.0.get(..length)?;
        let kind = u16_at(4);
        let family = message.get(16).copied().unwrap_or(0);
        let skip = if kind == NLMSG_ERROR || kind == NLMSG_DONE { 16 } else { HEADER_BYTES };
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

/// Sends the request and passes each response to `each`. If the objects changed meanwhile, calls
/// `each` with `None` and starts again.
pub(crate) fn dump(
    socket: &mut Socket,
    header: RequestHeader,
    write: impl Fn(&mut Attributes<'_>),
    mut each: impl FnMut(Option<Response<'_>>) -> Result<()>,
) -> Result<()> {
    let mut request = Vec::new();
    let RequestHeader { what, kind, family } = header;
    write_message(&mut request, kind, NLM_F_DUMP, 1, family, 0, write);
    for _ in 0..DUMP_TRIES {
        socket.drain();
        socket.send(&request)?;
        if read_dump(socket, what, &mut each)? {
            return Ok(());
        }
        each(None)?;
    }
    Err(Error::Unstable { what, tries: DUMP_TRIES })
}

/// Reads a dump to its end. Returns false if it is inconsistent.
fn read_dump(
    socket: &mut Socket,
    what: &'static str,
    each: &mut impl FnMut(Option<Response<'_>>) -> Result<()>,
) -> Result<bool> {
    let mut buffer = Buffer::new();
    let mut is_consistent = true;
    loop {
        let Some(datagram) = socket.receive(&mut buffer)? else { return Err(Error::Unanswered) };
        for response in Responses(datagram) {
            is_consistent &=
                response.flags & NLM_F_DUMP_INTERRUPTED == 0 || response.kind == NLMSG_ERROR;
            match response.kind {
                NLMSG_DONE => return Ok(is_consistent),
                NLMSG_ERROR => {
                    let Some((source, explanation)) = response.error() else {
                        return Ok(is_consistent);
                    };
                    if source.raw_os_error() == Some(libc::EINTR) {
                        return Ok(false);
                    }
                    return Err(Error::Rejected { step: what.to_owned(), explanation, source });
                }
                _ => each(Some(response))?,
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
    let mut buffer = Buffer::new();
    let mut bytes = Vec::new();
    let RequestHeader { what, kind, family } = header;
    write_message(&mut bytes, kind, NLM_F_ACK, 1, family, 0, write);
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
