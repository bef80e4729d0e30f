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
    pub(crate) fn call(&mut self, method_and_target: &str, body: &str) -> Result<u64> {
        let request = format!(
            "{method_and_target} HTTP/1.1\r\nHost: docker\r\nContent-Type: application/json\r\n\
             Content-Length: {}\r\n\r\n{body}",
            body.len()
        );
        self.0.get_mut().write_all(request.as_bytes())?;
        let status = self.read_line()?;
        ensure!(status.starts_with("HTTP/1.1 2"), "{method_and_target}: {status}");
        let mut content_length = 0;
        let mut is_chunked = false;
        // The empty line after the headers has no colon, and ends the loop.
        while let Some((name, value)) = self.read_line()?.split_once(": ") {
            match name {
                "Content-Length" => content_length = value.parse()?,
                "Transfer-Encoding" => is_chunked = true,
                _ => {}
            }
        }
        self.skip(content_length)?;
        let chunked_length = if is_chunked { self.skip_chunks()? } else { 0 };
        Ok(content_length + chunked_length)
    }

    /// Skips a chunked body, which ends with an empty chunk, and returns its size.
    fn skip_chunks(&mut self) -> Result<u64> {
        let mut total = 0;
        loop {
            let size = u64::from_str_radix(&self.read_line()?, 16)?;
            self.skip(size + 2)?; // Each chunk ends with CRLF.
            if size == 0 {
                return Ok(total);
            }
            total += size;
        }
    }

    fn read_line(&mut self) -> Result<String> {
        let mut line = String::new();
        self.0.read_line(&mut line)?;
        let text = line.strip_suffix("\r\n").context("the connection ended")?;
        Ok(text.to_owned())
    }

    fn skip(&mut self, bytes: u64) -> io::Result<()> {
        io::copy(&mut self.0.by_ref().take(bytes), &mut io::sink()).map(drop)
    }
}
