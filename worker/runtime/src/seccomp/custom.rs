//! Compiles a seccomp profile that a user has supplied into a classic BPF program.
//!
//! The first rule that matches a system call determines its action.

use std::collections::HashMap;

use types::seccomp::{
    SeccompAction, SeccompArgument, SeccompFilter, SeccompOperator, SeccompProfile, SeccompRule,
};

use super::compile::{
    ALLOW, ARCHITECTURES, ERRNO, FIRST_ARGUMENT, JUMP_EQUAL, JUMP_GREATER_EQUAL, KILL_PROCESS,
    RETURN, append_search, combine, jump, load, statement,
};
use super::table::{ABSENT, ARM_PRIVATE, SYSTEM_CALLS};
use crate::capability::{self, CapabilitySet};
use crate::error::{Result, RuntimeError, Step};
use crate::syscall::FilterInstruction as Instruction;

/// Maximum length of a filter, from linux/bpf_common.h.
const INSTRUCTIONS_MAX: usize = 4096;

/// First call number of the x32 ABI. The rules of a profile do not match its numbers, so all its
/// calls are refused. No other architecture has such numbers.
const X32_CALLS: u32 = 0x4000_0000;

// Operations, from linux/bpf_common.h.
const JUMP_GREATER: u16 = 0x25;
const AND: u16 = 0x54;

// Actions, from linux/seccomp.h.
const KILL_THREAD: u32 = 0;
const TRAP: u32 = 0x0003_0000;
const TRACE: u32 = 0x7ff0_0000;
const LOG: u32 = 0x7ffc_0000;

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
    let mut rules: HashMap<&str, Vec<&SeccompRule>> = HashMap::new();
    for rule in profile.syscalls.iter().filter(|rule| applies(rule, capabilities)) {
        let names = rule.names.iter().chain((!rule.name.is_empty()).then_some(&rule.name));
        for name in names {
            rules.entry(name).or_default().push(rule);
        }
    }
    let otherwise = return_value(profile.default_action, profile.default_errno_ret);
    // For calls newer than `SYSTEM_CALLS`: programs use older ones after `ENOSYS`, but not `EPERM`.
    let unknown = match profile.default_action {
        SeccompAction::Errno => ERRNO | libc::ENOSYS as u32,
        _ => otherwise,
    };
    let always = |otherwise| Decision { conditional: Vec::new(), otherwise };
    let mut searches = Vec::new();
    for (index, (architecture, number_of)) in ARCHITECTURES.iter().enumerate() {
        // The first architecture is the native one, the second that of 32-bit programs.
        if index > 0 && !allows_32_bit(profile) {
            continue;
        }
        let decision_for = |name| match rules.get(name) {
            Some(rules) => decide(rules, otherwise),
            None => always(otherwise),
        };
        let mut calls: Vec<_> = SYSTEM_CALLS
            .iter()
            .filter(|call| number_of(call) != ABSENT)
            .map(|call| (number_of(call), decision_for(call.name)))
            .collect();
        calls.sort_unstable_by_key(|(number, _)| *number);
        // Each range is its first call number, with the decision for all calls up to the next one.
        let mut ranges = vec![(0, always(otherwise))];
        let mut next_number = 0;
        for (number, decision) in calls {
            if number > next_number {
                // Gaps are removed calls, except that future calls fill the one before ARM's own.
                let is_removed = number < ARM_PRIVATE;
                ranges.push((next_number, always(if is_removed { otherwise } else { unknown })));
            }
            ranges.push((number, decision));
            next_number = number + 1;
        }
        ranges.push((next_number, always(unknown)));
        ranges.push((X32_CALLS, always(ERRNO | libc::ENOSYS as u32)));
        // The last of several ranges with the same start applies.
        ranges.reverse();
        ranges.dedup_by_key(|(start, _)| *start);
        ranges.reverse();
        ranges.dedup_by(|(_, later), (_, earlier)| later == earlier);
        let mut search = Vec::new();
        append_search(&mut search, &ranges, &append_decision);
        searches.push((*architecture, search));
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
    let has = |name: &String| capability::holds(capabilities, name);
    let SeccompFilter { caps, arches, min_kernel } = &rule.excludes;
    let is_excluded = caps.iter().any(has)
        || arches.iter().any(|name| is_own_architecture(name))
        || (!min_kernel.is_empty() && is_kernel_at_least(min_kernel));
    let SeccompFilter { caps, arches, min_kernel } = &rule.includes;
    !is_excluded
        && caps.iter().all(has)
        && (arches.is_empty() || arches.iter().any(|name| is_own_architecture(name)))
        && (min_kernel.is_empty() || is_kernel_at_least(min_kernel))
}

