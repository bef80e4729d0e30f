//! Reports that another program removed rules of ours, as `nft flush ruleset` does, or changed a
//! firewall.

use std::os::fd::{AsFd, BorrowedFd};

use crate::attribute::{Reader, nfta};
use crate::error::Result;
use crate::foreign::{FIREWALLD_TABLE, IPTABLES_TABLE};
use crate::socket::{ResponseBuffer, Socket};
use crate::transaction::{Message, NFTABLES, Responses, message_type};

pub(crate) const OWN_TABLE_PREFIX: &str = "swarm-";

/// The changes that notifications have reported.
#[derive(Debug, Default)]
pub struct Notified {
    /// One of our tables may be missing.
    pub is_table_removed: bool,
    /// The rules of iptables or firewalld may have changed.
    pub is_firewall_changed: bool,
}

/// Notifications about removed tables and changed firewalls in one network namespace. Its
/// descriptor becomes readable when [`Self::drain`] has something to read.
#[derive(Debug)]
pub struct Removals {
    socket: Socket,
}

impl Removals {
    /// Listens in the network namespace of the calling thread.
    pub fn open_here() -> Result<Self> {
        Ok(Self { socket: Socket::open_for_notifications()? })
    }

    /// Reads pending notifications.
    pub fn drain(&mut self) -> Notified {
        const TABLE_REMOVED: u16 = message_type(NFTABLES, Message::RemoveTable as u16);
        let mut buffer = ResponseBuffer::new();
        let mut notified = Notified::default();
        loop {
            let datagram = match self.socket.receive(&mut buffer) {
                Ok(Some(datagram)) => datagram,
                Ok(None) => return notified,
                // An error, usually `ENOBUFS`, means lost notifications: anything may have changed.
                Err(_) => return Notified { is_table_removed: true, is_firewall_changed: true },
            };
            for message in Responses(datagram) {
                let Some(table) = Reader(message.body).string(nfta::TABLE_NAME) else { continue };
                let is_own = table.starts_with(OWN_TABLE_PREFIX);
                notified.is_table_removed |= is_own && message.kind == TABLE_REMOVED;
                notified.is_firewall_changed |= [IPTABLES_TABLE, FIREWALLD_TABLE].contains(&table);
            }
        }
    }
}

impl AsFd for Removals {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}
