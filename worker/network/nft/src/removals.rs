//! Reports that another program removed rules of ours, as `nft flush ruleset` does, or changed a
//! firewall.

use std::os::fd::{AsFd, BorrowedFd};

use crate::attribute::Reader;
use crate::error::Result;
use crate::foreign::{FIREWALLD_TABLE, IPTABLES_TABLE};
use crate::socket::{Buffer, Socket};
use crate::transaction::{Message, NFTABLES, Responses};

pub(crate) const OWN_TABLE_PREFIX: &str = "swarm-";

/// The changes that notifications have reported.
#[derive(Debug, Default)]
pub struct Notified {
    /// One of our tables may be missing.
    pub is_table_removed: bool,
    /// The rules of iptables or firewalld may have changed.
    pub is_firewall_changed: bool,
}

/// Notifications about rule changes in one network namespace. Poll it for reading.
#[derive(Debug)]
pub struct Removals {
    socket: Socket,
}

impl Removals {
    /// Listens in the network namespace of the calling thread.
    pub fn open_here() -> Result<Self> {
        let socket = Socket::listen()?;
        Ok(Self { socket })
    }

    /// Reads pending notifications.
    pub fn drain(&mut self) -> Notified {
        const TABLE_REMOVED: u16 = (NFTABLES << 8) | Message::RemoveTable as u16;
        const TABLE_NAME: u16 = 1;
        let mut buffer = Buffer::new();
        let mut notified = Notified::default();
        loop {
            match self.socket.receive(&mut buffer) {
                Ok(Some(datagram)) => {
                    for message in Responses(datagram) {
                        let table = Reader(message.body).string(TABLE_NAME).unwrap_or_default();
                        notified.is_table_removed |=
                            message.kind == TABLE_REMOVED && table.starts_with(OWN_TABLE_PREFIX);
                        notified.is_firewall_changed |=
                            [IPTABLES_TABLE, FIREWALLD_TABLE].contains(&table);
                    }
                }
                Ok(None) => return notified,
                // The kernel has dropped notifications, so anything may have changed.
                Err(_) => return Notified { is_table_removed: true, is_firewall_changed: true },
            }
        }
    }
}

impl AsFd for Removals {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}
