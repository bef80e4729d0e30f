//! Selects the times at which a scheduled job runs, whatever the clock has shown before.
//!
//! If the last run lies in the future, either its clock or the present one is wrong.
//! The job therefore follows the present clock, and only leaves out the times that it has already
//! had. It remembers two [`Series`] of such times. For a daily job:
//!
//! ```text
//! clock             runs   present series   other series
//! May 1 to 10       yes    May 1 to 10
//! May 3, wrong      no     May 1 to 10
//! June 20, wrong    yes    June 20          May 1 to 10
//! May 10            no     June 20          May 1 to 10
//! May 11            yes    May 11           June 20
//! ```

use std::time::Duration;

use types::Timestamp;
use types::schedule::Series;
use types::service::JobStatus;
use types::timestamp::CLOCK_TOLERANCE;

use crate::calendar::Calendar;

/// The schedule of a job, without the times that it has had.
pub struct Timetable<'a> {
    calendar: &'a Calendar,
    present: Series,
    other: Series,
}

impl<'a> Timetable<'a> {
    #[must_use]
    pub fn new(calendar: &'a Calendar, status: &JobStatus) -> Self {
        let last = status.scheduled_at;
        let first = if status.scheduled_since.is_set() { status.scheduled_since } else { last };
        Self { calendar, present: Series { first, last }, other: status.other_series }
    }

    /// The time of the next run after `now`.
    #[must_use]
    pub fn next(&self, now: Timestamp) -> Option<Timestamp> {
        // The clock of a new leader can be slightly behind the last scheduled time.
        let mut time = self.calendar.after(now.max(self.present.last.unless_ahead(now)))?;
        while let Some(series) = self.series_of(time) {
            time = self.calendar.after(series.last)?;
        }
        Some(time)
    }

    /// The latest time that is due. Earlier ones are missed, and so are those beyond the `window`,
    /// which says how late a run may start.
    pub(crate) fn due(&self, window: Duration, now: Timestamp) -> Option<Timestamp> {
        let ends = [self.present.last, self.other.last].into_iter();
        let latest = ends.filter(|time| time.is_set() && !time.is_ahead_of(now)).max();
        // Without an earlier run, nothing shows that the job has missed a time.
        let lateness = if latest.is_some() { window } else { window.min(CLOCK_TOLERANCE) };
        let lateness_nanos = u64::try_from(lateness.as_nanos()).unwrap_or(u64::MAX);
        let earliest = Timestamp(now.0.saturating_sub(lateness_nanos));
        let time = self.calendar.last_between(earliest.max(latest.unwrap_or(earliest)), now)?;
        self.series_of(time).is_none().then_some(time)
    }

    /// Adds a time, whose run starts or is skipped, to the status of the job.
    pub(crate) fn record(&self, time: Timestamp, status: JobStatus) -> JobStatus {
        let Self { calendar, present, other } = *self;
        let (scheduled_since, other_series) = if calendar.after(present.last) == Some(time) {
            (present.first, other)
        } else if other.last > time.max(present.last) {
            // The clock may still be behind, and return to the other series.
            (time, other)
        } else {
            (time, present)
        };
        JobStatus { scheduled_at: time, scheduled_since, other_series, ..status }
    }

    fn series_of(&self, time: Timestamp) -> Option<Series> {
        [self.present, self.other].into_iter().find(|series| series.contains(time))
    }
}

#[cfg(test)]
mod tests {
    use types::schedule::Schedule;

    use super::*;

    #[test]
    fn schedule_follows_the_clock_and_repeats_no_run() {
        let schedule = Schedule { expression: "0 * * * *".to_owned(), ..Schedule::default() };
        let calendar = Calendar::new(&schedule).unwrap();
        let at = |hour: u64| Timestamp::from_secs(hour * 3600);
        // The job is created in hour 100. The hours that the clock shows, the runs, and the next.
        let table: [(&[u64], &[u64], u64); 5] = [
            (&[101, 900, 101, 102, 103], &[101, 900, 102, 103], 104),
            (&[101, 900, 950, 102], &[101, 900, 950, 102], 103),
            (&[101, 102, 103, 101, 102], &[101, 102, 103], 104),
            (&[101, 102, 1, 2, 50, 102, 103], &[101, 102, 1, 2, 50, 103], 104),
            (&[101, 102, 99, 100, 101], &[101, 102, 99], 103),
        ];
        for (clock, expected, next) in table {
            let mut status = JobStatus::new(Some(&schedule), at(100));
            let mut runs = vec![];
            for &hour in clock {
                let timetable = Timetable::new(&calendar, &status);
                if let Some(time) = timetable.due(schedule.window, at(hour)) {
                    status = timetable.record(time, status);
                    runs.push(hour);
                }
            }
            assert_eq!(runs, expected, "{clock:?}");
            let now = at(*clock.last().unwrap());
            assert_eq!(Timetable::new(&calendar, &status).next(now), Some(at(next)), "{clock:?}");
        }
    }
}
