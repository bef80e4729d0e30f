//! A WebSocket (RFC 6455) that echoes short text messages.

use std::io::{self, BufReader, Read, Write};
use std::iter::zip;
use std::net::TcpStream;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};

/// The constant that the handshake hashes together with the key of the client.
const GUID: &str = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11";
/// The first byte of an unfragmented text message: the FIN bit and opcode 1.
const FINAL_TEXT_FRAME: u8 = 0x81;
/// The second byte of a client's frame has this bit, and below it the length of the payload.
const MASK_BIT: u8 = 0x80;
/// A longer payload has its length in further bytes.
const LENGTH_MAX: u8 = 125;

/// Accepts the upgrade with this `Sec-WebSocket-Key`. Any frame other than a short text ends it.
pub(crate) fn echo(mut client: BufReader<TcpStream>, key: &str) -> io::Result<()> {
    let hash = digest(&SHA1_FOR_LEGACY_USE_ONLY, format!("{key}{GUID}").as_bytes());
    let accept = BASE64_STANDARD.encode(hash);
    client.get_ref().set_read_timeout(None)?; // Unlike HTTP, a WebSocket may stay idle.
    write!(
        client.get_ref(),
        "HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\
         Sec-WebSocket-Accept: {accept}\r\n\r\n"
    )?;
    loop {
        let mut head = [0; 6]; // Two header bytes, and the four of the masking key.
        client.read_exact(&mut head)?;
        let [FINAL_TEXT_FRAME, length_byte, masking_key @ ..] = head else { return Ok(()) };
        let length = length_byte & !MASK_BIT;
        if length_byte & MASK_BIT == 0 || length > LENGTH_MAX {
            return Ok(());
        }
        let mut payload: Vec<u8> = Vec::new();
        client.by_ref().take(length.into()).read_to_end(&mut payload)?;
        // The response is the same frame without the mask.
        let mut frame = vec![FINAL_TEXT_FRAME, length];
        frame.extend(zip(payload, masking_key.iter().cycle()).map(|(byte, mask)| byte ^ mask));
        client.get_ref().write_all(&frame)?;
    }
}
