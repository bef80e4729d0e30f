//! Durations in the forms that Docker uses for containers.

use std::time::Duration;

const MINUTE: u64 = 60;
const HOUR: u64 = 60 * MINUTE;
const DAY: u64 = 24 * HOUR;

/// Grace period for `-1`, which means that the container is never killed.
pub const GRACE_PERIOD_MAX: Duration = Duration::from_hours(24 * 365 * 10);

/// Parses seconds between the stop signal and the end.
pub fn grace_period(text: &str) -> Result<Duration, String> {
    match text.parse::<i64>() {
        Ok(-1) => Ok(GRACE_PERIOD_MAX),
        Ok(seconds) => {
            let seconds = u64::try_from(seconds).map_err(|_| "it cannot be negative")?;
            Ok(Duration::from_secs(seconds).min(GRACE_PERIOD_MAX))
        }
        Err(_) => Err("it must be a number of seconds, or -1".to_owned()),
    }
}

/// A duration in its largest unit.
pub fn rounded(duration: Duration) -> String {
    let secs = duration.as_secs();
    match secs {
        0 => "Less than a second".to_owned(),
        1 => "1 second".to_owned(),
        2..MINUTE => format!("{secs} seconds"),
        MINUTE..120 => "About a minute".to_owned(),
        120..HOUR => format!("{} minutes", secs / MINUTE),
        HOUR..5400 => "About an hour".to_owned(),
        5400..172_800 => format!("{} hours", (secs + HOUR / 2) / HOUR),
        172_800..1_209_600 => format!("{} days", secs / DAY),
        1_209_600..5_184_000 => format!("{} weeks", secs / (7 * DAY)),
        5_184_000..63_072_000 => format!("{} months", secs / (30 * DAY)),
        _ => format!("{} years", secs / (365 * DAY)),
    }
}
