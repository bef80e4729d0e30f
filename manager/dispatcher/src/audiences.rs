//! The audience of each network: the sessions whose nodes are on it. It is kept so that a change of
//! a network only visits the sessions that it affects.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use types::NetworkId;

use crate::liveness::SessionNumber;
use crate::mailbox::Mailbox;

#[derive(Debug, Default)]
pub(crate) struct Audiences(HashMap<NetworkId, BTreeMap<SessionNumber, Arc<Mailbox>>>);

impl Audiences {
    /// Sets the networks of a session. The session must read the state afterwards: that state
    /// contains all earlier commits, and its mailbox is notified of later ones.
    pub(crate) fn set(
        &mut self,
        session: SessionNumber,
        mailbox: &Arc<Mailbox>,
        own_networks: BTreeSet<NetworkId>,
    ) {
        let previous_networks = mailbox.own_networks();
        for network in previous_networks.difference(&own_networks) {
            let sessions = self.0.entry(*network).or_default();
            sessions.remove(&session);
            if sessions.is_empty() {
                self.0.remove(network);
            }
        }
        for network in own_networks.difference(&previous_networks) {
            let sessions = self.0.entry(*network).or_default();
            sessions.insert(session, mailbox.clone());
        }
        mailbox.set_own_networks(own_networks);
    }

    pub(crate) fn of(&self, network: NetworkId) -> impl Iterator<Item = &Arc<Mailbox>> {
        self.0.get(&network).into_iter().flat_map(BTreeMap::values)
    }
}
