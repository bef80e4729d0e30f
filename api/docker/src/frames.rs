//! Docker's multiplexed stream format, which carries stdout and stderr on one connection. Each
//! frame has a header with the number of its stream, three zero bytes, and a big-endian 32-bit
//! length.

use bytes::Bytes;

/// For framed output, from API 1.42 on.
pub(crate) const CONTENT_TYPE_MULTIPLEXED: &str = "application/vnd.docker.multiplexed-stream";
/// For the output of a terminal, which has only one stream and thus no frames.
pub(crate) const CONTENT_TYPE_RAW: &str = "application/vnd.docker.raw-stream";

const HEADER_BYTES: usize = 8;

/// The source of a frame's content, with its number in the header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stream {
    Stdout = 1,
    Stderr = 2,
    /// An error of the daemon, after which clients stop reading.
    Error = 3,
}

/// Appends one frame with the concatenated `parts` to `output`. A terminal's is not `framed`.
pub(crate) fn write(output: &mut Vec<u8>, stream: Stream, parts: &[&[u8]], framed: bool) {
    let length: usize = parts.iter().map(|part| part.len()).sum();
    output.reserve(HEADER_BYTES + length);
    if framed {
        output.extend_from_slice(&[stream as u8, 0, 0, 0]);
        output.extend_from_slice(&u32::try_from(length).unwrap_or(u32::MAX).to_be_bytes());
    }
    for part in parts {
        output.extend_from_slice(part);
    }
}

/// Like [`write()`], but returns the frame.
pub(crate) fn frame(stream: Stream, payload: &[u8], framed: bool) -> Bytes {
    let mut output = Vec::new();
    write(&mut output, stream, &[payload], framed);
    output.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_have_stream_and_length() {
        for (framed, expected) in [(true, &b"\x02\0\0\0\0\0\0\x02ab"[..]), (false, &b"ab"[..])] {
            assert_eq!(&frame(Stream::Stderr, b"ab", framed)[..], expected);
        }
    }
}
