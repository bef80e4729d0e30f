//! Durations in the forms that Docker uses for containers.

use std::time::Duration;

const NANOS_PER_SECOND: u128 = 1_000_000_000;
// Lengths in seconds.
const MINUTE: u64 = 60;
const HOUR: u64 = 60 * MINUTE;
const DAY: u64 = 24 * HOUR;

/// The longest grace period. It represents `-1`, which means that the container is never killed.
pub const GRACE_PERIOD_MAX: Duration = Duration::from_hours(24 * 365 * 10);

/// Parses the seconds between the stop signal and SIGKILL.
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

/// Describes a duration approximately, in its largest unit: `About an hour`, `3 days`.
pub fn rounded(duration: Duration) -> String {
    let secs = duration.as_secs();
    // The thresholds are Docker's.
    match secs {
        0 => "Less than a second".to_owned(),
        1 => "1 second".to_owned(),
        _ if secs < MINUTE => format!("{secs} seconds"),
        _ if secs < 2 * MINUTE => "About a minute".to_owned(),
        _ if secs < HOUR => format!("{} minutes", secs / MINUTE),
        _ if secs < 90 * MINUTE => "About an hour".to_owned(),
        _ if secs < 2 * DAY => format!("{} hours", (secs + HOUR / 2) / HOUR),
        _ if secs < 14 * DAY => format!("{} days", secs / DAY),
        _ if secs < 60 * DAY => format!("{} weeks", secs / (7 * DAY)),
        _ if secs < 2 * 365 * DAY => format!("{} months", secs / (30 * DAY)),
        _ => format!("{} years", secs / (365 * DAY)),
    }
}

/// A duration in Go's format: `1m30s`, `1.5s`, `250ms`.
pub fn go_duration(duration: Duration) -> String {
    let nanos = duration.as_nanos();
    if nanos == 0 {
        return "0s".to_owned();
    }
    // Formats `value / unit` as a decimal number without trailing zeros.
    let decimal = |value: u128, unit: u128| {
        let digits = unit.ilog10() as usize;
        let text = format!("{}.{:0digits$}", value / unit, value % unit);
        text.trim_end_matches('0').trim_end_matches('.').to_owned()
    };
    match nanos {
        0..1_000 => format!("{nanos}ns"),
        1_000..1_000_000 => format!("{}µs", decimal(nanos, 1_000)),
        1_000_000..NANOS_PER_SECOND => format!("{}ms", decimal(nanos, 1_000_000)),
        _ => {
            let nanos_in_minute = nanos % (u128::from(MINUTE) * NANOS_PER_SECOND);
            let seconds = decimal(nanos_in_minute, NANOS_PER_SECOND);
            let hours = duration.as_secs() / HOUR;
            let minutes = duration.as_secs() % HOUR / MINUTE;
            match (hours, minutes) {
                (0, 0) => format!("{seconds}s"),
                (0, _) => format!("{minutes}m{seconds}s"),
                _ => format!("{hours}h{minutes}m{seconds}s"),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn go_durations() {
        for (nanos, expected) in [
            (0, "0s"),
            (5_000_000_000, "5s"),
            (1_500_000_000, "1.5s"),
            (250_000_000, "250ms"),
            (1_500, "1.5µs"),
            (7, "7ns"),
            (90_000_000_000, "1m30s"),
            (3_600_000_000_000, "1h0m0s"),
        ] {
            assert_eq!(go_duration(Duration::from_nanos(nanos)), expected);
        }
    }
}
