//! The value of `--time`.

use jiff::civil::{DateTime, Time};
use jiff::tz::TimeZone;
use types::Timestamp;

pub(super) fn parse(text: &str) -> Result<Timestamp, String> {
    let zone = || {
        TimeZone::try_system().map_err(|_| "the local time zone is unknown, so name one".to_owned())
    };
    parse_in(text, jiff::Timestamp::now(), zone)
}

fn parse_in(
    text: &str,
    now: jiff::Timestamp,
    zone: impl Fn() -> Result<TimeZone, String>,
) -> Result<Timestamp, String> {
    // The log of PostgreSQL, `date` and people write times that RFC 3339 lacks.
    let zero = if text.find(':') == Some(1) { "0" } else { "" };
    let text = format!("{zero}{}", text.replace(" UTC", "Z").replace(" +", "+").replace(" -", "-"));
    let of_local = |local: DateTime| {
        let instant = zone()?.to_ambiguous_timestamp(local).unambiguous();
        instant.map_err(|_| {
            "the clocks have changed at that local time, so name its offset".to_owned()
        })
    };
    let instant = match (text.parse(), text.parse(), text.parse::<Time>()) {
        (Ok(instant), ..) => instant,
        (_, Ok(local), _) => of_local(local)?,
        // jiff would ignore the offset of a time without a date.
        (.., Ok(time)) if text.contains(':') && !text.contains(['+', '-']) => {
            of_local(zone()?.to_datetime(now).date().to_datetime(time))?
        }
        _ => return Err("it must be a local time such as 14:32 or \"2027-01-08 14:32:05\", or have a zone, as in 2027-01-08T13:32:05Z".to_owned()),
    };
    let nanos = u64::try_from(instant.as_nanosecond()).ok().filter(|nanos| *nanos > 0);
    nanos.map(Timestamp).ok_or_else(|| "it must be after 1970".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_without_a_zone_is_local() {
        let now = "2027-01-08T23:30:00Z".parse().unwrap();
        let parse = |text| parse_in(text, now, || Ok(TimeZone::get("Europe/Berlin").unwrap())).ok();
        for (text, expected) in [
            ("00:10", "2027-01-08T23:10:00Z"),
            ("2027-01-08 14:32:05.5", "2027-01-08T13:32:05.5Z"),
            ("2027-01-08T14:32Z", "2027-01-08T14:32:00Z"),
            ("2027-01-08 14:32:05+02", "2027-01-08T12:32:05Z"),
            ("9:05", "2027-01-09T08:05:00Z"),
            ("2027-01-08 14:32:05 UTC", "2027-01-08T14:32:05Z"),
            ("2027-01-08 14:32:05 -0100", "2027-01-08T15:32:05Z"),
            ("2026-10-25 02:30", ""),
            ("14:32+02", ""),
            ("14", ""),
            ("1969-01-01", ""),
            ("", ""),
        ] {
            assert_eq!(parse(text), expected.parse().ok(), "{text}");
        }
    }
}
