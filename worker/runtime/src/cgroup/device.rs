//! Device access: Docker's default list and the container's devices, for both cgroup versions.

use std::borrow::Cow;

use bpf::Instruction;

use crate::spec::{DeviceKind, DeviceRule};

// Registers of the eBPF program. The kernel defines the meaning of the first two.
const RESULT: u8 = 0;
const CONTEXT: u8 = 1;
const KIND: u8 = 2;
const ACCESS: u8 = 3;
const MAJOR: u8 = 4;
const MINOR: u8 = 5;

// Operation codes, from linux/bpf.h and linux/bpf_common.h: class | operation | source.
const LOAD_WORD: u8 = 0x61;
const MOVE_VALUE: u8 = 0xb7;
const MOVE: u8 = 0xbf;
const AND_VALUE: u8 = 0x57;
const SHIFT_RIGHT_VALUE: u8 = 0x77;
const JUMP_NOT_EQUAL: u8 = 0x55;
const JUMP_IF_ANY_BIT: u8 = 0x45;
const EXIT: u8 = 0x95;

// Results of the program.
const DENY: u32 = 0;
const PERMIT: u32 = 1;

/// All of the kernel's bits `BPF_DEVCG_ACC_*`: mknod, read and write.
const ALL_ACCESS: u32 = 0b111;

const fn character_rule(major: u32, minor: Option<u32>) -> DeviceRule {
    DeviceRule {
        kind: DeviceKind::Character,
        major: Some(major),
        minor,
        access: Cow::Borrowed("rwm"),
    }
}

/// The default rules: every device node may be created (`m`; `mknod` also requires a capability),
/// but only the listed character devices may be read and written.
static DEFAULT_RULES: [DeviceRule; 12] = [
    DeviceRule {
        kind: DeviceKind::Character,
        major: None,
        minor: None,
        access: Cow::Borrowed("m"),
    },
    DeviceRule { kind: DeviceKind::Block, major: None, minor: None, access: Cow::Borrowed("m") },
    character_rule(1, Some(3)),    // null
    character_rule(1, Some(5)),    // zero
    character_rule(1, Some(7)),    // full
    character_rule(1, Some(8)),    // random
    character_rule(1, Some(9)),    // urandom
    character_rule(5, Some(0)),    // tty
    character_rule(5, Some(1)),    // console
    character_rule(5, Some(2)),    // ptmx
    character_rule(10, Some(200)), // net/tun, which is of no use without `NET_ADMIN`
    character_rule(136, None),     // pts/*
];

/// The default rules and those of the container.
pub(super) fn rules(container_rules: &[DeviceRule]) -> impl Iterator<Item = &DeviceRule> {
    DEFAULT_RULES.iter().chain(container_rules)
}

/// The rules as an eBPF program for cgroup v2. For each access, the kernel passes it three 32-bit
/// words: kind (low half) and access (high half), major number, and minor number.
pub(super) fn program(container_rules: &[DeviceRule]) -> Vec<Instruction> {
    let load_word = |to: u8, index: i16| Instruction::new(LOAD_WORD, to, CONTEXT, index * 4, 0);
    let operation =
        |code: u8, to: u8, value: u32| Instruction::new(code, to, 0, 0, value.cast_signed());
    let exit_with = |result: u32| [operation(MOVE_VALUE, RESULT, result), operation(EXIT, 0, 0)];
    let mut program = vec![
        load_word(KIND, 0),
        Instruction::new(MOVE, ACCESS, KIND, 0, 0),
        operation(AND_VALUE, KIND, 0xffff),
        operation(SHIFT_RIGHT_VALUE, ACCESS, 16),
        load_word(MAJOR, 1),
        load_word(MINOR, 2),
    ];
    let permit = exit_with(PERMIT);
    for rule in rules(container_rules) {
        // Each check is the jump that leaves the rule, a register and the value to compare it with.
        let mut checks = vec![(JUMP_NOT_EQUAL, KIND, kind_code(rule.kind))];
        let access = access_bits(&rule.access);
        if access != ALL_ACCESS {
            // The rule does not apply if other access bits are set.
            checks.push((JUMP_IF_ANY_BIT, ACCESS, ALL_ACCESS & !access));
        }
        checks.extend(rule.major.map(|major| (JUMP_NOT_EQUAL, MAJOR, major)));
        checks.extend(rule.minor.map(|minor| (JUMP_NOT_EQUAL, MINOR, minor)));
        let rule_length = checks.len() + permit.len();
        for (index, (code, register, value)) in checks.into_iter().enumerate() {
            let to_next_rule = i16::try_from(rule_length - index - 1).expect("4 checks at most");
            program.push(Instruction::new(code, register, 0, to_next_rule, value.cast_signed()));
        }
        program.extend(permit);
    }
    program.extend(exit_with(DENY));
    program
}

