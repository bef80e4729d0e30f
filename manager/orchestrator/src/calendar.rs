//! The times of a schedule: cron expressions and time zones.
//!
//! When clocks are set forward, a run in the missing hour starts right after it. When they are set
//! back, a run at a fixed time starts once, and one that repeats every hour or more often starts in
//! both hours.

use croner::Cron;
use croner::parser::{CronParser, FixedTimeRule, Seconds, Year};
use jiff::ZonedDateTime;
use jiff::tz::TimeZone;
use types::{Schedule, Timestamp};

/// Some editors start a file with this invisible character.
const BYTE_ORDER_MARK: char = '\u{feff}';

/// The parsed schedule of a job.
#[derive(Clone, Debug)]
pub struct Calendar {
    cron: Cron,
    zone: TimeZone,
}

/// An invalid field of a schedule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InvalidSchedule {
    /// Name of the field in JSON.
    pub field: &'static str,
    pub problem: String,
}

impl Calendar {
    /// Parses a schedule.
    ///
    /// # Errors
    /// Fails if the expression or the time zone is invalid, or if the expression matches no date.
    pub fn new(schedule: &Schedule) -> Result<Self, InvalidSchedule> {
        let invalid = |field, problem| InvalidSchedule { field, problem };
        let text = schedule.expression.trim_matches([BYTE_ORDER_MARK, ' ']);
        let parser = CronParser::builder()
            .seconds(Seconds::Disallowed)
            .year(Year::Disallowed)
            // A time without a wildcard counts as fixed, and starts once in a repeated hour.
            .fixed_time_rule(FixedTimeRule::NoWildcard)
            .build();
        let cron = parser.parse(text).map_err(|error| {
            let problem = format!(
                "{:?} is not a cron expression such as \"0 3 * * *\" (minute, hour, day of month, \
                 month, day of week): {error}",
                schedule.expression
            );
            invalid("Expression", problem)
        })?;
        let zone = match schedule.timezone.trim() {
            "" => TimeZone::UTC,
            name => TimeZone::get(name).map_err(|_| {
                let problem = format!("{name:?} is not a time zone such as Europe/Berlin or UTC");
                invalid("Timezone", problem)
            })?,
        };
        let calendar = Self { cron, zone };
        // This finds dates that never occur, such as February 30.
        if calendar.after(Timestamp::from_secs(0)).is_none() {
            let problem = format!("{:?} matches no date", schedule.expression);
            return Err(invalid("Expression", problem));
        }
        Ok(calendar)
    }

    /// The first scheduled time after `time`; `None` if there is none in the representable range.
    #[must_use]
    pub fn after(&self, time: Timestamp) -> Option<Timestamp> {
        let instant = jiff::Timestamp::from_nanosecond(i128::from(time.0)).ok()?;
        let local_time = ZonedDateTime::new(instant, self.zone.clone());
        let includes_start = false;
        let next = self.cron.find_next_occurrence(&local_time, includes_start).ok()?;
        u64::try_from(next.timestamp().as_nanosecond()).ok().map(Timestamp)
    }

    fn times_after(&self, start: Timestamp) -> impl Iterator<Item = Timestamp> {
        std::iter::successors(self.after(start), move |last| self.after(*last))
    }

    /// The last scheduled time after `from`, up to and including `to`.
    pub(crate) fn last_between(&self, from: Timestamp, to: Timestamp) -> Option<Timestamp> {
        self.times_after(from).take_while(|time| *time <= to).last()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn schedule(expression: &str, timezone: &str) -> Schedule {
        Schedule {
            expression: expression.to_owned(),
            timezone: timezone.to_owned(),
            ..Schedule::default()
        }
    }

    fn time(text: &str) -> Timestamp {
        let time: jiff::Timestamp = text.parse().unwrap();
        Timestamp(time.as_nanosecond().try_into().unwrap())
    }

    #[test]
    fn daylight_saving_time_skips_and_repeats_no_run() {
        // Berlin has no 2:30 on 2026-03-29, and two on 2026-10-25. Each row has an expression, a
        // start time and the next three runs, in UTC.
        let table: [(&str, &str, [&str; 3]); 5] = [
            (
                "30 2 * * *",
                "2026-03-28T01:30:00Z",
                ["2026-03-29T01:00:00Z", "2026-03-30T00:30:00Z", "2026-03-31T00:30:00Z"],
            ),
            (
                "0 * * * *",
                "2026-03-29T00:00:00Z",
                ["2026-03-29T01:00:00Z", "2026-03-29T02:00:00Z", "2026-03-29T03:00:00Z"],
            ),
            (
                "30 2 * * *",
                "2026-10-24T00:30:00Z",
                ["2026-10-25T00:30:00Z", "2026-10-26T01:30:00Z", "2026-10-27T01:30:00Z"],
            ),
            (
                "0,30 2 * * *",
                "2026-10-24T23:00:00Z",
                ["2026-10-25T00:00:00Z", "2026-10-25T00:30:00Z", "2026-10-26T01:00:00Z"],
            ),
            (
                "0 * * * *",
                "2026-10-24T23:00:00Z",
                ["2026-10-25T00:00:00Z", "2026-10-25T01:00:00Z", "2026-10-25T02:00:00Z"],
            ),
        ];
        for (expression, from, expected) in table {
            let calendar = Calendar::new(&schedule(expression, "Europe/Berlin")).unwrap();
            let times: Vec<_> = calendar.times_after(time(from)).take(3).collect();
            assert_eq!(times, expected.map(time), "{expression} after {from}");
        }
    }

    #[test]
    fn day_of_month_or_weekday_suffices_without_plus() {
        // Odd days or Mondays; with `+`, odd days that are Mondays. 2026-01-12 is a Monday.
        for (expression, days) in [
            ("0 0 */2 * 1", ["01-09", "01-11", "01-12"]),
            ("0 0 */2 * +1", ["01-19", "02-09", "02-23"]),
        ] {
            let calendar = Calendar::new(&schedule(expression, "")).unwrap();
            let times = calendar.times_after(time("2026-01-08T00:00:00Z"));
            let expected = days.map(|day| time(&format!("2026-{day}T00:00:00Z")));
            assert_eq!(times.take(3).collect::<Vec<_>>(), expected, "{expression}");
        }
    }

    #[test]
    fn invalid_schedules_name_the_field_and_valid_ones_are_accepted() {
        for (expression, timezone, field, problem_part) in [
            ("", "", "Expression", "0 3 * * *"),
            ("60 3 * * *", "", "Expression", "out of bounds"),
            ("0 3 * * * *", "", "Expression", "5 fields"),
            ("0 0 30 2 *", "", "Expression", "matches no date"),
            ("0 3 * * *", "Mars/Base", "Timezone", "Europe/Berlin"),
        ] {
            let error = Calendar::new(&schedule(expression, timezone)).unwrap_err();
            assert_eq!(error.field, field, "{expression}");
            assert!(error.problem.contains(problem_part), "{}", error.problem);
        }
        for (expression, timezone) in [
            ("@daily", ""),
            ("\u{feff} 0  3 * * MON\r\n", "europe/berlin"),
            ("*/15 8-17 * JAN-MAR 1-5", "UTC"),
        ] {
            let parsed = Calendar::new(&schedule(expression, timezone));
            assert!(parsed.is_ok(), "{expression}: {parsed:?}");
        }
    }
}
