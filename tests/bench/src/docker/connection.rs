//! A keep-alive client of Docker's API, so minimal that measurements show the server's cost.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::os::unix::net::UnixStream;

use anyhow::{Context as _, Result, ensure};
use harness::Node;

pub(crate) struct Connection(BufReader<UnixStream>);

impl Connection {
    pub(crate) fn new(node: &Node) -> Result<Self> {
        let stream = harness::docker::http::connect(node)?;
        Ok(Self(BufReader::with_capacity(256 << 10, stream)))
    }

    pub(crate) fn get(&mut self, target: &str) -> Result<u64> {
        self.call(&format!("GET {target}"), "")
    }

    /// Makes a call, such as `GET /info`, that must succeed. Returns only the size of its response.
    pub(crate) fn call(&mut self, call: &str, body: &str) -> Result<u64> {
        let request = format!(
            "{call} HTTP/1.1\r\nHost: docker\r\nContent-Type: application/json\r\n\
             Content-Length: {}\r\n\r\n{body}",
            body.len()
        );
        self.0.get_mut().write_all(request.as_bytes())?;
        let status = self.read_line()?;
        ensure!(status.starts_with("HTTP/1.1 2"), "{call}: {status}");
        let mut length = 0;
        let mut has_more_chunks = false;
        while let Some((name, value)) = self.read_line()?.split_once(": ") {
            match name {
                "Content-Length" => length = value.parse()?,
                "Transfer-Encoding" => has_more_chunks = true,
                _ => {}
            }
        }
        self.skip(length)?;
        while has_more_chunks {
            let size = u64::from_str_radix(&self.read_line()?, 16)?;
            // Each chunk ends with CRLF.
            self.skip(size + 2)?;
            length += size;
            has_more_chunks = size > 0;
        }
        Ok(length)
    }

    fn read_line(&mut self) -> Result<String> {
        let mut line = String::new();
        self.0.read_line(&mut line)?;
        let text = line.strip_suffix("\r\n").context("the connection ended")?;
        Ok(text.to_owned())
    }

    fn skip(&mut self, bytes: u64) -> io::Result<u64> {
        io::copy(&mut self.0.by_ref().take(bytes), &mut io::sink())
    }
}
