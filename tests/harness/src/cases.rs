//! Runs several cases of a test on one cluster, whose start takes longer than a case.

use std::panic::{AssertUnwindSafe, catch_unwind};

/// Calls each function with the same argument, also after a failure, and reports each by its name.
#[macro_export]
macro_rules! cases {
    ($shared:expr, [$($case:path),+ $(,)?]) => {
        $crate::cases::run(&[$((stringify!($case), &|| $case($shared))),+])
    };
}

/// Runs named cases, for [`cases!`].
///
/// # Panics
/// At the end, if any of them has panicked.
#[track_caller]
pub fn run(cases: &[(&str, &dyn Fn())]) {
    let mut failed = vec![];
    for (name, case) in cases {
        if catch_unwind(AssertUnwindSafe(case)).is_ok() {
            println!("case {name} ... ok");
        } else {
            println!("case {name} ... FAILED");
            failed.push(*name);
        }
    }
    assert!(failed.is_empty(), "failed cases: {}", failed.join(", "));
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    fn counts(calls: &Cell<u32>) {
        calls.set(calls.get() + 1);
    }

    fn breaks(_: &Cell<u32>) {
        panic!("on purpose");
    }

    #[test]
    fn failed_case_is_named_and_hides_no_other() {
        let calls = Cell::new(0);
        let test = AssertUnwindSafe(|| cases!(&calls, [counts, breaks, counts]));
        let message = catch_unwind(test).unwrap_err().downcast::<String>();
        assert_eq!(*message.unwrap(), "failed cases: breaks");
        assert_eq!(calls.get(), 2);
    }
}