/// Converts the letters `m`, `r` and `w` to the bits `BPF_DEVCG_ACC_*`.
fn access_bits(access: &str) -> u32 {
    access.bytes().fold(0, |bits, byte| {
        bits | match byte {
            b'm' => 0b001,
            b'r' => 0b010,
            _ => 0b100, // `w` is the only other valid letter.
        }
    })
}

/// The kernel's constant `BPF_DEVCG_DEV_*` for a kind of device.
fn kind_code(kind: DeviceKind) -> u32 {
    match kind {
        DeviceKind::Block => 1,
        DeviceKind::Character => 2,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Interprets the program like the kernel, which has eleven registers, and returns its result.
    fn run(program: &[Instruction], kind: u32, access: u32, major: u32, minor: u32) -> u64 {
        let context = [kind | access << 16, major, minor];
        let mut registers = [0u64; 11];
        let mut next_index = 0usize;
        loop {
            let instruction = program[next_index];
            let to = usize::from(instruction.target());
            let from = usize::from(instruction.source());
            let offset = usize::try_from(instruction.offset).unwrap();
            let value = u64::try_from(instruction.number).unwrap();
            next_index += 1;
            match instruction.code {
                LOAD_WORD => registers[to] = u64::from(context[offset / 4]),
                MOVE => registers[to] = registers[from],
                MOVE_VALUE => registers[to] = value,
                AND_VALUE => registers[to] &= value,
                SHIFT_RIGHT_VALUE => registers[to] >>= value,
                JUMP_NOT_EQUAL if registers[to] != value => next_index += offset,
                JUMP_IF_ANY_BIT if registers[to] & value != 0 => next_index += offset,
                JUMP_NOT_EQUAL | JUMP_IF_ANY_BIT => {}
                EXIT => return registers[0],
                other => panic!("unknown operation {other:#x}"),
            }
        }
    }

    #[test]
    fn device_program_matches_device_list() {
        let denied = 0;
        let permitted = 1;
        let block = 1;
        let character = 2;
        let mknod = 1;
        let read = 2;
        let write = 4;
        let kvm = DeviceRule { access: Cow::Borrowed("r"), ..character_rule(10, Some(232)) };
        let filter = program(&[kvm]);
        for (kind, access, major, minor, expected) in [
            (character, read | write, 1, 3, permitted),
            (character, read | write | mknod, 1, 9, permitted),
            (character, read, 1, 1, denied),  // mem
            (character, write, 1, 2, denied), // kmem
            (character, read, 5, 2, permitted),
            (character, read | write, 136, 77, permitted),
            (character, mknod, 200, 9, permitted),
            (character, mknod | read, 200, 9, denied),
            (block, mknod, 8, 0, permitted),
            (block, read, 8, 0, denied),
            (block, read, 1, 3, denied),
            (character, read, 10, 229, denied),            // fuse
            (character, read | write, 10, 200, permitted), // tun
            (character, read, 10, 232, permitted),
            (character, write, 10, 232, denied),
        ] {
            let result = run(&filter, kind, access, major, minor);
            assert_eq!(result, expected, "kind {kind} access {access} {major}:{minor}");
        }
    }

    #[test]
    fn rules_have_cgroup_v1_format() {
        let lines: Vec<_> = rules(&[]).map(ToString::to_string).collect();
        assert_eq!(lines[0], "c *:* m");
        assert_eq!(lines[1], "b *:* m");
        assert!(lines.contains(&"c 1:3 rwm".to_owned()));
        assert!(lines.contains(&"c 136:* rwm".to_owned()));
    }
}
