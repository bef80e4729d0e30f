//! Loads profiles into the kernel and checks their effect.

use super::*;

fn profile(json: &str) -> SeccompProfile {
    serde_json::from_str(json).unwrap()
}

/// Loads a filter in a new thread, and returns the errno of `lseek` with this offset (argument 1).
/// It is EBADF if the filter allows the call, and else the arbitrary `errnoRet` of the rule.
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
    // The filter compares 32-bit halves. The `far_*` values differ from `BIG` in the upper half.
    const BIG: i64 = 5 << 32 | 7;
    let just_above = BIG + 1;
    let far_above = 6 << 32;
    let far_below = 4 << 32 | 9;
    // `MASKED_EQ` uses `BIG` as the mask and compares the result with `value_two`.
    for (op, value_two, matching, not_matching) in [
        ("EQ", 0, &[BIG][..], &[just_above, far_above, far_below, 7][..]),
        ("NE", 0, &[just_above, far_above, far_below, 7], &[BIG]),
        ("GE", 0, &[BIG, just_above, far_above, -1], &[far_below, BIG - 1, 0]),
        ("GT", 0, &[just_above, far_above], &[BIG, far_below, 0]),
        ("LE", 0, &[BIG, far_below, 0], &[just_above, far_above]),
        ("LT", 0, &[BIG - 1, far_below, 0], &[BIG, just_above, far_above]),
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
            assert_eq!(lseek_errno(&profile, *offset), 77, "{op} {offset:#x}");
        }
        for offset in not_matching {
            assert_eq!(lseek_errno(&profile, *offset), libc::EBADF, "{op} {offset:#x}");
        }
    }
}

#[test]
fn first_matching_rule_applies() {
    let errno_at_offset_3 = |rules: &str| {
        let json = format!(r#"{{"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [{rules}]}}"#);
        lseek_errno(&profile(&json), 3)
    };
    let rule = |errno: u16, extra: &str| {
        format!(r#"{{"names": ["lseek"], "action": "SCMP_ACT_ERRNO", "errnoRet": {errno}{extra}}}"#)
    };
    let offset_is_3 = r#", "args": [{"index": 1, "value": 3, "op": "SCMP_CMP_EQ"}]"#;
    let offset_is_3_or_4 = r#", "args": [{"index": 1, "value": 3, "op": "SCMP_CMP_EQ"},
                               {"index": 1, "value": 4, "op": "SCMP_CMP_EQ"}]"#;
    let offset_is_4 = r#", "args": [{"index": 1, "value": 4, "op": "SCMP_CMP_EQ"}]"#;
    // The filter is for the default capabilities, which include CAP_CHOWN but not CAP_SYS_ADMIN.
    for (list, expected) in [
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
        assert_eq!(errno_at_offset_3(&list.join(",")), expected, "{list:?}");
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
    let json =
        format!(r#"{{"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [{}]}}"#, rules.join(","));
    let error = compile(&profile(&json), CapabilitySet::DEFAULT).unwrap_err();
    assert!(error.to_string().contains("use fewer conditions"), "{error}");
}
