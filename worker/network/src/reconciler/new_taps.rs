//! Attaches the TAP devices of encrypted networks that are new on this node. That needs no pass,
//! which would read and derive the entries of all other networks.

use super::Reconciler;
use crate::observe::{Observed, Scope};
use crate::state::{KernelState, LinkKind};
use crate::wireguard::Wireguard;

impl Reconciler {
    /// Reacts to changed tunnel devices. Only a pass repairs those that were created again.
    pub(super) fn attach_tunnel_devices(&mut self) {
        let uses_taps = self.filter.encryption.state.wireguard == Wireguard::UserSpace;
        if uses_taps
            && let Some(assumed) = &self.assumed
            && let Ok(observed) = self.links.kernel.observe(Scope::Links)
            && has_attached_taps(&observed, assumed)
        {
            let is_new = |name: &_| !assumed.links.contains_key(name);
            let new = Vec::from_iter(observed.state.links.keys().filter(|name| is_new(*name)));
            self.filter.encryption.note_devices(&observed);
            self.advance();
            // The notifications about the new links are awaited and discarded: they need no repair.
            new.into_iter().for_each(|name| self.links.kernel.await_carrier(name));
            self.ignore_notifications();
        } else {
            self.schedule.pass_now();
        }
    }
}

/// Whether each known TAP device is still on its bridge.
fn has_attached_taps(observed: &Observed, assumed: &KernelState) -> bool {
    let mut taps = assumed.links.iter().filter(|(_, link)| link.kind == LinkKind::Tap);
    taps.all(|(name, tap)| observed.state.links.get(name).is_some_and(|link| link.port == tap.port))
}
