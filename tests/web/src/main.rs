//! An example service that returns its hostname and the address of the client, and shuts down
//! gracefully.
//!
//! Environment variables: `PORT` is the port for HTTP, UDP and, if the kernel supports it, SCTP
//! (default 8080). `NAME` (default: the hostname) and `VERSION` (default 1) identify the service in
//! responses. If `READY_FILE` is set, the service is healthy only while this file exists.
//! `START_SECONDS` (default 0) is the time before it listens, as for programs that start slowly.
//! `FAULT` makes it a bad version: with `error`, HTTP responses have the status 500; with `hang`,
//! they take a minute. Invalid values of these last two variables are ignored.
//!
//! Three further variables give it the habits of real programs. `LISTEN_ON` selects one address: that of
//! its `hostname`, or of its default `route`. `THREADS` limits the connections that it serves at once.
//! With `PEERS=NAME=COUNT`, it is only healthy while that name has so many addresses.
//!
//! `web check` is the health check: it queries the service in the same container.

mod http;
mod message;
mod websocket;

use std::io::Write;
use std::net::{
    IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream, ToSocketAddrs as _, UdpSocket,
};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use signal_hook::consts::{SIGINT, SIGTERM};

/// The default of `THREADS`. Further connections wait.
const CLIENTS_MAX: usize = 512;
const STOP_MAX: Duration = Duration::from_secs(5);
/// Time between two checks of the number of open connections.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The misbehavior that the variable `FAULT` selects for all HTTP requests.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Fault {
    Error,
    Hang,
}

struct Service {
    name: String,
    version: String,
    ready_file: Option<String>,
    fault: Option<Fault>,
    /// `None` for all addresses.
    address: Option<IpAddr>,
    clients_max: usize,
    peers: Option<String>,
    /// Number of open connections.
    clients: AtomicUsize,
    is_stopping: AtomicBool,
}

impl Service {
    fn is_ready(&self) -> bool {
        let are_found = |(name, count): (&str, &str)| {
            (name, 0).to_socket_addrs().is_ok_and(|found| found.count().to_string() == count)
        };
        self.ready_file.as_ref().is_none_or(|file| std::path::Path::new(file).exists())
            && self.peers.as_ref().and_then(|peers| peers.split_once('=')).is_none_or(are_found)
    }

    /// Binds its one address, or else all of IPv6 and IPv4, or of IPv4 if the kernel has no IPv6.
    fn bind<T>(&self, port: u16, bind: fn(SocketAddr) -> std::io::Result<T>) -> std::io::Result<T> {
        match self.address {
            Some(address) => bind((address, port).into()),
            None => bind((Ipv6Addr::UNSPECIFIED, port).into())
                .or_else(|_| bind((Ipv4Addr::UNSPECIFIED, port).into())),
        }
    }

    fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Relaxed)
    }

    /// The response that names this service and the address of the client.
    fn whoami(&self, client: SocketAddr) -> String {
        let Self { name, version, .. } = self;
        format!("host={name} version={version} client={}\n", client.ip().to_canonical())
    }
}

fn main() -> std::io::Result<()> {
    let env = |name: &str, default: &str| std::env::var(name).unwrap_or_else(|_| default.into());
    let port_text = env("PORT", "8080");
    let port: u16 = port_text.parse().map_err(|_| {
        std::io::Error::other(format!("PORT={port_text} is not a valid port: use 1 to 65535"))
    })?;
    let uname = rustix::system::uname();
    let address = own_address(&env("LISTEN_ON", ""), &uname.nodename().to_string_lossy())?;
    if std::env::args().nth(1).as_deref() == Some("check") {
        return http::check_health((address.unwrap_or(Ipv4Addr::LOCALHOST.into()), port).into());
    }
    let service = Arc::new(Service {
        name: env("NAME", &uname.nodename().to_string_lossy()),
        version: env("VERSION", "1"),
        ready_file: std::env::var("READY_FILE").ok(),
        fault: match env("FAULT", "").as_str() {
            "error" => Some(Fault::Error),
            "hang" => Some(Fault::Hang),
            _ => None,
        },
        address,
        clients_max: env("THREADS", "").parse().unwrap_or(CLIENTS_MAX),
        peers: std::env::var("PEERS").ok(),
        clients: AtomicUsize::new(0),
        is_stopping: AtomicBool::new(false),
    });
    handle_signals(Arc::clone(&service))?;
    let start_seconds: f64 = env("START_SECONDS", "0").parse().unwrap_or_default();
    std::thread::sleep(Duration::try_from_secs_f64(start_seconds).unwrap_or_default());
    let listener = service.bind(port, TcpListener::bind)?;
    log(&format!("{} version {} listens on {port}", service.name, service.version));
    message::serve(&service, port); // Starts the UDP and SCTP servers in the background.
    for client in listener.incoming() {
        match client {
            Ok(client) => accept(&service, client),
            Err(error) => log(&format!("client: {error}")),
        }
    }
    Ok(())
}

/// The address that `LISTEN_ON` selects. Connecting a UDP socket sends nothing.
fn own_address(choice: &str, hostname: &str) -> std::io::Result<Option<IpAddr>> {
    let address = match choice {
        "hostname" => (hostname, 0).to_socket_addrs()?.next(),
        "route" => {
            let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
            socket.connect("192.0.2.1:9")?;
            Some(socket.local_addr()?)
        }
        _ => None,
    };
    Ok(address.map(|address| address.ip()))
}

/// Serves a client in its own thread.
fn accept(service: &Arc<Service>, client: TcpStream) {
    while service.clients.load(Ordering::Relaxed) >= service.clients_max {
        std::thread::sleep(POLL_INTERVAL);
    }
    service.clients.fetch_add(1, Ordering::Relaxed);
    let thread_service = Arc::clone(service);
    let spawned = std::thread::Builder::new().spawn(move || {
        let served = http::serve(client, &thread_service);
        thread_service.clients.fetch_sub(1, Ordering::Relaxed);
        match served {
            Ok(Some(exit_code)) => std::process::exit(exit_code), // Requested with `/exit/N`.
            Ok(None) => {}
            Err(error) => log(&format!("client: {error}")),
        }
    });
    if let Err(error) = spawned {
        service.clients.fetch_sub(1, Ordering::Relaxed);
        log(&format!("client: {error}"));
    }
}

/// Shuts down after SIGTERM or SIGINT. The service runs as PID 1 of the container, which receives
/// only signals that it handles. Open requests get up to [`STOP_MAX`] to complete.
fn handle_signals(service: Arc<Service>) -> std::io::Result<()> {
    let mut signals = signal_hook::iterator::Signals::new([SIGTERM, SIGINT])?;
    std::thread::spawn(move || {
        let Some(signal) = signals.forever().next() else { return };
        log(&format!("signal {signal}, bye"));
        service.is_stopping.store(true, Ordering::Relaxed);
        let start = Instant::now();
        while service.clients.load(Ordering::Relaxed) > 0 && start.elapsed() < STOP_MAX {
            std::thread::sleep(POLL_INTERVAL);
        }
        std::process::exit(0);
    });
    Ok(())
}

fn log(line: &str) {
    // A closed standard output must not stop the service.
    drop(writeln!(std::io::stdout(), "{line}"));
}
