//! Compiles a seccomp profile that a user has supplied into a classic BPF program.
//!
//! The first rule that matches a system call determines its action.

use std::collections::HashMap;

use types::seccomp::{
    SeccompAction, SeccompArgument, SeccompOperator, SeccompProfile, SeccompRule,
};

use super::compile::{
    ALLOW, ARCHITECTURES, ERRNO, FIRST_ARGUMENT_OFFSET, JUMP_EQUAL, JUMP_GREATER_EQUAL,
    KILL_PROCESS, RETURN, append_search, combine, jump, load, statement,
};
use super::table::{ABSENT, ARM_PRIVATE, SYSTEM_CALLS, SystemCall};
use crate::capability::CapabilitySet;
use crate::error::{Result, RuntimeError, Step};
use crate::syscall::FilterInstruction as Instruction;

/// Maximum length of a filter, from linux/bpf_common.h.
const INSTRUCTIONS_MAX: usize = 4096;

/// First call number of the x32 ABI. Rules are compiled only for native numbers, so all x32 calls
/// are refused. No other architecture has such numbers.
const X32_CALLS: u32 = 0x4000_0000;

// Operations, from linux/bpf_common.h.
const JUMP_GREATER: u16 = 0x25;
const AND: u16 = 0x54;

// Actions, from linux/seccomp.h.
const KILL_THREAD: u32 = 0;
const TRAP: u32 = 0x0003_0000;
const TRACE: u32 = 0x7ff0_0000;
const LOG: u32 = 0x7ffc_0000;
const RETURN_ENOSYS: u32 = ERRNO | libc::ENOSYS as u32;

/// Placeholder for the distance to the end of a rule.
const MISMATCH: u8 = u8::MAX;

/// The seccomp return values for one system call.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Decision {
    /// Conditions with a return value. The first entry whose conditions are all true applies.
    conditional: Vec<(Vec<SeccompArgument>, u32)>,
    otherwise: u32,
}

/// Returns the filter for a container with these capabilities.
pub(crate) fn compile(
    profile: &SeccompProfile,
    capabilities: CapabilitySet,
) -> Result<Vec<Instruction>> {
    let mut rules_by_call: HashMap<&str, Vec<&SeccompRule>> = HashMap::new();
    for rule in profile.syscalls.iter().filter(|rule| applies(rule, capabilities)) {
        // Old profiles have a single `name` instead of `names`.
        for name in rule.names.iter().chain((!rule.name.is_empty()).then_some(&rule.name)) {
            rules_by_call.entry(name).or_default().push(rule);
        }
    }
    // The first architecture is the native one, the second that of 32-bit programs.
    let architectures = if allows_32_bit(profile) { ARCHITECTURES } else { &ARCHITECTURES[..1] };
    let mut searches = Vec::new();
    for (architecture, number_of) in architectures {
        let ranges = decision_ranges(profile, &rules_by_call, *number_of);
        let mut binary_search = Vec::new();
        append_search(&mut binary_search, &ranges, &append_decision);
        searches.push((*architecture, binary_search));
    }
    let program = combine(searches);
    if program.len() > INSTRUCTIONS_MAX {
        let reason = format!(
            "its {} instructions exceed the kernel's limit of {INSTRUCTIONS_MAX}: use fewer \
             conditions",
            program.len()
        );
        return Err(RuntimeError::refuse(Step::Seccomp, "profile", reason));
    }
    Ok(program)
}

