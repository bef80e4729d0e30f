//! Capabilities: Docker's default set, and changes to it.

use types::container_spec::Capability;

use crate::error::{Result, RuntimeError, Step};
use crate::spec::CapabilityChanges;

/// A set of capabilities; bit N is the capability with number N.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct CapabilitySet(u64);

impl CapabilitySet {
    pub(crate) const DAC_READ_SEARCH: Self = Self(1 << 2);
    pub(crate) const SYS_MODULE: Self = Self(1 << 16);
    pub(crate) const SYS_RAWIO: Self = Self(1 << 17);
    pub(crate) const SYS_CHROOT: Self = Self(1 << 18);
    pub(crate) const SYS_PTRACE: Self = Self(1 << 19);
    pub(crate) const SYS_PACCT: Self = Self(1 << 20);
    pub(crate) const SYS_ADMIN: Self = Self(1 << 21);
    pub(crate) const SYS_BOOT: Self = Self(1 << 22);
    pub(crate) const SYS_NICE: Self = Self(1 << 23);
    pub(crate) const SYS_TIME: Self = Self(1 << 25);
    pub(crate) const SYS_TTY_CONFIG: Self = Self(1 << 26);
    pub(crate) const SYSLOG: Self = Self(1 << 34);
    pub(crate) const PERFMON: Self = Self(1 << 38);
    pub(crate) const BPF: Self = Self(1 << 39);

    /// Docker's default: CHOWN, DAC_OVERRIDE, FOWNER, FSETID, KILL, SETGID, SETUID, SETPCAP,
    /// NET_BIND_SERVICE, NET_RAW, SYS_CHROOT, MKNOD, AUDIT_WRITE, SETFCAP.
    pub(crate) const DEFAULT: Self = Self(0xa804_25fb);
    /// Every capability with a name.
    pub(crate) const ALL: Self = Self((1 << Capability::COUNT) - 1);
    const EMPTY: Self = Self(0);

    pub(crate) const fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    const fn without(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    pub(crate) const fn intersection(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }

    pub(crate) const fn intersects(self, other: Self) -> bool {
        self.0 & other.0 != 0
    }

    pub(crate) const fn bits(self) -> u64 {
        self.0
    }

    pub(crate) const fn has(self, number: u32) -> bool {
        self.0 >> number & 1 == 1
    }

    /// Applies changes to the default set like Docker: `add ALL` means everything except the
    /// dropped ones, `drop ALL` means only the added ones; otherwise drops are applied before
    /// additions.
    pub(crate) fn with_changes(changes: &CapabilityChanges) -> Result<Self> {
        let (adds_all, add) = parse_names(&changes.add)?;
        let (drops_all, drop) = parse_names(&changes.drop)?;
        if adds_all {
            return Ok(Self::ALL.without(drop));
        }
        Ok(if drops_all { add } else { Self::DEFAULT.without(drop).union(add) })
    }

    /// The capabilities of a kernel whose highest one has the number `last_of_kernel`. Capabilities
    /// that are newer than this program are in no set, and therefore always dropped.
    pub(crate) fn known_to(last_of_kernel: u32) -> Self {
        Self(Self::ALL.0 & (u64::MAX >> 63u32.saturating_sub(last_of_kernel)))
    }
}

/// Returns whether the names include `ALL`, and the set of the other ones.
fn parse_names(names: &[String]) -> Result<(bool, CapabilitySet)> {
    let mut set = CapabilitySet::EMPTY;
    let mut includes_all = false;
    for name in names {
        let invalid = |error| RuntimeError::refuse(Step::ReadSpec, name, error);
        match name.parse::<Capability>().map_err(invalid)? {
            Capability::All => includes_all = true,
            Capability::Number(number) => set = set.union(CapabilitySet(1 << number)),
        }
    }
    Ok((includes_all, set))
}

/// Whether a set contains the capability with this name.
pub(crate) fn holds(set: CapabilitySet, name: &str) -> bool {
    matches!(name.parse(), Ok(Capability::Number(number)) if set.has(number.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bits_after_changes(add: &[&str], drop: &[&str]) -> Option<u64> {
        let owned = |names: &[&str]| names.iter().map(|name| String::from(*name)).collect();
        let changes = CapabilityChanges { add: owned(add), drop: owned(drop) };
        CapabilitySet::with_changes(&changes).ok().map(CapabilitySet::bits)
    }

    #[test]
    fn changes_apply_as_docker_does() {
        // Bit 0 is CHOWN, bit 12 NET_ADMIN and bit 21 SYS_ADMIN. `None` means an error.
        let default = CapabilitySet::DEFAULT.bits();
        let all = CapabilitySet::ALL.bits();
        for (add, drop, expected) in [
            (&[][..], &[][..], Some(default)),
            (&["NET_ADMIN"], &[], Some(default | 1 << 12)),
            (&["cap_net_admin"], &["Chown"], Some((default | 1 << 12) & !1)),
            (&[], &["ALL"], Some(0)),
            (&["CHOWN"], &["ALL"], Some(1)),
            (&["ALL"], &[], Some(all)),
            (&["all"], &["CAP_SYS_ADMIN"], Some(all & !(1 << 21))),
            (&["CHOWN"], &["CHOWN"], Some(default)),
            (&["ALL"], &["ALL", "CHOWN"], Some(all & !1)),
            (&["CAP_CAP_CHOWN"], &[], None),
            (&["FLY"], &[], None),
            (&[""], &[], None),
        ] {
            assert_eq!(bits_after_changes(add, drop), expected, "+{add:?} -{drop:?}");
        }
    }

    #[test]
    fn default_capabilities_equal_dockers() {
        assert_eq!(CapabilitySet::DEFAULT.bits().count_ones(), 14);
        for name in ["CHOWN", "SETFCAP", "AUDIT_WRITE", "NET_RAW", "MKNOD"] {
            assert!(holds(CapabilitySet::DEFAULT, name), "{name}");
        }
        for name in ["SYS_ADMIN", "SYS_PTRACE", "NET_ADMIN", "BPF", "DAC_READ_SEARCH"] {
            assert!(!holds(CapabilitySet::DEFAULT, name), "{name}");
        }
    }

    #[test]
    fn capabilities_unknown_to_kernel_are_omitted() {
        // This program knows the capabilities up to number 40.
        assert_eq!(CapabilitySet::known_to(37).bits(), (1 << 38) - 1);
        assert_eq!(CapabilitySet::known_to(40), CapabilitySet::ALL);
        assert_eq!(CapabilitySet::known_to(63), CapabilitySet::ALL);
    }
}
