//! Compiles the default seccomp profile into a classic BPF program. For each architecture it has a
//! *search*: instructions that find the action for a call number by bisection.

use super::profile::{Action, REFUSED, UNKNOWN};
use super::table::{ABSENT, ARM_PRIVATE, SYSTEM_CALLS, SystemCall};
use crate::capability::CapabilitySet;
use crate::syscall::FilterInstruction as Instruction;

// Operations, from linux/bpf_common.h.
const LOAD: u16 = 0x20;
const JUMP: u16 = 0x05;
pub(super) const JUMP_EQUAL: u16 = 0x15;
pub(super) const JUMP_GREATER_EQUAL: u16 = 0x35;
const JUMP_BITS: u16 = 0x45;
pub(super) const RETURN: u16 = 0x06;

// Actions, from linux/seccomp.h.
pub(super) const ALLOW: u32 = 0x7fff_0000;
pub(super) const ERRNO: u32 = 0x0005_0000;
pub(super) const KILL_PROCESS: u32 = 0x8000_0000;

// Offsets in struct seccomp_data.
const NUMBER: u32 = 0;
const ARCHITECTURE: u32 = 4;
/// Low half of the first argument. The kernel also ignores the upper half of the filtered
/// arguments; comparing both would allow a bypass by setting upper bits.
pub(super) const FIRST_ARGUMENT: u32 = 16;

// Architectures, from linux/audit.h.
const X86_64: u32 = 0xc000_003e;
const I386: u32 = 0x4000_0003;
const AARCH64: u32 = 0xc000_00b7;
const ARM: u32 = 0x4000_0028;

/// A system call ABI: its architecture number, and the number of a call in it.
pub(super) type Architecture = (u32, fn(&SystemCall) -> u32);

/// The system call ABIs of this machine, with 32-bit programs last.
pub(super) const ARCHITECTURES: &[Architecture] = if cfg!(target_arch = "aarch64") {
    &[(AARCH64, |call| call.aarch64), (ARM, |call| call.arm)]
} else {
    &[(X86_64, |call| call.x86_64), (I386, |call| call.i386)]
};

/// Returns the filter for a container with these capabilities.
pub(crate) fn compile(capabilities: CapabilitySet) -> Vec<Instruction> {
    compile_for(ARCHITECTURES, capabilities)
}

fn compile_for(architectures: &[Architecture], capabilities: CapabilitySet) -> Vec<Instruction> {
    let search_for = |(architecture, number_of): &Architecture| {
        let mut search = Vec::with_capacity(256);
        let ranges = ranges(*number_of, capabilities);
        append_search(&mut search, &ranges, &|program, action| push_action(program, *action));
        (*architecture, search)
    };
    combine(architectures.iter().map(search_for).collect())
}

/// Builds the filter from one search per architecture. Other architectures kill the process.
pub(super) fn combine(searches: Vec<(u32, Vec<Instruction>)>) -> Vec<Instruction> {
    let mut program = Vec::with_capacity(512);
    program.push(load(ARCHITECTURE));
    for (architecture, mut search) in searches {
        // For another architecture, the jump skips the search and the load of the call number.
        let length = u32::try_from(search.len() + 1).expect("a search is limited in length");
        program.push(jump(JUMP_EQUAL, architecture, 1, 0));
        program.push(statement(JUMP, length));
        program.push(load(NUMBER));
        program.append(&mut search);
    }
    program.push(statement(RETURN, KILL_PROCESS));
    program
}

/// Checks a filter like the kernel, which rejects jumps beyond its end.
///
/// # Panics
/// If the kernel would reject the filter.
pub(crate) fn check(program: &[Instruction]) {
    for (at, instruction) in program.iter().enumerate() {
        let targets = match instruction.code {
            JUMP => [instruction.operand as usize; 2],
            _ => [instruction.jump_true.into(), instruction.jump_false.into()],
        };
        let is_inside = targets.iter().all(|target| at + 1 + target < program.len());
        assert!(is_inside || instruction.code == RETURN, "instruction {at} jumps behind the end");
    }
    assert_eq!(program.last().map(|last| last.code), Some(RETURN));
}

/// Start of a range of calls with the same action; it ends before the next one.
type Range = (u32, Action);

