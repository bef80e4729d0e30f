//! Mailbox of a session: dirty marks that say which parts of the state it must read again, and
//! requests that it must pass on to its node.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use proto::dispatcher::ContainerPermission;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use types::reboot::BootId;
use types::{NetworkId, NodeId, TaskId};

use crate::endpoints::DirtyEndpoints;
use crate::network_check;
use crate::stops::Hold;

/// Maximum number of permissions that wait for the connection to the node.
const PERMISSIONS_MAX: usize = 1000;

/// The marks and requests that have accumulated. A mark names something that may have changed.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Dirty {
    pub(crate) tasks: BTreeSet<TaskId>,
    /// The node's object, image copies, managers, root CAs or route keys may have changed.
    pub(crate) needs_notice: bool,
    /// A network check was requested.
    pub(crate) needs_check: bool,
    /// The complete state must be read again, because commits were missed.
    pub(crate) needs_everything: bool,
    /// The node must send a heartbeat at once.
    pub(crate) needs_probe: bool,
    /// The machine must confirm that it still runs, because another one claims its node.
    pub(crate) needs_presence: bool,
    /// Records of the endpoint table.
    pub(crate) endpoints: DirtyEndpoints,
    /// Pairs of another node and the digest of an image that it may read from this node.
    pub(crate) image_readers: BTreeSet<(NodeId, String)>,
    /// Permissions for requests that managers will send to containers of the node.
    pub(crate) permissions: Vec<ContainerPermission>,
    /// Each hold delays the stop of a task until this node has removed it from load balancing.
    pub(crate) holds: Vec<Hold>,
    /// Tasks of this node that no hold delays any longer, so that their stop can be sent.
    pub(crate) released: BTreeSet<TaskId>,
}

impl Dirty {
    /// Whether only the endpoints of other nodes have changed, and no stop of a task waits for that.
    fn can_wait(&self) -> bool {
        let DirtyEndpoints { has_joined_or_left, settings, networks, .. } = &self.endpoints;
        let has_requests = self.needs_notice
            || self.needs_check
            || self.needs_everything
            || self.needs_probe
            || self.needs_presence
            || !self.image_readers.is_empty()
            || !self.permissions.is_empty();
        let has_tasks =
            !self.tasks.is_empty() || !self.holds.is_empty() || !self.released.is_empty();
        !(has_requests || has_tasks || *has_joined_or_left || *settings) && networks.is_empty()
    }
}

/// Mailbox of a session, which can also end the session.
#[derive(Debug)]
pub(crate) struct Mailbox {
    /// The boot of the machine in which the session was opened, if the daemon could read its ID.
    pub(crate) boot_id: Option<BootId>,
    /// When a manager was last permitted to start a build on the node.
    pub(crate) last_build: Mutex<Option<Instant>>,
    presence: Notify,
    dirty: Mutex<Dirty>,
    wake: Notify,
    end_status: Mutex<Option<tonic::Status>>,
    session_end: CancellationToken,
    /// Networks of the node, as last read by its session.
    own_networks: Mutex<BTreeSet<NetworkId>>,
    /// Callers that wait for a network check.
    checks: Mutex<Vec<network_check::Caller>>,
}

impl Mailbox {
    /// Creates a mailbox whose session ends with the leadership.
    pub(crate) fn new(leadership: &CancellationToken) -> Self {
        Self {
            boot_id: None,
            last_build: Mutex::default(),
            presence: Notify::new(),
            dirty: Mutex::default(),
            wake: Notify::new(),
            end_status: Mutex::default(),
            session_end: leadership.child_token(),
            own_networks: Mutex::default(),
            checks: Mutex::default(),
        }
    }

    pub(crate) fn with_boot_id(self, boot_id: Option<BootId>) -> Self {
        Self { boot_id, ..self }
    }

    /// Asks the machine whether it still runs, and waits for [`Self::record_presence`].
    pub(crate) async fn confirm_presence(&self) {
        // This receives notifications from its creation on, and so cannot miss the response.
        let confirmed = self.presence.notified();
        self.mark(|dirty| dirty.needs_presence = true);
        confirmed.await;
    }

