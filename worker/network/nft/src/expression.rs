//! Expressions of nftables rules and their constants.
//!
//! There are sixteen registers of four bytes. Each method appends the expressions for one
//! operation. A method that only tests a packet, without naming a register, overwrites [`SCRATCH`]
//! and up to three registers after it.

use std::net::IpAddr;

use crate::attribute::{Attributes, attribute_types, nfta};
use crate::table::{Family, family_of};

// The types `NFTA_*` of `linux/netfilter/nf_tables.h`. An expression reads from its source register
// (`SREG`), and writes to its destination register (`DREG`).
attribute_types! {
    EXPR_NAME = 1, EXPR_DATA = 2,
    PAYLOAD_DREG = 1, PAYLOAD_BASE = 2, PAYLOAD_OFFSET = 3, PAYLOAD_LEN = 4, PAYLOAD_SREG = 5,
    PAYLOAD_CSUM_TYPE = 6, PAYLOAD_CSUM_OFFSET = 7, PAYLOAD_CSUM_FLAGS = 8,
    META_DREG = 1, META_KEY = 2, META_SREG = 3,
    CT_DREG = 1, CT_KEY = 2, CT_DIRECTION = 3, CT_SREG = 4,
    CMP_SREG = 1, CMP_OP = 2, CMP_DATA = 3, IMMEDIATE_DREG = 1, IMMEDIATE_DATA = 2,
    BITWISE_SREG = 1, BITWISE_DREG = 2, BITWISE_LEN = 3, BITWISE_MASK = 4, BITWISE_XOR = 5,
    BYTEORDER_SREG = 1, BYTEORDER_DREG = 2, BYTEORDER_OP = 3, BYTEORDER_LEN = 4, BYTEORDER_SIZE = 5,
    LOOKUP_SET = 1, LOOKUP_SREG = 2, LOOKUP_DREG = 3, LOOKUP_FLAGS = 5,
    NG_DREG = 1, NG_MODULUS = 2, NG_TYPE = 3, NG_OFFSET = 4,
    HASH_SREG = 1, HASH_DREG = 2, HASH_LEN = 3, HASH_MODULUS = 4, HASH_SEED = 5, HASH_OFFSET = 6,
    HASH_TYPE = 7, FIB_DREG = 1, FIB_RESULT = 2, FIB_FLAGS = 3, SOCKET_KEY = 1, SOCKET_DREG = 2,
    NAT_TYPE = 1, NAT_FAMILY = 2, NAT_REG_ADDR_MIN = 3, NAT_REG_PROTO_MIN = 5, NAT_FLAGS = 7,
    FWD_SREG_DEV = 1, FWD_SREG_ADDR = 2, FWD_NFPROTO = 3, REJECT_TYPE = 1, REJECT_ICMP_CODE = 2,
    RT_DREG = 1, RT_KEY = 2, DUP_SREG_ADDR = 1, DUP_SREG_DEV = 2,
    EXTHDR_TYPE = 2, EXTHDR_OFFSET = 3, EXTHDR_LEN = 4, EXTHDR_OP = 6, EXTHDR_SREG = 7,
}

// IP protocol numbers.
pub(crate) const ICMP: u8 = 1;
pub(crate) const TCP: u8 = 6;
pub(crate) const UDP: u8 = 17;
pub(crate) const ICMP_V6: u8 = 58;

/// The register for values that are used at once.
pub(crate) const SCRATCH: Register = Register(0);
/// The kernel's code for the verdict, which is separate from the sixteen [`Register`]s.
const VERDICT_REGISTER: u32 = 0;
/// The number that the kernel adds to a counter, a random number or a hash.
const NO_OFFSET: u32 = 0;

/// A four-byte register, 0 to 15. Larger values continue in the next registers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Register(pub(crate) u32);

