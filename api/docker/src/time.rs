//! Times in parameters.

use types::Timestamp;

/// Parses Unix seconds with up to nine decimals, or an RFC 3339 time. An empty text is time zero.
pub(crate) fn point(text: &str) -> Result<Timestamp, String> {
    let (seconds, fraction) = text.split_once('.').unwrap_or((text, ""));
    let is_number = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
    if text.is_empty() {
        return Ok(Timestamp::default());
    }
    if !seconds.is_empty() && is_number(seconds) && is_number(fraction) && fraction.len() <= 9 {
        let seconds: u64 = seconds.parse().map_err(|_| format!("{text:?} is too large"))?;
        let nanos: u64 = format!("{fraction:0<9}").parse().unwrap_or_default();
        return Ok(Timestamp(Timestamp::from_secs(seconds).0.saturating_add(nanos)));
    }
    text.parse()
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
            assert_eq!(point(text).ok().map(|at| at.0), nanos, "{text}");
        }
    }
}