/// The decisions for one architecture, each with the first call number to which it applies.
fn decision_ranges(
    profile: &SeccompProfile,
    rules_by_call: &HashMap<&str, Vec<&SeccompRule>>,
    number_of: fn(&SystemCall) -> u32,
) -> Vec<(u32, Decision)> {
    let default_value = return_value(profile.default_action, profile.default_errno_ret);
    // A C library falls back to an older call after `ENOSYS`, but not after `EPERM`.
    let is_refusing = matches!(profile.default_action, SeccompAction::Errno);
    let future_value = if is_refusing { RETURN_ENOSYS } else { default_value };
    let always = |value| Decision { conditional: Vec::new(), otherwise: value };
    let mut calls: Vec<_> = SYSTEM_CALLS.iter().filter(|call| number_of(call) != ABSENT).collect();
    calls.sort_unstable_by_key(|call| number_of(call));
    let mut ranges = vec![(0, always(default_value))];
    let mut next_number = 0;
    for call in calls {
        let number = number_of(call);
        if number > next_number {
            // A gap has removed calls, except the one before ARM's private calls, for future ones.
            let value = if number < ARM_PRIVATE { default_value } else { future_value };
            ranges.push((next_number, always(value)));
        }
        let rules = rules_by_call.get(call.name).map(Vec::as_slice).unwrap_or_default();
        ranges.push((number, decide(rules, default_value)));
        next_number = number + 1;
    }
    ranges.extend([(next_number, always(future_value)), (X32_CALLS, always(RETURN_ENOSYS))]);
    // The last of several ranges with the same start applies, and equal neighbors are merged.
    ranges.reverse();
    ranges.dedup_by_key(|(start, _)| *start);
    ranges.reverse();
    ranges.dedup_by(|(_, later), (_, earlier)| later == earlier);
    ranges
}

/// Whether the profile allows the 32-bit programs of this machine.
fn allows_32_bit(profile: &SeccompProfile) -> bool {
    let (own, compatible) = if cfg!(target_arch = "aarch64") {
        ("SCMP_ARCH_AARCH64", "SCMP_ARCH_ARM")
    } else {
        ("SCMP_ARCH_X86_64", "SCMP_ARCH_X86")
    };
    let mut listed = profile.architectures.iter();
    let mut mapped = profile
        .arch_map
        .iter()
        .filter(|map| map.architecture == own)
        .flat_map(|map| &map.sub_architectures);
    listed.any(|name| name == compatible) || mapped.any(|name| name == compatible)
}

/// Whether the `includes` and `excludes` of a rule select this container and this machine.
fn applies(rule: &SeccompRule, capabilities: CapabilitySet) -> bool {
    let has_capability = |name: &String| capabilities.has_name(name);
    let SeccompRule { includes, excludes, .. } = rule;
    let is_own = |name: &String| is_own_architecture(name);
    let is_excluded = excludes.caps.iter().any(has_capability)
        || excludes.arches.iter().any(is_own)
        || (!excludes.min_kernel.is_empty() && is_kernel_at_least(&excludes.min_kernel));
    let is_included = includes.caps.iter().all(has_capability)
        && (includes.arches.is_empty() || includes.arches.iter().any(is_own))
        && (includes.min_kernel.is_empty() || is_kernel_at_least(&includes.min_kernel));
    is_included && !is_excluded
}

fn is_own_architecture(name: &str) -> bool {
    name == if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" }
}

fn is_kernel_at_least(version: &str) -> bool {
    let release = rustix::system::uname().release().to_string_lossy().into_owned();
    let major_and_minor = |text: &str| -> Vec<u32> {
        let parts = text.split(|character: char| !character.is_ascii_digit()).take(2);
        parts.map(|part| part.parse().unwrap_or(0)).collect()
    };
    major_and_minor(&release) >= major_and_minor(version)
}

fn return_value(action: SeccompAction, errno: Option<u16>) -> u32 {
    let errno = errno.map_or(libc::EPERM as u32, u32::from);
    match action {
        SeccompAction::KillThread => KILL_THREAD,
        SeccompAction::KillProcess => KILL_PROCESS,
        SeccompAction::Trap => TRAP,
        SeccompAction::Errno => ERRNO | errno,
        SeccompAction::Trace => TRACE | errno,
        SeccompAction::Log => LOG,
        SeccompAction::Allow => ALLOW,
    }
}

