//! A WebSocket (RFC 6455) that echoes short text messages.

use std::io::{self, BufReader, Read, Write};
use std::net::TcpStream;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};

/// The constant that the handshake hashes together with the key of the client.
const GUID: &str = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11";
/// The first byte of an unfragmented text message: the FIN bit and opcode 1.
const FINAL_TEXT_FRAME: u8 = 0x81;

/// Accepts the upgrade. Any other frame than a text of up to 125 bytes ends the connection.
pub(crate) fn echo(mut client: BufReader<TcpStream>, key: &str) -> io::Result<()> {
    let accept = BASE64_STANDARD
        .encode(digest(&SHA1_FOR_LEGACY_USE_ONLY, format!("{key}{GUID}").as_bytes()));
    client.get_ref().set_read_timeout(None)?;
    write!(
        client.get_ref(),
        "HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\
         Sec-WebSocket-Accept: {accept}\r\n\r\n"
    )?;
    loop {
        let mut head = [0; 6];
        client.read_exact(&mut head)?;
        // The second byte has the mask bit (0x80) and a length up to 125. The masking key follows.
        let [FINAL_TEXT_FRAME, second @ 0x80..=0xfd, mask @ ..] = head else { return Ok(()) };
        let length = second & 0x7f;
        // The response is the same frame without the mask.
        let mut frame = vec![FINAL_TEXT_FRAME, length];
        client.by_ref().take(length.into()).read_to_end(&mut frame)?;
        for (byte, mask) in frame[2..].iter_mut().zip(mask.iter().cycle()) {
            *byte ^= mask;
        }
        client.get_ref().write_all(&frame)?;
    }
}
