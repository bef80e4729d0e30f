//! One TLS connection between two nodes, to measure the fastest possible encrypted transfer.

use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context as _, Result};
use harness::Node;
use rcgen::CertifiedKey;
use rustls::pki_types::PrivateKeyDer;
use rustls::{
    ClientConfig, ClientConnection, RootCertStore, ServerConfig, ServerConnection, StreamOwned,
};

const SERVER_NAME: &str = "bench";
const BLOCK_BYTES: usize = 64 << 10;

/// Returns how many seconds the transfer of this many bytes takes.
pub(crate) fn transfer(from: &Node, to: &Node, bytes: u64) -> Result<f64> {
    let send = |stream: &mut dyn Write| -> Result<()> {
        let block = vec![0; BLOCK_BYTES];
        for _ in 0..bytes / BLOCK_BYTES as u64 {
            stream.write_all(&block)?;
        }
        Ok(())
    };
    pipe(from, to, send, |stream| {
        let mut block = vec![0; BLOCK_BYTES];
        while stream.read(&mut block)? > 0 {}
        Ok(())
    })
}

/// Like [`transfer`], between files. Like `swarmctl cp`, it renames a temporary file at the end.
pub(crate) fn copy(from: &Node, to: &Node, source: &Path, target: &Path) -> Result<f64> {
    let send = |stream: &mut dyn Write| -> Result<()> {
        let mut source = BufReader::with_capacity(BLOCK_BYTES, File::open(source)?);
        Ok(io::copy(&mut source, stream).map(drop)?)
    };
    pipe(from, to, send, |stream| {
        let temporary = target.with_extension("new");
        let mut file = BufWriter::with_capacity(BLOCK_BYTES, File::create(&temporary)?);
        io::copy(stream, &mut file)?;
        file.flush()?;
        Ok(std::fs::rename(temporary, target)?)
    })
}

/// Connects `send` and `receive` through TLS, and returns the seconds until both have finished.
pub(crate) fn pipe(
    from: &Node,
    to: &Node,
    send: impl FnOnce(&mut dyn Write) -> Result<()> + Send,
    receive: impl FnOnce(&mut dyn Read) -> Result<()>,
) -> Result<f64> {
    let CertifiedKey { cert, signing_key } =
        rcgen::generate_simple_self_signed([SERVER_NAME.to_owned()])?;
    let key = PrivateKeyDer::Pkcs8(signing_key.serialize_der().into());
    let mut roots = RootCertStore::empty();
    roots.add(cert.der().clone())?;
    #[expect(deprecated, reason = "a test takes the only provider that is compiled in")]
    let mut server = ServerConfig::builder()
        .with_no_client_auth()
        .with_single_cert(vec![cert.der().clone()], key)?;
    // The client never reads, and closing with unread session tickets would reset the connection.
    server.send_tls13_tickets = 0;
    let server = Arc::new(server);
    #[expect(deprecated, reason = "a test takes the only provider that is compiled in")]
    let client =
        Arc::new(ClientConfig::builder().with_root_certificates(roots).with_no_client_auth());

    let ip = to.address();
    let listener = to.inside(|| Ok(TcpListener::bind((ip, 0))?))?;
    let address = listener.local_addr()?;
    let stream = from.inside(|| Ok(TcpStream::connect(address)?))?;
    let start = Instant::now();
    std::thread::scope(|scope| {
        let sending = scope.spawn(move || -> Result<()> {
            let connection = ClientConnection::new(client, SERVER_NAME.try_into()?)?;
            let mut stream = StreamOwned::new(connection, stream);
            send(&mut stream)?;
            stream.conn.send_close_notify();
            Ok(stream.flush()?)
        });
        let stream = listener.accept()?.0;
        let mut stream = StreamOwned::new(ServerConnection::new(server)?, stream);
        receive(&mut stream)?;
        sending.join().ok().context("the sender has panicked")?
    })?;
    Ok(start.elapsed().as_secs_f64())
}
