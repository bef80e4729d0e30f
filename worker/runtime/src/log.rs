//! Container logs on disk: written by the shim, read by the daemon for `service logs`.
//!
//! # Format
//!
//! `log/` contains files named by a ten-digit number starting at `0000000001`. The shim appends to
//! the highest one. When it is full, the shim starts the next file and removes the oldest one
//! beyond the limit. A restarted container continues the highest file. Files are never renamed or
//! rewritten, so a position (file number and offset) is valid until the file is removed.
//!
//! A file starts with the eight bytes `swlog 1\n`, followed by records with little-endian numbers:
//!
//! | bytes | field                                                             |
//! |-------|-------------------------------------------------------------------|
//! | 4     | length of the text in bytes                                       |
//! | 1     | stream: 1 standard output, 2 standard error, 3 a notice of the shim |
//! | 1     | end of the text: 0 a newline, 1 continued in the next record of the stream, 2 end of the output |
//! | 2     | Fletcher-16 checksum of the other fields                          |
//! | 8     | time of reading, in nanoseconds since the epoch                   |
//! | n     | the text without its newline                                      |
//!
//! The format is binary instead of JSON lines, because output can be arbitrary bytes and the shim
//! does not have to escape it. Each record is appended by a single `write`. After a crash the last
//! record of a file can be incomplete; its length or checksum reveals this, and it ends the file.
//!
//! The first record of a file is a notice with the end field 1 (continued). Its text is a number of
//! eight bytes: the size of all earlier files, from which readers compute how much they have
//! missed. No continuation follows, so the notice is never shown.
//!
//! If the user wants it, the shim compresses complete files with gzip: `0000000001` becomes
//! `0000000001.gz`. A position refers to the original content.
//!
//! For example, after two rotations with a limit of two files:
//!
//! ```text
//! 0000000002   "swlog 1\n"  notice: size of file 1         stdout "GET /"  stderr "timeout" ...
//! 0000000003   "swlog 1\n"  notice: size of files 1 and 2  stdout "GET /a" ...
//! ```
//!
//! Files with other names are ignored. The daemon adds one, which names the service of a task.
//!
//! # Other destinations
//!
//! Records for log servers are also sent by the shim, so sending continues while the daemon
//! restarts. See `log/output.rs` and `log/sender.rs`.

mod compress;
mod connection;
mod follow;
mod format;
mod lines;
mod output;
mod reader;
mod record;
mod sender;
mod tail;
mod tls;
mod writer;

use std::path::Path;

pub use follow::Follower;
pub(crate) use lines::LineSplitter;
pub(crate) use output::OutputLog;
pub use reader::{Position, Reader, Start};
pub(crate) use record::Records;
pub use record::{LineEnd, Record, Stream, TEXT_BYTES_MAX};
pub use tls::check_tls;

/// The first bytes of every file.
const MAGIC: &[u8; 8] = b"swlog 1\n";
/// Number of digits in the name of a file.
const NAME_DIGITS: usize = 10;
const COMPRESSED_SUFFIX: &str = ".gz";

/// The content of a log file with these times and lines of standard output, for the tests of other
/// crates.
#[doc(hidden)]
#[must_use]
pub fn file_with_lines(lines: &[(u64, &str)]) -> Vec<u8> {
    let mut records = Records::default();
    for (timestamp_ns, text) in lines {
        records.add(*timestamp_ns, Stream::Stdout, LineEnd::Newline, &[text.as_bytes()]);
    }
    [&MAGIC[..], records.as_bytes()].concat()
}

fn file_name(number: u64) -> String {
    format!("{number:0NAME_DIGITS$}")
}

fn compressed_name(number: u64) -> String {
    file_name(number) + COMPRESSED_SUFFIX
}

/// The numbers of the files in a log directory, ascending.
fn file_numbers(dir: &Path) -> std::io::Result<Vec<u64>> {
    let mut numbers = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let Ok(name) = entry?.file_name().into_string() else { continue };
        let digits = name.strip_suffix(COMPRESSED_SUFFIX).unwrap_or(&name);
        if digits.len() == NAME_DIGITS
            && let Ok(number) = digits.parse()
        {
            numbers.push(number);
        }
    }
    numbers.sort_unstable();
    // At the end of a compression, the plain and the compressed file both exist.
    numbers.dedup();
    Ok(numbers)
}

#[cfg(test)]
mod tests;
