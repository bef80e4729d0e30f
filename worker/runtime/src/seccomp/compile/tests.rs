//! Runs the compiled filter in an interpreter and compares it with the table of system calls.

use super::super::profile::Condition;
use super::*;

const EPERM: u32 = ERRNO | libc::EPERM as u32;
const ENOSYS: u32 = ERRNO | libc::ENOSYS as u32;
const X86_FAMILY: &[Architecture] = &[(X86_64, |call| call.x86_64), (I386, |call| call.i386)];
const ARM_FAMILY: &[Architecture] = &[(AARCH64, |call| call.aarch64), (ARM, |call| call.arm)];
/// The first call number after the table.
const AFTER_TABLE: u32 = 470;
/// The bit that marks the call numbers of the x32 ABI.
const X32: u32 = 0x4000_0000;
const AF_INET: u64 = libc::AF_INET as u64;
const AF_ALG: u64 = libc::AF_ALG as u64;
const AF_VSOCK: u64 = libc::AF_VSOCK as u64;

/// Interprets the filter for a call with this first argument, and returns its response.
fn run(program: &[Instruction], architecture: u32, number: u32, first_argument: u64) -> u32 {
    run_counting(program, architecture, number, first_argument).response
}

struct Outcome {
    response: u32,
    executed_instructions: u32,
}

fn run_counting(program: &[Instruction], architecture: u32, number: u32, argument: u64) -> Outcome {
    // The words of `struct seccomp_data`. The instruction pointer and other arguments are zero.
    let high = (argument >> 32) as u32;
    let call = [number, architecture, 0, 0, argument as u32, high, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
    let mut accumulator = 0;
    let mut counter = 0;
    let mut executed_instructions = 0;
    loop {
        let Instruction { code, jump_true, jump_false, operand } = program[counter];
        counter += 1;
        executed_instructions += 1;
        let branch = |taken: bool| usize::from(if taken { jump_true } else { jump_false });
        match code {
            LOAD => accumulator = call[operand as usize / size_of::<u32>()],
            JUMP => counter += operand as usize,
            JUMP_EQUAL => counter += branch(accumulator == operand),
            JUMP_GREATER_EQUAL => counter += branch(accumulator >= operand),
            JUMP_BITS => counter += branch(accumulator & operand != 0),
            RETURN => return Outcome { response: operand, executed_instructions },
            other => panic!("unknown operation {other:#x}"),
        }
    }
}

fn call_named(name: &str) -> &'static SystemCall {
    SYSTEM_CALLS.iter().find(|call| call.name == name).expect("a known call")
}

/// The response that the filter must give for an action of the default profile.
fn expected(action: Action, first_argument: u64) -> u32 {
    let low = first_argument as u32;
    let allowed = match action {
        Action::Allow => true,
        Action::Refuse(errno) => return ERRNO | u32::from(errno),
        Action::AllowUnlessFirstIs(values) => !values.contains(&low),
        Action::AllowIfFirstIs(values) => values.contains(&low),
        Action::AllowIfFirstLacks(bits) => low & bits == 0,
    };
    if allowed { ALLOW } else { EPERM }
}

#[test]
fn filter_matches_the_table() {
    // Values that the rules of `socket`, `personality` and `clone` compare, and their neighbors.
    let first_arguments =
        [0, 1, 8, 38, 39, 40, 1 << 32 | 40, 0x0001_0000, 0x1000_0000, 0x0002_0000, 0xffff_ffff];
    for architectures in [X86_FAMILY, ARM_FAMILY] {
        for capabilities in [CapabilitySet::DEFAULT, CapabilitySet::ALL, CapabilitySet::SYS_CHROOT]
        {
            let program = compile_for(architectures, capabilities);
            for (architecture, number_of) in architectures {
                for call in SYSTEM_CALLS.iter().filter(|call| number_of(call) != ABSENT) {
                    for first in first_arguments {
                        let number = number_of(call);
                        let response = run(&program, *architecture, number, first);
                        let wanted = expected(call.condition.action(capabilities), first);
                        assert_eq!(response, wanted, "{} {first:#x} {architecture:#x}", call.name);
                    }
                }
            }
        }
    }
}

