//! Expressions of nftables rules and their constants.
//!
//! Constants are those of linux/netfilter/nf_tables.h. There are sixteen registers of four bytes.
//!
//! Each method appends the expressions for one operation. The numbers in `a.number(1, ...)` are
//! attribute types from that header, such as `NFTA_PAYLOAD_DREG` for `payload`. A `scratch`
//! register is overwritten, and its value is of no use to the caller.

use std::net::IpAddr;

use crate::attribute::Attributes;

const VERDICT_REGISTER: u32 = 0;
/// The number that the kernel adds to a counter, a random number or a hash.
const NO_OFFSET: u32 = 0;

/// A four-byte register, 0 to 15. Larger values continue in the next registers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Register(pub(crate) u32);

impl Register {
    fn number(self) -> u32 {
        const NFT_REG32_00: u32 = 8;
        NFT_REG32_00 + self.0
    }
}

/// Header that an offset refers to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Header {
    Link = 0,
    Network = 1,
    Transport = 2,
}

/// Data about a packet that is not in its bytes, such as the names of its interfaces.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Meta {
    Mark = 3,
    InputName = 6,
    OutputName = 7,
    Family = 15,
    Protocol = 16,
}

/// Data that conntrack keeps about the connection of a packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Connection {
    State = 0,
    Direction = 1,
    Status = 2,
    Mark = 3,
    Zone = 17,
}

/// Bits of [`Connection::State`].
pub(crate) const STATE_ESTABLISHED: u32 = 2;
pub(crate) const STATE_RELATED: u32 = 4;
pub(crate) const STATE_NEW: u32 = 8;

/// Bit of [`Connection::Status`]: the destination was translated.
pub(crate) const STATUS_TRANSLATED: u32 = 1 << 5;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict<'a> {
    Drop,
    Accept,
    Goto(&'a str),
}

/// Response to a rejected packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RejectWith {
    Reset,
    /// ICMP (or ICMPv6) unreachable with this code.
    Unreachable(u8),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Compare {
    Equal = 0,
    Different = 1,
}

enum ByteOrder {
    Native = 0,
    Network = 1,
}

/// The expressions of a rule, in order.
#[derive(Debug, Clone, Default)]
pub(crate) struct Expressions {
    pub(crate) bytes: Vec<u8>,
    pub(crate) count: u32,
}

impl Expressions {
    pub(crate) fn then(mut self, following: Self) -> Self {
        self.bytes.extend_from_slice(&following.bytes);
        self.count += following.count;
        self
    }

