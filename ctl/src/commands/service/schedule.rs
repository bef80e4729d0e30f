//! Flags for the schedule of a job.

use std::time::Duration;

use clap::Args;
use ctl_client::error::Error;
use ctl_client::flags::edit::set;
use types::schedule::Overlap;
use types::{ServiceSpec, duration};

use super::choices::Choices;

const OVERLAPS: Choices<Overlap> = Choices(&[
    ("forbid", Overlap::Forbid),
    ("allow", Overlap::Allow),
    ("replace", Overlap::Replace),
]);

#[derive(Args, Clone, Debug, Default)]
#[command(next_help_heading = "Schedule")]
pub(crate) struct ScheduleFlags {
    /// Run the job at these times instead of now: a cron expression such as "0 3 * * *"; empty
    /// removes the schedule
    #[arg(long, value_name = "CRON")]
    schedule: Option<String>,
    /// Time zone of the schedule, such as Europe/Berlin [default: UTC]
    #[arg(long, value_name = "ZONE")]
    schedule_timezone: Option<String>,
    /// Policy if the previous run is still active [default: forbid]
    #[arg(long, value_name = "POLICY", value_parser = OVERLAPS)]
    schedule_overlap: Option<Overlap>,
    /// How late a run may start after an outage of the managers [default: 1h]
    #[arg(long, value_name = "DURATION", value_parser = duration::parse, allow_hyphen_values = true)]
    schedule_window: Option<Duration>,
}

impl ScheduleFlags {
    /// An empty `--schedule` removes the schedule, and the other flags are then ignored.
    pub(crate) fn apply(self, spec: &mut ServiceSpec) -> Result<(), Error> {
        if let Some(expression) = self.schedule {
            if expression.trim().is_empty() {
                spec.schedule = None;
                return Ok(());
            }
            spec.schedule.get_or_insert_default().expression = expression;
        }
        let has_settings = self.schedule_timezone.is_some()
            || self.schedule_overlap.is_some()
            || self.schedule_window.is_some();
        let schedule = match &mut spec.schedule {
            Some(schedule) => schedule,
            None if has_settings => {
                let problem =
                    "the job has no schedule: use --schedule, such as --schedule \"0 3 * * *\"";
                return Err(Error::Usage(problem.to_owned()));
            }
            None => return Ok(()),
        };
        set(&mut schedule.timezone, self.schedule_timezone);
        set(&mut schedule.window, self.schedule_window);
        set(&mut schedule.overlap, self.schedule_overlap);
        Ok(())
    }
}
