//! Capabilities of Linux.

use std::str::FromStr;

use crate::text::Value;

/// The names in `linux/capability.h` without the prefix `CAP_`, ordered by number from 0.
const NAMES: &str = "CHOWN DAC_OVERRIDE DAC_READ_SEARCH FOWNER FSETID KILL SETGID SETUID SETPCAP \
    LINUX_IMMUTABLE NET_BIND_SERVICE NET_BROADCAST NET_ADMIN NET_RAW IPC_LOCK IPC_OWNER SYS_MODULE \
    SYS_RAWIO SYS_CHROOT SYS_PTRACE SYS_PACCT SYS_ADMIN SYS_BOOT SYS_NICE SYS_RESOURCE SYS_TIME \
    SYS_TTY_CONFIG MKNOD LEASE AUDIT_WRITE AUDIT_CONTROL SETFCAP MAC_OVERRIDE MAC_ADMIN SYSLOG \
    WAKE_ALARM BLOCK_SUSPEND AUDIT_READ PERFMON BPF CHECKPOINT_RESTORE";

/// A capability, such as `CAP_NET_ADMIN` or `net_admin`, or `ALL` of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Capability {
    All,
    /// The capability with this number.
    Number(u8),
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a valid capability: use a name such as CAP_NET_ADMIN, or ALL")]
pub struct CapabilityError(String);

impl Capability {
    /// Number of the entries in `NAMES`, which a constant cannot count. A test compares both.
    pub const COUNT: usize = 41;

    /// Docker's default set, with a bit for each number: CHOWN, DAC_OVERRIDE, FOWNER, FSETID, KILL,
    /// SETGID, SETUID, SETPCAP, NET_BIND_SERVICE, NET_RAW, SYS_CHROOT, MKNOD, AUDIT_WRITE, SETFCAP.
    pub const DEFAULT_BITS: u64 = 0xa804_25fb;

    /// Whether containers have it unless they drop it.
    #[must_use]
    pub fn is_default(self) -> bool {
        matches!(self, Self::Number(number) if Self::DEFAULT_BITS & (1 << number) != 0)
    }

    /// The names of all capabilities.
    pub fn names() -> impl Iterator<Item = String> {
        NAMES.split(' ').map(|name| format!("CAP_{name}"))
    }
}

impl FromStr for Capability {
    type Err = CapabilityError;

    fn from_str(text: &str) -> Result<Self, CapabilityError> {
        let upper = text.to_ascii_uppercase();
        if upper == "ALL" {
            return Ok(Self::All);
        }
        let name = upper.strip_prefix("CAP_").unwrap_or(&upper);
        let index = NAMES.split(' ').position(|known| known == name);
        let number = index.and_then(|index| u8::try_from(index).ok());
        number.map(Self::Number).ok_or_else(|| CapabilityError(text.to_owned()))
    }
}

impl Value for Capability {
    /// The normalized text that a spec stores: `CAP_…` or `ALL`, in upper case.
    fn spelling(text: String) -> String {
        let upper = text.to_ascii_uppercase();
        if upper == "ALL" || upper.starts_with("CAP_") { upper } else { format!("CAP_{upper}") }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::text::Text;

    #[test]
    fn capabilities_have_one_spelling() {
        for (text, capability, spelling) in [
            ("CAP_CHOWN", Capability::Number(0), "CAP_CHOWN"),
            ("net_admin", Capability::Number(12), "CAP_NET_ADMIN"),
            ("cap_Bpf", Capability::Number(39), "CAP_BPF"),
            ("all", Capability::All, "ALL"),
        ] {
            let parsed = Text::<Capability>::from(text);
            assert_eq!(parsed.value(), Ok(&capability), "{text}");
            assert_eq!(parsed, spelling);
        }
        assert_eq!(Capability::names().count(), Capability::COUNT);
        for text in ["", "CAP_", "CAP_ALL", "CAP_CAP_CHOWN", "FLY"] {
            assert!(text.parse::<Capability>().is_err(), "{text}");
        }
    }
}