impl Register {
    fn code(self) -> u32 {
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
    Priority = 2,
    Mark = 3,
    InputIndex = 4,
    InputName = 6,
    OutputName = 7,
    Family = 15,
    Protocol = 16,
    PacketType = 19,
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

// Bits of `Connection::State`.
pub(crate) const STATE_ESTABLISHED: u32 = 2;
pub(crate) const STATE_RELATED: u32 = 4;
pub(crate) const STATE_NEW: u32 = 8;

/// Value of [`Connection::Direction`]: from the end that has opened the connection.
pub(crate) const DIRECTION_ORIGINAL: u8 = 0;
pub(crate) const DIRECTION_REPLY: u8 = 1;

/// Bit of [`Connection::Status`]: the destination was translated.
pub(crate) const STATUS_TRANSLATED: u32 = 1 << 5;
/// The first packet of the connection has passed all rules.
pub(crate) const STATUS_CONFIRMED: u32 = 1 << 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict<'a> {
    Drop,
    Accept,
    Goto(&'a str),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Compare {
    Equal = 0,
    Different = 1,
}

enum TargetOrder {
    Native = 0,
    Network = 1,
}

/// The expressions of a rule, in order.
#[derive(Debug, Clone, Default)]
pub(crate) struct Expressions {
    pub(crate) bytes: Vec<u8>,
    /// Number of expressions in `bytes`.
    pub(crate) count: u32,
}

impl Expressions {
    pub(crate) fn then(mut self, following: Self) -> Self {
        self.bytes.extend_from_slice(&following.bytes);
        self.count += following.count;
        self
    }

    fn push(mut self, name: &str, write: impl FnOnce(&mut Attributes<'_>)) -> Self {
        Attributes(&mut self.bytes).nest(nfta::LIST_ELEM, |element| {
            element.string(EXPR_NAME, name).nest(EXPR_DATA, write);
        });
        self.count += 1;
        self
    }

    /// Appends an expression whose attributes are all numbers, given as type and value.
    fn push_numbers(self, name: &str, numbers: &[(u16, u32)]) -> Self {
        self.push(name, |attributes| {
            for (kind, value) in numbers {
                attributes.number(*kind, *value);
            }
        })
    }

    /// Loads bytes of a header.
    pub(crate) fn payload(self, to: Register, header: Header, offset: u32, length: u32) -> Self {
        self.push("payload", |attributes| {
            attributes.number(PAYLOAD_DREG, to.code()).number(PAYLOAD_BASE, header as u32);
            attributes.number(PAYLOAD_OFFSET, offset).number(PAYLOAD_LEN, length);
        })
    }

    /// Writes bytes of the link-layer header, which has no checksum.
    pub(crate) fn set_link_payload(self, from: Register, offset: u32, length: u32) -> Self {
        self.set_payload(Header::Link, from, offset, length)
    }

    /// Writes bytes of a header, and corrects no checksum.
    pub(crate) fn set_payload(
        self,
        header: Header,
        from: Register,
        offset: u32,
        length: u32,
    ) -> Self {
        self.push("payload", |attributes| {
            attributes.number(PAYLOAD_BASE, header as u32).number(PAYLOAD_OFFSET, offset);
            attributes.number(PAYLOAD_LEN, length).number(PAYLOAD_SREG, from.code());
            attributes.number(PAYLOAD_CSUM_TYPE, 0).number(PAYLOAD_CSUM_OFFSET, 0);
            attributes.number(PAYLOAD_CSUM_FLAGS, 0);
        })
    }

    pub(crate) fn load_meta(self, to: Register, key: Meta) -> Self {
        self.push_numbers("meta", &[(META_DREG, to.code()), (META_KEY, key as u32)])
    }

    pub(crate) fn set_meta(self, key: Meta, from: Register) -> Self {
        self.push_numbers("meta", &[(META_KEY, key as u32), (META_SREG, from.code())])
    }

    pub(crate) fn load_connection(self, to: Register, key: Connection) -> Self {
        self.push_numbers("ct", &[(CT_DREG, to.code()), (CT_KEY, key as u32)])
    }

    pub(crate) fn set_connection(self, key: Connection, from: Register) -> Self {
        self.push_numbers("ct", &[(CT_KEY, key as u32), (CT_SREG, from.code())])
    }

    /// Assigns packets of the original direction to a conntrack zone, which separates equal
    /// connections over different paths.
    pub(crate) fn set_original_zone(self, from: Register) -> Self {
        self.push("ct", |attributes| {
            attributes.number(CT_KEY, Connection::Zone as u32);
            attributes.bytes(CT_DIRECTION, &[DIRECTION_ORIGINAL]).number(CT_SREG, from.code());
        })
    }

    /// Ends the rule unless the comparison holds.
    pub(crate) fn compare(self, register: Register, operator: Compare, value: &[u8]) -> Self {
        self.push("cmp", |attributes| {
            attributes.number(CMP_SREG, register.code()).number(CMP_OP, operator as u32);
            attributes.data(CMP_DATA, value);
        })
    }

    pub(crate) fn equals(self, register: Register, value: &[u8]) -> Self {
        self.compare(register, Compare::Equal, value)
    }

    /// Computes `register = (register & mask) ^ xor`.
    pub(crate) fn and_xor(self, register: Register, mask: &[u8], xor: &[u8]) -> Self {
        self.push("bitwise", |attributes| {
            attributes.number(BITWISE_SREG, register.code()).number(BITWISE_DREG, register.code());
            attributes.number(BITWISE_LEN, length_of(mask));
            attributes.data(BITWISE_MASK, mask).data(BITWISE_XOR, xor);
        })
    }

    pub(crate) fn mask(self, register: Register, mask: &[u8]) -> Self {
        self.and_xor(register, mask, &vec![0; mask.len()])
    }

    /// Ends the rule unless one of the bits is set. The register has native byte order.
    pub(crate) fn any_bit(self, register: Register, bits: u32) -> Self {
        self.mask(register, &bits.to_ne_bytes()).compare(register, Compare::Different, &[0; 4])
    }

    /// Converts four bytes from network to native byte order.
    pub(crate) fn swap_to_native(self, register: Register) -> Self {
        self.swap(register, TargetOrder::Native, 4)
    }

    /// Converts four bytes from native to network byte order.
    pub(crate) fn swap_to_network(self, register: Register) -> Self {
        self.swap(register, TargetOrder::Network, 4)
    }

    /// Like [`Self::swap_to_native`], for two bytes.
    pub(crate) fn swap_short_to_native(self, register: Register) -> Self {
        self.swap(register, TargetOrder::Native, 2)
    }

    /// Converts a value in place. The kernel takes it for an array, here with a single element.
    fn swap(self, register: Register, to: TargetOrder, length: u32) -> Self {
        self.push("byteorder", |attributes| {
            attributes.number(BYTEORDER_SREG, register.code());
            attributes.number(BYTEORDER_DREG, register.code()).number(BYTEORDER_OP, to as u32);
            attributes.number(BYTEORDER_LEN, length).number(BYTEORDER_SIZE, length);
        })
    }

    /// Loads a constant of at most sixteen bytes.
    pub(crate) fn constant(self, to: Register, value: &[u8]) -> Self {
        self.push("immediate", |attributes| {
            attributes.number(IMMEDIATE_DREG, to.code()).data(IMMEDIATE_DATA, value);
        })
    }

    pub(crate) fn verdict(self, verdict: Verdict<'_>) -> Self {
        self.push("immediate", |attributes| {
            attributes.number(IMMEDIATE_DREG, VERDICT_REGISTER);
            attributes.nest(IMMEDIATE_DATA, |data| write_verdict(data, verdict));
        })
    }

    /// Applies the verdict that the map contains for the key, if any.
    pub(crate) fn lookup_verdict(self, map: &str, key: Register) -> Self {
        self.lookup(map, key, LOOKUP_DREG, VERDICT_REGISTER)
    }

    /// Loads the map's value for the key, or ends the rule.
    pub(crate) fn lookup_value(self, map: &str, key: Register, to: Register) -> Self {
        self.lookup(map, key, LOOKUP_DREG, to.code())
    }

    /// Ends the rule unless the key is in the set.
    pub(crate) fn contains(self, set: &str, key: Register) -> Self {
        self.lookup(set, key, LOOKUP_FLAGS, 0)
    }

    /// Ends the rule if the key is in the set.
    pub(crate) fn lacks(self, set: &str, key: Register) -> Self {
        const NFT_LOOKUP_F_INV: u32 = 1;
        self.lookup(set, key, LOOKUP_FLAGS, NFT_LOOKUP_F_INV)
    }

    /// Appends a lookup with one more attribute, which has the type `option`.
    fn lookup(self, set: &str, key: Register, option: u16, value: u32) -> Self {
        self.push("lookup", |attributes| {
            attributes.string(LOOKUP_SET, set).number(LOOKUP_SREG, key.code());
            attributes.number(option, value);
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
        self.push("numgen", |attributes| {
            attributes.number(NG_DREG, to.code()).number(NG_MODULUS, modulus);
            attributes.number(NG_TYPE, kind).number(NG_OFFSET, NO_OFFSET);
        })
    }

    /// Loads a hash in `0..modulus` of the `length` bytes that start in the register `from`.
    pub(crate) fn hash(self, from: Register, length: u32, to: Register, modulus: u32) -> Self {
        const NFT_HASH_JENKINS: u32 = 0;
        /// The seed is arbitrary, but must be equal on all nodes.
        const SEED: u32 = 0x7377_726d;
        self.push("hash", |attributes| {
            attributes.number(HASH_SREG, from.code()).number(HASH_DREG, to.code());
            attributes.number(HASH_LEN, length).number(HASH_MODULUS, modulus);
            attributes.number(HASH_SEED, SEED).number(HASH_OFFSET, NO_OFFSET);
            attributes.number(HASH_TYPE, NFT_HASH_JENKINS);
        })
    }

    /// Ends the rule unless the destination is an address of this machine.
    pub(crate) fn destination_is_local(self) -> Self {
        const ADDRESS_TYPE: u32 = 3;
        const OF_DESTINATION: u32 = 2;
        const LOCAL: u32 = 2;
        let query =
            [(FIB_DREG, SCRATCH.code()), (FIB_RESULT, ADDRESS_TYPE), (FIB_FLAGS, OF_DESTINATION)];
        self.push_numbers("fib", &query).equals(SCRATCH, &LOCAL.to_ne_bytes())
    }

    /// Ends the rule unless the receiving socket listens on all addresses.
    pub(crate) fn socket_is_wildcard(self) -> Self {
        const IS_WILDCARD: u32 = 2;
        self.push_numbers("socket", &[(SOCKET_KEY, IS_WILDCARD), (SOCKET_DREG, SCRATCH.code())])
            .equals(SCRATCH, &[u8::from(true)])
    }

    /// Ends the rule unless a socket would receive the packet. Unlike the key for wildcards, this one
    /// also finds a socket in TIME_WAIT.
    pub(crate) fn socket_exists(self) -> Self {
        const IS_TRANSPARENT: u32 = 0;
        self.push_numbers("socket", &[(SOCKET_KEY, IS_TRANSPARENT), (SOCKET_DREG, SCRATCH.code())])
    }

    /// Translates the destination to the address, and optionally the port, in these registers.
    pub(crate) fn translate_destination(
        self,
        family: Family,
        address: Register,
        port: Option<Register>,
    ) -> Self {
        const NFT_NAT_DNAT: u32 = 1;
        const NF_NAT_RANGE_PROTO_SPECIFIED: u32 = 2;
        self.push("nat", |attributes| {
            attributes.number(NAT_TYPE, NFT_NAT_DNAT).number(NAT_FAMILY, family as u32);
            attributes.number(NAT_REG_ADDR_MIN, address.code());
            if let Some(port) = port {
                attributes.number(NAT_REG_PROTO_MIN, port.code());
                attributes.number(NAT_FLAGS, NF_NAT_RANGE_PROTO_SPECIFIED);
            }
        })
    }

    /// Translates the source to this address.
    pub(crate) fn translate_source(self, address: IpAddr) -> Self {
        const NFT_NAT_SNAT: u32 = 0;
        self.constant(SCRATCH, &address_bytes(address)).push("nat", |attributes| {
            attributes.number(NAT_TYPE, NFT_NAT_SNAT).number(NAT_FAMILY, family_of(address) as u32);
            attributes.number(NAT_REG_ADDR_MIN, SCRATCH.code());
        })
    }

    /// Translates the source to the outgoing address.
    pub(crate) fn masquerade(self) -> Self {
        self.push("masq", |_| {})
    }

    /// Sends the frame through the interface whose index is in the register.
    pub(crate) fn forward_to(self, index: Register) -> Self {
        self.push_numbers("fwd", &[(FWD_SREG_DEV, index.code())])
    }

    /// Like [`Self::forward_to`], with a new Ethernet header for the neighbor whose address is in
    /// the register `ip`. Ends the rule if the packet has another family.
    pub(crate) fn forward_to_neighbor(self, index: Register, ip: Register, family: Family) -> Self {
        self.push("fwd", |attributes| {
            attributes.number(FWD_SREG_DEV, index.code()).number(FWD_SREG_ADDR, ip.code());
            attributes.number(FWD_NFPROTO, family as u32);
        })
    }

    /// Sends an untracked copy of the packet to a gateway on the interface with this index.
    pub(crate) fn duplicate_to(self, gateway: IpAddr, index: u32) -> Self {
        let device = Register(4);
        self.constant(SCRATCH, &address_bytes(gateway))
            .constant(device, &index.to_ne_bytes())
            .push_numbers("dup", &[(DUP_SREG_ADDR, SCRATCH.code()), (DUP_SREG_DEV, device.code())])
    }

    pub(crate) fn reject_with_reset(self) -> Self {
        const NFT_REJECT_TCP_RST: u32 = 1;
        self.push_numbers("reject", &[(REJECT_TYPE, NFT_REJECT_TCP_RST)])
    }

    /// Rejects the packet with an ICMP (or ICMPv6) message "unreachable" that has this code.
    pub(crate) fn reject_with_icmp(self, code: u8) -> Self {
        const NFT_REJECT_ICMP_UNREACH: u32 = 0;
        self.push("reject", |attributes| {
            attributes.number(REJECT_TYPE, NFT_REJECT_ICMP_UNREACH);
            attributes.bytes(REJECT_ICMP_CODE, &[code]);
        })
    }

    /// Limits the TCP segment size of a handshake to the path MTU.
    pub(crate) fn clamp_segment_size(self) -> Self {
        const PATH_SEGMENT_SIZE: u32 = 3;
        const TCP_OPTION: u32 = 1;
        const SEGMENT_SIZE_OPTION: u8 = 2;
        // The size has two bytes, and is at offset 2 of the option.
        self.push_numbers("rt", &[(RT_DREG, SCRATCH.code()), (RT_KEY, PATH_SEGMENT_SIZE)])
            .swap(SCRATCH, TargetOrder::Network, 2)
            .push("exthdr", |attributes| {
                attributes.number(EXTHDR_SREG, SCRATCH.code());
                attributes.bytes(EXTHDR_TYPE, &[SEGMENT_SIZE_OPTION]).number(EXTHDR_OFFSET, 2);
                attributes.number(EXTHDR_LEN, 2).number(EXTHDR_OP, TCP_OPTION);
            })
    }

    /// Exempts the packet from connection tracking.
    pub(crate) fn untracked(self) -> Self {
        self.push("notrack", |_| {})
    }

    pub(crate) fn count_and_drop(self) -> Self {
        self.push("counter", |_| {}).verdict(Verdict::Drop)
    }

    /// Ends the rule unless the header has these bytes at `offset`.
    pub(crate) fn payload_is(self, header: Header, offset: u32, value: &[u8]) -> Self {
        self.payload(SCRATCH, header, offset, length_of(value)).equals(SCRATCH, value)
    }

    pub(crate) fn payload_is_not(self, header: Header, offset: u32, value: &[u8]) -> Self {
        let loaded = self.payload(SCRATCH, header, offset, length_of(value));
        loaded.compare(SCRATCH, Compare::Different, value)
    }

    /// Ends the rule unless this field of the packet's connection has one of the bits.
    pub(crate) fn connection_has(self, key: Connection, bits: u32) -> Self {
        self.load_connection(SCRATCH, key).any_bit(SCRATCH, bits)
    }

    /// Ends the rule unless the value of `key` begins with `prefix`.
    pub(crate) fn meta_starts_with(self, key: Meta, prefix: &[u8]) -> Self {
        self.load_meta(SCRATCH, key).equals(SCRATCH, prefix)
    }

    pub(crate) fn meta_lacks_prefix(self, key: Meta, prefix: &[u8]) -> Self {
        self.load_meta(SCRATCH, key).compare(SCRATCH, Compare::Different, prefix)
    }

    pub(crate) fn protocol_is(self, protocol: u8) -> Self {
        self.meta_starts_with(Meta::Protocol, &[protocol])
    }

    pub(crate) fn output_is(self, interface: &str) -> Self {
        self.meta_starts_with(Meta::OutputName, &interface_name(interface))
    }

    pub(crate) fn output_is_not(self, interface: &str) -> Self {
        self.meta_lacks_prefix(Meta::OutputName, &interface_name(interface))
    }

    pub(crate) fn destination_port_is(self, protocol: u8, port: u16) -> Self {
        const PORT_OFFSET: u32 = 2;
        self.protocol_is(protocol).payload_is(Header::Transport, PORT_OFFSET, &port.to_be_bytes())
    }

    /// Ends the rule unless the packet is an ICMP or ICMPv6 message of this type (in byte 0).
    pub(crate) fn icmp_type_is(self, protocol: u8, icmp_type: u8) -> Self {
        self.protocol_is(protocol).payload_is(Header::Transport, 0, &[icmp_type])
    }
}

/// Starts a rule for the packets that arrive on an interface.
pub(crate) fn arriving_on(interface: &str) -> Expressions {
    Expressions::default().meta_starts_with(Meta::InputName, &interface_name(interface))
}

fn length_of(value: &[u8]) -> u32 {
    u32::try_from(value.len()).expect("values fit into the registers")
}

/// An interface name in the kernel's format, padded with zeros. A name that is too long is cut.
pub(crate) fn interface_name(name: &str) -> [u8; libc::IFNAMSIZ] {
    let mut bytes = [0; libc::IFNAMSIZ];
    let length = name.len().min(libc::IFNAMSIZ - 1);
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

/// Encodes a verdict as the data of an expression or of a map's element.
pub(crate) fn write_verdict(data: &mut Attributes<'_>, verdict: Verdict<'_>) {
    let code = match verdict {
        Verdict::Drop => libc::NF_DROP,
        Verdict::Accept => libc::NF_ACCEPT,
        Verdict::Goto(_) => libc::NFT_GOTO,
    };
    data.nest(nfta::DATA_VERDICT, |attributes| {
        attributes.bytes(nfta::VERDICT_CODE, &code.to_be_bytes());
        if let Verdict::Goto(chain) = verdict {
            attributes.string(nfta::VERDICT_CHAIN, chain);
        }
    });
}
