//! Checks that the swarm reports what fails, and only of that.

use std::time::Duration;

use super::limits::{CRASH_ERROR, SLACK};
use super::{Problems, outages};
use crate::history::{History, Planned, Span, Stoppage, Subject, Time, Visit, node_name};

/// Visitors must have seen errors for this time, without a longer pause than [`ERROR_GAP_MAX`].
const ERRORS_MIN: Duration = Duration::from_mins(1);
const ERROR_GAP_MAX: Duration = Duration::from_secs(5);
/// A job for each minute starts within one, and is overdue two minutes later. A backup for each
/// minute is late after two.
const JOB_OVERDUE: Duration = Duration::from_mins(3);
const BACKUP_LATE: Duration = Duration::from_mins(2);
/// The time until the test sees a finding, which includes the pause between two overviews.
const FINDING_DELAY: Duration = Duration::from_secs(15);
/// The leader looks for findings every 15 s, and pauses for a minute after each message.
const MESSAGE_DELAY: Duration = Duration::from_secs(80);
/// After a message that a fault has interrupted, the leader pauses for up to 4 minutes.
const RETRY_DELAY: Duration = Duration::from_mins(4);
/// A swarm without faults that has not reported a failure after this time fails the checker.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(510);

/// If visitors have seen errors for a minute, or a job or a backup is overdue, a finding names the
/// service, and the receiver gets a message.
pub(super) fn check_silence(history: &History) -> Problems {
    let disturbances = outages::disturbed_periods(history, |_| true);
    let mut problems = Problems::new();
    for (subject, span, due) in failures(history, &disturbances) {
        let name = subject.service();
        let limit = outages::deadline(due, FINDING_DELAY, &disturbances);
        if !is_found(history, subject, Span::new(span.start, limit)) {
            problems
                .push((due, format!("{name} fails since {:.1?}, without a finding", span.start)));
        }
        let is_disturbed = disturbances.iter().any(|other| other.overlaps(span));
        let delay = if is_disturbed { MESSAGE_DELAY + RETRY_DELAY } else { MESSAGE_DELAY };
        // An error that has returned within minutes is not announced again, so any earlier message counts.
        let period = Span::new(Time::ZERO, outages::deadline(due, delay, &disturbances));
        if !is_announced(history, subject, period) {
            problems
                .push((due, format!("{name} fails since {:.1?}, without a message", span.start)));
        }
    }
    problems
}

/// The failures that have lasted for long enough, each with the time at which that was the case.
fn failures(history: &History, disturbances: &[Span]) -> Vec<(Subject, Span, Time)> {
    let mut failures = Vec::new();
    for site in [Subject::Shop, Subject::Kiosk, Subject::Blog] {
        let periods = error_periods(history, site).into_iter();
        failures.extend(periods.map(|span| (site, span, span.start + ERRORS_MIN)));
    }
    for &Stoppage { subject, span } in &history.truth.stoppages {
        // A fault can delay or end the run of a job.
        let patience = if subject == Subject::Report { JOB_OVERDUE } else { BACKUP_LATE };
        failures.push((subject, span, outages::deadline(span.start, patience, disturbances)));
    }
    failures.retain(|(_, span, due)| *due <= span.end);
    failures
}

fn error_periods(history: &History, site: Subject) -> Vec<Span> {
    let is_error = |visit: &&Visit| visit.site == site && visit.status >= Some(500);
    let mut times =
        Vec::from_iter(history.truth.visits.iter().filter(is_error).map(|visit| visit.at));
    times.sort();
    // A visitor that waits for a node without power sends nothing meanwhile.
    let has_succeeded = |span: Span| {
        let mut visits = history.truth.visits.iter();
        visits
            .any(|visit| visit.site == site && visit.status == Some(200) && span.contains(visit.at))
    };
    let is_one_period = |earlier: &Time, later: &Time| {
        *later - *earlier <= ERROR_GAP_MAX || !has_succeeded(Span::new(*earlier, *later))
    };
    times.chunk_by(is_one_period).map(|times| Span::new(times[0], times[times.len() - 1])).collect()
}

/// Whether a finding and a message of this period name the failure.
pub(crate) fn is_reported(history: &History, subject: Subject, period: Span) -> bool {
    is_found(history, subject, period) && is_announced(history, subject, period)
}

fn is_found(history: &History, subject: Subject, period: Span) -> bool {
    let overviews = history.truth.overviews.iter().filter(|overview| period.contains(overview.at));
    overviews.flat_map(|overview| &overview.errors).any(|line| names(line, subject))
}

fn is_announced(history: &History, subject: Subject, period: Span) -> bool {
    !history.truth.has_receiver || alarms(history, period).any(|(_, line)| names(line, subject))
}

fn names(line: &str, subject: Subject) -> bool {
    line.contains(subject.service()) && line.contains(subject.keyword())
}

/// The errors in the messages of a period.
fn alarms(history: &History, period: Span) -> impl Iterator<Item = (Time, &str)> {
    let lines = history.notifications.iter().flat_map(|message| {
        let at = message.unix_time.saturating_sub(history.epoch);
        message.text.lines().map(move |line| (at, line))
    });
    lines.filter(move |(at, line)| period.contains(*at) && line.starts_with("error: "))
}

