//! The texts of the image history, as BuildKit writes them.

use std::time::Duration;

use types::container_spec::Healthcheck;

use crate::remote::without_login;
use crate::step::{CopyStep, RunStep};

/// Suffix of the entries for `RUN`, `COPY` and `ADD`.
const SUFFIX: &str = " # buildkit";

/// The entry for `RUN`, with the number and values of its build arguments: `RUN |1 A=b make`.
pub(super) fn run(step: &RunStep, arguments: &[String]) -> String {
    let arguments = match arguments {
        [] => String::new(),
        all => format!("|{} {} ", all.len(), all.join(" ")),
    };
    format!("RUN {arguments}{}{SUFFIX}", step.args.join(" "))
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
    for (name, _) in &step.documents {
        text.push_str(&format!(" <<{name}"));
    }
    format!("{text} {destination}{SUFFIX}")
}

/// An entry like `ENV a=b c=d`. A key without a value stands alone, as in `ARG a`.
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
    let words: Vec<String> = words.iter().map(|word| go_quoted(word)).collect();
    format!("{keyword} [{}]", words.join(" "))
}

/// An entry like `VOLUME [/a /b]`.
pub(super) fn list(keyword: &str, words: &[String]) -> String {
    format!("{keyword} [{}]", words.join(" "))
}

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
    for char in text.chars() {
        match char {
            '"' | '\\' => quoted.extend(['\\', char]),
            '\n' => quoted.push_str("\\n"),
            '\t' => quoted.push_str("\\t"),
            '\r' => quoted.push_str("\\r"),
            char if char.is_control() => quoted.push_str(&format!("\\x{:02x}", u32::from(char))),
            char => quoted.push(char),
        }
    }
    quoted + "\""
}

/// Formats a duration as Go does: `5m0s`, `1.5s`.
fn go_duration(duration: Duration) -> String {
    let minutes = duration.as_secs() / 60;
    let seconds = duration.as_secs() % 60;
    let fraction = format!("{:09}", duration.subsec_nanos());
    let fraction = match fraction.trim_end_matches('0') {
        "" => String::new(),
        digits => format!(".{digits}"),
    };
    match (minutes / 60, minutes % 60) {
        (0, 0) if seconds == 0 && !fraction.is_empty() => {
            let micros = duration.subsec_micros();
            match micros % 1000 {
                0 => format!("{}ms", micros / 1000),
                _ => format!("{micros}µs"),
            }
        }
        (0, 0) => format!("{seconds}{fraction}s"),
        (0, minutes) => format!("{minutes}m{seconds}{fraction}s"),
        (hours, minutes) => format!("{hours}h{minutes}m{seconds}{fraction}s"),
    }
}
