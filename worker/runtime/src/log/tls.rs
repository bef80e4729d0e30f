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

/// The TLS part of a connection.
#[derive(Debug)]
pub(super) struct TlsSession {
    client: ClientConnection,
    /// Size of the message that was encrypted and not yet sent completely.
    encrypted: usize,
}

/// Checks whether the files for a server with TLS can be used. `host` is its name or address.
pub fn check_tls(host: &str, options: &SyslogTls) -> Result<(), String> {
    TlsSession::new(host, options).map(drop)
}

impl TlsSession {
    /// Reads the certificates, which may have been renewed since the last connection.
    pub(super) fn new(host: &str, options: &SyslogTls) -> Result<Self, String> {
        let read = |path: &String| PemFile::read(Path::new(path));
        let text = |error: tls_client::PemFileError| error.to_string();
        let trusted = match &options.ca {
            _ if options.skip_verify => TrustedCertificates::default(),
            None => tls_client::system_certificates(),
            Some(ca) => {
                let mut trusted = TrustedCertificates::default();
                let added = read(ca).and_then(|ca| ca.add_to(&mut trusted));
                added.map_err(text)?;
                trusted
            }
        };
        let client = options
            .client
            .as_ref()
            .map(|(certificate, key)| {
                read(certificate)
                    .and_then(|certificate| client_certificate(&certificate, &read(key)?))
            })
            .transpose()
            .map_err(text)?;
        let config = tls_client::config(trusted.into(), client, options.skip_verify);
        let name = ServerName::try_from(host.to_owned()).map_err(|error| error.to_string())?;
        let mut client = config
            .and_then(|config| ClientConnection::new(Arc::new(config), name))
            .map_err(|error| error.to_string())?;
        client.set_buffer_limit(None);
        Ok(Self { client, encrypted: 0 })
    }

    /// The event after which [`Self::send`] can continue.
    pub(super) fn event(&self) -> PollFlags {
        if self.client.is_handshaking() && !self.client.wants_write() {
            PollFlags::IN
        } else {
            PollFlags::OUT
        }
    }

    /// Sends a message. After the error `WouldBlock`, it continues with the same message.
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
            if self.encrypted > 0 {
                return Ok(std::mem::take(&mut self.encrypted));
            }
            self.client.writer().write_all(message)?;
            self.encrypted = message.len();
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
                    // Log servers send no messages.
                    let mut ignored = vec![0; state.plaintext_bytes_to_read()];
                    self.client.reader().read_exact(&mut ignored)?;
                    if state.peer_has_closed() {
                        return Err(ErrorKind::BrokenPipe.into());
                    }
                }
                Err(error) => {
                    // Tells the server the reason.
                    let _ = self.client.write_tls(&mut socket);
                    return Err(io::Error::new(ErrorKind::InvalidData, error));
                }
            }
        }
    }

    /// Announces the end of the connection.
    pub(super) fn close(&mut self, mut socket: &TcpStream) {
        self.client.send_close_notify();
        // The server also notices the closed socket.
        let _ = self.client.write_tls(&mut socket);
    }
}
