//! UDP and SCTP servers that respond to each message with the service's name and version, and the
//! address of the client. Send errors are ignored, because they only concern that client.

use std::io::{Read, Write};
use std::net::{Ipv6Addr, SocketAddr, TcpStream, UdpSocket};
use std::os::fd::OwnedFd;
use std::sync::Arc;

use rustix::net::{AddressFamily, SocketType, accept, bind, ipproto, listen, socket};

use crate::{Service, log};

const MESSAGE_BYTES_MAX: usize = 2048;
const BACKLOG: i32 = 16;

/// Starts the servers in their own threads.
pub(crate) fn serve(service: &Arc<Service>, port: u16) {
    let any_addr = (Ipv6Addr::UNSPECIFIED, port);
    match service.bind(port, UdpSocket::bind) {
        Ok(socket) => {
            let service = Arc::clone(service);
            std::thread::spawn(move || serve_udp(&socket, &service));
        }
        Err(error) => log(&format!("udp: {error}")),
    }
    // Many kernels lack SCTP, so its error is not logged.
    if let Ok(listener) = sctp_listener(any_addr.into()) {
        let service = Arc::clone(service);
        std::thread::spawn(move || serve_sctp(&listener, &service));
    }
}

fn serve_udp(socket: &UdpSocket, service: &Service) {
    let mut message = [0; MESSAGE_BYTES_MAX];
    loop {
        // The socket also reports errors of previous responses, which must not stop the server.
        if let Ok((_, from)) = socket.recv_from(&mut message) {
            drop(socket.send_to(service.whoami(from).as_bytes(), from));
        }
    }
}

fn sctp_listener(addr: SocketAddr) -> rustix::io::Result<OwnedFd> {
    let listener = socket(AddressFamily::INET6, SocketType::STREAM, Some(ipproto::SCTP))?;
    bind(&listener, &addr)?;
    listen(&listener, BACKLOG)?;
    Ok(listener)
}

/// Handles one message per client. `TcpStream` only wraps the descriptor, so it also serves SCTP.
fn serve_sctp(listener: &OwnedFd, service: &Service) {
    loop {
        let Ok(mut client) = accept(listener).map(TcpStream::from) else { continue };
        let Ok(from) = client.peer_addr() else { continue };
        let mut message = [0; MESSAGE_BYTES_MAX];
        if client.read(&mut message).is_ok_and(|length| length > 0) {
            drop(client.write_all(service.whoami(from).as_bytes()));
        }
    }
}
