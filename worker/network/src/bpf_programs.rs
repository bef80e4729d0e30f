//! The BPF programs of the shortcut and of the gate, in the instruction set of RFC 9669.
//!
//! Functions take their arguments in the registers 1 to 5 and return in register 0. They keep the
//! registers from 6. A program starts with its `struct __sk_buff` in register 1.

use bpf::{Instruction, Map};
use nft::gate::{COPY, DONT_FRAGMENT, MAY_FRAGMENT};

// Registers.
const RESULT: u8 = 0;
const FIRST: u8 = 1;
const SECOND: u8 = 2;
const THIRD: u8 = 3;
const FOURTH: u8 = 4;
const FIFTH: u8 = 5;
const PORT: u8 = 6;
const FRAME: u8 = 7;
const CONTEXT: u8 = 8;
const TARGET: u8 = 9;
const STACK: u8 = 10;

// Operation codes. Loads and stores add a size to theirs.
const LOAD: u8 = 0x61;
const STORE: u8 = 0x63;
const STORE_NUMBER: u8 = 0x62;
const BYTES_4: u8 = 0x00;
const BYTES_2: u8 = 0x08;
const BYTES_1: u8 = 0x10;
const LOAD_WIDE: u8 = 0x18;
const ADD_NUMBER: u8 = 0x07;
const AND_NUMBER: u8 = 0x57;
const MOVE: u8 = 0xbf;
const MOVE_NUMBER: u8 = 0xb7;
const IF_EQUAL: u8 = 0x1d;
const IF_GREATER: u8 = 0x2d;
const IF_DIFFERENT: u8 = 0x5d;
const IF_EQUAL_NUMBER: u8 = 0x15;
const IF_NOT_NUMBER: u8 = 0x55;
const CALL: u8 = 0x85;
const EXIT: u8 = 0x95;

// Functions of the kernel.
const MAP_LOOKUP_ELEM: i32 = 1;
const SKB_STORE_BYTES: i32 = 9;
const L3_CSUM_REPLACE: i32 = 10;
const TAIL_CALL: i32 = 12;
const REDIRECT: i32 = 23;
const SKB_LOAD_BYTES: i32 = 26;
const SKB_CHANGE_TYPE: i32 = 32;
const REDIRECT_PEER: i32 = 155;
const PACKET_HOST: i32 = 0;
const BPF_F_INGRESS: i32 = 1;
/// The result with which a frame continues on its way, such as to the bridge.
const TC_ACT_UNSPEC: i32 = -1;

/// In the value of a destination, this bit sends the frame to the other end of the port's veth.
pub(crate) const TO_PEER: u32 = 1 << 31;

// Offsets in `struct __sk_buff`.
const SKB_MARK: i16 = 8;
const SKB_PRIORITY: i16 = 32;
const SKB_INGRESS_IFINDEX: i16 = 36;
const SKB_IFINDEX: i16 = 40;
const SKB_DATA: i16 = 76;
const SKB_DATA_END: i16 = 80;

// Offsets in an Ethernet frame with IPv4.
const DESTINATION_MAC: i16 = 0;
const SOURCE_MAC: i16 = 6;
const FRAGMENT: i16 = 20;
const PROTOCOL: i16 = 23;
const CHECKSUM: i16 = 24;
const SOURCE_IP: i16 = 26;
const HEADERS_END: i32 = 34;
const TCP: i32 = 6;

// Offsets of the fields of a key on the stack.
const KEY_LINK: i16 = -16;
const KEY_IP: i16 = -12;
const KEY_MAC: i16 = -8;

/// Offset on the stack of the bytes that [`Program::copy_bytes`] reads or writes.
const BUFFER: i16 = -8;

/// The number of instructions that [`Program::redirect`] adds.
const REDIRECT_LENGTH: i16 = 4;

/// Jumps to the program in `slot`, if there is one.
pub(crate) fn jump_to(slot: &Map) -> Vec<Instruction> {
    let mut program = Program::default();
    program.load_map(SECOND, slot);
    program.add(MOVE_NUMBER, THIRD, 0, 0, 0);
    program.add(CALL, 0, 0, 0, TAIL_CALL);
    program.end_with_pass()
}

