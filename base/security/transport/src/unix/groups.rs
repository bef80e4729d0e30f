//! Groups of the process on the other end of a socket (`SO_PEERGROUPS`), for which no safe wrapper
//! exists.
#![allow(unsafe_code, reason = "one getsockopt that neither std nor rustix wraps")]

use std::io;
use std::mem::size_of;
use std::os::fd::{AsFd, AsRawFd};

/// Number of groups that the first buffer holds. If there are more, the kernel reports the size.
const INITIAL_GROUP_COUNT: usize = 64;

/// Supplementary groups of the peer at the time of the connection.
pub(super) fn of_peer(socket: impl AsFd) -> io::Result<Vec<u32>> {
    let mut gids: Vec<libc::gid_t> = vec![0; INITIAL_GROUP_COUNT];
    loop {
        let mut len = libc::socklen_t::try_from(gids.len() * size_of::<libc::gid_t>())
            .map_err(io::Error::other)?;
        // SAFETY: The descriptor is borrowed for the call. The kernel writes at most `len` bytes to
        // `gids`, which has this size, and the required size to `len`.
        let result = unsafe {
            libc::getsockopt(
                socket.as_fd().as_raw_fd(),
                libc::SOL_SOCKET,
                libc::SO_PEERGROUPS,
                gids.as_mut_ptr().cast(),
                &raw mut len,
            )
        };
        let needed = len as usize / size_of::<libc::gid_t>();
        if result == 0 {
            gids.truncate(needed);
            return Ok(gids);
        }
        let error = io::Error::last_os_error();
        let is_buffer_too_small = error.raw_os_error() == Some(libc::ERANGE) && needed > gids.len();
        if !is_buffer_too_small {
            return Err(error);
        }
        gids.resize(needed, 0);
    }
}
