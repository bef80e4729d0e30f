//! Unix sockets that transfer file descriptors together with bytes, and the programs that are
//! started with such a socket.

pub mod detach;
mod detached_program;
mod messages;
mod peer;
mod program;
mod socket;

pub use detached_program::DetachedProgram;
pub use messages::{Channel, Frame, MESSAGE_BYTES_MAX};
pub use peer::PeerProcess;
pub use program::{ProgramSource, SealedProgram};
pub use socket::{bind, connect, is_not_listening};

use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, ReturnFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};

/// Maximum number of descriptors that are sent at once. It leaves room beyond the three that are
/// needed to pass a namespace and two sockets.
pub const DESCRIPTORS_MAX: usize = 8;

/// Sends bytes, with the descriptors attached to the first byte. Returns the number of bytes sent.
pub fn send(socket: impl AsFd, bytes: &[u8], descriptors: &[BorrowedFd<'_>]) -> io::Result<usize> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(DESCRIPTORS_MAX))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    if !descriptors.is_empty() && !control.push(SendAncillaryMessage::ScmRights(descriptors)) {
        let problem = format!("more than {DESCRIPTORS_MAX} descriptors");
        return Err(io::Error::new(io::ErrorKind::InvalidInput, problem));
    }
    let bytes = [IoSlice::new(bytes)];
    Ok(sendmsg(socket, &bytes, &mut control, SendFlags::NOSIGNAL)?)
}

/// Receives bytes, and adds the descriptors that were sent with them to `descriptors`. Returns the
/// number of bytes, which is zero after the peer has closed the connection.
pub fn receive(
    socket: impl AsFd,
    buffer: &mut [u8],
    descriptors: &mut impl Extend<OwnedFd>,
) -> io::Result<usize> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(DESCRIPTORS_MAX))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let mut buffer = [IoSliceMut::new(buffer)];
    let message = recvmsg(socket, &mut buffer, &mut control, RecvFlags::CMSG_CLOEXEC)?;
    for part in control.drain() {
        if let RecvAncillaryMessage::ScmRights(rights) = part {
            descriptors.extend(rights);
        }
    }
    if message.flags.contains(ReturnFlags::CTRUNC) {
        let problem = "descriptors were lost, perhaps for the limit on open files";
        return Err(io::Error::other(problem));
    }
    Ok(message.bytes)
}