    fn push(mut self, name: &str, write: impl FnOnce(&mut Attributes<'_>)) -> Self {
        Attributes(&mut self.bytes).nest(1, |element| {
            element.string(1, name).nest(2, write);
        });
        self.count += 1;
        self
    }

    /// Loads bytes of a header.
    pub(crate) fn payload(self, to: Register, header: Header, offset: u32, length: u32) -> Self {
        self.push("payload", |a| {
            a.number(1, to.number()).number(2, header as u32).number(3, offset).number(4, length);
        })
    }

    /// Writes bytes of the link-layer header, which has no checksum.
    pub(crate) fn set_link_payload(self, from: Register, offset: u32, length: u32) -> Self {
        self.push("payload", |a| {
            a.number(2, Header::Link as u32).number(3, offset).number(4, length);
            // The zeros are the type, offset and flags of a checksum.
            a.number(5, from.number()).number(6, 0).number(7, 0).number(8, 0);
        })
    }

    pub(crate) fn meta(self, to: Register, what: Meta) -> Self {
        self.push("meta", |a| {
            a.number(1, to.number()).number(2, what as u32);
        })
    }

    pub(crate) fn set_meta(self, what: Meta, from: Register) -> Self {
        self.push("meta", |a| {
            a.number(2, what as u32).number(3, from.number());
        })
    }

    pub(crate) fn connection(self, to: Register, what: Connection) -> Self {
        self.push("ct", |a| {
            a.number(1, to.number()).number(2, what as u32);
        })
    }

    pub(crate) fn set_connection(self, what: Connection, from: Register) -> Self {
        self.push("ct", |a| {
            a.number(2, what as u32).number(4, from.number());
        })
    }

    /// Assigns packets of the original direction to a conntrack zone, which separates equal
    /// connections over different paths.
    pub(crate) fn set_original_zone(self, from: Register) -> Self {
        const ORIGINAL: u8 = 0;
        self.push("ct", |a| {
            a.number(2, Connection::Zone as u32).bytes(3, &[ORIGINAL]).number(4, from.number());
        })
    }

    /// Ends the rule unless the comparison holds.
    pub(crate) fn compare(self, register: Register, how: Compare, value: &[u8]) -> Self {
        self.push("cmp", |a| {
            a.number(1, register.number()).number(2, how as u32).nest(3, |data| {
                data.bytes(1, value);
            });
        })
    }

    pub(crate) fn equals(self, register: Register, value: &[u8]) -> Self {
        self.compare(register, Compare::Equal, value)
    }

    /// `register = (register & mask) ^ flip`.
    pub(crate) fn bits(self, register: Register, mask: &[u8], flip: &[u8]) -> Self {
        let length = u32::try_from(mask.len()).expect("masks are short");
        self.push("bitwise", |a| {
            a.number(1, register.number())
                .number(2, register.number())
                .number(3, length)
                .nest(4, |data| {
                    data.bytes(1, mask);
                })
                .nest(5, |data| {
                    data.bytes(1, flip);
                });
        })
    }

    /// Ends the rule unless one of the bits is set. The register has native byte order.
    pub(crate) fn any_bit(self, register: Register, bits: u32) -> Self {
        let masked = self.bits(register, &bits.to_ne_bytes(), &[0; 4]);
        masked.compare(register, Compare::Different, &[0; 4])
    }

    /// Converts four bytes from network to native byte order.
    pub(crate) fn swap_to_native(self, register: Register) -> Self {
        self.swap(register, ByteOrder::Native, 4)
    }

    /// Converts four bytes from native to network byte order.
    pub(crate) fn swap_to_network(self, register: Register) -> Self {
        self.swap(register, ByteOrder::Network, 4)
    }

    /// Like [`Self::swap_to_native`], for two bytes.
    pub(crate) fn swap_short(self, register: Register) -> Self {
        self.swap(register, ByteOrder::Native, 2)
    }

    fn swap(self, register: Register, to: ByteOrder, length: u32) -> Self {
        self.push("byteorder", |a| {
            a.number(1, register.number()).number(2, register.number());
            a.number(3, to as u32).number(4, length).number(5, length);
        })
    }

    /// Loads a constant of at most sixteen bytes.
    pub(crate) fn constant(self, to: Register, value: &[u8]) -> Self {
        self.push("immediate", |a| {
            a.number(1, to.number()).nest(2, |data| {
                data.bytes(1, value);
            });
        })
    }

    pub(crate) fn verdict(self, verdict: Verdict<'_>) -> Self {
        self.push("immediate", |a| {
            a.number(1, VERDICT_REGISTER).nest(2, |data| {
                data.nest(2, |inner| write_verdict(inner, verdict));
            });
        })
    }

    /// Applies the verdict that the map contains for the key, if any.
    pub(crate) fn lookup_verdict(self, map: &str, key: Register) -> Self {
        self.push("lookup", |a| {
            a.string(1, map).number(2, key.number()).number(3, VERDICT_REGISTER);
        })
    }

    /// Loads the map's value for the key, or ends the rule.
    pub(crate) fn lookup_value(self, map: &str, key: Register, to: Register) -> Self {
        self.push("lookup", |a| {
            a.string(1, map).number(2, key.number()).number(3, to.number());
        })
    }

    /// Ends the rule unless the key is in the set.
    pub(crate) fn contains(self, set: &str, key: Register) -> Self {
        self.lookup(set, key, 0)
    }

    /// Ends the rule if the key is in the set.
    pub(crate) fn lacks(self, set: &str, key: Register) -> Self {
        const NFT_LOOKUP_F_INV: u32 = 1;
        self.lookup(set, key, NFT_LOOKUP_F_INV)
    }

    fn lookup(self, set: &str, key: Register, flags: u32) -> Self {
        self.push("lookup", |a| {
            a.string(1, set).number(2, key.number()).number(5, flags);
        })
    }

    /// Loads the next number of `0..modulus` from the rule's own counter.
    pub(crate) fn next_number(self, to: Register, modulus: u32) -> Self {
        const NFT_NG_INCREMENTAL: u32 = 0;
        self.generate_number(to, modulus, NFT_NG_INCREMENTAL)
    }

    /// Loads a random number of `0..modulus`.
    pub(crate) fn random_number(self, to: Register, modulus: u32) -> Self {
        const NFT_NG_RANDOM: u32 = 1;
        self.generate_number(to, modulus, NFT_NG_RANDOM)
    }

    fn generate_number(self, to: Register, modulus: u32, kind: u32) -> Self {
        self.push("numgen", |a| {
            a.number(1, to.number()).number(2, modulus).number(3, kind).number(4, NO_OFFSET);
        })
    }

    /// Loads a hash in `0..modulus`.
    pub(crate) fn hash(
        self,
        from: Register,
        length: u32,
        to: Register,
        modulus: u32,
        seed: u32,
    ) -> Self {
        self.push("hash", |a| {
            const JENKINS: u32 = 0;
            a.number(1, from.number()).number(2, to.number()).number(3, length);
            a.number(4, modulus).number(5, seed).number(6, NO_OFFSET).number(7, JENKINS);
        })
    }

    /// Ends the rule unless the destination is an address of this machine.
    pub(crate) fn destination_is_local(self, scratch: Register) -> Self {
        const ADDRESS_TYPE: u32 = 3;
        const OF_DESTINATION: u32 = 2;
        const LOCAL: u32 = 2;
        self.push("fib", |a| {
            a.number(1, scratch.number()).number(2, ADDRESS_TYPE).number(3, OF_DESTINATION);
        })
        .equals(scratch, &LOCAL.to_ne_bytes())
    }

    /// Ends the rule unless the receiving socket listens on all addresses.
    pub(crate) fn listens_everywhere(self, scratch: Register) -> Self {
        const WILDCARD: u32 = 2;
        self.push("socket", |a| {
            a.number(1, WILDCARD).number(2, scratch.number());
        })
        .equals(scratch, &[1])
    }

    /// Translates the destination to the address, and optionally the port, in these registers.
    pub(crate) fn translate_destination(
        self,
        family: u32,
        address: Register,
        port: Option<Register>,
    ) -> Self {
        const NFT_NAT_DNAT: u32 = 1;
        const NF_NAT_RANGE_PROTO_SPECIFIED: u32 = 2;
        self.push("nat", |a| {
            a.number(1, NFT_NAT_DNAT).number(2, family).number(3, address.number());
            if let Some(port) = port {
                a.number(5, port.number()).number(7, NF_NAT_RANGE_PROTO_SPECIFIED);
            }
        })
    }

    /// Translates the source to the address in the register.
    pub(crate) fn translate_source(self, family: u32, address: Register) -> Self {
        const NFT_NAT_SNAT: u32 = 0;
        self.push("nat", |a| {
            a.number(1, NFT_NAT_SNAT).number(2, family).number(3, address.number());
        })
    }

    /// Translates the source to the outgoing address.
    pub(crate) fn masquerade(self) -> Self {
        self.push("masq", |_| {})
    }

    /// Sends the frame through the interface whose index is in the register.
    pub(crate) fn forward_to(self, index: Register) -> Self {
        self.push("fwd", |a| {
            a.number(1, index.number());
        })
    }

    /// Like [`Self::forward_to`], with a new Ethernet header for the neighbor whose address is in
    /// the second register. Ends the rule if the packet has another family.
    pub(crate) fn forward_to_neighbor(
        self,
        index: Register,
        address: Register,
        family: u8,
    ) -> Self {
        self.push("fwd", |a| {
            a.number(1, index.number()).number(2, address.number()).number(3, u32::from(family));
        })
    }

    pub(crate) fn refuse(self, how: RejectWith) -> Self {
        const NFT_REJECT_ICMP_UNREACH: u32 = 0;
        const NFT_REJECT_TCP_RST: u32 = 1;
        self.push("reject", |a| {
            match how {
                RejectWith::Reset => a.number(1, NFT_REJECT_TCP_RST),
                RejectWith::Unreachable(code) => {
                    a.number(1, NFT_REJECT_ICMP_UNREACH).bytes(2, &[code])
                }
            };
        })
    }

    /// Limits the TCP segment size of a handshake to the path MTU.
    pub(crate) fn clamp_segment_size(self, scratch: Register) -> Self {
        const PATH_SEGMENT_SIZE: u32 = 3;
        const TCP_OPTION: u32 = 1;
        const SEGMENT_SIZE_OPTION: u8 = 2;
        self.push("rt", |a| {
            a.number(1, scratch.number()).number(2, PATH_SEGMENT_SIZE);
        })
        .swap(scratch, ByteOrder::Network, 2)
        .push("exthdr", |a| {
            a.number(7, scratch.number()).bytes(2, &[SEGMENT_SIZE_OPTION]);
            // The size is at offset 2 of the option, and has two bytes.
            a.number(3, 2).number(4, 2).number(6, TCP_OPTION);
        })
    }

    /// Exempts the packet from connection tracking.
    pub(crate) fn untracked(self) -> Self {
        self.push("notrack", |_| {})
    }

    /// Counts the packets that reach this expression.
    pub(crate) fn counter(self) -> Self {
        self.push("counter", |_| {})
    }

    // Frequent combinations.

    /// Ends the rule unless the packet is of this transport protocol.
    pub(crate) fn protocol_is(self, scratch: Register, protocol: u8) -> Self {
        self.meta(scratch, Meta::Protocol).equals(scratch, &[protocol])
    }

    /// Ends the rule unless the interface name is (or is not) `name`. Uses four registers.
    pub(crate) fn interface(
        self,
        scratch: Register,
        which: Meta,
        how: Compare,
        name: &str,
    ) -> Self {
        self.meta(scratch, which).compare(scratch, how, &interface_name(name))
    }

    /// Ends the rule unless the interface name begins (or does not begin) with the prefix. Uses
    /// four registers.
    pub(crate) fn interface_prefix(
        self,
        scratch: Register,
        which: Meta,
        how: Compare,
        prefix: &str,
    ) -> Self {
        self.meta(scratch, which).compare(scratch, how, prefix.as_bytes())
    }

    /// Ends the rule unless the packet is of this transport protocol and to this port.
    pub(crate) fn destination_port_is(self, scratch: Register, protocol: u8, port: u16) -> Self {
        const DESTINATION_PORT: u32 = 2;
        self.protocol_is(scratch, protocol)
            .payload(scratch, Header::Transport, DESTINATION_PORT, 2)
            .equals(scratch, &port.to_be_bytes())
    }
}

/// An interface name in the kernel's format.
pub(crate) fn interface_name(name: &str) -> [u8; 16] {
    let mut bytes = [0; 16];
    let length = name.len().min(15);
    bytes[..length].copy_from_slice(&name.as_bytes()[..length]);
    bytes
}

/// An address in network byte order.
pub(crate) fn address_bytes(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    }
}

/// Encodes the code and chain of a verdict.
pub(crate) fn write_verdict(attributes: &mut Attributes<'_>, verdict: Verdict<'_>) {
    // `NF_DROP`, `NF_ACCEPT` and `NFT_GOTO`.
    let code: i32 = match verdict {
        Verdict::Drop => 0,
        Verdict::Accept => 1,
        Verdict::Goto(_) => -4,
    };
    attributes.bytes(1, &code.to_be_bytes());
    if let Verdict::Goto(chain) = verdict {
        attributes.string(2, chain);
    }
}