/// Redirects a frame whose sender and destination are in the table.
pub(crate) fn forward(table: &Map) -> Vec<Instruction> {
    let mut program = Program::default();
    program.add(MOVE, CONTEXT, FIRST, 0, 0);
    program.add(LOAD | BYTES_4, PORT, FIRST, SKB_IFINDEX, 0);
    program.add(LOAD | BYTES_4, FRAME, FIRST, SKB_DATA, 0);
    program.add(LOAD | BYTES_4, THIRD, FIRST, SKB_DATA_END, 0);
    program.add(MOVE, SECOND, FRAME, 0, 0);
    program.add(ADD_NUMBER, SECOND, 0, 0, HEADERS_END);
    program.pass(IF_GREATER, SECOND, THIRD, 0);
    // Other protocols have further rules, such as that against DHCP servers.
    program.add(LOAD | BYTES_1, FIRST, FRAME, PROTOCOL, 0);
    program.pass(IF_NOT_NUMBER, FIRST, 0, TCP);

    program.add(STORE | BYTES_4, STACK, PORT, KEY_LINK, 0);
    program.add(LOAD | BYTES_4, FIRST, FRAME, SOURCE_IP, 0);
    program.add(STORE | BYTES_4, STACK, FIRST, KEY_IP, 0);
    program.look_up(table, SOURCE_MAC);

    program.add(STORE | BYTES_4, STACK, FIRST, KEY_LINK, 0);
    program.add(STORE_NUMBER | BYTES_4, STACK, 0, KEY_IP, 0);
    program.look_up(table, DESTINATION_MAC);

    program.add(MOVE, TARGET, FIRST, 0, 0);
    program.add(AND_NUMBER, TARGET, 0, 0, (!TO_PEER).cast_signed());
    program.pass(IF_EQUAL, TARGET, PORT, 0);
    program.add(IF_DIFFERENT, TARGET, FIRST, REDIRECT_LENGTH, 0);
    program.redirect(REDIRECT, 0);
    // The frame has arrived on a link with another MAC address, and the container would ignore it.
    program.add(MOVE, FIRST, CONTEXT, 0, 0);
    program.add(MOVE_NUMBER, SECOND, 0, 0, PACKET_HOST);
    program.add(CALL, 0, 0, 0, SKB_CHANGE_TYPE);
    program.redirect(REDIRECT_PEER, 0);
    program.end_with_pass()
}

/// Lets the copies that [`nft::gate`] sends through the loopback interface arrive on the interface of
/// their original.
pub(crate) fn return_copies() -> Vec<Instruction> {
    /// Every interface accepts a frame with this first byte, so its own address need not be known.
    const LOCAL_MULTICAST: i32 = 3;
    let mut program = Program::default();
    program.add(LOAD | BYTES_4, SECOND, FIRST, SKB_PRIORITY, 0);
    program.add(MOVE, THIRD, SECOND, 0, 0);
    program.add(AND_NUMBER, THIRD, 0, 0, (!MAY_FRAGMENT).cast_signed());
    program.pass(IF_NOT_NUMBER, THIRD, 0, COPY.cast_signed());
    // Only the fragments of an IPv6 packet lack the index, and have it in their mark.
    program.add(LOAD | BYTES_4, TARGET, FIRST, SKB_INGRESS_IFINDEX, 0);
    program.add(IF_NOT_NUMBER, TARGET, 0, 1, 0);
    program.add(LOAD | BYTES_4, TARGET, FIRST, SKB_MARK, 0);
    program.add(STORE | BYTES_4, FIRST, THIRD, SKB_MARK, 0);
    program.add(MOVE, CONTEXT, FIRST, 0, 0);

    let mut clearing = Program::default();
    clearing.copy_bytes(SKB_LOAD_BYTES, FRAGMENT, 2);
    clearing.add(LOAD | BYTES_2, THIRD, STACK, BUFFER, 0);
    clearing.add(MOVE, FOURTH, THIRD, 0, 0);
    clearing.add(AND_NUMBER, FOURTH, 0, 0, (!DONT_FRAGMENT).to_be().into());
    clearing.add(STORE | BYTES_2, STACK, FOURTH, BUFFER, 0);
    clearing.add(MOVE, FIRST, CONTEXT, 0, 0);
    clearing.add(MOVE_NUMBER, SECOND, 0, 0, CHECKSUM.into());
    clearing.add(MOVE_NUMBER, FIFTH, 0, 0, 2);
    clearing.add(CALL, 0, 0, 0, L3_CSUM_REPLACE);
    clearing.copy_bytes(SKB_STORE_BYTES, FRAGMENT, 2);
    let length = i16::try_from(clearing.instructions.len()).expect("the programs are short");
    program.add(IF_EQUAL, SECOND, THIRD, length, 0);
    program.instructions.extend(clearing.instructions);

    program.add(STORE_NUMBER | BYTES_1, STACK, 0, BUFFER, LOCAL_MULTICAST);
    program.copy_bytes(SKB_STORE_BYTES, DESTINATION_MAC, 1);
    program.redirect(REDIRECT, BPF_F_INGRESS);
    program.end_with_pass()
}