/// Combines the rules for one system call, up to the first one without conditions.
fn decide(rules: &[&SeccompRule], otherwise: u32) -> Decision {
    let mut decision = Decision { conditional: Vec::new(), otherwise };
    for rule in rules {
        let value = return_value(rule.action, rule.errno_ret);
        if rule.args.is_empty() {
            decision.otherwise = value;
            break;
        }
        let mut indexes: Vec<u8> = rule.args.iter().map(|argument| argument.index).collect();
        indexes.sort_unstable();
        if indexes.windows(2).any(|pair| pair[0] == pair[1]) {
            // As in runc, a rule that compares an argument twice matches if any condition is true.
            let conditions = rule.args.iter().map(|argument| (vec![*argument], value));
            decision.conditional.extend(conditions);
        } else {
            decision.conditional.push((rule.args.clone(), value));
        }
    }
    decision
}

fn append_decision(program: &mut Vec<Instruction>, decision: &Decision) {
    for (conditions, value) in &decision.conditional {
        let start = program.len();
        for condition in conditions {
            append_condition(program, condition);
        }
        program.push(statement(RETURN, *value));
        let end = program.len();
        // Points each `MISMATCH` to the next rule. `decide` leaves one condition per argument.
        for (index, instruction) in program.iter_mut().enumerate().skip(start) {
            let distance = u8::try_from(end - index - 1).expect("a call has at most 6 arguments");
            for target in [&mut instruction.jump_true, &mut instruction.jump_false] {
                if *target == MISMATCH {
                    *target = distance;
                }
            }
        }
    }
    program.push(statement(RETURN, decision.otherwise));
}

/// Appends the comparison of an argument. If the condition is true, the filter continues after
/// these instructions; otherwise it jumps by [`MISMATCH`] to the next rule.
fn append_condition(program: &mut Vec<Instruction>, condition: &SeccompArgument) {
    let halves = |value: u64| ((value & u64::from(u32::MAX)) as u32, (value >> 32) as u32);
    let (low, high) = halves(condition.value);
    // Each argument has 8 bytes, with the upper half in the last 4 (little-endian).
    let offset = FIRST_ARGUMENT_OFFSET + 8 * u32::from(condition.index);
    let load_low = load(offset);
    let load_high = load(offset + 4);
    // The upper halves decide unless they are equal. The last two arguments of `jump` are the
    // numbers of instructions to skip if its comparison is true, and if it is false.
    let same_high = jump(JUMP_EQUAL, high, 0, MISMATCH);
    let compared: &[Instruction] = match condition.op {
        SeccompOperator::Equal => {
            &[load_high, same_high, load_low, jump(JUMP_EQUAL, low, 0, MISMATCH)]
        }
        SeccompOperator::NotEqual => {
            &[load_high, jump(JUMP_EQUAL, high, 0, 2), load_low, jump(JUMP_EQUAL, low, MISMATCH, 0)]
        }
        SeccompOperator::GreaterOrEqual | SeccompOperator::Greater => {
            let low_comparison = match condition.op {
                SeccompOperator::Greater => JUMP_GREATER,
                _ => JUMP_GREATER_EQUAL,
            };
            &[
                load_high,
                jump(JUMP_GREATER, high, 3, 0),
                same_high,
                load_low,
                jump(low_comparison, low, 0, MISMATCH),
            ]
        }
        SeccompOperator::Less | SeccompOperator::LessOrEqual => {
            // This is the opposite comparison, so a true result is a mismatch.
            let low_comparison = match condition.op {
                SeccompOperator::Less => JUMP_GREATER_EQUAL,
                _ => JUMP_GREATER,
            };
            &[
                load_high,
                jump(JUMP_GREATER, high, MISMATCH, 0),
                jump(JUMP_EQUAL, high, 0, 2),
                load_low,
                jump(low_comparison, low, MISMATCH, 0),
            ]
        }
        SeccompOperator::MaskedEqual => {
            // `value` is the mask, and `value_two` the expected result.
            let (wanted_low, wanted_high) = halves(condition.value_two);
            &[
                load_high,
                statement(AND, high),
                jump(JUMP_EQUAL, wanted_high, 0, MISMATCH),
                load_low,
                statement(AND, low),
                jump(JUMP_EQUAL, wanted_low, 0, MISMATCH),
            ]
        }
    };
    program.extend_from_slice(compared);
}

#[cfg(test)]
mod tests;
