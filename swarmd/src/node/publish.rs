//! Status of the node for users, and the managers that it knows.

use transport::identity::Identity;
use types::Timestamp;

use super::actor::NodeActor;
use super::decide::status;
use crate::LocalNodeStatus;
use crate::local_status::NodeMembership;

impl NodeActor {
    /// All known manager addresses, those of the most current source first.
    pub(super) fn managers(&self) -> Vec<String> {
        let mut addrs: Vec<String> = vec![];
        let mut add = |known: Vec<String>| {
            for addr in known {
                if !addrs.contains(&addr) {
                    addrs.push(addr);
                }
            }
        };
        if let Some(manager) = &self.manager {
            let own = &self.settings.advertise_addr;
            add(manager.group().addrs(own));
            add(vec![own.clone()]);
        }
        add(self.announcements.borrow().managers.values().cloned().collect());
        if let Some(notice) = &*self.notices.borrow() {
            add(notice.managers.clone());
        }
        add(self.settings.managers.clone());
        addrs
    }

    /// The manager addresses that users see. While this node has a session, the leader sends it
    /// every change, so addresses that are not in its list are obsolete.
    fn current_managers(&self) -> Vec<String> {
        let known = self.managers();
        let is_connected = *self.environment.connected.borrow();
        match &*self.notices.borrow() {
            Some(notice) if is_connected => without_obsolete(known, &notice.managers),
            Some(_) | None => known,
        }
    }

    pub(super) fn publish(&self) {
        let identity = self.tls.identity();
        let subject = match &identity {
            Some(identity) => Some(identity.subject()),
            // The certificate is readable while its key is locked.
            None => self.environment.files.subject().unwrap_or_default(),
        };
        let member = subject.map(|subject| NodeMembership {
            node_id: subject.node_id,
            cluster_id: subject.cluster_id,
            role: subject.role,
            advertise_addr: self.settings.advertise_addr.clone(),
            certificate_expiry: identity
                .as_ref()
                .map_or_else(Timestamp::default, Identity::not_after),
            // `renew_at` spreads renewals by a random number. The largest gives the latest time.
            certificate_renewal: identity
                .as_ref()
                .map_or_else(Timestamp::default, |identity| identity.renew_at(u32::MAX)),
        });
        let (state, error) = status(&self.facts, Timestamp::now());
        let status = LocalNodeStatus {
            state,
            member,
            is_changing_role: self.facts.is_changing_role(),
            error,
            managers: self.current_managers(),
        };
        self.environment.status.send_if_modified(|last| {
            let is_new = *last != status;
            *last = status;
            is_new
        });
    }
}

/// Removes addresses that are not in the leader's list, unless that is empty.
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
