//! Decompresses archives and layers. The first bytes determine the format, not the media type.
//!
//! The decoders of gzip, xz and bzip2 are written in Rust, because the daemon runs as root and
//! layers are untrusted. zstd uses libzstd: a Rust decoder needs more than three times as long,
//! so that decoding would be slower than writing the files.

mod gzip;
mod input;
mod zstd;

use std::io::{self, Read};

use bzip2::bufread::MultiBzDecoder;
use lzma_rust2::XzReader;

use gzip::GzipReader;
use input::Input;
use zstd::ZstdReader;

/// Length of the longest magic number, which is that of xz.
const MAGIC_BYTES: usize = 6;
/// Memory limit of the xz decoder in KiB. The highest preset, `xz -9`, needs 65 MiB.
const XZ_MEMORY_KIB_MAX: u32 = 128 * 1024;

/// A stream that is decompressed if necessary. The caller must limit its size: this type accepts
/// any compression ratio, because large files of zeros in valid layers shrink thousands of times.
pub struct Decompressed<R: Read>(Decoder<R>);

enum Decoder<R: Read> {
    Plain(Input<R>),
    Gzip(Box<GzipReader<R>>),
    Zstd(Box<ZstdReader<R>>),
    Xz(Box<XzReader<Input<R>>>),
    /// Needs no memory limit, because decoding bzip2 takes at most 4 MB.
    Bzip2(Box<MultiBzDecoder<Input<R>>>),
}

/// Detects the format of `reader` and decompresses it.
pub fn decompress<R: Read>(reader: R) -> io::Result<Decompressed<R>> {
    let mut input = Input::new(reader);
    let magic = input.peek(MAGIC_BYTES)?;
    let decoder = match magic {
        [0x1f, 0x8b, ..] => Decoder::Gzip(Box::new(GzipReader::new(input))),
        // A frame, or a skippable frame (RFC 8878, 3.1), which some builders write first.
        [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => {
            Decoder::Zstd(Box::new(ZstdReader::new(input)?))
        }
        [0xfd, b'7', b'z', b'X', b'Z', 0] => {
            let allow_multiple_streams = true;
            let reader = XzReader::new_mem_limit(input, allow_multiple_streams, XZ_MEMORY_KIB_MAX);
            Decoder::Xz(Box::new(reader))
        }
        [b'B', b'Z', b'h', b'1'..=b'9', ..] => Decoder::Bzip2(Box::new(MultiBzDecoder::new(input))),
        [0x04, 0x22, 0x4d, 0x18, ..] => {
            return Err(io::Error::new(
                io::ErrorKind::Unsupported,
                "it is compressed with lz4; valid formats are gzip, zstd, xz and bzip2",
            ));
        }
        _ => Decoder::Plain(input),
    };
    Ok(Decompressed(decoder))
}

impl<R: Read> Decoder<R> {
    fn input(&self) -> &Input<R> {
        match self {
            Self::Plain(input) => input,
            Self::Gzip(reader) => reader.input(),
            Self::Zstd(reader) => reader.input(),
            Self::Xz(reader) => reader.inner(),
            Self::Bzip2(reader) => reader.get_ref(),
        }
    }
}

impl<R: Read> Read for Decoder<R> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Plain(input) => input.read(buf),
            Self::Gzip(reader) => reader.read(buf),
            Self::Zstd(reader) => reader.read(buf),
            Self::Xz(reader) => reader.read(buf),
            Self::Bzip2(reader) => reader.read(buf),
        }
    }
}

impl<R: Read> Read for Decompressed<R> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let Self(decoder) = self;
        match decoder.read(buf) {
            // If the source has not failed, the error comes from the decoder.
            Err(error) if !decoder.input().has_failed() => Err(damaged(error)),
            read => read,
        }
    }
}

/// Converts the error of a decoder to `InvalidData`, because each decoder uses other kinds.
fn damaged(error: io::Error) -> io::Error {
    if error.kind() == io::ErrorKind::OutOfMemory {
        let reason = "decoding it needs more than 128 MiB of memory";
        return io::Error::new(io::ErrorKind::InvalidData, reason);
    }
    io::Error::new(io::ErrorKind::InvalidData, error)
}

#[cfg(test)]
mod tests;
