//! Parses the values in scenario scripts, and shortens the IDs in their output.

use std::time::Duration;

use anyhow::{Context as _, bail};
use types::dependency::{Dependency, DependencyCondition};

/// Parses `300ms`, `5s` or `2m`.
pub(super) fn duration(text: &str) -> anyhow::Result<Duration> {
    let digits = text.trim_end_matches(|c: char| !c.is_ascii_digit());
    let number: u64 = digits.parse().with_context(|| format!("{text:?} is not a valid time"))?;
    Ok(match &text[digits.len()..] {
        "ms" => Duration::from_millis(number),
        "s" => Duration::from_secs(number),
        "m" => Duration::from_secs(number * 60),
        unit => bail!("{text:?} has the unknown unit {unit:?}"),
    })
}

/// Parses `512M` or `2G`.
pub(super) fn bytes(text: &str) -> anyhow::Result<u64> {
    let digits = text.trim_end_matches(|c: char| !c.is_ascii_digit());
    let number: u64 = digits.parse().with_context(|| format!("{text:?} is not a valid size"))?;
    Ok(match &text[digits.len()..] {
        "M" => number << 20,
        "G" => number << 30,
        unit => bail!("{text:?} has the unknown unit {unit:?}"),
    })
}

/// Parses `db:healthy`, with `!` at the end if an update of `db` restarts the service.
pub(super) fn dependency(text: &str) -> anyhow::Result<Dependency> {
    let (service, condition) = text.split_once(':').context("it must be NAME:CONDITION")?;
    Ok(Dependency {
        service: service.to_owned(),
        condition: match condition.trim_end_matches('!') {
            "started" => DependencyCondition::Started,
            "healthy" => DependencyCondition::Healthy,
            "completed" => DependencyCondition::Completed,
            other => bail!("{other:?} is not a valid condition"),
        },
        restart: condition.ends_with('!'),
        required: true,
    })
}

/// Parses a number of CPUs, such as `1.5`, into billionths of a CPU.
pub(super) fn nano_cpus(text: &str) -> anyhow::Result<u64> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let billionths = format!("{fraction:0<9}");
    let parse_digits =
        |text: &str| text.parse::<u64>().with_context(|| format!("{text:?} is not a valid number"));
    Ok(parse_digits(whole)? * 1_000_000_000 + parse_digits(&billionths)?)
}

/// Parses `key=value`.
pub(super) fn pair(text: &str) -> anyhow::Result<(String, String)> {
    let (key, value) = text.split_once('=').with_context(|| format!("{text:?} has no '='"))?;
    Ok((key.to_owned(), value.to_owned()))
}

/// Removes the leading zeros of each ID in `text`. IDs in scenarios are consecutive numbers.
#[must_use]
pub(super) fn shorten_ids(text: &str) -> String {
    let words = text.split_inclusive(|c: char| !c.is_ascii_alphanumeric());
    let mut short = String::new();
    for word in words {
        let token = word.trim_end_matches(|c: char| !c.is_ascii_alphanumeric());
        if token.parse::<types::TaskId>().is_ok() {
            short.push_str(token.trim_start_matches('0'));
            short.push_str(&word[token.len()..]);
        } else {
            short.push_str(word);
        }
    }
    short
}
