//! Writes and reads HTTP/1 by hand, because the tests of proxies send unusual messages, which
//! libraries would correct or refuse.

use std::io::{self, BufRead};

use super::Facts;

const CHUNK_BYTES: usize = 5000;
const ABBREVIATED_FROM_BYTES: usize = 200;

/// A request or a response as it has arrived.
#[derive(Clone, Debug, Default)]
pub(super) struct Message {
    pub(super) first_line: String,
    /// With names in lower case.
    pub(super) headers: Vec<(String, String)>,
    /// `None` if the connection has ended before the body was complete.
    pub(super) body: Option<Vec<u8>>,
}

/// The body of a message that neither has a length nor is chunked.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Unframed {
    Empty,
    UntilClose,
}

/// A body of this length with a fixed pattern, by which the receiver recognizes that it is intact.
pub(super) fn body_pattern(length: usize) -> Vec<u8> {
    (b' '..=b'~').cycle().take(length).collect()
}

/// The framing header and the bytes on the wire for a body described as `FRAMING LENGTH`, such as
/// `chunked 100`. The framings `short` and `cut` give a body that ends too early. A missing length
/// is 0, and a framing that is not listed below, such as `none`, has no header.
pub(super) fn framed(description: &str) -> (String, Vec<u8>) {
    let (framing, length) = description.split_once(' ').unwrap_or((description, ""));
    let length = length.parse().unwrap_or(0);
    let bytes = body_pattern(length);
    let chunked = |extension: &str, end: &str| {
        let chunk = |part: &[u8]| {
            [format!("{:x}{extension}\r\n", part.len()).as_bytes(), part, b"\r\n"].concat()
        };
        let chunks = bytes.chunks(CHUNK_BYTES).flat_map(chunk).chain(end.bytes());
        ("Transfer-Encoding: chunked\r\n".to_owned(), chunks.collect())
    };
    let last_chunk = "0\r\n\r\n";
    let no_extension = "";
    match framing {
        "length" => (format!("Content-Length: {length}\r\n"), bytes),
        "short" => (format!("Content-Length: {}\r\n", length + 1), bytes),
        "chunked" => chunked(no_extension, last_chunk),
        "extensions" => chunked(";a=b", last_chunk),
        "trailers" => chunked(no_extension, "0\r\nX-Sum: 1\r\n\r\n"),
        "cut" => chunked(no_extension, ""),
        _ => (String::new(), bytes),
    }
}

fn read_line(input: &mut impl BufRead) -> io::Result<String> {
    let mut bytes = vec![];
    input.read_until(b'\n', &mut bytes)?;
    let text = bytes.strip_suffix(b"\r\n").ok_or(io::ErrorKind::UnexpectedEof)?;
    Ok(String::from_utf8_lossy(text).into_owned())
}

pub(super) fn split_header(line: &str) -> (String, String) {
    let (name, value) = line.split_once(':').unwrap_or((line, ""));
    (name.to_lowercase(), value.trim_matches([' ', '\t']).to_owned())
}

impl Message {
    pub(super) fn read_head(input: &mut impl BufRead) -> io::Result<Self> {
        let mut message = Self { first_line: read_line(input)?, ..Self::default() };
        loop {
            match read_line(input)?.as_str() {
                "" => return Ok(message),
                header => message.headers.push(split_header(header)),
            }
        }
    }

    pub(super) fn read_body(
        &mut self,
        input: &mut impl BufRead,
        unframed: Unframed,
    ) -> io::Result<()> {
        let mut body = vec![];
        if self.header("transfer-encoding").is_some() {
            loop {
                let length =
                    usize::from_str_radix(&read_line(input)?, 16).map_err(io::Error::other)?;
                if length == 0 {
                    break;
                }
                let start = body.len();
                body.resize(start + length, 0);
                input.read_exact(&mut body[start..])?;
                read_line(input)?;
            }
            // Skips the trailers.
            while !read_line(input)?.is_empty() {}
        } else if let Some(length) = self.header("content-length") {
            body.resize(length.parse().map_err(io::Error::other)?, 0);
            input.read_exact(&mut body)?;
        } else if unframed == Unframed::UntilClose {
            input.read_to_end(&mut body)?;
        }
        self.body = Some(body);
        Ok(())
    }

    pub(super) fn method(&self) -> &str {
        self.first_line.split(' ').next().unwrap_or_default()
    }

    pub(super) fn status(&self) -> &str {
        self.first_line.split(' ').nth(1).unwrap_or_default()
    }

    /// All values of a header, joined as HTTP allows. `Set-Cookie` must not be joined, so its
    /// values stay on separate lines.
    pub(super) fn header(&self, name: &str) -> Option<String> {
        let all = self.headers.iter().filter(|(header_name, _)| header_name == name);
        let values: Vec<&str> = all.map(|(_, value)| value.as_str()).collect();
        let separator = match name {
            "cookie" => "; ",
            "set-cookie" => "\n",
            _ => ", ",
        };
        (!values.is_empty()).then(|| values.join(separator))
    }

    /// Adds facts such as `request.body`: how the body and each header in `sent` have arrived.
    pub(super) fn describe(&self, side: &str, sent: &[String], facts: &mut Facts) {
        for (name, _) in sent.iter().map(|line| split_header(line)) {
            let value = self.header(&name).unwrap_or_else(|| "(none)".to_owned());
            facts.insert(format!("{side}.{name}"), abbreviated(&value));
        }
        let body = match &self.body {
            Some(body) if *body == body_pattern(body.len()) => format!("{} bytes", body.len()),
            Some(_) => "other bytes".to_owned(),
            None => "incomplete".to_owned(),
        };
        facts.insert(format!("{side}.body"), body);
    }
}

pub(super) fn abbreviated(text: &str) -> String {
    match text.len() {
        ..ABBREVIATED_FROM_BYTES => text.to_owned(),
        length => format!("{length} bytes"),
    }
}