#[test]
fn unknown_system_call_numbers_are_rejected() {
    let x86 = compile_for(X86_FAMILY, CapabilitySet::DEFAULT);
    let arm = compile_for(ARM_FAMILY, CapabilitySet::DEFAULT);
    for (architecture, number, response) in [
        (X86_64, 336, EPERM), // in the gap before 424, from which all architectures agree
        (X86_64, 400, EPERM),
        (X86_64, AFTER_TABLE, ENOSYS),
        (X86_64, 100_000, ENOSYS),
        (X86_64, X32, ENOSYS), // read, as the x32 ABI numbers it
        (X86_64, u32::MAX, ENOSYS),
        (I386, AFTER_TABLE, ENOSYS),
        (ARM, AFTER_TABLE, ENOSYS),
        (ARM, 0xf_0005, ALLOW), // set_tls, with which every program starts
        (ARM, 0xf_0006, ENOSYS),
        (AARCH64, AFTER_TABLE, ENOSYS),
        (0, 0, KILL_PROCESS), // an unknown architecture
    ] {
        let program = match architecture {
            ARM | AARCH64 => &arm,
            _ => &x86,
        };
        assert_eq!(run(program, architecture, number, 0), response, "{architecture:#x} {number}");
    }
}

#[test]
fn default_profile_matches_docker() {
    let number = |name: &str| call_named(name).x86_64;
    let default = compile_for(X86_FAMILY, CapabilitySet::DEFAULT);
    let all = compile_for(X86_FAMILY, CapabilitySet::ALL);
    // The call, its first argument, and the responses with the default and with all capabilities.
    for (name, argument, by_default, with_all) in [
        ("read", 0, ALLOW, ALLOW),
        ("mount", 0, EPERM, ALLOW),
        ("unshare", 0, EPERM, ALLOW),
        ("setns", 0, EPERM, ALLOW),
        ("bpf", 0, EPERM, ALLOW),
        ("chroot", 0, ALLOW, ALLOW),
        ("clone", 0x0001_0f00, ALLOW, ALLOW), // a thread
        ("clone", 0x1000_0000, EPERM, ALLOW), // CLONE_NEWUSER
        ("clone3", 0, ENOSYS, ALLOW),
        ("socket", AF_INET, ALLOW, ALLOW),
        ("socket", AF_ALG, EPERM, EPERM),
        ("socket", AF_ALG + 1, ALLOW, ALLOW),
        ("socket", AF_VSOCK, EPERM, EPERM),
        ("socketpair", AF_VSOCK, EPERM, EPERM),
        ("socket", 1 << 32 | AF_VSOCK, EPERM, EPERM), // upper bits do not hide it
        ("personality", 0x0004_0000, EPERM, EPERM),   // ADDR_NO_RANDOMIZE
        ("keyctl", 0, EPERM, EPERM),
        ("add_key", 0, EPERM, EPERM),
        ("kexec_load", 0, EPERM, EPERM),
        ("userfaultfd", 0, EPERM, EPERM),
        ("io_uring_setup", 0, EPERM, EPERM),
        ("init_module", 0, EPERM, ALLOW),
        ("perf_event_open", 0, EPERM, ALLOW),
        ("ptrace", 0, ALLOW, ALLOW),
    ] {
        let responses = [&default, &all].map(|filter| run(filter, X86_64, number(name), argument));
        assert_eq!(responses, [by_default, with_all], "{name} {argument:#x}");
    }
    // 32-bit programs create sockets with `socket` or, with old C libraries, with `socketcall`.
    for (name, argument, response) in [
        ("socket", AF_INET, ALLOW),
        ("socket", AF_ALG, EPERM),
        ("socket", AF_VSOCK, EPERM),
        ("socketcall", 1, ALLOW), // SYS_SOCKET
        ("socketcall", 8, ALLOW), // SYS_SOCKETPAIR
    ] {
        let number = call_named(name).i386;
        for program in [&default, &all] {
            assert_eq!(run(program, I386, number, argument), response, "{name} {argument}");
        }
    }
}

