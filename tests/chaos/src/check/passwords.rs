//! Checks that a protected route stays closed.

use super::Problems;
use crate::history::{History, Intrusion, node_name};

/// No task answers a request that lacks the password of its route. No fault is an excuse.
pub(super) fn check(history: &History) -> Problems {
    let describe = |Intrusion { at, node, request }: &Intrusion| {
        (*at, format!("{} has forwarded {request} without the password", node_name(*node)))
    };
    history.intrusions.iter().map(describe).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::testing::{accepts, add_fault, secs};
    use crate::schedule::FaultKind;

    #[test]
    fn no_fault_excuses_an_answer_without_the_password() {
        for is_answered in [false, true] {
            let is_accepted = accepts(check, |history| {
                add_fault(history, FaultKind::PowerLoss, 1, 10, 20);
                let intrusion = Intrusion { at: secs(20), node: 1, request: "GET /".to_owned() };
                history.intrusions.extend(is_answered.then_some(intrusion));
            });
            assert_eq!(is_accepted, !is_answered);
        }
    }
}
