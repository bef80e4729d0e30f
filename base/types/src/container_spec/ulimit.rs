//! Resource limits of processes.

use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::text::{Text, Value};

const UNLIMITED: i64 = -1;

/// A resource limit with a name of `ulimit`, such as `nofile`. Its values can be `UNLIMITED`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Ulimit {
    pub name: Text<UlimitName>,
    pub soft: i64,
    pub hard: i64,
}

/// The resource of a [`Ulimit`]: those that Docker supports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UlimitName {
    Core,
    Cpu,
    Data,
    Fsize,
    Locks,
    Memlock,
    Msgqueue,
    Nice,
    Nofile,
    Nproc,
    Rss,
    Rtprio,
    Rttime,
    Sigpending,
    Stack,
}

/// The values of a limit are invalid. Each variant has the limit as `NAME=SOFT:HARD`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UlimitError {
    #[error("{0} is negative: use -1 for unlimited")]
    Negative(String),
    #[error("{0}: the soft limit must not exceed the hard limit")]
    SoftAboveHard(String),
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0:?} is not a valid ulimit: valid values are {names}",
    names = UlimitName::ALL.map(|(name, _)| name).join(", ")
)]
pub struct UlimitNameError(String);

impl Ulimit {
    /// The soft and the hard limit; `u64::MAX` means unlimited.
    pub fn limits(&self) -> Result<(u64, u64), UlimitError> {
        let shown = || format!("{}={}:{}", self.name, self.soft, self.hard);
        let limit = |value: i64| match value {
            UNLIMITED => Ok(u64::MAX),
            value => u64::try_from(value).map_err(|_| UlimitError::Negative(shown())),
        };
        let soft = limit(self.soft)?;
        let hard = limit(self.hard)?;
        if soft > hard {
            return Err(UlimitError::SoftAboveHard(shown()));
        }
        Ok((soft, hard))
    }
}

impl UlimitName {
    /// Each resource with its name in specs.
    pub const ALL: [(&'static str, Self); 15] = [
        ("core", Self::Core),
        ("cpu", Self::Cpu),
        ("data", Self::Data),
        ("fsize", Self::Fsize),
        ("locks", Self::Locks),
        ("memlock", Self::Memlock),
        ("msgqueue", Self::Msgqueue),
        ("nice", Self::Nice),
        ("nofile", Self::Nofile),
        ("nproc", Self::Nproc),
        ("rss", Self::Rss),
        ("rtprio", Self::Rtprio),
        ("rttime", Self::Rttime),
        ("sigpending", Self::Sigpending),
        ("stack", Self::Stack),
    ];
}

impl FromStr for UlimitName {
    type Err = UlimitNameError;

    fn from_str(text: &str) -> Result<Self, UlimitNameError> {
        let found = Self::ALL.into_iter().find(|(name, _)| *name == text);
        found.map(|(_, resource)| resource).ok_or_else(|| UlimitNameError(text.to_owned()))
    }
}

/// Allows [`Text`] to keep the user's text together with the result of parsing it.
impl Value for UlimitName {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_and_names_are_checked() {
        for (soft, hard, expected) in [
            (1024, 2048, Ok((1024, 2048))),
            (-1, -1, Ok((u64::MAX, u64::MAX))),
            (0, -1, Ok((0, u64::MAX))),
            (-1, 5, Err("nofile=-1:5: the soft limit must not exceed")),
            (6, 5, Err("nofile=6:5: the soft limit must not exceed")),
            (-2, 5, Err("nofile=-2:5 is negative: use -1")),
        ] {
            let limits = Ulimit { name: "nofile".into(), soft, hard }.limits();
            match (limits, expected) {
                (Ok(limits), Ok(expected)) => assert_eq!(limits, expected),
                (Err(error), Err(expected)) => assert!(error.to_string().starts_with(expected)),
                (limits, _) => panic!("{soft}:{hard}: {limits:?}"),
            }
        }
        // Linux has the limit `as` (address space), but Docker does not support it.
        for name in ["", "as", "NOFILE", "files"] {
            let error = name.parse::<UlimitName>().unwrap_err().to_string();
            assert!(error.contains("valid values are core, cpu"), "{error}");
        }
    }
}
