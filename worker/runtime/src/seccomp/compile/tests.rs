//! Runs the compiled filter in an interpreter and compares it with the table of system calls.

use super::super::profile::Class;
use super::*;

/// Interprets the filter for a call with this first argument, and returns its response.
fn run(program: &[Instruction], architecture: u32, number: u32, first: u64) -> u32 {
    run_counting(program, architecture, number, first).0
}

/// Like [`run`], and also returns the number of executed instructions.
fn run_counting(program: &[Instruction], architecture: u32, number: u32, first: u64) -> (u32, u32) {
    let [low, high] = [first as u32, (first >> 32) as u32];
    // The 32-bit words of `struct seccomp_data`.
    let call = [number, architecture, 0, 0, low, high, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
    let mut accumulator = 0;
    let mut at = 0;
    let mut steps = 0;
    loop {
        let Instruction { code, jump_true, jump_false, operand } = program[at];
        at += 1;
        steps += 1;
        let branch = |taken: bool| usize::from(if taken { jump_true } else { jump_false });
        match code {
            LOAD => accumulator = call[operand as usize / 4],
            JUMP => at += operand as usize,
            JUMP_EQUAL => at += branch(accumulator == operand),
            JUMP_GREATER_EQUAL => at += branch(accumulator >= operand),
            JUMP_BITS => at += branch(accumulator & operand != 0),
            RETURN => return (operand, steps),
            other => panic!("unknown operation {other:#x}"),
        }
    }
}

const EPERM: u32 = ERRNO | libc::EPERM as u32;
const ENOSYS: u32 = ERRNO | libc::ENOSYS as u32;
const X86: &[Architecture] = &[(X86_64, |call| call.x86_64), (I386, |call| call.i386)];
const ARM64: &[Architecture] = &[(AARCH64, |call| call.aarch64), (ARM, |call| call.arm)];

/// The response that the filter must give for an action of the default profile.
fn expected(action: Action, first: u64) -> u32 {
    let low = first as u32;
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
    for architectures in [X86, ARM64] {
        for capabilities in [CapabilitySet::DEFAULT, CapabilitySet::ALL, CapabilitySet::SYS_CHROOT]
        {
            let program = compile_for(architectures, capabilities);
            for (architecture, number_of) in architectures {
                for call in SYSTEM_CALLS.iter().filter(|call| number_of(call) != ABSENT) {
                    for first in first_arguments {
                        let number = number_of(call);
                        let response = run(&program, *architecture, number, first);
                        let wanted = expected(call.class.action(capabilities), first);
                        assert_eq!(response, wanted, "{} {first:#x} {architecture:#x}", call.name);
                    }
                }
            }
        }
    }
}

#[test]
fn unknown_system_call_numbers_are_rejected() {
    let x86 = compile_for(X86, CapabilitySet::DEFAULT);
    let arm = compile_for(ARM64, CapabilitySet::DEFAULT);
    for (architecture, number, response) in [
        (X86_64, 336, EPERM), // between the old calls and the common ones
        (X86_64, 400, EPERM),
        (X86_64, 470, ENOSYS), // the first number after the table
        (X86_64, 100_000, ENOSYS),
        (X86_64, 0x4000_0000, ENOSYS), // read, as the x32 ABI numbers it
        (X86_64, u32::MAX, ENOSYS),
        (I386, 470, ENOSYS),
        (ARM, 470, ENOSYS),
        (ARM, 0xf_0005, ALLOW), // set_tls, with which every program starts
        (ARM, 0xf_0006, ENOSYS),
        (AARCH64, 470, ENOSYS),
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
    let call =
        |name: &str| SYSTEM_CALLS.iter().find(|call| call.name == name).expect("a known call");
    let number = |name: &str| call(name).x86_64;
    let default = compile_for(X86, CapabilitySet::DEFAULT);
    let all = compile_for(X86, CapabilitySet::ALL);
    // The call, its first argument, and the responses with the default and with all capabilities.
    for (name, first, by_default, with_all) in [
        ("read", 0, ALLOW, ALLOW),
        ("mount", 0, EPERM, ALLOW),
        ("unshare", 0, EPERM, ALLOW),
        ("setns", 0, EPERM, ALLOW),
        ("bpf", 0, EPERM, ALLOW),
        ("chroot", 0, ALLOW, ALLOW),
        ("clone", 0x0001_0f00, ALLOW, ALLOW), // a thread
        ("clone", 0x1000_0000, EPERM, ALLOW), // CLONE_NEWUSER
        ("clone3", 0, ENOSYS, ALLOW),
        ("socket", 2, ALLOW, ALLOW),  // AF_INET
        ("socket", 38, EPERM, EPERM), // AF_ALG
        ("socket", 39, ALLOW, ALLOW), // AF_NFC
        ("socket", 40, EPERM, EPERM), // AF_VSOCK
        ("socketpair", 40, EPERM, EPERM),
        ("socket", 1 << 32 | 40, EPERM, EPERM), // upper bits do not hide AF_VSOCK
        ("personality", 0x0004_0000, EPERM, EPERM), // ADDR_NO_RANDOMIZE
        ("keyctl", 0, EPERM, EPERM),
        ("add_key", 0, EPERM, EPERM),
        ("kexec_load", 0, EPERM, EPERM),
        ("userfaultfd", 0, EPERM, EPERM),
        ("io_uring_setup", 0, EPERM, EPERM),
        ("init_module", 0, EPERM, ALLOW),
        ("perf_event_open", 0, EPERM, ALLOW),
        ("ptrace", 0, ALLOW, ALLOW),
    ] {
        assert_eq!(run(&default, X86_64, number(name), first), by_default, "{name} {first:#x}");
        assert_eq!(run(&all, X86_64, number(name), first), with_all, "{name} {first:#x} with all");
    }
    // 32-bit programs create sockets with `socket` or, with old C libraries, with `socketcall`.
    for (name, first, response) in [
        ("socket", 2, ALLOW),
        ("socket", 38, EPERM),
        ("socket", 40, EPERM),
        ("socketcall", 1, ALLOW), // SYS_SOCKET
        ("socketcall", 8, ALLOW), // SYS_SOCKETPAIR
    ] {
        let number = call(name).i386;
        for program in [&default, &all] {
            assert_eq!(run(program, I386, number, first), response, "{name} {first}");
        }
    }
}

#[test]
fn table_matches_libc_without_duplicates() {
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
        let call = SYSTEM_CALLS.iter().find(|call| call.name == name).expect("a known call");
        assert_eq!(libc::c_long::from(call.x86_64), number, "{name}");
    }
    for (_, number_of) in X86.iter().chain(ARM64) {
        let mut numbers: Vec<_> =
            SYSTEM_CALLS.iter().map(number_of).filter(|number| *number != ABSENT).collect();
        let count = numbers.len();
        numbers.sort_unstable();
        numbers.dedup();
        assert_eq!(numbers.len(), count, "each number occurs once");
    }
    assert!(SYSTEM_CALLS.is_sorted_by_key(|call| call.name));
    assert!(SYSTEM_CALLS.iter().any(|call| call.class == Class::Never));
}

/// A profile that permits everything except for some calls would miss these calls in the x32 ABI.
#[test]
fn custom_profile_rejects_x32_calls() {
    let profile = r#"{"defaultAction": "SCMP_ACT_ALLOW",
        "syscalls": [{"names": ["mount"], "action": "SCMP_ACT_ERRNO"}]}"#;
    let profile = serde_json::from_str(profile).unwrap();
    let program = crate::seccomp::compile_profile(&profile, CapabilitySet::DEFAULT).unwrap();
    let (architecture, number_of) = ARCHITECTURES[0];
    let mount = SYSTEM_CALLS.iter().find(|call| call.name == "mount");
    let mount = number_of(mount.unwrap());
    // The bit that marks the call numbers of the x32 ABI.
    let x32 = 0x4000_0000;
    for (number, expected) in [(mount, EPERM), (mount | x32, ENOSYS), (x32 - 1, ALLOW)] {
        assert_eq!(run(&program, architecture, number, 0), expected, "{number}");
    }
}

#[test]
fn filter_is_short_and_balanced() {
    let program = compile_for(X86, CapabilitySet::DEFAULT);
    assert!(program.len() < 500, "{} instructions", program.len());
    let steps = (0..500).map(|number| run_counting(&program, X86_64, number, 0).1);
    let steps_max = steps.max().unwrap();
    assert!(steps_max <= 20, "{steps_max} instructions for one call");
}

#[test]
fn kernel_enforces_the_filter() {
    use rustix::net::{AddressFamily, SocketType, socket};
    let open = |family: u16| socket(AddressFamily::from_raw(family), SocketType::SEQPACKET, None);
    // The filter applies to the rest of this thread.
    let thread = std::thread::spawn(move || {
        rustix::thread::set_no_new_privs(true).unwrap();
        crate::syscall::load_seccomp(&compile(CapabilitySet::DEFAULT)).unwrap();
        // AF_UNIX, AF_ALG and AF_VSOCK.
        [1, 38, 40].map(|family| open(family).err())
    });
    let perm = Some(rustix::io::Errno::PERM);
    assert_eq!(thread.join().unwrap(), [None, perm, perm]);
}
