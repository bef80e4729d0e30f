//! Source guard: the rules that drop frames with forged source addresses. The rules for a bridge
//! port are installed before the port exists, so that a new container never sends unchecked.

use nft::Difference;
use nft::source_guard::{PortPolicy, SourceGuard};

use crate::state::LINK_PREFIX;

/// The permitted source addresses of each bridge port, and the rules that check them.
#[derive(Debug, Default)]
pub(super) struct SourceRules {
    /// The handle of the nftables table; `None` while the rules are not known to be in force.
    guard: Option<SourceGuard>,
    policy: PortPolicy,
}

impl SourceRules {
    /// Limits the source addresses of bridge ports to those of their endpoints.
    pub(super) fn set_policy(&mut self, policy: &PortPolicy) -> Result<(), nft::Error> {
        if self.guard.is_some() && self.policy == *policy {
            return Ok(());
        }
        self.policy.clone_from(policy);
        self.install()
    }

    /// Adds the policy of new ports. Returns false if no rules are installed or the addition has
    /// failed. The caller must then use [`Self::set_policy`], which reports a lasting error.
    pub(super) fn try_add_ports(&mut self, additions: PortPolicy) -> bool {
        let has_no_rules = self.policy.senders.is_empty();
        if has_no_rules {
            return false;
        }
        if let Some(guard) = &mut self.guard
            && guard.add(&additions).is_err()
        {
            self.guard = None;
        }
        // Even after a failure, the policy must be complete for the next installation.
        self.policy.senders.extend(additions.senders);
        self.policy.ingress_ports.extend(additions.ingress_ports);
        self.guard.is_some()
    }

    /// Restores the rules. Returns the differences; none if the rules had to be installed again.
    pub(super) fn repair(&mut self) -> Result<Difference, nft::Error> {
        match &mut self.guard {
            Some(guard) => guard.repair(),
            None => self.install().map(|()| Difference::default()),
        }
    }

    /// Installs the policy. A failure drops the handle, so that the next installation reads the
    /// kernel's rules first.
    fn install(&mut self) -> Result<(), nft::Error> {
        let mut guard = match self.guard.take() {
            Some(guard) => guard,
            None => SourceGuard::open_here()?,
        };
        if self.policy.senders.is_empty() {
            guard.clear()?;
        } else {
            guard.replace(LINK_PREFIX, &self.policy)?;
        }
        self.guard = Some(guard);
        Ok(())
    }
}