fn ranges(number_of: fn(&SystemCall) -> u32, capabilities: CapabilitySet) -> Vec<Range> {
    let numbered = |call: &SystemCall| {
        let number = number_of(call);
        (number != ABSENT).then(|| (number, call.class.action(capabilities)))
    };
    let mut calls: Vec<_> = SYSTEM_CALLS.iter().filter_map(numbered).collect();
    calls.sort_unstable_by_key(|(number, _)| *number);
    let mut ranges: Vec<Range> = Vec::with_capacity(128);
    let mut push = |start: u32, action: Action| {
        if ranges.last().is_none_or(|(_, last)| *last != action) {
            ranges.push((start, action));
        }
    };
    let mut next_number = 0;
    for (number, action) in calls {
        if number > next_number {
            // Numbers between known calls belong to removed or unimplemented calls, except in the
            // gap before the private calls of ARM, where future calls get their numbers.
            push(next_number, if number < ARM_PRIVATE { REFUSED } else { UNKNOWN });
        }
        push(number, action);
        next_number = number + 1;
    }
    push(next_number, UNKNOWN);
    ranges
}

/// Appends a binary search for the call number in the accumulator. Each range is its first number
/// and its action, for which `append_action` appends the instructions.
pub(super) fn append_search<A>(
    program: &mut Vec<Instruction>,
    ranges: &[(u32, A)],
    append_action: &dyn Fn(&mut Vec<Instruction>, &A),
) {
    let [(_, action)] = ranges else {
        let (low, high) = ranges.split_at(ranges.len() / 2);
        let (pivot, _) = high[0];
        let at = program.len();
        program.push(jump(JUMP_GREATER_EQUAL, pivot, 0, 0));
        append_search(program, low, append_action);
        let distance = program.len() - at - 1;
        match u8::try_from(distance) {
            Ok(distance) => program[at].jump_true = distance,
            Err(_) => {
                // A conditional jump skips at most 255 instructions, so a `JUMP` is added.
                let distance = u32::try_from(distance).expect("a search is limited in length");
                program[at].jump_false = 1;
                program.insert(at + 1, statement(JUMP, distance));
            }
        }
        append_search(program, high, append_action);
        return;
    };
    append_action(program, action);
}

fn push_action(program: &mut Vec<Instruction>, action: Action) {
    let allow = statement(RETURN, ALLOW);
    let refuse = |errno: u16| statement(RETURN, ERRNO | u32::from(errno));
    let not_permitted = refuse(libc::EPERM as u16);
    match action {
        Action::Allow => program.push(allow),
        Action::Refuse(errno) => program.push(refuse(errno)),
        Action::AllowUnlessFirstIs(values) => {
            skip_if_first_argument_in(program, values);
            program.extend([allow, not_permitted]);
        }
        Action::AllowIfFirstIs(values) => {
            skip_if_first_argument_in(program, values);
            program.extend([not_permitted, allow]);
        }
        Action::AllowIfFirstLacks(bits) => program.extend([
            load(FIRST_ARGUMENT),
            jump(JUMP_BITS, bits, 0, 1),
            not_permitted,
            allow,
        ]),
    }
}

/// Appends comparisons that skip the instruction after them if the first argument is in `values`.
fn skip_if_first_argument_in(program: &mut Vec<Instruction>, values: &[u32]) {
    program.push(load(FIRST_ARGUMENT));
    for (index, value) in values.iter().enumerate() {
        let match_distance = u8::try_from(values.len() - index).expect("few values");
        program.push(jump(JUMP_EQUAL, *value, match_distance, 0));
    }
}

pub(super) const fn load(offset: u32) -> Instruction {
    statement(LOAD, offset)
}

/// Creates an instruction without a condition, like `BPF_STMT`.
pub(super) const fn statement(code: u16, operand: u32) -> Instruction {
    jump(code, operand, 0, 0)
}

/// Creates a conditional jump, which skips `jump_true` or `jump_false` instructions.
pub(super) const fn jump(code: u16, operand: u32, jump_true: u8, jump_false: u8) -> Instruction {
    Instruction { code, jump_true, jump_false, operand }
}

#[cfg(test)]
mod tests;
