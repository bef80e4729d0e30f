//! Turns messages into packets and back, and shortens the probes of an idle cluster.
//!
//! A probe without news mostly consists of the identities of two nodes, which rarely change. Once
//! both nodes know them, a *short* packet omits them. It has the kind (1 byte), the probe number
//! (1), the sender's incarnation (2), and the signature of the complete message (16). The receiver
//! restores the message from the identities that it remembers, so wrong ones fail the signature.
//!
//! ```text
//! A pings B, B responds   both sealed, 131 bytes: each node remembers the identities
//! A pings B, B responds   both short, 20 bytes
//! A pings B               short, but B has restarted and drops it
//! A pings B               sealed, because the last ping had no response
//! ```
//!
//! A node that does not know the sender as a peer yet cannot read its short packets. Its sealed
//! responses show that, see [`seal::offers_short_packets`].

use std::collections::HashMap;
use std::net::SocketAddr;

use datapath_client::Peer;
use foca::{Codec as _, Header, Message};
use rand::RngExt;

use super::codec::Codec;
use super::identity::Identity;
use super::seal::{self, Keyring};

// The first byte of a short packet. That of a sealed packet is its version, 1.
const SHORT_PING: u8 = 2;
const SHORT_ACK: u8 = 3;

/// The end of a message without news: their number.
const NO_NEWS: [u8; 2] = [0, 0];

#[derive(Default)]
pub(super) struct Wire {
    keys: Keyring,
    /// An entry for the address of each peer; `None` until the peer has offered short packets.
    exchanges: HashMap<SocketAddr, Option<Exchange>>,
}

/// The identities in the last probe or response from a peer.
#[derive(Clone, Copy)]
struct Exchange {
    own: Identity,
    peer: Identity,
    /// Whether the peer has responded to the last ping, so that it knows the identities.
    is_ping_answered: bool,
    /// Whether the last ping of the peer was short, which proves the same.
    was_ping_short: bool,
}

impl Wire {
    pub(super) fn configure(&mut self, keys: Keyring, peers: &[Peer]) {
        let with_exchange =
            |peer: &Peer| (peer.address, self.exchanges.get(&peer.address).copied().flatten());
        self.exchanges = peers.iter().map(with_exchange).collect();
        self.keys = keys;
    }

    /// The packet for a message; `None` without a key.
    pub(super) fn encode(
        &mut self,
        to: SocketAddr,
        content: &[u8],
        random: &mut impl RngExt,
    ) -> Option<Vec<u8>> {
        // A node also responds to one that is not its peer yet, but remembers no identities for
        // it. Such a response must not offer short packets.
        if !self.exchanges.contains_key(&to) {
            return self.keys.seal_with(content, random.random());
        }
        self.shorten(to, content).or_else(|| self.keys.seal(content, random))
    }

    /// The message in a packet; `None` if the packet is not authentic.
    pub(super) fn decode(&mut self, from: SocketAddr, packet: &[u8]) -> Option<Vec<u8>> {
        let is_short = matches!(packet.first(), Some(&(SHORT_PING | SHORT_ACK)));
        let content = if is_short { self.restore(from, packet) } else { self.keys.open(packet) }?;
        if let Some(known) = self.exchanges.get_mut(&from) {
            if !is_short && !seal::offers_short_packets(packet) {
                *known = None;
            } else if let Ok(header) = Codec.decode_header(&*content) {
                match header.message {
                    Message::Ping(_) => Exchange::of(known, &header).was_ping_short = is_short,
                    Message::Ack(_) => Exchange::of(known, &header).is_ping_answered = true,
                    _ => {}
                }
            }
        }
        Some(content)
    }

    fn shorten(&mut self, to: SocketAddr, content: &[u8]) -> Option<Vec<u8>> {
        let exchange = self.exchanges.get_mut(&to)?.as_mut()?;
        let mut news = content;
        let header = Codec.decode_header(&mut news).ok()?;
        let (kind, number, is_known) = match header.message {
            Message::Ping(number) => {
                (SHORT_PING, number, std::mem::take(&mut exchange.is_ping_answered))
            }
            Message::Ack(number) => (SHORT_ACK, number, exchange.was_ping_short),
            _ => return None,
        };
        if !is_known || news != NO_NEWS || (header.src, header.dst) != (exchange.own, exchange.peer)
        {
            return None;
        }
        let signature = self.keys.sign(content)?;
        Some([&[kind, number][..], &header.src_incarnation.to_be_bytes(), &signature].concat())
    }

    fn restore(&self, from: SocketAddr, packet: &[u8]) -> Option<Vec<u8>> {
        let exchange = self.exchanges.get(&from)?.as_ref()?;
        let (&[kind, number, high, low], signature) = packet.split_first_chunk()?;
        let header = Header {
            src: exchange.peer,
            src_incarnation: u16::from_be_bytes([high, low]),
            dst: exchange.own,
            message: if kind == SHORT_PING { Message::Ping(number) } else { Message::Ack(number) },
        };
        let mut content = Vec::new();
        Codec.encode_header(&header, &mut content).ok()?;
        content.extend(NO_NEWS);
        self.keys.verify(&content, signature).then_some(content)
    }
}

