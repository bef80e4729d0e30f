//! Loads profiles into the kernel and checks their effect.

use super::*;

/// A profile with these comma-separated rules that allows all other calls.
fn profile(rules: &str) -> SeccompProfile {
    let json = format!(r#"{{"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [{rules}]}}"#);
    serde_json::from_str(&json).unwrap()
}

/// Returns the errno of `lseek` with this offset (argument 1) on an invalid descriptor: EBADF if
/// the filter allows the call. A filter cannot be removed, so it is loaded in a new thread.
fn lseek_errno(profile: &SeccompProfile, offset: i64) -> i32 {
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
    // The filter compares 32-bit halves. The `far_*` values differ in the upper half, 7 is the
    // lower half alone, and -1 is the largest unsigned value.
    const OPERAND: i64 = 5 << 32 | 7;
    const REFUSED: i32 = 77;
    let just_above = OPERAND + 1;
    let far_above = 6 << 32;
    let far_below = 4 << 32 | 9;
    // `MASKED_EQ` uses `OPERAND` as the mask and compares the result with `value_two`.
    for (op, value_two, matching, not_matching) in [
        ("EQ", 0, &[OPERAND][..], &[just_above, far_above, far_below, 7][..]),
        ("NE", 0, &[just_above, far_above, far_below, 7], &[OPERAND]),
        ("GE", 0, &[OPERAND, just_above, far_above, -1], &[far_below, OPERAND - 1, 0]),
        ("GT", 0, &[just_above, far_above], &[OPERAND, far_below, 0]),
        ("LE", 0, &[OPERAND, far_below, 0], &[just_above, far_above]),
        ("LT", 0, &[OPERAND - 1, far_below, 0], &[OPERAND, just_above, far_above]),
        ("MASKED_EQ", 1_i64 << 32 | 2, &[1 << 32 | 2, 9 << 32 | 10], &[OPERAND, 2, 1 << 32]),
    ] {
        let profile = profile(&format!(
            r#"{{"names": ["lseek"], "action": "SCMP_ACT_ERRNO", "errnoRet": {REFUSED},
            "args": [{{"index": 1, "value": {OPERAND}, "valueTwo": {value_two},
                       "op": "SCMP_CMP_{op}"}}]}}"#
        ));
        for offset in matching {
            assert_eq!(lseek_errno(&profile, *offset), REFUSED, "{op} {offset:#x}");
        }
        for offset in not_matching {
            assert_eq!(lseek_errno(&profile, *offset), libc::EBADF, "{op} {offset:#x}");
        }
    }
}

#[test]
fn first_included_and_matching_rule_applies() {
    let rule = |errno: u16, extra: &str| {
        format!(r#"{{"names": ["lseek"], "action": "SCMP_ACT_ERRNO", "errnoRet": {errno}{extra}}}"#)
    };
    let offset_is_3 = r#", "args": [{"index": 1, "value": 3, "op": "SCMP_CMP_EQ"}]"#;
    // Two conditions on the same argument are alternatives.
    let offset_is_3_or_4 = r#", "args": [{"index": 1, "value": 3, "op": "SCMP_CMP_EQ"},
                               {"index": 1, "value": 4, "op": "SCMP_CMP_EQ"}]"#;
    let offset_is_4 = r#", "args": [{"index": 1, "value": 4, "op": "SCMP_CMP_EQ"}]"#;
    // The filter is for the default capabilities, which include CAP_CHOWN but not CAP_SYS_ADMIN.
    for (rules, expected) in [
        (vec![rule(70, offset_is_3), rule(71, "")], 70),
        (vec![rule(70, offset_is_4), rule(71, "")], 71),
        (vec![rule(72, offset_is_3_or_4)], 72),
        (vec![rule(70, r#", "includes": {"caps": ["CAP_SYS_ADMIN"]}"#)], libc::EBADF),
        (vec![rule(70, r#", "includes": {"caps": ["CAP_CHOWN"]}"#)], 70),
        (vec![rule(70, r#", "excludes": {"caps": ["CAP_CHOWN"]}"#)], libc::EBADF),
        (vec![rule(70, r#", "includes": {"minKernel": "4.8"}"#)], 70),
        (vec![rule(70, r#", "includes": {"minKernel": "99.1"}"#)], libc::EBADF),
        (vec![rule(70, r#", "includes": {"arches": ["s390x"]}"#)], libc::EBADF),
    ] {
        assert_eq!(lseek_errno(&profile(&rules.join(",")), 3), expected, "{rules:?}");
    }
}

#[test]
fn filter_is_limited_in_length() {
    let rule = |value| {
        format!(
            r#"{{"names": ["lseek", "read"], "action": "SCMP_ACT_LOG",
                "args": [{{"index": 1, "value": {value}, "op": "SCMP_CMP_EQ"}}]}}"#
        )
    };
    let rules: Vec<_> = (0..1000).map(rule).collect();
    let error = compile(&profile(&rules.join(",")), CapabilitySet::DEFAULT).unwrap_err();
    assert!(error.to_string().contains("use fewer conditions"), "{error}");
}
