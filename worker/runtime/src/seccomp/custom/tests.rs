//! Loads profiles into the kernel and checks their effect.

use super::*;

fn profile(json: &str) -> SeccompProfile {
    serde_json::from_str(json).unwrap()
}

/// Loads a filter in a new thread and returns the error of `lseek` there. Without a filter it is
/// EBADF.
fn seek(profile: &SeccompProfile, offset: i64) -> i32 {
    let program = compile(profile, CapabilitySet::DEFAULT).unwrap();
    let thread = std::thread::spawn(move || {
        rustix::thread::set_no_new_privs(true).unwrap();
        crate::syscall::load_seccomp(&program).unwrap();
        crate::syscall::seek_nowhere(offset).raw_os_error()
    });
    thread.join().unwrap()
}

#[test]
fn kernel_compares_arguments() {
    const BIG: i64 = 5 << 32 | 7;
    let next = BIG + 1;
    let above = 6 << 32;
    let below = 4 << 32 | 9;
    for (op, value_two, matching, others) in [
        ("EQ", 0, &[BIG][..], &[next, above, below, 7][..]),
        ("NE", 0, &[next, above, below, 7], &[BIG]),
        ("GE", 0, &[BIG, next, above, -1], &[below, BIG - 1, 0]),
        ("GT", 0, &[next, above], &[BIG, below, 0]),
        ("LE", 0, &[BIG, below, 0], &[next, above]),
        ("LT", 0, &[BIG - 1, below, 0], &[BIG, next, above]),
        ("MASKED_EQ", 1_i64 << 32 | 2, &[1 << 32 | 2, 9 << 32 | 10], &[BIG, 2, 1 << 32]),
    ] {
        let json = format!(
            r#"{{"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [{{"names": ["lseek"],
                "action": "SCMP_ACT_ERRNO", "errnoRet": 77,
                "args": [{{"index": 1, "value": {BIG}, "valueTwo": {value_two},
                           "op": "SCMP_CMP_{op}"}}]}}]}}"#
        );
        let profile = profile(&json);
        for offset in matching {
            assert_eq!(seek(&profile, *offset), 77, "{op} {offset:#x}");
        }
        for offset in others {
            assert_eq!(seek(&profile, *offset), libc::EBADF, "{op} {offset:#x}");
        }
    }
}

#[test]
fn first_matching_rule_applies() {
    let rules = |rules: &str| {
        let json = format!(r#"{{"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [{rules}]}}"#);
        seek(&profile(&json), 3)
    };
    let rule = |errno: u16, more: &str| {
        format!(r#"{{"names": ["lseek"], "action": "SCMP_ACT_ERRNO", "errnoRet": {errno}{more}}}"#)
    };
    let third = r#", "args": [{"index": 1, "value": 3, "op": "SCMP_CMP_EQ"}]"#;
    let either = r#", "args": [{"index": 1, "value": 3, "op": "SCMP_CMP_EQ"},
                               {"index": 1, "value": 4, "op": "SCMP_CMP_EQ"}]"#;
    let fourth = r#", "args": [{"index": 1, "value": 4, "op": "SCMP_CMP_EQ"}]"#;
    for (list, expected) in [
        (vec![rule(70, third), rule(71, "")], 70),
        (vec![rule(70, fourth), rule(71, "")], 71),
        (vec![rule(72, either)], 72),
        (vec![rule(70, r#", "includes": {"caps": ["CAP_SYS_ADMIN"]}"#)], libc::EBADF),
        (vec![rule(70, r#", "includes": {"caps": ["CAP_CHOWN"]}"#)], 70),
        (vec![rule(70, r#", "excludes": {"caps": ["CAP_CHOWN"]}"#)], libc::EBADF),
        (vec![rule(70, r#", "includes": {"minKernel": "4.8"}"#)], 70),
        (vec![rule(70, r#", "includes": {"minKernel": "99.1"}"#)], libc::EBADF),
        (vec![rule(70, r#", "includes": {"arches": ["s390x"]}"#)], libc::EBADF),
    ] {
        assert_eq!(rules(&list.join(",")), expected, "{list:?}");
    }
}

#[test]
fn filter_is_limited_in_length() {
    let condition = |value| {
        format!(
            r#"{{"names": ["lseek", "read"], "action": "SCMP_ACT_LOG",
                "args": [{{"index": 1, "value": {value}, "op": "SCMP_CMP_EQ"}}]}}"#
        )
    };
    let rules: Vec<_> = (0..1000).map(condition).collect();
    let json =
        format!(r#"{{"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [{}]}}"#, rules.join(","));
    let error = compile(&profile(&json), CapabilitySet::DEFAULT).unwrap_err();
    assert!(error.to_string().contains("use fewer conditions"), "{error}");
}
