//! Repairs a manager's membership: after its log was damaged, and after a recovery of the cluster.
//! In a recovery, one manager forms a new Raft group without the others, and announces it to them.

use std::time::Duration;

use background::blocking;
use failure::chain;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use proto::ca::GetRootCertificateRequest;
use proto::ca::ca_client::CaClient;
use transport::Tls;
use transport::tls::{DialOptions, ExpectRole};
use types::NodeRole;

use super::actor::NodeActor;
use super::facts::Membership;
use crate::Error;
use crate::node::certificate;

/// Time limit for connecting to another manager. It is short: a machine that is off never accepts.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(300);
/// Time limit for the responses of all other managers, which take longer on busy machines.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

impl NodeActor {
    /// Whether another manager knows a recovery of the cluster that this one has missed. The
    /// managers that were replaced could otherwise form a quorum of the old group.
    pub(super) async fn has_missed_recovery(&self) -> bool {
        let own_recovery = Some(self.settings.recovered_at);
        let requests: FuturesUnordered<_> =
            self.other_managers().into_iter().map(|addr| recovered_at(&self.tls, addr)).collect();
        let any_newer = requests.any(|answer| std::future::ready(answer > own_recovery));
        // Silent managers must not prevent the start. An announcement reveals a recovery later.
        tokio::time::timeout(RESPONSE_TIMEOUT, any_newer).await.unwrap_or(false)
    }

    /// Saves the announced time of the last recovery, and leaves the Raft group if that recovery
    /// has replaced this manager.
    pub(super) fn observe_announcements(&mut self) {
        let announced = self.announcements.borrow_and_update().clone();
        if announced.recovered_at.0 > self.settings.recovered_at {
            self.settings.recovered_at = announced.recovered_at.0;
            if let Err(error) = self.environment.state_dir.save_settings(&self.settings) {
                tracing::error!(error = chain(&error), "failed to save the last recovery");
            }
        }
        let Some(manager) = &self.manager else { return };
        let state = manager.store().state();
        let predates_recovery = state
            .cluster()
            .is_some_and(|cluster| cluster.access.recovered_at < announced.recovered_at);
        // The list is empty until the first announcement.
        let members = &announced.managers;
        let is_replaced = !members.is_empty() && !members.contains_key(&manager.raft().member_id());
        if predates_recovery && is_replaced {
            self.leave_old_group();
        }
    }

    /// This manager was replaced in a recovery of the cluster. It stops, and requests a certificate
    /// for its current role.
    pub(super) fn leave_old_group(&mut self) {
        if self.facts.membership != Membership::Removed {
            tracing::warn!("this manager was replaced in a recovery of the swarm");
        }
        self.facts.membership = Membership::Removed;
        self.must_archive_log = true;
    }

    /// Archives and deletes a damaged Raft log, so that the manager joins again as a new member.
    ///
    /// # Errors
    /// If the other managers have no quorum. The log could then be the only copy of the state.
    pub(super) async fn discard_damaged_log(&mut self, damage: &Error) -> Result<(), Error> {
        let unrepaired = |reason: String| Error::DamagedLog { damage: chain(damage), reason };
        // A renewal proves that the others have a quorum, because issuing a certificate needs one.
        let issued = certificate::renew(&self.tls, &self.other_managers())
            .await
            .map_err(|error| unrepaired(chain(&error)))?;
        if issued.identity.role() != NodeRole::Manager {
            self.adopt_issued(issued).await;
            return Err(unrepaired("this node was demoted".to_owned()));
        }
        tracing::warn!(damage = chain(damage), "the Raft log is damaged: joining the group again");
        self.adopt_issued(issued).await;
        self.must_archive_log = true;
        self.delete_raft_log().await;
        // `delete_raft_log` records its failure in `facts.manager_error`.
        self.facts.manager_error.clone().map_or(Ok(()), |error| Err(unrepaired(error)))
    }

    /// Archives identity, Raft log and settings in the state directory, for a manual recovery.
    pub(super) async fn copy_state(&self) -> Result<(), Error> {
        let environment = self.environment.clone();
        blocking(move || Ok(environment.state_dir.archive()?)).await
    }

    fn other_managers(&self) -> Vec<String> {
        let mut managers = self.manager_addrs();
        managers.retain(|addr| *addr != self.settings.advertise_addr);
        managers
    }
}

/// Whether the manager could not start because its log is unusable.
pub(super) fn is_damaged(error: &Error) -> bool {
    match error {
        Error::Manager(manager::Error::Raft(error)) | Error::Raft(error) => matches!(
            error,
            manager::raft::Error::Corrupt { .. } | manager::raft::Error::WrongKey { .. }
        ),
        _ => false,
    }
}

/// The time of the last recovery that the manager at `addr` knows. `None` if it does not respond.
async fn recovered_at(tls: &Tls, addr: String) -> Option<u64> {
    let options = DialOptions { tcp_timeout: CONNECT_TIMEOUT, ..DialOptions::default() };
    let channel = tls.connect(&addr, ExpectRole::Manager, &options).await.ok()?;
    let response = CaClient::new(channel).get_root_certificate(GetRootCertificateRequest {}).await;
    Some(response.ok()?.recovered_at)
}

#[cfg(test)]
mod tests {
    use manager::InitialState;
    use tokio::net::{TcpSocket, TcpStream};
    use tokio::time::Instant;
    use transport::identity::NODE_VALIDITY_MIN;
    use types::node::Availability;
    use types::{ClusterSpec, System};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn manager_that_is_off_hardly_delays_the_start() {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let listener = socket.listen(0).unwrap();
        let addr = listener.local_addr().unwrap();
        // Fills the queue of the listener, so that it does not respond to others.
        let _first = TcpStream::connect(addr).await.unwrap();

        let spec = ClusterSpec::default();
        let system = System::host();
        let initial =
            InitialState::generate(spec, Availability::Active, NODE_VALIDITY_MIN, &system).unwrap();
        let tls = Tls::new(Some(initial.identity)).unwrap();
        let started_at = Instant::now();
        assert_eq!(recovered_at(&tls, addr.to_string()).await, None);
        let delay = started_at.elapsed();
        assert!(delay >= CONNECT_TIMEOUT, "the attempt must time out: {delay:?}");
        assert!(delay < CONNECT_TIMEOUT * 2, "{delay:?}");
    }
}
