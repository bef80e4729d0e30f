//! Status of the node for users, and the managers that it knows.

use itertools::Itertools as _;
use transport::identity::Identity;
use types::Timestamp;

use super::actor::NodeActor;
use super::decide::status;
use crate::LocalNodeStatus;
use crate::local_status::NodeMembership;

impl NodeActor {
    /// All known manager addresses, those of the most current source first.
    pub(super) fn manager_addrs(&self) -> Vec<String> {
        let mut all = vec![];
        if let Some(manager) = &self.manager {
            // The group lists only its voters, and this manager may not be one yet.
            let own_addr = &self.settings.advertise_addr;
            all.extend(manager.membership().addrs(own_addr));
            all.push(own_addr.clone());
        }
        all.extend(self.announcements.borrow().managers.values().cloned());
        all.extend(self.notices.borrow().iter().flat_map(|notice| notice.managers.clone()));
        all.extend_from_slice(&self.settings.managers);
        all.into_iter().unique().collect()
    }

    /// The manager addresses that users see. While this node has a session, the leader sends it
    /// every change, so addresses that are not in its list are obsolete.
    fn current_manager_addrs(&self) -> Vec<String> {
        let known = self.manager_addrs();
        let is_connected = *self.environment.connected.borrow();
        match &*self.notices.borrow() {
            Some(notice) if is_connected => without_obsolete(known, &notice.managers),
            Some(_) | None => known,
        }
    }

    /// Updates the status that users and the other parts of the daemon watch.
    pub(super) fn publish(&self) {
        let identity = self.tls.identity();
        let subject = match &identity {
            Some(identity) => Some(identity.subject()),
            // Locked keys leave the certificate readable. After an error, no identity is shown.
            None => self.environment.files.subject().unwrap_or_default(),
        };
        // Both times are zero while the node is locked. `renew_at` spreads renewals by a random
        // number, of which the largest gives the latest time.
        let expiry = identity.as_ref().map(Identity::not_after);
        let latest_renewal = identity.as_ref().map(|identity| identity.renew_at(u32::MAX));
        let member = subject.map(|subject| NodeMembership {
            node_id: subject.node_id,
            cluster_id: subject.cluster_id,
            role: subject.role,
            advertise_addr: self.settings.advertise_addr.clone(),
            certificate_expiry: expiry.unwrap_or_default(),
            certificate_renewal: latest_renewal.unwrap_or_default(),
        });
        let (state, error) = status(&self.facts, Timestamp::now());
        let status = LocalNodeStatus {
            state,
            member,
            is_changing_role: self.facts.is_changing_role(),
            is_copy: self.facts.is_copy,
            error,
            managers: self.current_manager_addrs(),
            listed_addrs: self.listed_addrs.clone(),
        };
        self.environment.status.send_if_modified(|last| {
            let is_new = *last != status;
            *last = status;
            is_new
        });
    }
}

/// Removes addresses that are not in the leader's list. An empty list carries no information.
fn without_obsolete(mut known: Vec<String>, current: &[String]) -> Vec<String> {
    known.retain(|addr| current.is_empty() || current.contains(addr));
    known
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn former_addresses_of_managers_are_not_shown() {
        let list = |text: &str| -> Vec<String> { text.split(' ').map(str::to_owned).collect() };
        // The last address is no longer in the leader's list.
        let known = list("10.0.0.7:2377 10.0.0.55:2377 10.0.0.6:2377 10.0.0.5:2377");
        let current = list("10.0.0.55:2377 10.0.0.6:2377 10.0.0.7:2377");
        assert_eq!(without_obsolete(known.clone(), &current), known[..3]);
        assert_eq!(without_obsolete(known.clone(), &[]), known);
    }
}
