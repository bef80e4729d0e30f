//! The state of `swarmctl node reboot`, which a label of the node keeps while it is drained.
//!
//! The label has the earlier availability and boot ID, as in `swarm.reboot=active 3f2a`. A repeated
//! command thus knows whether the machine has rebooted, and what to restore.

use crate::NodeSpec;
use crate::node::Availability;

const LABEL: &str = "swarm.reboot";

/// A node as it was before it was drained for a reboot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PendingReboot {
    pub availability: Availability,
    pub boot_id: String,
}

/// A user has written the label, so it does not show whether the machine has rebooted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the label {LABEL} is {0:?} instead of an availability and a boot ID: remove it with `swarmctl \
     node update --label-rm {LABEL} NODE`"
)]
pub struct InvalidRebootLabel(String);

impl PendingReboot {
    pub fn of(spec: &NodeSpec) -> Result<Option<Self>, InvalidRebootLabel> {
        let parse =
            |label: &String| Self::parse(label).ok_or_else(|| InvalidRebootLabel(label.clone()));
        spec.labels.get(LABEL).map(parse).transpose()
    }

    fn parse(label: &str) -> Option<Self> {
        let (word, boot_id) = label.split_once(' ')?;
        let availability = [Availability::Active, Availability::Pause, Availability::Drain]
            .into_iter()
            .find(|availability| availability.to_string() == word)?;
        Some(Self { availability, boot_id: boot_id.to_owned() })
    }

    /// Whether the node has the label, valid or not.
    #[must_use]
    pub fn is_marked(spec: &NodeSpec) -> bool {
        spec.labels.contains_key(LABEL)
    }

    /// Drains the node. A repetition keeps the state that the first call has saved.
    pub fn begin(spec: &mut NodeSpec, boot_id: &str) {
        let label = format!("{} {boot_id}", spec.availability);
        spec.labels.entry(LABEL.to_owned()).or_insert(label);
        spec.availability = Availability::Drain;
    }

    /// Removes the label, and ends the drain unless the node was drained before.
    pub fn finish(spec: &mut NodeSpec) -> Result<(), InvalidRebootLabel> {
        if let Some(Self { availability, .. }) = Self::of(spec)?
            && availability != Availability::Drain
        {
            spec.availability = availability;
        }
        spec.labels.remove(LABEL);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_reboot_restores_the_first_state() {
        for availability in [Availability::Active, Availability::Pause, Availability::Drain] {
            let before = NodeSpec { availability, ..NodeSpec::default() };
            let mut spec = before.clone();
            PendingReboot::begin(&mut spec, "a1");
            PendingReboot::begin(&mut spec, "b2");
            assert_eq!(spec.availability, Availability::Drain);
            assert_eq!(spec.labels[LABEL], format!("{availability} a1"));
            assert_eq!(PendingReboot::of(&spec).unwrap().unwrap().boot_id, "a1");
            PendingReboot::finish(&mut spec).unwrap();
            assert_eq!(spec, before);
        }
    }

    #[test]
    fn invalid_label_does_not_count_as_a_reboot() {
        for label in ["", "true", "active", "actively a1"] {
            let labels = [(LABEL.to_owned(), label.to_owned())].into();
            let spec = NodeSpec { labels, ..NodeSpec::default() };
            assert_eq!(PendingReboot::of(&spec), Err(InvalidRebootLabel(label.to_owned())));
        }
    }
}
