//! Parses times, sizes and labels in scenario scripts.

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

/// Parses a number of CPUs, in billionths.
pub(super) fn nano_cpus(text: &str) -> anyhow::Result<u64> {
    let (whole, part) = text.split_once('.').unwrap_or((text, ""));
    let part = format!("{part:0<9}");
    let number =
        |text: &str| text.parse::<u64>().with_context(|| format!("{text:?} is not a valid number"));
    Ok(number(whole)? * 1_000_000_000 + number(&part)?)
}

/// Parses `key=value`.
pub(super) fn pair(text: &str) -> anyhow::Result<(String, String)> {
    let (key, value) = text.split_once('=').with_context(|| format!("{text:?} has no '='"))?;
    Ok((key.to_owned(), value.to_owned()))
}

/// Replaces each 25-character ID by its last digits, because the test IDs are consecutive numbers.
#[must_use]
pub(super) fn shorten_ids(text: &str) -> String {
    let mut words = text.split_inclusive(|c: char| !c.is_ascii_alphanumeric());
    let mut short = String::new();
    for word in words.by_ref() {
        let core = word.trim_end_matches(|c: char| !c.is_ascii_alphanumeric());
        if core.parse::<types::TaskId>().is_ok() {
            short.push_str(core.trim_start_matches('0'));
            short.push_str(&word[core.len()..]);
        } else {
            short.push_str(word);
        }
    }
    short
}
