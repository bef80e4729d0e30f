//! Source guard: the rules that drop frames with forged source addresses. The rules for a bridge
//! port are installed before the port exists, so that a new container never sends unchecked.

use std::collections::BTreeSet;

use nft::Difference;
use nft::source_guard::{PortPolicy, SourceGuard};

use crate::state::{KernelState, LINK_PREFIX, LinkName};

/// The permitted source addresses of each bridge port, and the rules that check them.
#[derive(Debug, Default)]
pub(super) struct SourceRules {
    /// The handle of the nftables table; `None` while the rules are not known to be in force.
    guard: Option<SourceGuard>,
    policy: PortPolicy,
}

impl SourceRules {
    /// Limits the source addresses of bridge ports to those of their endpoints. `policy` covers all
    /// ports except those in `kept`, whose rules stay.
    pub(super) fn set_policy(
        &mut self,
        policy: PortPolicy,
        kept: &KernelState,
    ) -> Result<(), nft::Error> {
        let had_rules = !self.policy.senders.is_empty();
        let kept: BTreeSet<&str> = kept.links.keys().map(LinkName::as_str).collect();
        let PortPolicy { senders, ingress_ports } = &mut self.policy;
        let outdated = PortPolicy {
            senders: senders.extract_if(.., |sender| !kept.contains(&*sender.port)).collect(),
            ingress_ports: ingress_ports.extract_if(.., |port| !kept.contains(&**port)).collect(),
        };
        // The first sender creates the rules, and the last one removes them. Without rules, there
        // are no sets to change.
        let needs_rules = !senders.is_empty() || !policy.senders.is_empty();
        if had_rules != needs_rules || (!needs_rules && outdated != policy) {
            self.record(policy);
        } else if self.try_change(&outdated, policy) {
            return Ok(());
        }
        self.install()
    }

    /// Adds the policy of new ports. Returns false if no rules are installed or the addition has
    /// failed. The caller must then use [`Self::set_policy`], which reports a lasting error.
    pub(super) fn try_add_ports(&mut self, additions: PortPolicy) -> bool {
        let has_rules = !self.policy.senders.is_empty();
        has_rules && self.try_change(&PortPolicy::default(), additions)
    }

    /// Replaces a part of the installed policy, and returns whether the result is in force.
    fn try_change(&mut self, outdated: &PortPolicy, policy: PortPolicy) -> bool {
        if let Some(guard) = &mut self.guard
            && *outdated != policy
            && guard.change(outdated, &policy).is_err()
        {
            self.guard = None;
        }
        // Even after a failure, the policy must be complete for the next installation.
        self.record(policy);
        self.guard.is_some()
    }

    fn record(&mut self, policy: PortPolicy) {
        self.policy.senders.extend(policy.senders);
        self.policy.ingress_ports.extend(policy.ingress_ports);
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
