//! Detects a node that was copied with its disk, for example by cloning a virtual machine.
//!
//! This needs new identifiers on the copy, but no other node. The remaining copies are detected
//! while the original runs: a manager asks its former address, and the leader compares boot IDs.

use serde::{Deserialize, Serialize};
use types::reboot::BootId;

/// The ID of the present boot of this machine; `None` if it is unreadable.
pub(crate) fn boot_id() -> Option<BootId> {
    BootId::new(&std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?)
}

/// Identifiers of a machine. In the stored settings, an unknown or unreadable one is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MachineIdentity {
    /// ID of the installed system.
    #[serde(default)]
    system: String,
    /// ID of the hardware or virtual machine.
    #[serde(default)]
    hardware: String,
}

impl MachineIdentity {
    /// Reads the identifiers of this machine.
    pub(crate) fn read() -> Self {
        let read = |path| {
            let text = std::fs::read_to_string(path).unwrap_or_default();
            text.trim().to_owned()
        };
        Self { system: read("/etc/machine-id"), hardware: read("/sys/class/dmi/id/product_uuid") }
    }

    /// Whether this is another machine. Both identifiers must differ, because a disk can move to
    /// new hardware, and some systems have a new ID after each boot.
    pub(crate) fn is_copy_of(&self, original: &Self) -> bool {
        let differ = |own: &str, other: &str| !own.is_empty() && !other.is_empty() && own != other;
        differ(&self.system, &original.system) && differ(&self.hardware, &original.hardware)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_have_another_system_and_hardware() {
        let machine = |system: &str, hardware: &str| MachineIdentity {
            system: system.to_owned(),
            hardware: hardware.to_owned(),
        };
        let original = machine("a", "1");
        for (system, hardware, expected) in [
            ("b", "2", true),
            ("a", "1", false),
            ("a", "2", false),
            ("b", "1", false),
            ("b", "", false),
            ("", "2", false),
        ] {
            let is_copy = machine(system, hardware).is_copy_of(&original);
            assert_eq!(is_copy, expected, "{system} {hardware}");
        }
        assert!(!machine("b", "2").is_copy_of(&MachineIdentity::default()));
    }
}
