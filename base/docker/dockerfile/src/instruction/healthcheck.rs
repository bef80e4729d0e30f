//! Arguments of `HEALTHCHECK`.

use types::container_spec::Healthcheck;

use super::{Command, Problem};
use crate::flags::{Flags, Takes};

/// Parses `NONE`, or `[--interval=10s] CMD command`.
pub(super) fn parse(text: &str) -> Result<Healthcheck, Problem> {
    let (flags, rest) = Flags::split(text);
    let duration_flags = ["interval", "timeout", "start-period", "start-interval"];
    let known: Vec<_> =
        duration_flags.iter().chain(&["retries"]).map(|name| (*name, Takes::Value)).collect();
    flags.check(&known)?;
    let (kind, command) = rest.split_once(char::is_whitespace).unwrap_or((rest, ""));
    let command = command.trim_start();
    // As in Docker's API, the first word of `test` is its kind: `NONE`, `CMD` or `CMD-SHELL`.
    let test = match (kind.to_uppercase().as_str(), command) {
        ("", _) => {
            return Err("HEALTHCHECK requires at least one argument".to_owned().into());
        }
        ("NONE", "") => vec!["NONE".to_owned()],
        ("NONE", _) => return Err("HEALTHCHECK NONE takes no arguments".to_owned().into()),
        ("CMD", "") => return Err("Missing command after HEALTHCHECK CMD".to_owned().into()),
        ("CMD", command) => match Command::parse(command) {
            Command::Exec(words) => [vec!["CMD".to_owned()], words].concat(),
            Command::Shell(text) => vec!["CMD-SHELL".to_owned(), text],
        },
        _unknown => {
            return Err(format!("Unknown type {kind:?} in HEALTHCHECK (try CMD)").into());
        }
    };
    // For a missing flag, the durations and the retries are zero, which selects the default.
    let duration = |name: &str| {
        let value = flags.value(name);
        if value.is_empty() {
            return Ok(std::time::Duration::ZERO);
        }
        let parsed = types::duration::parse(&value);
        parsed.map_err(|problem| Problem::from(format!("--{name}={value}: {problem}")))
    };
    let retries = flags.value("retries");
    Ok(Healthcheck {
        test,
        interval: duration("interval")?,
        timeout: duration("timeout")?,
        start_period: duration("start-period")?,
        start_interval: duration("start-interval")?,
        retries: match retries.as_str() {
            "" => 0,
            text => text
                .parse()
                .map_err(|_| format!("--retries={text}: it must be a positive number"))?,
        },
    })
}
