//! Arguments of `HEALTHCHECK`.

use types::container_spec::Healthcheck;

use super::{Command, Problem};
use crate::flags::{FlagKind, Flags};

/// Parses `NONE`, or `[--interval=10s] CMD command`.
pub(super) fn parse(text: &str) -> Result<Healthcheck, Problem> {
    let (flags, rest) = Flags::split(text);
    let known = ["interval", "timeout", "start-period", "start-interval", "retries"];
    flags.check(&known.map(|name| (name, FlagKind::Single)))?;
    let test = parse_test(rest)?;
    // For a missing flag, the durations and the retries are zero, which selects the default.
    let duration = |name: &str| match flags.value(name).as_str() {
        "" => Ok(std::time::Duration::ZERO),
        value => {
            types::duration::parse(value).map_err(|problem| format!("--{name}={value}: {problem}"))
        }
    };
    let retries = match flags.value("retries").as_str() {
        "" => Ok(0),
        value => {
            value.parse().map_err(|_| format!("--retries={value}: it must be a positive number"))
        }
    };
    Ok(Healthcheck {
        test,
        interval: duration("interval")?,
        timeout: duration("timeout")?,
        start_period: duration("start-period")?,
        start_interval: duration("start-interval")?,
        retries: retries?,
    })
}

/// Converts the text after the flags. As in Docker's API, the first word of the result is its kind:
/// `NONE`, `CMD` or `CMD-SHELL`.
fn parse_test(text: &str) -> Result<Vec<String>, Problem> {
    let (kind, command) = text.split_once(char::is_whitespace).unwrap_or((text, ""));
    match (kind.to_uppercase().as_str(), command.trim_start()) {
        ("", _) => Err("HEALTHCHECK requires at least one argument".into()),
        ("NONE", "") => Ok(vec!["NONE".to_owned()]),
        ("NONE", _) => Err("HEALTHCHECK NONE takes no arguments".into()),
        ("CMD", "") => Err("Missing command after HEALTHCHECK CMD".into()),
        ("CMD", command) => Ok(match Command::parse(command) {
            Command::Exec(words) => [vec!["CMD".to_owned()], words].concat(),
            Command::Shell(script) => vec!["CMD-SHELL".to_owned(), script],
        }),
        _ => Err(format!("Unknown type {kind:?} in HEALTHCHECK (try CMD)").into()),
    }
}