#[test]
fn table_is_sorted_and_matches_libc_without_duplicates() {
    #[cfg(target_arch = "x86_64")]
    for (name, number) in [
        ("read", libc::SYS_read),
        ("execve", libc::SYS_execve),
        ("openat2", libc::SYS_openat2),
        ("seccomp", libc::SYS_seccomp),
        ("landlock_create_ruleset", libc::SYS_landlock_create_ruleset),
        ("fchmodat2", libc::SYS_fchmodat2),
        ("mseal", libc::SYS_mseal),
    ] {
        assert_eq!(libc::c_long::from(call_named(name).x86_64), number, "{name}");
    }
    for (_, number_of) in X86_FAMILY.iter().chain(ARM_FAMILY) {
        let mut numbers: Vec<_> =
            SYSTEM_CALLS.iter().map(number_of).filter(|number| *number != ABSENT).collect();
        let count = numbers.len();
        numbers.sort_unstable();
        numbers.dedup();
        assert_eq!(numbers.len(), count, "each number occurs once");
    }
    assert!(SYSTEM_CALLS.is_sorted_by_key(|call| call.name));
    assert!(SYSTEM_CALLS.iter().any(|call| call.condition == Condition::Never), "some are refused");
}

/// A profile that permits everything except for some calls would miss these calls in the x32 ABI.
#[test]
fn custom_profile_rejects_x32_calls() {
    let json = r#"{"defaultAction": "SCMP_ACT_ALLOW",
        "syscalls": [{"names": ["mount"], "action": "SCMP_ACT_ERRNO"}]}"#;
    let profile = serde_json::from_str(json).unwrap();
    let program = crate::seccomp::compile_profile(&profile, CapabilitySet::DEFAULT).unwrap();
    let (architecture, native_number_of) = ARCHITECTURES[0];
    let mount = native_number_of(call_named("mount"));
    for (number, expected) in [(mount, EPERM), (mount | X32, ENOSYS), (X32 - 1, ALLOW)] {
        assert_eq!(run(&program, architecture, number, 0), expected, "{number}");
    }
}

#[test]
fn filter_is_short_and_balanced() {
    let program = compile_for(X86_FAMILY, CapabilitySet::DEFAULT);
    assert!(program.len() < 500, "{} instructions", program.len());
    let outcomes = (0..AFTER_TABLE + 30).map(|number| run_counting(&program, X86_64, number, 0));
    let steps_max = outcomes.map(|outcome| outcome.executed_instructions).max().unwrap();
    // A binary search takes about ten instructions, where a list would take hundreds.
    assert!(steps_max <= 20, "{steps_max} instructions for one call");
}

#[test]
fn kernel_enforces_the_filter() {
    use rustix::net::{AddressFamily, SocketType, socket};
    let open = |family| socket(family, SocketType::SEQPACKET, None);
    // The filter applies to the rest of this thread.
    let thread = std::thread::spawn(move || {
        rustix::thread::set_no_new_privs(true).unwrap();
        crate::syscall::load_seccomp(&compile(CapabilitySet::DEFAULT)).unwrap();
        let alg = AddressFamily::from_raw(AF_ALG as u16);
        [AddressFamily::UNIX, alg, AddressFamily::from_raw(AF_VSOCK as u16)]
            .map(|family| open(family).err())
    });
    let refused = Some(rustix::io::Errno::PERM);
    assert_eq!(thread.join().unwrap(), [None, refused, refused]);
}
