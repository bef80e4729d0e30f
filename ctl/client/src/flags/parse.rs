//! Parsers for flag values, compatible with Docker.

pub mod env;
pub mod network;

pub use syntax::{
    amount, boolean, count, csv, device, host, key_value, mount, port, restart, tmpfs, ulimit,
    volume, words,
};

use types::preference::Preference;

/// Parses `spread=node.labels.X` into a preference, which consists of the label.
pub fn placement_preference(text: &str) -> Result<Preference, String> {
    let malformed = || "it must be spread=node.labels.NAME".to_owned();
    let (strategy, label) = text.split_once('=').ok_or_else(malformed)?;
    if !strategy.eq_ignore_ascii_case("spread") {
        return Err(format!(
            "unknown strategy {strategy:?}: use spread=node.labels.NAME or \
             spread=engine.labels.NAME"
        ));
    }
    if label.is_empty() { Err(malformed()) } else { Ok(label.into()) }
}

#[cfg(test)]
mod tests {
    use super::placement_preference;

    #[test]
    fn only_spread_with_a_label_is_accepted() {
        assert_eq!(placement_preference("spread=node.labels.zone"), Ok("node.labels.zone".into()));
        for text in ["node.labels.zone", "binpack=x", "spread="] {
            assert!(placement_preference(text).is_err(), "{text}");
        }
    }
}