#[derive(Default)]
struct Program {
    instructions: Vec<Instruction>,
    /// The positions of the jumps to the end that [`Self::end_with_pass`] adds.
    jumps: Vec<usize>,
}

impl Program {
    fn add(&mut self, code: u8, target: u8, source: u8, offset: i16, number: i32) {
        self.instructions.push(Instruction::new(code, target, source, offset, number));
    }

    fn load_map(&mut self, target: u8, map: &Map) {
        const IS_DESCRIPTOR: u8 = 1;
        self.add(LOAD_WIDE, target, IS_DESCRIPTOR, 0, map.descriptor());
        self.add(0, 0, 0, 0, 0); // The upper half.
    }

    /// Lets the frame continue on its way if the condition holds.
    fn pass(&mut self, condition: u8, left: u8, right: u8, number: i32) {
        self.jumps.push(self.instructions.len());
        self.add(condition, left, right, 0, number);
    }

    /// Completes the key with the MAC address at this offset, and loads its value into [`FIRST`].
    fn look_up(&mut self, table: &Map, mac: i16) {
        for offset in [0, 2, 4] {
            self.add(LOAD | BYTES_2, FIRST, FRAME, mac + offset, 0);
            self.add(STORE | BYTES_2, STACK, FIRST, KEY_MAC + offset, 0);
        }
        self.add(STORE_NUMBER | BYTES_2, STACK, 0, KEY_MAC + 6, 0);
        self.load_map(FIRST, table);
        self.add(MOVE, SECOND, STACK, 0, 0);
        self.add(ADD_NUMBER, SECOND, 0, 0, KEY_LINK.into());
        self.add(CALL, 0, 0, 0, MAP_LOOKUP_ELEM);
        self.pass(IF_EQUAL_NUMBER, RESULT, 0, 0);
        self.add(LOAD | BYTES_4, FIRST, RESULT, 0, 0);
    }

    /// Copies bytes between the frame and [`BUFFER`], with this kernel function. A direct write would
    /// make the kernel copy the header of every frame on the link.
    fn copy_bytes(&mut self, function: i32, offset: i16, length: i32) {
        self.add(MOVE, FIRST, CONTEXT, 0, 0);
        self.add(MOVE_NUMBER, SECOND, 0, 0, offset.into());
        self.add(MOVE, THIRD, STACK, 0, 0);
        self.add(ADD_NUMBER, THIRD, 0, 0, BUFFER.into());
        self.add(MOVE_NUMBER, FOURTH, 0, 0, length);
        self.add(MOVE_NUMBER, FIFTH, 0, 0, 0);
        self.add(CALL, 0, 0, 0, function);
    }

    /// Ends the program by sending the frame to the link in [`TARGET`], with this kernel function.
    fn redirect(&mut self, function: i32, flags: i32) {
        self.add(MOVE, FIRST, TARGET, 0, 0);
        self.add(MOVE_NUMBER, SECOND, 0, 0, flags);
        self.add(CALL, 0, 0, 0, function);
        self.add(EXIT, 0, 0, 0, 0);
    }

    fn end_with_pass(mut self) -> Vec<Instruction> {
        let end = self.instructions.len();
        for &jump in &self.jumps {
            let distance = i16::try_from(end - jump - 1).expect("the programs are short");
            self.instructions[jump].offset = distance;
        }
        self.add(MOVE_NUMBER, RESULT, 0, 0, TC_ACT_UNSPEC);
        self.add(EXIT, 0, 0, 0, 0);
        self.instructions
    }
}
