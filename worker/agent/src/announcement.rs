//! Announcements: managers send their addresses to a node that has no session with them.

use std::collections::BTreeMap;

use proto::node::node_server::{Node, NodeServer};
use proto::node::{AnnounceManagersRequest, AnnounceManagersResponse};
use tokio::sync::watch;
use tonic::{Request, Response, Status};
use types::Timestamp;

/// Maximum number of managers in an announcement.
const MANAGERS_MAX: usize = 64;

/// The managers that announced themselves last, and the last recovery of the cluster that this node
/// knows.
///
/// In a recovery, a single manager replaces all others after a loss of quorum or from a backup. The
/// replaced managers may still run, so the node ignores those that report an earlier recovery.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Announcement {
    /// Time of the recovery; zero without one.
    pub recovered_at: Timestamp,
    /// The `host:port` of each manager, by its Raft ID.
    pub managers: BTreeMap<u64, String>,
}

impl Announcement {
    /// Replaces the announcement, unless `new` is from managers that a recovery has replaced.
    /// Returns whether it was accepted.
    fn update(&mut self, new: Self) -> bool {
        let is_current = new.recovered_at >= self.recovered_at;
        if is_current {
            *self = new;
        }
        is_current
    }

    /// Records the recovery that a manager reports, if it is later than the known one, and forgets
    /// the announced managers, which that recovery has replaced. Returns whether it was later.
    pub(crate) fn record_recovery(&mut self, recovered_at: Timestamp) -> bool {
        let is_later = recovered_at > self.recovered_at;
        if is_later {
            *self = Self { recovered_at, managers: BTreeMap::new() };
        }
        is_later
    }
}

/// The service that receives announcements. The caller must authorize requests.
pub struct AnnouncementService {
    known: watch::Sender<Announcement>,
}

impl AnnouncementService {
    /// Creates the gRPC server, which publishes each accepted announcement in `announcements`.
    #[must_use]
    pub fn server(announcements: watch::Sender<Announcement>) -> NodeServer {
        NodeServer::new(Self { known: announcements })
    }
}

#[boxed::future]
impl Node for AnnouncementService {
    async fn announce_managers(
        &self,
        request: Request<AnnounceManagersRequest>,
    ) -> Result<Response<AnnounceManagersResponse>, Status> {
        let request = request.into_inner();
        if request.managers.len() > MANAGERS_MAX {
            return Err(Status::invalid_argument("too many managers"));
        }
        let managers = request.managers.into_iter();
        let new = Announcement {
            recovered_at: Timestamp(request.recovered_at),
            managers: managers.map(|manager| (manager.raft_id, manager.addr)).collect(),
        };
        // Managers repeat their announcement, and repetitions are not logged.
        if *self.known.borrow() != new {
            tracing::info!(managers = ?new.managers.values(), "managers announced themselves");
        }
        // A repetition also wakes the agent, because it can mean that there is a new leader.
        self.known.send_if_modified(|known| known.update(new));
        Ok(Response::new(AnnounceManagersResponse {}))
    }
}

/// Waits until the node knows a later recovery than `recovered_at`; forever if the sender is gone.
pub(crate) async fn wait_for_later_recovery(
    announcements: &mut watch::Receiver<Announcement>,
    recovered_at: Timestamp,
) {
    if announcements.wait_for(|known| known.recovered_at > recovered_at).await.is_err() {
        std::future::pending::<()>().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn announcement(recovered_at: u64, managers: &[(u64, &str)]) -> Announcement {
        let managers = managers.iter().map(|(id, addr)| (*id, (*addr).to_owned()));
        Announcement { recovered_at: Timestamp(recovered_at), managers: managers.collect() }
    }

    #[test]
    fn obsolete_managers_are_ignored() {
        let mut known = Announcement::default();
        assert!(known.update(announcement(0, &[(1, "a:1")])));
        assert!(known.update(announcement(0, &[(1, "a:1")])), "a repetition is accepted too");
        assert!(known.update(announcement(5, &[(2, "b:1")])));
        assert!(!known.update(announcement(4, &[(1, "a:1")])), "an earlier recovery is refused");
        assert!(!known.record_recovery(Timestamp(5)), "a known recovery changes nothing");
        assert_eq!(known, announcement(5, &[(2, "b:1")]));
        assert!(known.record_recovery(Timestamp(6)));
        assert_eq!(known, announcement(6, &[]));
    }
}
