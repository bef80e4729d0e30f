//! Parses the values in scenario scripts, and shortens the IDs in their output.

use std::time::Duration;

use anyhow::{Context as _, bail};
use types::dependency::{Dependency, DependencyCondition};

/// Splits `300ms` into `300` and `ms`.
fn split_unit(text: &str) -> (&str, &str) {
    text.split_at(text.trim_end_matches(|symbol: char| !symbol.is_ascii_digit()).len())
}

/// Parses `300ms`, `5s` or `2m`.
pub(super) fn duration(text: &str) -> anyhow::Result<Duration> {
    let (digits, unit) = split_unit(text);
    let number: u64 = digits.parse().with_context(|| format!("{text:?} is not a valid time"))?;
    Ok(match unit {
        "ms" => Duration::from_millis(number),
        "s" => Duration::from_secs(number),
        "m" => Duration::from_secs(number * 60),
        _ => bail!("{text:?} has the unknown unit {unit:?}"),
    })
}

/// Parses `512M` or `2G`.
pub(super) fn bytes(text: &str) -> anyhow::Result<u64> {
    let (digits, unit) = split_unit(text);
    let number: u64 = digits.parse().with_context(|| format!("{text:?} is not a valid size"))?;
    Ok(match unit {
        "M" => number << 20,
        "G" => number << 30,
        _ => bail!("{text:?} has the unknown unit {unit:?}"),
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
    let billionths = format!("{fraction:0<9}"); // Pads to nine digits: `5` becomes `500000000`.
    let parse = |digits: &str| {
        digits.parse::<u64>().with_context(|| format!("{digits:?} is not a valid number"))
    };
    Ok(parse(whole)? * 1_000_000_000 + parse(&billionths)?)
}

/// Parses `key=value`.
pub(super) fn pair(text: &str) -> anyhow::Result<(String, String)> {
    let (key, value) = text.split_once('=').with_context(|| format!("{text:?} has no '='"))?;
    Ok((key.to_owned(), value.to_owned()))
}

/// Removes the leading zeros of each ID in `text`. IDs in scenarios are consecutive numbers.
pub(super) fn shorten_ids(text: &str) -> String {
    let is_separator = |symbol: char| !symbol.is_ascii_alphanumeric();
    let mut short = String::new();
    for piece in text.split_inclusive(is_separator) {
        let word = piece.trim_end_matches(is_separator);
        let is_id = word.parse::<types::TaskId>().is_ok();
        short.push_str(if is_id { piece.trim_start_matches('0') } else { piece });
    }
    short
}
