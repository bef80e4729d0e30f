//! Deletes links without waiting until the kernel has freed them.
//!
//! A link is gone within a millisecond, but the request only returns about 30 ms later, after an
//! RCU barrier. The networking thread could attach no container meanwhile, so other threads send
//! the requests.

use std::collections::VecDeque;
use std::io;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use crate::socket::Socket;
use crate::state::LinkName;
use crate::{message, observe};

/// Maximum number of requests that the kernel has not answered.
const THREADS_MAX: usize = 16;
/// Time between two checks whether a link still exists.
const CHECK_INTERVAL: Duration = Duration::from_micros(200);

/// The threads that wait for the kernel, the oldest first.
#[derive(Debug, Default)]
pub(crate) struct Deletions(VecDeque<JoinHandle<()>>);

impl Deletions {
    /// Returns when the links are gone or their deletion has failed, so the caller checks what
    /// remains. Only a failure of `socket` is an error.
    pub(crate) fn delete(&mut self, socket: &mut Socket, names: &[&LinkName]) -> io::Result<()> {
        // A late request must not delete a new link with the same name. So the links are first
        // marked with a link group, and the request deletes that group.
        let marks: Vec<_> = names.iter().map(|name| message::mark_link(name)).collect();
        let rejections = socket.execute(&marks)?;
        // The kernel rejects the mark of a link that does not exist.
        let is_any_marked = rejections.len() != names.len();
        if !is_any_marked {
            return Ok(());
        }
        self.join_until_at_most(THREADS_MAX - 1);
        let delete = || {
            let request = [message::delete_marked_links()];
            // Errors, also that of `spawn`, are ignored, because the caller finds remaining links.
            drop(Socket::open().and_then(|mut socket| socket.execute(&request)));
        };
        let builder = thread::Builder::new().name("link-deletion".to_owned());
        let Ok(thread) = builder.spawn(delete) else { return Ok(()) };
        for name in names {
            let mut exists = || observe::index_of(socket, name).is_ok();
            while !thread.is_finished() && exists() {
                thread::sleep(CHECK_INTERVAL);
            }
        }
        self.0.push_back(thread);
        Ok(())
    }

    fn join_until_at_most(&mut self, running_threads: usize) {
        self.0.retain(|thread| !thread.is_finished());
        let surplus = self.0.len().saturating_sub(running_threads);
        // `join` only fails after a panic, which these threads cannot have.
        for thread in self.0.drain(..surplus) {
            drop(thread.join());
        }
    }
}

impl Drop for Deletions {
    fn drop(&mut self) {
        self.join_until_at_most(0);
    }
}

#[cfg(test)]
mod tests {
    use test_machine::{Namespace, has_namespaces};

    use super::*;

    /// A container that restarts creates its links again at once, also beyond the limit of threads.
    #[test]
    fn names_are_free_at_once_and_new_links_stay() {
        if !has_namespaces() {
            return;
        }
        let namespace = Namespace::new().unwrap();
        let old = LinkName::existing("old");
        let missing = LinkName::existing("missing");
        let replace = || {
            let mut socket = Socket::open()?;
            let mut deletions = Deletions::default();
            for _ in 0..2 * THREADS_MAX {
                deletions.delete(&mut socket, &[&missing, &old])?;
                assert!(observe::index_of(&mut socket, &old).is_err());
                namespace.ip("link add old type veth peer name other")?;
            }
            Ok(())
        };
        namespace.inside(replace).unwrap();
        namespace.ip("link show old").unwrap();
    }
}
