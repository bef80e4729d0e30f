//! Timestamps, and the only function that reads the system clock.

use std::fmt;
use std::time::Duration;

const NANOS_PER_SECOND: u64 = 1_000_000_000;

/// Clocks that differ by no more than this both count as right.
pub const CLOCK_TOLERANCE: Duration = Duration::from_mins(1);

/// Nanoseconds since the Unix epoch, UTC. Zero means that the time is not set.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Debug)]
#[debug("{self}")]
pub struct Timestamp(pub u64);

impl Timestamp {
    /// Reads the system clock. Only the outermost functions call it, and pass the time on.
    #[must_use]
    #[expect(clippy::disallowed_methods, reason = "the one place that reads the wall clock")]
    pub fn now() -> Self {
        let since_epoch = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
        Self(saturating_nanos(since_epoch.unwrap_or(Duration::ZERO)))
    }

    /// The time that is this many seconds after the epoch.
    #[must_use]
    pub fn from_secs(secs: u64) -> Self {
        Self(secs.saturating_mul(NANOS_PER_SECOND))
    }

    /// Time elapsed since `earlier`; zero if it is in the future.
    #[must_use]
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }

    /// This time plus a duration, saturating at the maximum.
    #[must_use]
    pub fn plus(self, by: Duration) -> Self {
        Self(self.0.saturating_add(saturating_nanos(by)))
    }

    /// This time minus a duration, saturating at zero.
    #[must_use]
    pub fn minus(self, by: Duration) -> Self {
        Self(self.0.saturating_sub(saturating_nanos(by)))
    }

    /// Whether this time of a past event lies in the future, beyond [`CLOCK_TOLERANCE`]. Either the
    /// clock that has recorded it was ahead, or the present one is behind.
    #[must_use]
    pub fn is_ahead_of(self, now: Self) -> bool {
        self.since(now) > CLOCK_TOLERANCE
    }

    /// This time as the start of a wait: zero if it [is ahead](Self::is_ahead_of), so that the wait
    /// is over. Not for waits that end with a deletion, because the event may be recent.
    #[must_use]
    pub fn unless_ahead(self, now: Self) -> Self {
        if self.is_ahead_of(now) { Self::default() } else { self }
    }

    /// False for the zero timestamp.
    #[must_use]
    pub fn is_set(self) -> bool {
        self.0 != 0
    }
}

fn saturating_nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

impl fmt::Display for Timestamp {
    /// RFC 3339 with nanoseconds, as in Docker's API.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let at = time::OffsetDateTime::from_unix_timestamp_nanos(i128::from(self.0))
            .expect("u64 nanoseconds end in the year 2554");
        let text = at
            .format(&time::format_description::well_known::Rfc3339)
            .expect("a UTC date formats as RFC 3339");
        f.pad(&text)
    }
}

impl std::str::FromStr for Timestamp {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        let at = time::OffsetDateTime::parse(text, &time::format_description::well_known::Rfc3339)
            .map_err(|error| format!("{text:?} is not a valid RFC 3339 time: {error}"))?;
        u64::try_from(at.unix_timestamp_nanos())
            .map(Self)
            .map_err(|_| format!("{text:?} is before 1970"))
    }
}

impl serde::Serialize for Timestamp {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> serde::Deserialize<'de> for Timestamp {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = <std::borrow::Cow<'_, str>>::deserialize(deserializer)?;
        text.parse().map_err(serde::de::Error::custom)
    }
}

/// Parses an RFC 3339 timestamp, Unix time in seconds with optional decimals, or a duration before
/// `now`. In a timestamp, the time defaults to midnight, the seconds to 0, and the zone to UTC.
pub fn point(text: &str, now: Timestamp) -> Result<Timestamp, String> {
    // Tries the text as it is, and with the missing zone, time and zone, or seconds and zone.
    for missing in ["", "Z", "T00:00:00Z", ":00Z"] {
        if let Ok(at) = format!("{text}{missing}").parse::<Timestamp>() {
            return Ok(at);
        }
    }
    if let Some(at) = parse_unix_time(text) {
        return Ok(at);
    }
    match crate::duration::parse(text) {
        Ok(ago) => Ok(Timestamp(now.0.saturating_sub(saturating_nanos(ago)))),
        Err(_) => {
            Err("it must be a timestamp like 2026-01-02T13:23:37Z, Unix time in seconds, or a \
             relative time like 42m"
                .to_owned())
        }
    }
}

fn parse_unix_time(text: &str) -> Option<Timestamp> {
    const FRACTION_DIGITS: usize = 9;
    let (secs, fraction) = text.split_once('.').unwrap_or((text, ""));
    let is_digits = |part: &str| part.bytes().all(|byte| byte.is_ascii_digit());
    if !is_digits(fraction) || !is_digits(secs) || fraction.len() > FRACTION_DIGITS {
        return None;
    }
    let fraction_nanos: u64 = format!("{fraction:0<FRACTION_DIGITS$}").parse().ok()?;
    let whole_nanos = secs.parse::<u64>().ok()?.checked_mul(NANOS_PER_SECOND)?;
    whole_nanos.checked_add(fraction_nanos).map(Timestamp)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamp_roundtrips_as_text() {
        let at = Timestamp(1_700_000_000_123_456_789);
        assert_eq!(at.to_string(), "2023-11-14T22:13:20.123456789Z");
        assert_eq!(at.to_string().parse::<Timestamp>(), Ok(at));
    }

    #[test]
    fn points_in_time_are_parsed() {
        let now = Timestamp::from_secs(1_000_000);
        for (text, expected) in [
            ("2023-11-14T22:13:20Z", Timestamp::from_secs(1_700_000_000)),
            ("2023-11-14T23:13:20+01:00", Timestamp::from_secs(1_700_000_000)),
            ("2023-11-14T22:13:20", Timestamp::from_secs(1_700_000_000)),
            ("2023-11-14T22:13", Timestamp::from_secs(1_699_999_980)),
            ("2023-11-14", Timestamp::from_secs(1_699_920_000)),
            ("1700000000", Timestamp::from_secs(1_700_000_000)),
            ("1.5", Timestamp(1_500_000_000)),
            ("10m", Timestamp::from_secs(999_400)),
        ] {
            assert_eq!(point(text, now), Ok(expected), "{text}");
        }
        for text in ["", "yesterday", "-5m", "2023-13-01", "."] {
            assert!(point(text, now).is_err(), "{text}");
        }
    }
}
