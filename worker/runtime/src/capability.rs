//! Capabilities: Docker's default set, and changes to it.

use types::container_spec::Capability;

use crate::error::{Result, RuntimeError, Step};
use crate::spec::CapabilityChanges;

/// A set of capabilities; bit N is the capability with number N in `linux/capability.h`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct CapabilitySet(u64);

impl CapabilitySet {
    // These are the capabilities on which the default seccomp profile depends.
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

    pub(crate) const DEFAULT: Self = Self(Capability::DEFAULT_BITS);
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

    pub(crate) const fn has_number(self, number: u32) -> bool {
        (self.0 >> number) & 1 == 1
    }

    /// Whether the set contains the capability with this name; false for an invalid name.
    pub(crate) fn has_name(self, name: &str) -> bool {
        matches!(name.parse(), Ok(Capability::Number(number)) if self.has_number(number.into()))
    }

    /// Applies changes to the default set like Docker: `add ALL` means everything except the
    /// dropped ones, `drop ALL` means only the added ones; otherwise drops are applied before
    /// additions.
    pub(crate) fn default_with(changes: &CapabilityChanges) -> Result<Self> {
        let (adds_all, added) = parse_names(&changes.add)?;
        let (drops_all, dropped) = parse_names(&changes.drop)?;
        if adds_all {
            return Ok(Self::ALL.without(dropped));
        }
        Ok(if drops_all { added } else { Self::DEFAULT.without(dropped).union(added) })
    }

    /// The capabilities of a kernel whose highest one has the number `highest_number`. Capabilities
    /// that are newer than this program are in no set, and therefore always dropped.
    pub(crate) fn known_to_kernel(highest_number: u32) -> Self {
        let unknown_bits = (u64::BITS - 1).saturating_sub(highest_number);
        Self::ALL.intersection(Self(u64::MAX >> unknown_bits))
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

#[cfg(test)]
mod tests {
    use super::*;

    const CHOWN: u64 = 1;
    const NET_ADMIN: u64 = 1 << 12;

    /// Returns `None` if the changes are invalid.
    fn bits_after_changes(added: &[&str], dropped: &[&str]) -> Option<u64> {
        let owned = |names: &[&str]| names.iter().map(|name| String::from(*name)).collect();
        let changes = CapabilityChanges { add: owned(added), drop: owned(dropped) };
        CapabilitySet::default_with(&changes).ok().map(CapabilitySet::bits)
    }

    #[test]
    fn changes_apply_as_docker_does() {
        let default = CapabilitySet::DEFAULT.bits();
        let all = CapabilitySet::ALL.bits();
        for (added, dropped, expected) in [
            (&[][..], &[][..], Some(default)),
            (&["NET_ADMIN"], &[], Some(default | NET_ADMIN)),
            (&["cap_net_admin"], &["Chown"], Some((default | NET_ADMIN) & !CHOWN)),
            (&[], &["ALL"], Some(0)),
            (&["CHOWN"], &["ALL"], Some(CHOWN)),
            (&["ALL"], &[], Some(all)),
            (&["all"], &["CAP_SYS_ADMIN"], Some(all & !CapabilitySet::SYS_ADMIN.bits())),
            (&["CHOWN"], &["CHOWN"], Some(default)),
            (&["ALL"], &["ALL", "CHOWN"], Some(all & !CHOWN)),
            (&["CAP_CAP_CHOWN"], &[], None),
            (&["FLY"], &[], None),
            (&[""], &[], None),
        ] {
            assert_eq!(bits_after_changes(added, dropped), expected, "+{added:?} -{dropped:?}");
        }
    }

    #[test]
    fn default_capabilities_equal_dockers() {
        let names = "CHOWN DAC_OVERRIDE FOWNER FSETID KILL SETGID SETUID SETPCAP NET_BIND_SERVICE \
                     NET_RAW SYS_CHROOT MKNOD AUDIT_WRITE SETFCAP";
        let dockers: Vec<&str> = names.split(' ').collect();
        assert_eq!(bits_after_changes(&dockers, &["ALL"]), Some(CapabilitySet::DEFAULT.bits()));
        assert!(CapabilitySet::DEFAULT.has_name("CHOWN"));
        assert!(!CapabilitySet::DEFAULT.has_name("SYS_ADMIN"));
    }

    #[test]
    fn capabilities_unknown_to_kernel_are_omitted() {
        // This program knows the capabilities up to number 40.
        assert_eq!(CapabilitySet::known_to_kernel(37).bits(), (1 << 38) - 1);
        assert_eq!(CapabilitySet::known_to_kernel(40), CapabilitySet::ALL);
        assert_eq!(CapabilitySet::known_to_kernel(63), CapabilitySet::ALL);
    }
}
