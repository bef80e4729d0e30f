//! Durations as whole nanoseconds, like in Docker's API, and as text in Go's format.

use std::time::Duration;

use serde::{Deserialize, Deserializer, Serializer};

/// As in Go, the limit is 63 bits of nanoseconds, or 292 years.
const NANOS_MAX: f64 = 9.2e18;

/// For `#[serde(with = "types::duration")]`. A duration beyond 584 years saturates.
pub fn serialize<S: Serializer>(value: &Duration, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_u64(u64::try_from(value.as_nanos()).unwrap_or(u64::MAX))
}

pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Duration, D::Error> {
    Ok(Duration::from_nanos(u64::deserialize(deserializer)?))
}

/// Parses a duration in Go's format: `1m30s`, `1.5h`, `250ms`. Only `0` is valid without a unit.
pub fn parse(text: &str) -> Result<Duration, String> {
    let syntax_error = || "it must be a duration like 10s, 1m30s or 250ms".to_owned();
    if text == "0" {
        return Ok(Duration::ZERO);
    }
    if let Some(rest) = text.strip_prefix('-') {
        let is_duration = parse(rest).is_ok();
        return Err(if is_duration { "it cannot be negative".to_owned() } else { syntax_error() });
    }
    if text.is_empty() {
        return Err(syntax_error());
    }
    let is_in_number = |character: char| character.is_ascii_digit() || character == '.';
    let mut rest = text;
    let mut nanos: f64 = 0.0;
    while !rest.is_empty() {
        let number_end = rest.find(|next| !is_in_number(next)).ok_or_else(syntax_error)?;
        let number: f64 = rest[..number_end].parse().map_err(|_| syntax_error())?;
        rest = &rest[number_end..];
        let unit_end = rest.find(is_in_number).unwrap_or(rest.len());
        let unit_nanos = match &rest[..unit_end] {
            "ns" => 1.0,
            "us" | "µs" | "μs" => 1e3, // The micro sign, and the Greek letter mu.
            "ms" => 1e6,
            "s" => 1e9,
            "m" => 60e9,
            "h" => 3600e9,
            _ => return Err(syntax_error()),
        };
        rest = &rest[unit_end..];
        nanos += number * unit_nanos;
    }
    if nanos > NANOS_MAX {
        return Err("it is too long".to_owned());
    }
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "the checks above exclude a sign and larger values"
    )]
    Ok(Duration::from_nanos(nanos.round() as u64))
}

/// Like [`parse`], but also accepts whole days, such as `30d`.
pub fn parse_with_days(text: &str) -> Result<Duration, String> {
    match text.strip_suffix('d').and_then(|number| number.parse::<u32>().ok()) {
        Some(days) => Ok(Duration::from_hours(u64::from(days) * 24)),
        None => parse(text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_have_the_format_of_go() {
        for (text, millis) in [
            ("0", 0),
            ("5s", 5000),
            ("1m30s", 90_000),
            ("1.5h", 5_400_000),
            ("250ms", 250),
            ("1h0m1s", 3_601_000),
        ] {
            assert_eq!(parse(text), Ok(Duration::from_millis(millis)), "{text}");
        }
        assert_eq!(parse("-5s").unwrap_err(), "it cannot be negative");
        for text in ["", "5", "s", "5x", "5s5", "-", "1.2.3s", "999999999h"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
