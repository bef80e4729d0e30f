//! Lets TCP over IPv4 between the tasks of an overlay network skip its bridge, and with it the
//! packet filter of the host.
//!
//! A BPF program on each port looks a frame up in a table: first its port and source addresses, then
//! its destination. If it finds both, it sends the frame to the port of that destination. All other
//! frames enter the bridge, where the source guard checks them. The shortcut is therefore optional:
//! it only lasts as long as this process, and a kernel without BPF works without it.
//!
//! ```text
//! key                                  value
//! port, source IP, source MAC          bridge
//! bridge, 0.0.0.0, destination MAC     port, with the bit `TO_PEER` for a container
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::{AsRawFd as _, OwnedFd};

use netlink_packet_route::tc::TcHandle;
use types::network::Mac;

use crate::bpf_programs::{self, TO_PEER};
use crate::message::classifier::{self, Position};
use crate::socket::Socket;
use crate::state::{KernelState, LinkKind, LinkName};

/// Each endpoint has two entries. Those beyond the limit use the bridge.
const ENTRIES_MAX: u32 = 32_768;
/// Frames with a VLAN tag have another protocol than IPv4.
const FILTER: Position = Position { hook: TcHandle::MIN_INGRESS, priority: 1, protocol: 0x0800 };

/// Before this version of Linux, frames that skip a veth are missing in the container's statistics.
const TO_PEER_SINCE: (u32, u32) = (6, 7);

/// The index of a link, an IPv4 address, a MAC address, and two zeros.
type Key = [u8; 16];
/// The values are indexes of links.
type Entries = BTreeMap<Key, u32>;

/// The shortcut of this node. Nothing is loaded before the first overlay network.
#[derive(Default)]
pub(crate) enum Shortcut {
    #[default]
    Unused,
    Loaded(Loaded),
    Unavailable,
}

pub(crate) struct Loaded {
    table: bpf::Map,
    /// The program on the ports. It only jumps to the real one in `_slot`.
    entry_point: OwnedFd,
    /// The kernel empties this when the process ends, so that no outdated table stays in use.
    _slot: bpf::Map,
    socket: Socket,
    entries: Entries,
    /// The ports that have received the program.
    ports: BTreeSet<u32>,
}

impl Shortcut {
    /// Follows the last applied state. An error is only logged, and ends the use of the shortcut.
    pub(crate) fn update(&mut self, state: &KernelState, index: impl Fn(&LinkName) -> Option<u32>) {
        if matches!(self, Self::Unavailable) {
            return;
        }
        let (entries, ports) = desired(state, index);
        let result = match self {
            Self::Loaded(loaded) => loaded.apply(entries, ports),
            _ if entries.is_empty() => Ok(()),
            _ => Loaded::new().and_then(|mut loaded| {
                loaded.apply(entries, ports).map(|()| *self = Self::Loaded(loaded))
            }),
        };
        if let Err(error) = result {
            tracing::info!(%error, "overlay networks work without BPF, which is slower");
            *self = Self::Unavailable;
        }
    }
}

impl Loaded {
    fn new() -> io::Result<Self> {
        let table = bpf::Map::hash::<Key>(ENTRIES_MAX)?;
        let slot = bpf::Map::for_one_program()?;
        let forwarding = bpf::load_classifier(&bpf_programs::forward(&table))?;
        slot.insert(&0_u32.to_ne_bytes(), forwarding.as_raw_fd().cast_unsigned())?;
        Ok(Self {
            table,
            entry_point: bpf::load_classifier(&bpf_programs::jump_to(&slot))?,
            _slot: slot,
            socket: Socket::open()?,
            entries: Entries::new(),
            ports: BTreeSet::new(),
        })
    }

    fn apply(&mut self, entries: Entries, ports: BTreeSet<u32>) -> io::Result<()> {
        for key in self.entries.keys().filter(|key| !entries.contains_key(*key)) {
            self.table.remove(key)?;
        }
        for (key, value) in
            entries.iter().filter(|(key, value)| self.entries.get(*key) != Some(value))
        {
            self.table.insert(key, *value)?;
        }
        let added = ports.difference(&self.ports);
        let requests: Vec<_> =
            added.flat_map(|port| classifier::attach(*port, FILTER, &self.entry_point)).collect();
        // A port without the program only uses the bridge, so rejected requests are ignored.
        self.socket.execute(&requests)?;
        (self.entries, self.ports) = (entries, ports);
        Ok(())
    }
}

/// The table for the FDB and neighbor entries of overlay bridges, and the ports that it names.
fn desired(
    state: &KernelState,
    index: impl Fn(&LinkName) -> Option<u32>,
) -> (Entries, BTreeSet<u32>) {
    let key = |link: u32, address: Ipv4Addr, mac: Mac| -> Key {
        let mut key = Key::default();
        key[..4].copy_from_slice(&link.to_ne_bytes());
        key[4..8].copy_from_slice(&address.octets());
        key[8..14].copy_from_slice(&mac);
        key
    };
    let mut entries = Entries::new();
    let mut ports = BTreeSet::new();
    let skips_veths = !host_check::is_kernel_older(TO_PEER_SINCE);
    for (name, link) in &state.links {
        let bridge = link.port.as_ref().map(|port| &port.bridge).filter(|name| name.is_overlay());
        let Some((port, bridge)) = bridge.and_then(|bridge| index(name).zip(index(bridge))) else {
            continue;
        };
        ports.insert(port);
        let flag = if skips_veths && link.kind == LinkKind::Veth { TO_PEER } else { 0 };
        for (_, mac) in state.port_macs.range((name.clone(), [0; 6])..=(name.clone(), [u8::MAX; 6]))
        {
            entries.insert(key(bridge, Ipv4Addr::UNSPECIFIED, *mac), port | flag);
        }
    }
    for ((bridge, address), mac) in
        state.neighbors.iter().filter(|((name, _), _)| name.is_overlay())
    {
        if let (IpAddr::V4(address), Some(bridge)) = (address, index(bridge))
            && let Some(&port) = entries.get(&key(bridge, Ipv4Addr::UNSPECIFIED, *mac))
        {
            entries.insert(key(port & !TO_PEER, *address, *mac), bridge);
        }
    }
    // Without some entries, more frames use the bridge.
    (entries.into_iter().take(ENTRIES_MAX as usize).collect(), ports)
}
