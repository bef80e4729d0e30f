//! TLS for connections to log servers. Never waits for the server.

use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::sync::Arc;

use rustix::event::PollFlags;
use rustls::ClientConnection;
use rustls::pki_types::ServerName;
use tls_client::{PemFile, TrustedCertificates, client_certificate};
use types::log_driver::SyslogTls;

#[derive(Debug)]
pub(super) struct TlsSession {
    client: ClientConnection,
    /// Plaintext size of the message that is encrypted but not sent completely.
    pending_message_bytes: Option<usize>,
}

/// Checks that the certificate and key files in `options` are usable, without connecting. `host` is
/// the name or address of the server.
pub fn check_tls(host: &str, options: &SyslogTls) -> Result<(), String> {
    TlsSession::new(host, options).map(drop)
}

impl TlsSession {
    /// Reads the certificates, which may have been renewed since the last connection.
    pub(super) fn new(host: &str, options: &SyslogTls) -> Result<Self, String> {
        let config = client_config(options)?;
        let name = ServerName::try_from(host.to_owned()).map_err(to_text)?;
        let mut client = ClientConnection::new(Arc::new(config), name).map_err(to_text)?;
        // `send` passes a whole message of any size to rustls at once.
        client.set_buffer_limit(None);
        Ok(Self { client, pending_message_bytes: None })
    }

    /// The poll event of the socket after which [`Self::send`] can continue.
    pub(super) fn awaited_event(&self) -> PollFlags {
        if self.client.is_handshaking() && !self.client.wants_write() {
            PollFlags::IN
        } else {
            PollFlags::OUT
        }
    }

    /// Sends a message and returns its size. After the error `WouldBlock`, the caller must call
    /// again with the same message, which may already be encrypted and partly sent.
    pub(super) fn send(&mut self, mut socket: &TcpStream, message: &[u8]) -> io::Result<usize> {
        loop {
            // Also detects that the server has closed the connection.
            self.receive(socket)?;
            while self.client.wants_write() {
                self.client.write_tls(&mut socket)?;
            }
            if self.client.is_handshaking() {
                return Err(ErrorKind::WouldBlock.into());
            }
            if let Some(bytes) = self.pending_message_bytes.take() {
                return Ok(bytes);
            }
            // This only encrypts the message. The next iteration sends it.
            self.client.writer().write_all(message)?;
            self.pending_message_bytes = Some(message.len());
        }
    }

    /// Handles what the server has sent.
    fn receive(&mut self, mut socket: &TcpStream) -> io::Result<()> {
        loop {
            match self.client.read_tls(&mut socket) {
                Ok(0) => return Err(ErrorKind::BrokenPipe.into()),
                Ok(_) => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                Err(error) => return Err(error),
            }
            match self.client.process_new_packets() {
                Ok(state) => {
                    // Log servers are not expected to send data, so any that arrives is discarded.
                    let mut ignored = vec![0; state.plaintext_bytes_to_read()];
                    self.client.reader().read_exact(&mut ignored)?;
                    if state.peer_has_closed() {
                        return Err(ErrorKind::BrokenPipe.into());
                    }
                }
                Err(error) => {
                    // Sends the TLS alert that rustls has queued. The first error is reported.
                    let _ = self.client.write_tls(&mut socket);
                    return Err(io::Error::new(ErrorKind::InvalidData, error));
                }
            }
        }
    }

    /// Announces the end of the connection.
    pub(super) fn close(&mut self, mut socket: &TcpStream) {
        self.client.send_close_notify();
        // If the alert cannot be sent, the server still notices the closed socket.
        let _ = self.client.write_tls(&mut socket);
    }
}

fn client_config(options: &SyslogTls) -> Result<rustls::ClientConfig, String> {
    let read_pem = |path: &str| PemFile::read(Path::new(path)).map_err(to_text);
    let mut trusted = TrustedCertificates::default();
    match &options.ca {
        _ if options.skip_verify => {}
        Some(path) => read_pem(path)?.add_to(&mut trusted).map_err(to_text)?,
        None => trusted = tls_client::system_certificates(),
    }
    let identity = match &options.client {
        Some((certificate, key)) => {
            Some(client_certificate(&read_pem(certificate)?, &read_pem(key)?).map_err(to_text)?)
        }
        None => None,
    };
    tls_client::config(trusted.into(), identity, options.skip_verify).map_err(to_text)
}

fn to_text(error: impl std::fmt::Display) -> String {
    format!("{error}")
}
