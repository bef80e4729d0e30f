//! A log record: one line of output, or a part of a long one.

use serde::{Deserialize, Serialize};

/// Longest text of a record in bytes, as in Docker. Longer lines continue in the next record.
pub const TEXT_BYTES_MAX: usize = 16 << 10;

/// Size of a header, which is part of the format on disk. Its fields start at these offsets.
pub(super) const HEADER_BYTES: usize = 16;
const STREAM_AT: usize = 4;
const END_AT: usize = 5;
const CHECKSUM_AT: usize = 6;
const TIME_AT: usize = 8;

/// Bits of the header byte that encodes the [`LineEnd`].
const FLAG_CONTINUED: u8 = 1;
const FLAG_MISSING: u8 = 2;

/// Source of a record. The numbers are its codes in a header.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Stream {
    Stdout = 1,
    Stderr = 2,
    /// A message that the shim writes, for example that output was lost.
    Notice = 3,
}

const STREAMS: [Stream; 3] = [Stream::Stdout, Stream::Stderr, Stream::Notice];

/// The end of the text of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LineEnd {
    Newline,
    /// The line continues in the next record of this stream.
    Continued,
    /// The program has ended without a newline. A restarted container starts another line.
    Missing,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    /// Time of reading, in nanoseconds since the epoch.
    pub timestamp_ns: u64,
    pub stream: Stream,
    pub end: LineEnd,
    /// The text, without its newline.
    pub text: Vec<u8>,
}

/// The fields before the text of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Header {
    pub(super) text_bytes: usize,
    pub(super) stream: Stream,
    pub(super) end: LineEnd,
    pub(super) timestamp_ns: u64,
}

impl Header {
    pub(super) fn encode(&self) -> [u8; HEADER_BYTES] {
        let mut bytes = [0; HEADER_BYTES];
        let length = u32::try_from(self.text_bytes).expect("a text is at most 16 KiB");
        bytes[..STREAM_AT].copy_from_slice(&length.to_le_bytes());
        bytes[STREAM_AT] = self.stream as u8;
        bytes[END_AT] = match self.end {
            LineEnd::Newline => 0,
            LineEnd::Continued => FLAG_CONTINUED,
            LineEnd::Missing => FLAG_MISSING,
        };
        bytes[TIME_AT..].copy_from_slice(&self.timestamp_ns.to_le_bytes());
        let sum = checksum(&bytes);
        bytes[CHECKSUM_AT..TIME_AT].copy_from_slice(&sum.to_le_bytes());
        bytes
    }

    /// Returns `None` for an invalid header.
    pub(super) fn decode(bytes: &[u8; HEADER_BYTES]) -> Option<Self> {
        if bytes[CHECKSUM_AT..TIME_AT] != checksum(bytes).to_le_bytes() {
            return None;
        }
        let stream = STREAMS.into_iter().find(|stream| *stream as u8 == bytes[STREAM_AT])?;
        let length = u32::from_le_bytes(*bytes.first_chunk()?);
        let text_bytes = usize::try_from(length).ok().filter(|bytes| *bytes <= TEXT_BYTES_MAX)?;
        let timestamp_ns = u64::from_le_bytes(*bytes.last_chunk()?);
        let end = if bytes[END_AT] & FLAG_CONTINUED != 0 {
            LineEnd::Continued
        } else if bytes[END_AT] & FLAG_MISSING != 0 {
            LineEnd::Missing
        } else {
            LineEnd::Newline
        };
        Some(Self { text_bytes, stream, end, timestamp_ns })
    }
}

/// Fletcher-16 of a header without its checksum field. The sum starts at 1, so that a header of
/// zeros, which a file can contain after a power failure, is invalid.
fn checksum(header: &[u8; HEADER_BYTES]) -> u16 {
    // The sums of 14 bytes cannot overflow, so one modulo at the end is sufficient.
    let mut low = 1u32;
    let mut high = 0u32;
    for byte in header[..CHECKSUM_AT].iter().chain(&header[TIME_AT..]) {
        low += u32::from(*byte);
        high += low;
    }
    u16::from_le_bytes([(low % 255) as u8, (high % 255) as u8])
}

/// Encoded records, as they are in a file.
#[derive(Debug, Default)]
pub(crate) struct Records(Vec<u8>);

impl Records {
    /// Adds a record whose text consists of several parts.
    pub(crate) fn add(&mut self, timestamp_ns: u64, stream: Stream, end: LineEnd, text: &[&[u8]]) {
        let header = Header {
            text_bytes: text.iter().map(|part| part.len()).sum(),
            stream,
            end,
            timestamp_ns,
        };
        self.0.extend_from_slice(&header.encode());
        for part in text {
            self.0.extend_from_slice(part);
        }
    }

    pub(crate) fn notice(timestamp_ns: u64, text: &str) -> Self {
        let mut records = Self::default();
        records.add(timestamp_ns, Stream::Notice, LineEnd::Newline, &[text.as_bytes()]);
        records
    }

    pub(crate) fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Removes all records, and keeps the memory for others.
    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }
}

/// Returns the first of several encoded records and its text.
pub(super) fn parse_first(records: &[u8]) -> Option<(Header, &[u8])> {
    let (header, rest) = records.split_first_chunk()?;
    let header = Header::decode(header)?;
    Some((header, rest.get(..header.text_bytes)?))
}

/// The offsets at which a header can start, for a search in the middle of a file. The first bytes
/// are skipped, so that the index of a stream code is the offset of its header.
pub(super) fn possible_starts(bytes: &[u8]) -> impl Iterator<Item = usize> {
    let [stdout, stderr, notice] = STREAMS.map(|stream| stream as u8);
    memchr::memchr3_iter(stdout, stderr, notice, bytes.get(STREAM_AT..).unwrap_or_default())
}

/// Size in bytes of the longest prefix of whole records that fits into `room` bytes.
pub(super) fn fitting_bytes(records: &[u8], room: usize) -> usize {
    if records.len() <= room {
        return records.len();
    }
    let mut end = 0;
    while let Some((_, text)) = parse_first(&records[end..])
        && end + HEADER_BYTES + text.len() <= room
    {
        end += HEADER_BYTES + text.len();
    }
    end
}

/// Number of records before the end or the first damage.
pub(super) fn count_records(mut records: &[u8]) -> u64 {
    let mut count = 0;
    while let Some((_, text)) = parse_first(records) {
        records = &records[HEADER_BYTES + text.len()..];
        count += 1;
    }
    count
}