/// The time for which an error may outlast its cause.
pub(crate) fn recovery_limit() -> Duration {
    CRASH_ERROR.time + SLACK
}

/// Once everything has worked for five minutes, no error remains. Planned work that costs no request
/// raises no alarm.
pub(super) fn check_false_alarms(history: &History) -> Problems {
    let truth = &history.truth;
    let mut problems = Problems::new();
    for span in &truth.recoveries {
        let mut overviews = truth.overviews.iter().filter(|overview| span.contains(overview.at));
        let limit = span.start + recovery_limit();
        match overviews.find(|overview| overview.errors.is_empty() || overview.at > limit) {
            None => problems.push((span.end, "`overview` does not answer".to_owned())),
            Some(overview) => problems.extend(
                overview.errors.iter().map(|line| (overview.at, format!("{line} ({CRASH_ERROR})"))),
            ),
        }
    }
    let Some(Planned { node, span }) = truth.planned else { return problems };
    let is_lost = |visit: &&Visit| visit.site == Subject::Blog && visit.status != Some(200);
    if let Some(visit) = truth.visits.iter().find(is_lost) {
        problems.push((visit.at, format!("planned work has cost a request: {:?}", visit.status)));
    }
    let subjects = [Subject::Blog.service().to_owned(), node_name(node)];
    for (at, line) in alarms(history, span) {
        if subjects.iter().any(|subject| line.starts_with(&format!("error: {subject}:"))) {
            problems.push((at, format!("planned work has raised an alarm: {line}")));
        }
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::testing::{accepts, secs};
    use crate::history::Notification;
    use crate::history::Overview;

    const REQUESTS: &str = "error: kiosk: requests: all requests to kiosk.example.com have failed";
    const TASKS: &str = "error: kiosk: tasks: 1 of 2 tasks run";

    fn show(history: &mut History, at: u64, line: Option<&str>) {
        let errors = Vec::from_iter(line.map(str::to_owned));
        history.truth.overviews.push(Overview { at: secs(at), errors });
    }

    fn announce(history: &mut History, at: u64, line: &str) {
        history.truth.has_receiver = true;
        let text = format!("Swarm 1:\n{line}");
        history.notifications.push(Notification { unix_time: history.epoch + secs(at), text });
    }

    #[test]
    fn minute_of_errors_needs_a_finding_and_a_message() {
        for (errors_until, (found_at, found), (announced_at, announced), is_valid) in [
            (70, (50, REQUESTS), (60, REQUESTS), true),
            (70, (50, TASKS), (60, REQUESTS), false),
            (70, (50, REQUESTS), (60, TASKS), false),
            (70, (80, REQUESTS), (80, REQUESTS), false),
            (70, (50, REQUESTS), (150, REQUESTS), false),
            (55, (50, TASKS), (60, TASKS), true),
        ] {
            let is_accepted = accepts(check_silence, |history| {
                for second in 0..100 {
                    let status = Some(if second <= errors_until { 500 } else { 200 });
                    history.truth.visits.push(Visit {
                        site: Subject::Kiosk,
                        at: secs(second),
                        status,
                    });
                }
                show(history, found_at, Some(found));
                announce(history, announced_at, announced);
            });
            assert_eq!(is_accepted, is_valid, "{errors_until} {found_at} {found} {announced}");
        }
    }

    #[test]
    fn overdue_jobs_and_backups_need_a_finding() {
        for (subject, until, line, is_valid) in [
            (Subject::Report, 200, Some("error: report: it is overdue"), true),
            (Subject::Report, 200, None, false),
            (Subject::Report, 170, None, true),
            (Subject::Ledger, 130, Some("error: ledger.1: its backup is late"), true),
            (Subject::Ledger, 130, None, false),
        ] {
            let is_accepted = accepts(check_silence, |history| {
                let span = Span::new(secs(0), secs(until));
                history.truth.stoppages.push(Stoppage { subject, span });
                show(history, 125, line);
            });
            assert_eq!(is_accepted, is_valid, "{subject:?} {until} {line:?}");
        }
    }

    #[test]
    fn lasting_errors_and_alarms_of_planned_work_are_rejected() {
        for (well_at, alarm, is_valid) in [
            (390, "error: ledger.1: backup: its backup is late", true),
            (420, "resolved: blog: tasks", false),
            (390, "error: blog: tasks: 1 of 2 tasks run", false),
            (390, "error: n5: node: it is down", false),
        ] {
            let is_accepted = accepts(check_false_alarms, |history| {
                history.truth.recoveries.push(Span::new(secs(100), secs(well_at)));
                show(history, well_at - 10, Some(TASKS));
                show(history, well_at, None);
                let span = Span::new(secs(500), secs(600));
                history.truth.planned = Some(Planned { node: 4, span });
                announce(history, 550, alarm);
            });
            assert_eq!(is_accepted, is_valid, "{well_at} {alarm}");
        }
    }
}
