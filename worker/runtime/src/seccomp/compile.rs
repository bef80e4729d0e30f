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
const NUMBER_OFFSET: u32 = 0;
const ARCHITECTURE_OFFSET: u32 = 4;
/// Low half of the first argument. The kernel truncates the filtered arguments to 32 bits, so a
/// filter that also compared the upper half could be bypassed by setting bits there.
pub(super) const FIRST_ARGUMENT_OFFSET: u32 = 16;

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
        let mut search = Vec::new();
        let actions = action_ranges(*number_of, capabilities);
        append_search(&mut search, &actions, &|program, action| append_action(program, *action));
        (*architecture, search)
    };
    combine(architectures.iter().map(search_for).collect())
}

/// Builds the filter from one search per architecture. Other architectures kill the process.
pub(super) fn combine(searches: Vec<(u32, Vec<Instruction>)>) -> Vec<Instruction> {
    let mut program = vec![load(ARCHITECTURE_OFFSET)];
    for (architecture, mut search) in searches {
        // A match skips the `JUMP`, which skips the search and the load of the call number. That
        // distance can exceed the 255 instructions of a conditional jump.
        let length = u32::try_from(search.len() + 1).expect("a search is limited in length");
        program.push(jump(JUMP_EQUAL, architecture, 1, 0));
        program.push(statement(JUMP, length));
        program.push(load(NUMBER_OFFSET));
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
    for (index, instruction) in program.iter().enumerate() {
        let distances = match instruction.code {
            JUMP => [instruction.operand as usize; 2],
            _ => [instruction.jump_true.into(), instruction.jump_false.into()],
        };
        let is_inside = distances.iter().all(|distance| index + 1 + distance < program.len());
        let is_valid = is_inside || instruction.code == RETURN;
        assert!(is_valid, "instruction {index} jumps behind the end");
    }
    assert_eq!(program.last().map(|last| last.code), Some(RETURN));
}

/// Start of a range of calls with the same action; it ends before the next one.
type Range = (u32, Action);

/// The actions of the default profile for all call numbers of one architecture.
fn action_ranges(number_of: fn(&SystemCall) -> u32, capabilities: CapabilitySet) -> Vec<Range> {
    let numbered = |call: &SystemCall| {
        let number = number_of(call);
        (number != ABSENT).then(|| (number, call.condition.action(capabilities)))
    };
    let mut calls: Vec<_> = SYSTEM_CALLS.iter().filter_map(numbered).collect();
    calls.sort_unstable_by_key(|(number, _)| *number);
    let mut ranges: Vec<Range> = Vec::new();
    let mut push = |start: u32, action: Action| {
        if ranges.last().is_none_or(|(_, last)| *last != action) {
            ranges.push((start, action));
        }
    };
    let mut next_number = 0;
    for (number, action) in calls {
        if number > next_number {
            // A gap between known calls has removed ones (`EPERM`), except the gap before the calls
            // that only ARM has, where future calls get their numbers (`ENOSYS`).
            push(next_number, if number < ARM_PRIVATE { REFUSED } else { UNKNOWN });
        }
        push(number, action);
        next_number = number + 1;
    }
    push(next_number, UNKNOWN);
    ranges
}

/// Appends a binary search for the call number in the accumulator. Each range is its first number
/// and its action, for which `append_leaf` appends the instructions.
pub(super) fn append_search<A>(
    program: &mut Vec<Instruction>,
    ranges: &[(u32, A)],
    append_leaf: &dyn Fn(&mut Vec<Instruction>, &A),
) {
    if let [(_, action)] = ranges {
        append_leaf(program, action);
        return;
    }
    let (low, high) = ranges.split_at(ranges.len() / 2);
    let (pivot, _) = high[0];
    let index = program.len();
    // The distances of this jump are filled in when the length of the lower half is known.
    program.push(statement(JUMP_GREATER_EQUAL, pivot));
    append_search(program, low, append_leaf);
    let distance = program.len() - index - 1;
    if let Ok(short_distance) = u8::try_from(distance) {
        program[index].jump_true = short_distance;
    } else {
        // A conditional jump skips at most 255 instructions, so a `JUMP` is added.
        let long_distance = u32::try_from(distance).expect("a search is limited in length");
        program[index].jump_false = 1;
        program.insert(index + 1, statement(JUMP, long_distance));
    }
    append_search(program, high, append_leaf);
}

fn append_action(program: &mut Vec<Instruction>, action: Action) {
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
        Action::AllowIfFirstLacks(bits) => {
            let skip_if_clear = jump(JUMP_BITS, bits, 0, 1);
            program.extend([load(FIRST_ARGUMENT_OFFSET), skip_if_clear, not_permitted, allow]);
        }
    }
}

/// Appends comparisons that skip the instruction after them if the first argument is in `values`.
fn skip_if_first_argument_in(program: &mut Vec<Instruction>, values: &[u32]) {
    program.push(load(FIRST_ARGUMENT_OFFSET));
    for (index, value) in values.iter().enumerate() {
        let match_distance = u8::try_from(values.len() - index).expect("a rule has few values");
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
