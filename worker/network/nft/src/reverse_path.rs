//! Lets bridged IPv6 packets of overlay networks pass the reverse path filter of firewalld.
//!
//! firewalld drops an IPv6 packet unless the route to its source leads back through the interface
//! on which it arrived. With `br_netfilter`, it also checks frames that a bridge only forwards, and
//! the node has no routes to overlay networks. Such packets therefore have [`MARK`] while firewalld
//! looks at them, and the caller provides routes for this mark. No packet is routed with it.

use crate::error::Result;
use crate::expression::{Compare, Expressions, Meta, Register, Verdict};
use crate::ruleset_sync::{Applied, Difference, RulesetSync};
use crate::table::{Family, Hook, Ruleset};

const TABLE: &str = "swarm-reverse-path";

pub const MARK: u32 = 0x0000_5357;
const NO_MARK: u32 = 0;

/// Priority of the chain `filter_PREROUTING` of firewalld.
const PRIORITY_FIREWALLD: i32 = 10;

/// The bridges of a node by their names.
#[derive(Clone, Copy, Debug)]
pub struct Bridges<'a> {
    pub ingress: &'a str,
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
        let sync = RulesetSync::without_services(None, TABLE)?;
        Ok(Self { sync })
    }

    pub fn install(&mut self, bridges: Bridges<'_>) -> Result<Applied> {
        let rule = Expressions::default;
        let input = Meta::InputName;
        let from = |name| rule().interface(Register(0), input, Compare::Equal, name);
        let from_overlay =
            rule().interface_prefix(Register(0), input, Compare::Equal, bridges.overlay_prefix);
        let mark = vec![
            from(bridges.outbound).verdict(Verdict::Accept),
            change_mark(from(bridges.ingress), NO_MARK, MARK),
            change_mark(from_overlay, NO_MARK, MARK),
        ];
        let hook = |priority| Some(Hook::new("filter", Hook::PREROUTING, priority));
        let mut rules = Ruleset::default();
        let table = rules.table(Family::V6, TABLE);
        table.chain("before", hook(PRIORITY_FIREWALLD - 1), mark);
        let unmark = vec![change_mark(rule(), MARK, NO_MARK)];
        table.chain("after", hook(PRIORITY_FIREWALLD + 1), unmark);
        self.sync.replace_rules(rules)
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
    rule.meta(Register(0), Meta::Mark)
        .equals(Register(0), &old.to_ne_bytes())
        .constant(Register(0), &new.to_ne_bytes())
        .set_meta(Meta::Mark, Register(0))
}
