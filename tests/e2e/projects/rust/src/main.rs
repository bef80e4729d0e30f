//! Answers all requests with a greeting.

use std::io::{BufRead, BufReader, Result, Write};
use std::net::TcpListener;

fn main() -> Result<()> {
    for client in TcpListener::bind("0.0.0.0:8080")?.incoming() {
        let mut client = client?;
        let head = BufReader::new(&client).lines().map_while(Result::ok);
        let has_request = head.take_while(|line| !line.is_empty()).count() > 0;
        if has_request {
            write!(client, "HTTP/1.0 200 OK\r\n\r\n{}\n", greeting::TEXT)?;
        }
    }
    Ok(())
}
