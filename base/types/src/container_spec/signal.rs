//! Signals of Linux.

use std::str::FromStr;

use crate::text::Value;

/// Names by number, from 1 and without the prefix `SIG`, as on x86-64 and aarch64.
const NAMES: [&str; 31] = [
    "HUP", "INT", "QUIT", "ILL", "TRAP", "ABRT", "BUS", "FPE", "KILL", "USR1", "SEGV", "USR2",
    "PIPE", "ALRM", "TERM", "STKFLT", "CHLD", "CONT", "STOP", "TSTP", "TTIN", "TTOU", "URG",
    "XCPU", "XFSZ", "VTALRM", "PROF", "WINCH", "IO", "PWR", "SYS",
];
/// Further names with their numbers: three aliases, and the bounds of the real-time signals.
const OTHER_NAMES: [(&str, u8); 5] =
    [("IOT", 6), ("CLD", 17), ("POLL", 29), ("RTMIN", RTMIN), ("RTMAX", RTMAX)];
const RTMIN: u8 = 34; // The C library reserves 32 and 33.
const RTMAX: u8 = 64;

/// A signal: `SIGTERM`, `term`, `15`, `RTMIN+3` or `RTMAX-1`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Signal(u8);

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a valid signal: use a name such as SIGTERM, or a number from 1 to {RTMAX}")]
pub struct SignalError(String);

impl Signal {
    pub const KILL: Self = Self(9);
    pub const TERM: Self = Self(15);
    /// The highest number.
    pub const MAX: i32 = RTMAX as i32;

    pub fn number(self) -> i32 {
        self.0.into()
    }

    /// All names, including aliases, but without offsets such as `RTMIN+3`.
    pub fn names() -> impl Iterator<Item = String> {
        names_with_numbers().map(|(name, _)| format!("SIG{name}"))
    }
}

fn names_with_numbers() -> impl Iterator<Item = (&'static str, u8)> {
    NAMES.into_iter().zip(1..).chain(OTHER_NAMES)
}

impl FromStr for Signal {
    type Err = SignalError;

    fn from_str(text: &str) -> Result<Self, SignalError> {
        let upper = text.to_ascii_uppercase();
        let name = upper.strip_prefix("SIG").unwrap_or(&upper);
        let by_name = names_with_numbers().find(|(known, _)| *known == name);
        // A number is parsed from `text`, so that `SIG9` is refused.
        let by_number = parse_digits(text).filter(|number| (1..=RTMAX).contains(number));
        let found =
            by_name.map(|(_, number)| number).or(by_number).or_else(|| parse_real_time(name));
        found.map(Self).ok_or_else(|| SignalError(text.to_owned()))
    }
}

/// Parses digits only, because `parse` alone would also accept a sign.
fn parse_digits(text: &str) -> Option<u8> {
    let is_number = text.bytes().all(|byte| byte.is_ascii_digit());
    if is_number { text.parse().ok() } else { None }
}

/// Parses `RTMIN+3` or `RTMAX-1`.
fn parse_real_time(name: &str) -> Option<u8> {
    let found = match name.split_at_checked("RTMIN+".len())? {
        ("RTMIN+", offset) => RTMIN.checked_add(parse_digits(offset)?),
        ("RTMAX-", offset) => RTMAX.checked_sub(parse_digits(offset)?),
        _ => None,
    };
    found.filter(|number| (RTMIN..=RTMAX).contains(number))
}

impl Value for Signal {
    /// The normalized text that a spec stores: `SIG…` in upper case, or the number.
    fn spelling(text: String) -> String {
        let upper = text.to_ascii_uppercase();
        if upper.starts_with("SIG") || upper.starts_with(|first: char| first.is_ascii_digit()) {
            upper
        } else {
            format!("SIG{upper}")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::text::Text;

    #[test]
    fn only_names_and_numbers_of_signals_are_valid() {
        for (text, number, spelling) in [
            ("SIGTERM", 15, "SIGTERM"),
            ("term", 15, "SIGTERM"),
            ("SigKill", 9, "SIGKILL"),
            ("poll", 29, "SIGPOLL"),
            ("9", 9, "9"),
            ("64", 64, "64"),
            ("RTMIN", 34, "SIGRTMIN"),
            ("SIGRTMIN+3", 37, "SIGRTMIN+3"),
            ("rtmax-1", 63, "SIGRTMAX-1"),
            ("RTMAX-30", 34, "SIGRTMAX-30"),
        ] {
            let signal = Text::<Signal>::from(text);
            assert_eq!(signal.value(), Ok(&Signal(number)), "{text}");
            assert_eq!(signal, spelling);
        }
        for text in [
            "",
            "0",
            "65",
            "256",
            "-9",
            "+9",
            "SIG",
            "SIG9",
            "TERMINATE",
            "RTMIN+31",
            "RTMIN++3",
            "RTMAX--1",
            "RTMAX-31",
        ] {
            let error = text.parse::<Signal>().unwrap_err().to_string();
            assert!(error.contains("is not a valid signal"), "{error}");
        }
    }
}
