//! Times in queries of Docker's API, such as `since` and `until`.

use std::time::Duration;

use types::Timestamp;

const NANOSECOND_DIGITS: usize = 9;

/// Parses Unix seconds with decimals, or an RFC 3339 time. An empty text is zero, for no limit.
pub(crate) fn parse(text: &str) -> Result<Timestamp, String> {
    if text.is_empty() {
        return Ok(Timestamp::default());
    }
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let has_only_digits = whole.bytes().chain(fraction.bytes()).all(|byte| byte.is_ascii_digit());
    if whole.is_empty() || !has_only_digits || fraction.len() > NANOSECOND_DIGITS {
        return text.parse();
    }
    let seconds: u64 = whole.parse().map_err(|_| format!("{text:?} is too large"))?;
    // Padded with zeros on the right, the fraction is a number of nanoseconds.
    let nanos = format!("{fraction:0<NANOSECOND_DIGITS$}").parse().expect("it has nine digits");
    Ok(Timestamp::from_secs(seconds).plus(Duration::from_nanos(nanos)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_have_seconds_or_a_date() {
        for (text, nanos) in [
            ("", Some(0)),
            ("0", Some(0)),
            ("1700000000", Some(1_700_000_000_000_000_000)),
            ("1.5", Some(1_500_000_000)),
            ("1.000000001", Some(1_000_000_001)),
            ("1970-01-01T00:00:01Z", Some(1_000_000_000)),
            ("99999999999999999999999", None),
            ("-5", None),
            (".5", None),
            ("10m", None),
        ] {
            assert_eq!(parse(text).ok().map(|at| at.0), nanos, "{text}");
        }
    }
}
