//! Lets bridged IPv6 packets of overlay networks pass the reverse path filter of firewalld.
//!
//! firewalld drops an IPv6 packet unless the route to its source leads back through the interface
//! on which it arrived. With `br_netfilter`, it also checks frames that a bridge only forwards, and
//! the node has no routes to overlay networks. Such packets therefore have [`MARK`] while firewalld
//! looks at them, and the caller provides routes for this mark. No packet is routed with it.

use crate::error::Result;
use crate::expression::{Expressions, Meta, SCRATCH, Verdict, arriving_on};
use crate::ruleset_sync::{Applied, Difference, RulesetSync};
use crate::table::{Family, Hook, Ruleset};

const TABLE: &str = "swarm-reverse-path";

/// The packet mark for which the caller provides routes. Its bytes are "SW" in ASCII.
pub const MARK: u32 = 0x0000_5357;
const NO_MARK: u32 = 0;

/// Priority of the chain `filter_PREROUTING` of firewalld.
const PRIORITY_FIREWALLD: i32 = 10;

/// The names of a node's bridges.
#[derive(Clone, Copy, Debug)]
pub struct Bridges<'a> {
    pub ingress: &'a str,
    /// The start of the names of overlay bridges.
    pub overlay_prefix: &'a str,
    /// The bridge through which tasks reach external networks. Its name also begins with
    /// `overlay_prefix`, but the node has routes to it, so its packets need no mark.
    pub outbound: &'a str,
}

/// The rules that set and remove the mark.
#[derive(Debug)]
pub struct ReversePath {
    sync: RulesetSync,
}

impl ReversePath {
    /// Prepares the rules for the calling thread's network namespace. Nothing changes there yet.
    pub fn open_here() -> Result<Self> {
        Ok(Self { sync: RulesetSync::for_fixed_rules(None, TABLE)? })
    }

    /// Marks packets before firewalld's chain and unmarks them after it. Marks of others stay.
    pub fn install(&mut self, bridges: Bridges<'_>) -> Result<Applied> {
        let prefix = bridges.overlay_prefix.as_bytes();
        let from_overlay = Expressions::default().meta_starts_with(Meta::InputName, prefix);
        let mark_rules = vec![
            // This rule must come first, because the outbound bridge has the prefix too.
            arriving_on(bridges.outbound).verdict(Verdict::Accept),
            change_mark(arriving_on(bridges.ingress), NO_MARK, MARK),
            change_mark(from_overlay, NO_MARK, MARK),
        ];
        let unmark_rules = vec![change_mark(Expressions::default(), MARK, NO_MARK)];
        let hook = |priority| Some(Hook::new("filter", Hook::PREROUTING, priority));
        let mut ruleset = Ruleset::default();
        let table = ruleset.table(Family::V6, TABLE);
        table.add_chain("before", hook(PRIORITY_FIREWALLD - 1), mark_rules);
        table.add_chain("after", hook(PRIORITY_FIREWALLD + 1), unmark_rules);
        self.sync.replace_rules(ruleset)
    }

    /// Restores the last applied state. Returns the differences.
    pub fn repair(&mut self) -> Result<Difference> {
        self.sync.repair()
    }

    pub fn clear(&mut self) -> Result<Applied> {
        self.sync.clear()
    }
}

/// Sets the mark of a packet to `new`, but only if it is `old`.
fn change_mark(rule: Expressions, old: u32, new: u32) -> Expressions {
    let has_old = rule.load_meta(SCRATCH, Meta::Mark).equals(SCRATCH, &old.to_ne_bytes());
    has_old.constant(SCRATCH, &new.to_ne_bytes()).set_meta(Meta::Mark, SCRATCH)
}