impl Exchange {
    /// The exchange to which a received header belongs. Other identities start a new one.
    fn of<'a>(known: &'a mut Option<Self>, header: &Header<Identity>) -> &'a mut Self {
        let &Header { src: peer, dst: own, .. } = header;
        known.take_if(|known| (known.own, known.peer) != (own, peer));
        known.get_or_insert(Self { own, peer, is_ping_answered: false, was_ping_short: false })
    }
}

#[cfg(test)]
mod tests {
    use datapath_client::GossipKey;
    use rand::SeedableRng;
    use rand::rngs::StdRng;
    use types::NodeId;
    use zeroize::Zeroizing;

    use super::*;

    const SHORT: usize = 20;
    const SEALED: usize = 131;

    struct Node {
        identity: Identity,
        wire: Wire,
    }

    fn keys() -> Keyring {
        Keyring::new(&[GossipKey(Zeroizing::new(vec![1; seal::KEY_BYTES_MIN]))]).unwrap()
    }

    /// One of the nodes 1 and 2, which has just started.
    fn node(number: u8) -> Node {
        let peer = |number: u8| Peer {
            node: NodeId::from_number(number.into()),
            address: ([10, 0, 0, number], 7946).into(),
        };
        let mut wire = Wire::default();
        wire.configure(keys(), &[peer(3 - number)]);
        Node { identity: Identity::new(peer(number).node, 1, peer(number).address), wire }
    }

    impl Node {
        fn content(&self, to: &Self, message: Message<Identity>) -> Vec<u8> {
            let header =
                Header { src: self.identity, src_incarnation: 300, dst: to.identity, message };
            let mut content = Vec::new();
            Codec.encode_header(&header, &mut content).unwrap();
            [&content[..], &NO_NEWS].concat()
        }

        fn packet(&mut self, to: &Self, content: &[u8]) -> Vec<u8> {
            self.wire.encode(to.identity.address, content, &mut StdRng::seed_from_u64(1)).unwrap()
        }

        /// Delivers a message, and returns the length of its packet.
        fn send(&mut self, to: &mut Self, message: Message<Identity>) -> usize {
            let content = self.content(to, message);
            let packet = self.packet(to, &content);
            assert_eq!(to.wire.decode(self.identity.address, &packet), Some(content));
            packet.len()
        }

        fn probe(&mut self, to: &mut Self) -> [usize; 2] {
            [self.send(to, Message::Ping(7)), to.send(self, Message::Ack(7))]
        }
    }

    #[test]
    fn probes_are_short_while_both_nodes_know_the_identities() {
        let [mut a, mut b] = [1, 2].map(node);
        assert_eq!([a.probe(&mut b), a.probe(&mut b)], [[SEALED; 2], [SHORT; 2]]);
        assert_eq!([b.probe(&mut a), b.probe(&mut a)], [[SEALED; 2], [SHORT; 2]]);
        b.identity.generation += 1;
        assert_eq!([a.probe(&mut b), a.probe(&mut b)], [[SEALED; 2], [SHORT; 2]]);
    }

    #[test]
    fn ping_after_an_unanswered_one_is_sealed() {
        let [mut a, mut b] = [1, 2].map(node);
        a.probe(&mut b);
        let mut restarted = node(2);
        let lost = a.packet(&b, &a.content(&b, Message::Ping(7)));
        assert_eq!(restarted.wire.decode(a.identity.address, &lost), None);
        assert_eq!(a.probe(&mut restarted), [SEALED; 2]);
    }

    #[test]
    fn node_that_does_not_know_the_sender_gets_sealed_pings() {
        let [mut a, mut b] = [1, 2].map(node);
        b.wire.configure(keys(), &[]);
        for _ in 0..3 {
            assert_eq!(a.probe(&mut b), [SEALED; 2]);
        }
    }

    #[test]
    fn news_are_sealed() {
        let [mut a, mut b] = [1, 2].map(node);
        a.probe(&mut b);
        let content = [&a.content(&b, Message::Ping(7))[..], b"news"].concat();
        assert_eq!(keys().open(&a.packet(&b, &content)), Some(content));
    }

    #[test]
    fn changed_short_packets_are_rejected() {
        let [mut a, mut b] = [1, 2].map(node);
        a.probe(&mut b);
        let packet = a.packet(&b, &a.content(&b, Message::Ping(7)));
        for at in 0..SHORT {
            let mut changed = packet.clone();
            changed[at] ^= 1;
            assert_eq!(b.wire.decode(a.identity.address, &changed), None, "{at}");
            assert_eq!(b.wire.decode(a.identity.address, &packet[..at]), None, "{at}");
        }
        assert_eq!(a.wire.decode(b.identity.address, &packet), None, "returned to its sender");
        assert!(b.wire.decode(a.identity.address, &packet).is_some());
    }

    #[test]
    fn node_that_withdraws_its_offer_only_gets_sealed_packets() {
        let [mut a, mut b] = [1, 2].map(node);
        a.probe(&mut b);
        let random_nonce = [9; 24];
        let ack = keys().seal_with(&b.content(&a, Message::Ack(7)), random_nonce).unwrap();
        assert!(a.wire.decode(b.identity.address, &ack).is_some());
        let ping = a.content(&b, Message::Ping(8));
        assert_eq!(keys().open(&a.packet(&b, &ping)), Some(ping));
    }
}
