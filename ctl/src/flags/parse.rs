//! Parsers for flag values, compatible with Docker.

pub(crate) mod env;
pub(crate) mod network;

pub(crate) use syntax::{
    amount, boolean, count, csv, device, host, key_value, mount, port, restart, tmpfs, ulimit,
    volume, words,
};

use types::preference::Preference;

/// Parses `spread=node.labels.X` and returns the label.
pub(crate) fn placement_preference(text: &str) -> Result<Preference, String> {
    match text.split_once('=') {
        Some((strategy, label)) if strategy.eq_ignore_ascii_case("spread") && !label.is_empty() => {
            Ok(label.into())
        }
        Some((strategy, _)) if !strategy.eq_ignore_ascii_case("spread") => Err(format!(
            "unknown strategy {strategy:?}: use spread=node.labels.NAME or \
                         spread=engine.labels.NAME"
        )),
        Some(_) | None => Err("it must be spread=node.labels.NAME".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::placement_preference;

    #[test]
    fn preferences() {
        assert_eq!(placement_preference("spread=node.labels.zone"), Ok("node.labels.zone".into()));
        for text in ["node.labels.zone", "binpack=x", "spread="] {
            assert!(placement_preference(text).is_err(), "{text}");
        }
    }
}
