//! The label that a node has while it is drained for a reboot.
//!
//! The label has the earlier availability and boot ID, as in `swarm.reboot=active 3f2a`. The leader
//! thus knows whether the machine has rebooted, and what to restore.

use std::str::FromStr;

use crate::NodeSpec;
use crate::node::Availability;

const LABEL: &str = "swarm.reboot";

/// The random ID that Linux chooses at each boot. A restart of the daemon does not change it.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, derive_more::Display)]
pub struct BootId(String);

impl BootId {
    /// `None` for an empty text, which a daemon sends if it cannot read the ID.
    #[must_use]
    pub fn new(text: &str) -> Option<Self> {
        let id = text.trim();
        (!id.is_empty()).then(|| Self(id.to_owned()))
    }
}

/// A node as it was before it was drained for a reboot: the value of the label.
#[derive(Clone, Debug, PartialEq, Eq, derive_more::Display)]
#[display("{availability} {boot_id}")]
pub struct PendingReboot {
    pub availability: Availability,
    pub boot_id: BootId,
}

/// A user has written the label, so it does not show whether the machine has rebooted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the label {LABEL} is {0:?} instead of an availability and a boot ID: remove it with `swarmctl \
     node update --label-rm {LABEL} NODE`"
)]
pub struct InvalidRebootLabel(String);

impl FromStr for PendingReboot {
    type Err = InvalidRebootLabel;

    fn from_str(label: &str) -> Result<Self, InvalidRebootLabel> {
        let parsed = label.split_once(' ').and_then(|(word, boot_id)| {
            let availability = [Availability::Active, Availability::Pause, Availability::Drain]
                .into_iter()
                .find(|availability| availability.to_string() == word)?;
            Some(Self { availability, boot_id: BootId::new(boot_id)? })
        });
        parsed.ok_or_else(|| InvalidRebootLabel(label.to_owned()))
    }
}

impl PendingReboot {
    pub fn of(spec: &NodeSpec) -> Result<Option<Self>, InvalidRebootLabel> {
        spec.labels.get(LABEL).map(|label| label.parse()).transpose()
    }

    /// Whether the node has the label, valid or not.
    #[must_use]
    pub fn is_marked(spec: &NodeSpec) -> bool {
        spec.labels.contains_key(LABEL)
    }

    /// Drains the node. A repetition keeps the state that the first call has saved.
    pub fn begin(spec: &mut NodeSpec, boot_id: &BootId) {
        let before = Self { availability: spec.availability, boot_id: boot_id.clone() };
        spec.labels.entry(LABEL.to_owned()).or_insert_with(|| before.to_string());
        spec.availability = Availability::Drain;
    }

    /// Removes the label, and restores the earlier availability unless a user has ended the drain.
    pub fn finish(spec: &mut NodeSpec) -> Result<(), InvalidRebootLabel> {
        if let Some(Self { availability, .. }) = Self::of(spec)?
            && spec.availability == Availability::Drain
        {
            spec.availability = availability;
        }
        spec.labels.remove(LABEL);
        Ok(())
    }

    /// The restored spec of a node that has registered in `boot_id`, if that ends its reboot.
    #[must_use]
    pub fn finished_by(spec: &NodeSpec, boot_id: &BootId) -> Option<NodeSpec> {
        Self::of(spec).ok()?.filter(|before| before.boot_id != *boot_id)?;
        let mut restored = spec.clone();
        Self::finish(&mut restored).ok()?;
        Some(restored)
    }

    /// Removes the label from a change that ends the drain, so that the reboot does not undo a
    /// later drain by the user.
    pub fn forget_if_overruled(stored: &NodeSpec, changed: &mut NodeSpec) {
        if stored.availability == Availability::Drain && changed.availability != Availability::Drain
        {
            changed.labels.remove(LABEL);
        }
    }
}

#[cfg(test)]
mod tests {
    use Availability::{Active, Drain, Pause};

    use super::*;

    fn boot(id: &str) -> BootId {
        BootId::new(id).unwrap()
    }

    fn spec(availability: Availability, label: Option<&str>) -> NodeSpec {
        let labels = label.map(|label| (LABEL.to_owned(), label.to_owned())).into_iter().collect();
        NodeSpec { availability, labels, ..NodeSpec::default() }
    }

    #[test]
    fn repeated_reboot_restores_the_first_state() {
        for availability in [Active, Pause, Drain] {
            let mut changed = spec(availability, None);
            PendingReboot::begin(&mut changed, &boot("a1"));
            PendingReboot::begin(&mut changed, &boot("b2"));
            assert_eq!(changed, spec(Drain, Some(&format!("{availability} a1"))));
            PendingReboot::finish(&mut changed).unwrap();
            assert_eq!(changed, spec(availability, None));
        }
    }

    #[test]
    fn invalid_label_does_not_count_as_a_reboot() {
        for label in ["", "true", "active", "active ", "actively a1"] {
            let found = PendingReboot::of(&spec(Active, Some(label)));
            assert_eq!(found, Err(InvalidRebootLabel(label.to_owned())));
        }
    }

    #[test]
    fn only_another_boot_ends_the_drain() {
        for (availability, label, expected) in [
            (Drain, Some("active old"), Some(Active)),
            (Drain, Some("pause old"), Some(Pause)),
            (Drain, Some("drain old"), Some(Drain)),
            (Pause, Some("active old"), Some(Pause)),
            (Active, Some("drain old"), Some(Active)),
            (Drain, Some("active new"), None),
            (Drain, Some("true"), None),
            (Drain, None, None),
        ] {
            let restored = PendingReboot::finished_by(&spec(availability, label), &boot("new"));
            assert_eq!(restored, expected.map(|restored| spec(restored, None)), "{label:?}");
        }
    }

    #[test]
    fn end_of_the_drain_removes_the_label() {
        let label = Some("active a1");
        for (stored, requested, expected) in [
            (Drain, Active, None),
            (Drain, Pause, None),
            (Drain, Drain, label),
            (Active, Drain, label),
        ] {
            let mut changed = spec(requested, label);
            PendingReboot::forget_if_overruled(&spec(stored, label), &mut changed);
            assert_eq!(changed, spec(requested, expected), "{stored} to {requested}");
        }
    }
}
