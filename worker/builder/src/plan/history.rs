//! The texts of the image history, as BuildKit writes them.

use std::time::Duration;

use types::container_spec::Healthcheck;

use crate::remote::without_login;
use crate::step::{CopyStep, RunStep};

/// Suffix of the entries for `RUN`, `COPY` and `ADD`.
const SUFFIX: &str = " # buildkit";

/// The entry for `RUN`, with the number and values of its build arguments: `RUN |1 A=b make`.
pub(super) fn run(step: &RunStep, build_arguments: &[String]) -> String {
    let prefix = match build_arguments {
        [] => String::new(),
        all => format!("|{} {} ", all.len(), all.join(" ")),
    };
    format!("RUN {prefix}{}{SUFFIX}", step.args.join(" "))
}

/// The entry for `COPY` or `ADD`. `destination` is the path as the Dockerfile gives it, not the
/// absolute path in `step`.
pub(super) fn copy(keyword: &str, step: &CopyStep, destination: &str) -> String {
    let mut text = keyword.to_owned();
    if step.keeps_parents {
        text.push_str(" --parents");
    }
    for (flag, value) in [("chown", &step.owner), ("chmod", &step.mode)] {
        if !value.is_empty() {
            text.push_str(&format!(" --{flag}={value}"));
        }
    }
    for source in &step.sources {
        text.push_str(&format!(" {}", without_login(source)));
    }
    for (here_document, _) in &step.documents {
        text.push_str(&format!(" <<{here_document}"));
    }
    format!("{text} {destination}{SUFFIX}")
}

/// An entry like `ENV a=b c=d`.
pub(super) fn assignments(keyword: &str, values: &[(String, String)]) -> String {
    pairs(keyword, values.iter().map(|(name, value)| (name, Some(value.as_str()))))
}

/// Like [`assignments`], but a key without a value stands alone, as in `ARG a`.
pub(super) fn pairs<'a>(
    keyword: &str,
    pairs: impl IntoIterator<Item = (&'a String, Option<&'a str>)>,
) -> String {
    let mut text = keyword.to_owned();
    for (key, value) in pairs {
        text.push_str(&format!(" {key}"));
        text.extend(value.map(|value| format!("={value}")));
    }
    text
}

/// An entry like `CMD ["a" "b"]`.
pub(super) fn quoted(keyword: &str, words: &[String]) -> String {
    list(keyword, &words.iter().map(|word| go_quoted(word)).collect::<Vec<_>>())
}

/// An entry like `VOLUME [/a /b]`.
pub(super) fn list(keyword: &str, words: &[String]) -> String {
    format!("{keyword} [{}]", words.join(" "))
}

/// The entry for `HEALTHCHECK`, as Go prints its struct with `%+v`.
pub(super) fn healthcheck(check: &Healthcheck) -> String {
    format!(
        "HEALTHCHECK {{Test:[{}] Interval:{} Timeout:{} StartPeriod:{} StartInterval:{} Retries:{}}}",
        check.test.join(" "),
        go_duration(check.interval),
        go_duration(check.timeout),
        go_duration(check.start_period),
        go_duration(check.start_interval),
        check.retries
    )
}

fn go_quoted(text: &str) -> String {
    let mut quoted = String::from('"');
    for character in text.chars() {
        match character {
            '"' | '\\' => quoted.extend(['\\', character]),
            '\n' => quoted.push_str("\\n"),
            '\t' => quoted.push_str("\\t"),
            '\r' => quoted.push_str("\\r"),
            _ if character.is_control() => quoted += &format!("\\x{:02x}", u32::from(character)),
            _ => quoted.push(character),
        }
    }
    quoted + "\""
}

/// Formats a duration as Go does: `5m0s`, `1.5s`.
fn go_duration(duration: Duration) -> String {
    if duration.as_secs() == 0 && !duration.is_zero() {
        let micros = duration.subsec_micros();
        let (count, unit) =
            if micros.is_multiple_of(1000) { (micros / 1000, "ms") } else { (micros, "µs") };
        return format!("{count}{unit}");
    }
    let fraction = match format!("{:09}", duration.subsec_nanos()).trim_end_matches('0') {
        "" => String::new(),
        digits => format!(".{digits}"),
    };
    let seconds = duration.as_secs() % 60;
    let total_minutes = duration.as_secs() / 60;
    match (total_minutes / 60, total_minutes % 60) {
        (0, 0) => format!("{seconds}{fraction}s"),
        (0, minutes) => format!("{minutes}m{seconds}{fraction}s"),
        (hours, minutes) => format!("{hours}h{minutes}m{seconds}{fraction}s"),
    }
}