fn is_own_architecture(name: &str) -> bool {
    name == if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" }
}

fn is_kernel_at_least(version: &str) -> bool {
    let release = rustix::system::uname().release().to_string_lossy().into_owned();
    let numbers = |text: &str| -> Vec<u32> {
        let parts = text.split(|c: char| !c.is_ascii_digit()).take(2);
        parts.map(|part| part.parse().unwrap_or(0)).collect()
    };
    numbers(&release) >= numbers(version)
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
        let return_value = return_value(rule.action, rule.errno_ret);
        if rule.args.is_empty() {
            decision.otherwise = return_value;
            break;
        }
        let mut indexes: Vec<u8> = rule.args.iter().map(|argument| argument.index).collect();
        indexes.sort_unstable();
        if indexes.windows(2).any(|pair| pair[0] == pair[1]) {
            // As in runc, a rule that compares an argument twice matches if any condition is true.
            let conditions = rule.args.iter().map(|argument| (vec![*argument], return_value));
            decision.conditional.extend(conditions);
        } else {
            decision.conditional.push((rule.args.clone(), return_value));
        }
    }
    decision
}

fn append_decision(program: &mut Vec<Instruction>, decision: &Decision) {
    for (conditions, return_value) in &decision.conditional {
        let start = program.len();
        for condition in conditions {
            append_condition(program, condition);
        }
        program.push(statement(RETURN, *return_value));
        let end = program.len();
        // Points each `MISMATCH` to the next rule, at most 6 conditions of 6 instructions away.
        for (at, instruction) in program.iter_mut().enumerate().skip(start) {
            let distance = u8::try_from(end - at - 1).expect("a rule has at most 6 conditions");
            for target in [&mut instruction.jump_true, &mut instruction.jump_false] {
                if *target == MISMATCH {
                    *target = distance;
                }
            }
        }
    }
    program.push(statement(RETURN, decision.otherwise));
}

/// Placeholder for the distance to the end of a rule.
const MISMATCH: u8 = u8::MAX;

/// Appends the comparison of an argument. If the condition is true, the filter continues after
/// these instructions; otherwise it jumps by [`MISMATCH`] to the next rule.
fn append_condition(program: &mut Vec<Instruction>, condition: &SeccompArgument) {
    let halves = |value: u64| ((value & u64::from(u32::MAX)) as u32, (value >> 32) as u32);
    let (low, high) = halves(condition.value);
    let offset = FIRST_ARGUMENT + 8 * u32::from(condition.index);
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
            let code = match condition.op {
                SeccompOperator::Greater => JUMP_GREATER,
                _ => JUMP_GREATER_EQUAL,
            };
            &[
                load_high,
                jump(JUMP_GREATER, high, 3, 0),
                same_high,
                load_low,
                jump(code, low, 0, MISMATCH),
            ]
        }
        SeccompOperator::Less | SeccompOperator::LessOrEqual => {
            let code = match condition.op {
                SeccompOperator::Less => JUMP_GREATER_EQUAL,
                _ => JUMP_GREATER,
            };
            &[
                load_high,
                jump(JUMP_GREATER, high, MISMATCH, 0),
                jump(JUMP_EQUAL, high, 0, 2),
                load_low,
                jump(code, low, MISMATCH, 0),
            ]
        }
        SeccompOperator::MaskedEqual => {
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
