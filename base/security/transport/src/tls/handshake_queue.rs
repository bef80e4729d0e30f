//! Fair queue for connections that wait for a TLS handshake, with one FIFO per source address.
//!
//! The FIFOs are served round-robin, so a flood from one address delays only that address. Three of
//! four turns go to manager addresses, which keeps managers connected during a distributed flood.

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;

/// Maximum number of waiting connections per priority. Each uses a file descriptor, but little
/// memory.
pub(super) const WAITING_MAX: usize = 1024;
/// Maximum number per address. Beyond it the address's oldest connection is closed.
pub(super) const WAITING_PER_ADDRESS_MAX: usize = 64;
/// Consecutive turns of manager addresses before another address gets one.
const MANAGER_TURNS_MAX: u32 = 3;

/// Whether a connection comes from the address of a manager.
#[derive(Clone, Copy, Debug)]
pub(super) enum Priority {
    Manager,
    Other,
}

/// The queue. `T` is an accepted connection.
#[derive(Debug)]
pub(super) struct HandshakeQueue<T> {
    managers: FairQueue<T>,
    others: FairQueue<T>,
    consecutive_manager_turns: u32,
}

#[derive(Debug)]
struct FairQueue<T> {
    fifos: BTreeMap<IpAddr, VecDeque<T>>,
    /// Addresses with waiting connections, in the order in which they are served.
    turns: VecDeque<IpAddr>,
    /// Number of connections in all FIFOs.
    len: usize,
}

impl<T> Default for FairQueue<T> {
    fn default() -> Self {
        Self { fifos: BTreeMap::new(), turns: VecDeque::new(), len: 0 }
    }
}

impl<T> Default for HandshakeQueue<T> {
    fn default() -> Self {
        Self {
            managers: FairQueue::default(),
            others: FairQueue::default(),
            consecutive_manager_turns: 0,
        }
    }
}

impl<T> HandshakeQueue<T> {
    pub(super) fn is_empty(&self) -> bool {
        self.managers.len + self.others.len == 0
    }

    /// Adds a connection to the FIFO of its address.
    pub(super) fn push(&mut self, addr: IpAddr, priority: Priority, connection: T) {
        let queue = match priority {
            Priority::Manager => &mut self.managers,
            Priority::Other => &mut self.others,
        };
        queue.push(addr, connection);
    }

    /// Removes the next connection to serve.
    pub(super) fn pop(&mut self) -> Option<T> {
        let is_managers_turn =
            self.consecutive_manager_turns < MANAGER_TURNS_MAX || self.others.len == 0;
        if is_managers_turn && let Some(next) = self.managers.pop() {
            self.consecutive_manager_turns += 1;
            return Some(next);
        }
        self.consecutive_manager_turns = 0;
        self.others.pop()
    }
}

impl<T> FairQueue<T> {
    fn push(&mut self, addr: IpAddr, connection: T) {
        let fifo = self.fifos.entry(addr).or_default();
        if fifo.is_empty() {
            self.turns.push_back(addr);
        }
        fifo.push_back(connection);
        self.len += 1;
        if fifo.len() > WAITING_PER_ADDRESS_MAX {
            fifo.pop_front();
            self.len -= 1;
        } else if self.len > WAITING_MAX {
            self.drop_oldest_of_longest_fifo();
        }
    }

    fn pop(&mut self) -> Option<T> {
        let addr = self.turns.pop_front()?;
        let fifo = self.fifos.get_mut(&addr).expect("each address in `turns` has a FIFO");
        let next = fifo.pop_front().expect("empty FIFOs are removed");
        self.len -= 1;
        if fifo.is_empty() {
            self.fifos.remove(&addr);
        } else {
            self.turns.push_back(addr);
        }
        Some(next)
    }

    fn drop_oldest_of_longest_fifo(&mut self) {
        let longest = self.fifos.iter_mut().max_by_key(|(_, fifo)| fifo.len());
        let Some((&addr, fifo)) = longest else { return };
        fifo.pop_front();
        self.len -= 1;
        if fifo.is_empty() {
            self.fifos.remove(&addr);
            self.turns.retain(|turn| *turn != addr);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addr(number: u32) -> IpAddr {
        std::net::Ipv4Addr::from(number).into()
    }

    #[test]
    fn handshake_queue_is_fair_per_address() {
        let mut waiting = HandshakeQueue::default();
        let flood_size = 5000;
        for number in 0..flood_size {
            waiting.push(addr(1), Priority::Other, number);
        }
        let from_other_address = flood_size + 1;
        waiting.push(addr(2), Priority::Other, from_other_address);
        let served: Vec<_> = std::iter::from_fn(|| waiting.pop()).collect();
        assert_eq!(served.len(), WAITING_PER_ADDRESS_MAX + 1);
        assert_eq!(served[1], from_other_address, "the addresses take turns");
        assert_eq!(served[0], flood_size - WAITING_PER_ADDRESS_MAX, "the oldest were dropped");
        assert!(waiting.is_empty());
    }

    #[test]
    fn distributed_flood_is_bounded_and_managers_have_priority() {
        let mut waiting = HandshakeQueue::default();
        let crowd_size = 3 * u32::try_from(WAITING_MAX).unwrap();
        for number in 0..crowd_size {
            waiting.push(addr(number), Priority::Other, "crowd");
        }
        waiting.push(addr(crowd_size), Priority::Manager, "manager");
        assert_eq!(waiting.others.len, WAITING_MAX);
        assert_eq!(waiting.others.fifos.len(), WAITING_MAX);
        assert_eq!(waiting.others.turns.len(), WAITING_MAX);
        assert_eq!(waiting.pop(), Some("manager"));
        assert_eq!(waiting.pop(), Some("crowd"));
    }

    #[test]
    fn flood_from_manager_address_does_not_starve_others() {
        let mut waiting = HandshakeQueue::default();
        for _ in 0..WAITING_PER_ADDRESS_MAX {
            waiting.push(addr(1), Priority::Manager, "manager");
        }
        waiting.push(addr(2), Priority::Other, "joiner");
        let turns: Vec<_> = (0..=MANAGER_TURNS_MAX).filter_map(|_| waiting.pop()).collect();
        assert!(turns.contains(&"joiner"), "{turns:?}");
    }
}
