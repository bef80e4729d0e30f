//! Limits for the network bandwidth of a container.
//!
//! They are labels of the container, so that Docker's clients and compose files can set them.

use serde::{Deserialize, Serialize};

use crate::{Labels, size};

pub const RECEIVE_LABEL: &str = "swarm.network-receive-bps";
pub const SEND_LABEL: &str = "swarm.network-send-bps";

/// Name of the `ifb` device (Intermediate Functional Block) whose queue limits received traffic.
pub const RECEIVE_QUEUE: &str = "sw-receive";
/// The same for sent traffic. Statistics skip both, because real interfaces count the same bytes.
pub const SEND_QUEUE: &str = "sw-send";

/// Bytes per second on all networks of a container together. As in the labels, 0 means no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bandwidth {
    pub receive: u64,
    pub send: u64,
}

impl Bandwidth {
    /// Reads the labels of a container.
    pub fn of(labels: &Labels) -> Result<Self, String> {
        let rate = |label: &str| match labels.get(label) {
            Some(text) => size::bytes(text)
                .map_err(|problem| format!("invalid value {text:?} of label {label}: {problem}")),
            None => Ok(0),
        };
        Ok(Self { receive: rate(RECEIVE_LABEL)?, send: rate(SEND_LABEL)? })
    }

    /// Checks the labels of a container. `shares_network` is whether it uses the network namespace
    /// of another container or of the node, which it must not limit.
    pub fn check(labels: &Labels, shares_network: bool) -> Result<(), String> {
        if Self::of(labels)?.is_limited() && shares_network {
            Err(format!(
                "{RECEIVE_LABEL} and {SEND_LABEL} only limit a container's own interfaces: remove the \
                 limit, or use another network"
            ))
        } else {
            Ok(())
        }
    }

    #[must_use]
    pub fn is_limited(self) -> bool {
        self != Self::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_are_sizes_and_need_own_interfaces() {
        for (value, shares_network, is_valid) in [
            ("1.5m", false, true),
            ("1.5m", true, false),
            ("0", true, true),
            ("10mbit", false, false),
            ("-1", false, false),
            ("", false, false),
        ] {
            let labels = [(SEND_LABEL.to_owned(), value.to_owned())].into();
            let checked = Bandwidth::check(&labels, shares_network);
            assert_eq!(checked.is_ok(), is_valid, "{value}: {checked:?}");
        }
    }
}
