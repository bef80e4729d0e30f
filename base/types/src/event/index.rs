//! Positions in the list of events.

use std::str::FromStr;

/// Position of an event. In a cluster, it is the same on all managers.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display,
)]
#[display("{entry}.{number}")]
pub struct EventIndex {
    /// In a cluster, the index of the Raft log entry that has the event. Outside of one, the time
    /// at which the daemon started, in seconds.
    pub entry: u64,
    /// Number of the event in this entry.
    pub number: u32,
}

impl EventIndex {
    /// The position of the next event in the same entry.
    #[must_use]
    pub fn next(self) -> Self {
        Self { number: self.number.saturating_add(1), ..self }
    }

    /// The last position before this one.
    #[must_use]
    pub fn previous(self) -> Self {
        match self.number.checked_sub(1) {
            Some(number) => Self { number, ..self },
            None => Self { entry: self.entry.saturating_sub(1), number: u32::MAX },
        }
    }
}

impl FromStr for EventIndex {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parse = || {
            let (entry, number) = text.trim().split_once('.')?;
            Some(Self { entry: entry.parse().ok()?, number: number.parse().ok()? })
        };
        parse().ok_or_else(|| format!("{text:?} is not the index of an event, such as 4711.2"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn indexes_roundtrip_and_sort_by_number() {
        let index = |text: &str| text.parse::<EventIndex>();
        assert_eq!(index("4711.2").unwrap().to_string(), "4711.2");
        assert!(index("9.10").unwrap() > index("9.9").unwrap());
        assert!(index("10.0").unwrap() > index("9.10").unwrap());
        for invalid in ["", "4711", "1.2.3", "-1.2", "1.99999999999"] {
            assert!(index(invalid).is_err(), "{invalid}");
        }
    }
}