    pub(crate) fn record_presence(&self) {
        self.presence.notify_waiters();
    }

    /// Sets a mark and wakes the session.
    pub(crate) fn mark(&self, mark: impl FnOnce(&mut Dirty)) {
        mark(&mut self.dirty.lock());
        self.wake.notify_one();
    }

    /// Queues a permission for the node. Returns false if too many are waiting.
    pub(crate) fn queue_permission(&self, permission: ContainerPermission) -> bool {
        let mut is_queued = false;
        self.mark(|dirty| {
            is_queued = dirty.permissions.len() < PERMISSIONS_MAX;
            if is_queued {
                dirty.permissions.push(permission);
            }
        });
        is_queued
    }

    /// Requests a check of the networks, or also of the host. `None` if too many are waiting.
    pub(crate) fn request_check(
        &self,
        with_host: bool,
        planned_wireguard_port: Option<u16>,
    ) -> Option<oneshot::Receiver<network_check::CheckResult>> {
        let (reply, response) = oneshot::channel();
        {
            let mut checks = self.checks.lock();
            if checks.len() >= network_check::WAITING_MAX {
                return None;
            }
            checks.push(network_check::Caller { reply, with_host, planned_wireguard_port });
        }
        self.mark(|dirty| dirty.needs_check = true);
        Some(response)
    }

    pub(crate) fn take_checks(&self) -> Vec<network_check::Caller> {
        std::mem::take(&mut *self.checks.lock())
    }

    /// Only [`crate::audiences::Audiences`] calls this, whose index of sessions must stay in step.
    pub(crate) fn set_own_networks(&self, own_networks: BTreeSet<NetworkId>) {
        *self.own_networks.lock() = own_networks;
    }

    pub(crate) fn own_networks(&self) -> BTreeSet<NetworkId> {
        self.own_networks.lock().clone()
    }

    /// Waits for marks and returns all of them. Those that [can wait](Dirty::can_wait) only end the
    /// wait from `endpoints_at` on. Cancel safe.
    pub(crate) async fn next(&self, endpoints_at: Instant) -> Dirty {
        loop {
            let is_early = Instant::now() < endpoints_at;
            let has_marks = {
                let mut dirty = self.dirty.lock();
                let has_marks = *dirty != Dirty::default();
                if has_marks && !(is_early && dirty.can_wait()) {
                    return std::mem::take(&mut dirty);
                }
                has_marks
            };
            tokio::select! {
                () = self.wake.notified() => {}
                () = tokio::time::sleep_until(endpoints_at), if has_marks => {}
            }
        }
    }

    /// Returns the present marks, if any.
    pub(crate) fn take(&self) -> Dirty {
        std::mem::take(&mut self.dirty.lock())
    }

    /// Ends the session. The agent receives the `status` of the first call.
    pub(crate) fn end(&self, status: tonic::Status) {
        let mut end_status = self.end_status.lock();
        end_status.get_or_insert(status);
        self.session_end.cancel();
    }

    /// Waits for the end of the session. Cancel safe.
    pub(crate) async fn ended(&self) -> tonic::Status {
        self.session_end.cancelled().await;
        let end_status = self.end_status.lock().clone();
        end_status.unwrap_or_else(|| tonic::Status::unavailable("the manager lost leadership"))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_endpoints_of_other_nodes_wait() {
        let mailbox = Mailbox::new(&CancellationToken::new());
        let task = TaskId::from_number(1);
        for (is_own, expected) in [(false, Duration::from_secs(1)), (true, Duration::ZERO)] {
            mailbox.mark(|dirty| dirty.endpoints.tasks.extend([task]));
            mailbox.mark(|dirty| dirty.tasks.extend(is_own.then_some(task)));
            let start = Instant::now();
            let dirty = mailbox.next(start + Duration::from_secs(1)).await;
            assert_eq!((start.elapsed(), dirty.endpoints.tasks.len()), (expected, 1));
        }
    }
}
