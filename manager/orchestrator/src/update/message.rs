//! The parts of the status message of an update that a later plan reads again.
//!
//! The stored status has no fields for the cause of a rollback, or for the reason why an update
//! waits. Both are part of its message, so this module both writes and finds them. Messages that an
//! earlier leader has stored contain the same separators: they must not change.

use types::route::RequestCounts;

/// Start of the cause of a failure by the error rate.
const ERROR_RATE_CAUSE: &str = "due to errors in";

/// Separates the message from the task or service for which the update waits.
const WAITING: &str = "; waiting for ";

/// The cause of the failure of a trial whose candidates have answered with too many errors.
pub(crate) fn error_rate_cause(requests: RequestCounts) -> String {
    let (candidate_rate, stable_rate) = requests.error_rates();
    let rate = format!("{candidate_rate:.1}% of {} requests", requests.candidate);
    format!("{ERROR_RATE_CAUSE} {rate} to new tasks (stable: {stable_rate:.1}%)")
}

/// The message of a completed rollback. It repeats an [`error_rate_cause`] of the `previous`
/// message, which is recorded nowhere else. Other causes can be seen in the failed tasks.
pub(super) fn rollback_completed(previous: &str) -> String {
    match previous.split_once(ERROR_RATE_CAUSE) {
        Some((_, rates)) => format!("rollback completed {ERROR_RATE_CAUSE}{rates}"),
        None => "rollback completed".to_owned(),
    }
}

/// Replaces the reason for waiting at the end of a message, or removes it. `reason` must start with
/// "waiting for ", so that the next call finds it.
pub(super) fn with_waiting(message: &str, reason: Option<&str>) -> String {
    let base = message.split_once(WAITING).map_or(message, |(base, _)| base);
    reason.map_or_else(|| base.to_owned(), |reason| format!("{base}; {reason}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn completed_rollback_repeats_only_an_error_rate() {
        let cause = error_rate_cause(RequestCounts { candidate: 40, ..RequestCounts::default() });
        assert_eq!(cause, "due to errors in 0.0% of 40 requests to new tasks (stable: 0.0%)");
        let completed = rollback_completed(&format!("update rolled back {cause}"));
        assert_eq!(completed, format!("rollback completed {cause}"));
        assert_eq!(rollback_completed("manually requested rollback"), "rollback completed");
    }

    #[test]
    fn reason_for_waiting_replaces_the_previous_one() {
        let first = with_waiting("update in progress", Some("waiting for web.1: no node"));
        assert_eq!(first, "update in progress; waiting for web.1: no node");
        let second = with_waiting(&first, Some("waiting for the trial of db"));
        assert_eq!(second, "update in progress; waiting for the trial of db");
        assert_eq!(with_waiting(&second, None), "update in progress");
    }
}
