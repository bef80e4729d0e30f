//! TCP throughput, and the time of small requests, between two network namespaces.

use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::thread::ScopedJoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use harness::{Namespace, uninterrupted};

/// Timeout of connecting, reading and writing. It covers tunnel handshakes and address resolution.
const TIMEOUT: Duration = Duration::from_secs(15);
const ACCEPT_POLL_INTERVAL: Duration = Duration::from_millis(1);
const CONNECT_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);
const CONNECT_RETRY_PAUSE: Duration = Duration::from_millis(20);
/// The size of each read and write.
const BLOCK_BYTES: usize = 256 << 10;
/// The size of a small request, and of its response.
const MESSAGE_BYTES: usize = 100;
/// Fewer than the ephemeral ports, so that no connection waits for a port.
const REQUESTS: usize = 5000;

/// The address at which a server listens, and the one that its clients call if NAT is between them.
#[derive(Clone, Copy)]
pub(crate) struct Server {
    pub(crate) address: SocketAddr,
    pub(crate) published: Option<SocketAddr>,
}

impl From<SocketAddr> for Server {
    fn from(address: SocketAddr) -> Self {
        Self { address, published: None }
    }
}

impl Server {
    /// Also returns the address for clients. If the port was 0, the kernel has chosen one.
    fn listen(self, namespace: &Namespace) -> Result<(TcpListener, SocketAddr)> {
        let listener = namespace.inside(|| Ok(TcpListener::bind(self.address)?))?;
        let address = self.published.unwrap_or(listener.local_addr()?);
        Ok((listener, address))
    }
}

/// Sends data over one TCP connection. Returns the received rate in Gbit/s.
pub(crate) fn throughput(
    from: &Namespace,
    to: &Namespace,
    server: impl Into<Server>,
    duration: Duration,
) -> Result<f64> {
    let (listener, address) = server.into().listen(to)?;
    std::thread::scope(|scope| {
        let sender = scope.spawn(move || -> Result<()> {
            from.enter()?;
            let mut stream = connect(address)?;
            stream.set_write_timeout(Some(TIMEOUT))?;
            let block = vec![0x5a; BLOCK_BYTES]; // Any content would do.
            let start = Instant::now();
            while start.elapsed() < duration {
                stream.write_all(&block)?;
            }
            Ok(())
        });
        let rate = receive(&listener, &sender);
        // An error of the sender takes precedence, because it also makes the receiver fail.
        sender.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
        rate
    })
}

/// Reads the connection of `sender` to its end, and returns the rate in Gbit/s.
fn receive(listener: &TcpListener, sender: &ScopedJoinHandle<'_, Result<()>>) -> Result<f64> {
    listener.set_nonblocking(true)?; // If the sender fails to connect, `accept` must not block.
    let mut stream = loop {
        match listener.accept() {
            Ok((stream, _)) => break stream,
            Err(error) if error.kind() != ErrorKind::WouldBlock => return Err(error.into()),
            Err(_) if sender.is_finished() => bail!("no client connected"),
            Err(_) => std::thread::sleep(ACCEPT_POLL_INTERVAL),
        }
    };
    stream.set_nonblocking(false)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    let mut block = vec![0; BLOCK_BYTES];
    let start = Instant::now();
    let mut bytes = 0_u64;
    loop {
        match uninterrupted(|| stream.read(&mut block))? {
            0 => break,
            count => bytes += count as u64,
        }
    }
    #[expect(clippy::cast_precision_loss, reason = "far below 2^52")]
    let bits = (bytes * 8) as f64;
    Ok(bits / start.elapsed().as_secs_f64() / 1e9)
}

/// The sorted times of small requests, one after the other and each on a new connection.
pub(crate) fn request_times(
    from: &Namespace,
    to: &Namespace,
    server: impl Into<Server>,
) -> Result<Vec<Duration>> {
    let (listener, address) = server.into().listen(to)?;
    // This thread is not joined, because it waits forever if the client fails.
    std::thread::spawn(move || -> Result<()> {
        let mut message = [0; MESSAGE_BYTES];
        for stream in listener.incoming().take(REQUESTS) {
            let mut stream = stream?;
            stream.read_exact(&mut message)?;
            stream.write_all(&message)?;
        }
        Ok(())
    });
    let request = |_number| {
        let start = Instant::now();
        let mut stream = TcpStream::connect_timeout(&address, TIMEOUT)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.write_all(&[0x5a; MESSAGE_BYTES])?;
        ensure!(stream.read_to_end(&mut Vec::new())? == MESSAGE_BYTES, "a response is incomplete");
        Ok(start.elapsed())
    };
    let mut times = from.inside(|| (0..REQUESTS).map(request).collect::<Result<Vec<_>>>())?;
    times.sort();
    Ok(times)
}

/// The median time of small requests, one after the other on an open connection.
pub(crate) fn round_trip(from: &Namespace, to: &Namespace, address: IpAddr) -> Result<Duration> {
    let listener = to.inside(|| Ok(TcpListener::bind((address, 0))?))?;
    let mut client = from.inside(|| connect(listener.local_addr()?))?;
    let (mut server, _) = listener.accept()?;
    client.set_read_timeout(Some(TIMEOUT))?;
    let mut message = [0; MESSAGE_BYTES];
    // This thread ends with an error when the client closes the connection.
    std::thread::spawn(move || -> Result<()> {
        loop {
            server.read_exact(&mut message)?;
            server.write_all(&message)?;
        }
    });
    let request = |_number| {
        let start = Instant::now();
        client.write_all(&message)?;
        client.read_exact(&mut message)?;
        Ok(start.elapsed())
    };
    let mut times = (0..REQUESTS).map(request).collect::<Result<Vec<_>>>()?;
    times.sort();
    Ok(times[REQUESTS / 2])
}

/// Connects with retries, because a new network can drop the first packets.
fn connect(address: SocketAddr) -> Result<TcpStream> {
    let start = Instant::now();
    loop {
        match TcpStream::connect_timeout(&address, CONNECT_ATTEMPT_TIMEOUT) {
            Ok(stream) => return Ok(stream),
            Err(_) if start.elapsed() < TIMEOUT => std::thread::sleep(CONNECT_RETRY_PAUSE),
            Err(error) => return Err(error).with_context(|| format!("connecting to {address}")),
        }
    }
}
