//! Source guard: the rules that drop frames with forged source addresses. They learn the addresses
//! of a bridge port before the port exists.

use nft::Difference;
use nft::source_guard::{PortPolicy, SourceGuard};

use crate::state::PREFIX;

/// The permitted source addresses (`senders`) of each bridge port, and the rules that check them.
#[derive(Debug, Default)]
pub(super) struct SourceRules {
    /// `None` while the rules are not known to be in force.
    guard: Option<SourceGuard>,
    policy: PortPolicy,
}

impl SourceRules {
    /// Limits the source addresses of bridge ports to those of their endpoints.
    pub(super) fn limit(&mut self, policy: &PortPolicy) -> Result<(), nft::Error> {
        if self.guard.is_some() && self.policy == *policy {
            return Ok(());
        }
        self.policy.clone_from(policy);
        self.install()
    }

    /// Adds the senders of new ports. Returns false if no rules are installed or the addition has
    /// failed; the caller must then use [`Self::limit`].
    pub(super) fn add(&mut self, additions: PortPolicy) -> bool {
        if self.policy.senders.is_empty() {
            return false;
        }
        if let Some(guard) = &mut self.guard
            && guard.add(&additions).is_err()
        {
            self.guard = None;
        }
        self.policy.senders.extend(additions.senders);
        self.policy.ingress_ports.extend(additions.ingress_ports);
        self.guard.is_some()
    }

    /// Restores the rules. Returns the differences.
    pub(super) fn repair(&mut self) -> Result<Difference, nft::Error> {
        match &mut self.guard {
            Some(guard) => guard.repair(),
            None => self.install().map(|()| Difference::default()),
        }
    }

    /// Installs the policy. A failure drops the guard, so that the next one reads the kernel's
    /// rules first.
    fn install(&mut self) -> Result<(), nft::Error> {
        let mut guard = match self.guard.take() {
            Some(guard) => guard,
            None => SourceGuard::open_here()?,
        };
        if self.policy.senders.is_empty() {
            guard.clear()?;
        } else {
            guard.replace(PREFIX, &self.policy)?;
        }
        self.guard = Some(guard);
        Ok(())
    }
}
