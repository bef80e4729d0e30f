//! The part of PostgreSQL's protocol that logs in with a password, and runs simple statements.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use sha2::{Digest as _, Sha256};

/// The version 3.0 of the protocol, and the parameters of the session.
const STARTUP: &[u8] = b"\0\x03\0\0user\0app\0database\0app\0\0";
/// The first message of SCRAM. A test needs no random nonce.
const CLIENT_FIRST: &str = "n=,r=nonce";

/// A session of the user `app`.
pub struct Connection(TcpStream);

impl Connection {
    /// `timeout` limits each wait for the server, also in later statements.
    pub fn open(address: SocketAddr, password: &str, timeout: Duration) -> Result<Self> {
        let stream = TcpStream::connect_timeout(&address, timeout)?;
        stream.set_read_timeout(Some(timeout))?;
        stream.set_nodelay(true)?;
        let mut this = Self(stream);
        this.send(b"", STARTUP)?;
        let (_kind, request) = this.receive()?;
        ensure!(request.ends_with(b"SCRAM-SHA-256\0\0"), "the server asks for no password");
        let first = format!("n,,{CLIENT_FIRST}");
        let length = u32::try_from(first.len())?.to_be_bytes();
        this.send(b"p", &[b"SCRAM-SHA-256\0", &length[..], first.as_bytes()].concat())?;
        let (_kind, challenge) = this.receive()?;
        let challenge = str::from_utf8(challenge.get(4..).context("the challenge is empty")?)?;
        this.send(b"p", answer(challenge, password)?.as_bytes())?;
        this.rows()?;
        Ok(this)
    }

    /// Returns the first column of each row, once the server has committed the statement.
    pub fn run(&mut self, statement: &str) -> Result<Vec<String>> {
        self.send(b"Q", format!("{statement}\0").as_bytes())?;
        self.rows()
    }

    /// Reads until the server is ready for the next statement.
    fn rows(&mut self) -> Result<Vec<String>> {
        let mut rows = Vec::new();
        loop {
            match self.receive()? {
                (b'Z', _) => return Ok(rows),
                // The number of columns and the length of the value come first.
                (b'D', row) => rows.push(str::from_utf8(row.get(6..).unwrap_or(&[]))?.to_owned()),
                _ => {}
            }
        }
    }

    fn send(&mut self, kind: &[u8], body: &[u8]) -> Result<()> {
        let length = u32::try_from(body.len() + 4)?.to_be_bytes();
        Ok(self.0.write_all(&[kind, &length, body].concat())?)
    }

    fn receive(&mut self) -> Result<(u8, Vec<u8>)> {
        let mut header = [0; 5];
        self.0.read_exact(&mut header)?;
        let [kind, length @ ..] = header;
        let mut body = vec![0; usize::try_from(u32::from_be_bytes(length))?.saturating_sub(4)];
        self.0.read_exact(&mut body)?;
        if kind == b'E' {
            let text = String::from_utf8_lossy(&body);
            bail!(
                "{}",
                text.split('\0').find_map(|field| field.strip_prefix('M')).unwrap_or(&text)
            );
        }
        Ok((kind, body))
    }
}

/// The client's last message of SCRAM-SHA-256, as in RFC 5802.
fn answer(challenge: &str, password: &str) -> Result<String> {
    let field = |name| {
        let value = challenge.split(',').find_map(|field| field.strip_prefix(name));
        value.with_context(|| format!("{challenge:?} lacks {name}"))
    };
    let salt = BASE64.decode(field("s=")?)?;
    let mut round = hmac(password.as_bytes(), &[&salt[..], &[0, 0, 0, 1]].concat());
    let mut salted = round;
    for _ in 1..field("i=")?.parse::<u32>()? {
        round = hmac(password.as_bytes(), &round);
        salted = xor(salted, round);
    }
    let key = hmac(&salted, b"Client Key");
    let start = format!("c=biws,r={}", field("r=")?);
    let signed = format!("{CLIENT_FIRST},{challenge},{start}");
    let proof = xor(key, hmac(&Sha256::digest(key), signed.as_bytes()));
    Ok(format!("{start},p={}", BASE64.encode(proof)))
}

/// The key may have at most 64 bytes.
fn hmac(key: &[u8], message: &[u8]) -> [u8; 32] {
    let padded = |pad: u8| {
        let mut block = [pad; 64];
        block.iter_mut().zip(key).for_each(|(byte, key)| *byte ^= key);
        Sha256::new_with_prefix(block)
    };
    padded(0x5c).chain_update(padded(0x36).chain_update(message).finalize()).finalize().into()
}

fn xor(left: [u8; 32], right: [u8; 32]) -> [u8; 32] {
    std::array::from_fn(|index| left[index] ^ right[index])
}
