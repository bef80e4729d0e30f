//! Raft multiplies its timeouts by a factor on slow networks. This loop stores the factor in the
//! cluster object, so that restarted managers begin with it and users can see it.

use std::time::Duration;

use store::Action;
use types::Cluster;

use crate::loop_context::LoopContext;

/// Time for which a new factor must stay the same. Brief changes are not worth a write.
const SETTLE_TIME: Duration = Duration::from_secs(5);

/// Runs until it is dropped, or until the Raft member stops.
pub(super) async fn store_factor(context: &LoopContext) {
    let store = &context.leader.store;
    let mut raft_status = context.leader.raft.status();
    // A stored 0 means that the factor was never set, and counts as 1.
    let stored_factor =
        || store.state().cluster().map_or(1, |cluster| cluster.timeout_factor.max(1));
    loop {
        let changed = raft_status.wait_for(|status| status.timeout_factor != stored_factor()).await;
        let Ok(timeout_factor) = changed.map(|status| status.timeout_factor) else { return };
        tokio::time::sleep(SETTLE_TIME).await;
        if raft_status.borrow().timeout_factor != timeout_factor {
            continue;
        }
        let Some(stored) = store.state().cluster().cloned() else { continue };
        let update =
            vec![Action::Update(Cluster { timeout_factor, ..Cluster::clone(&stored) }.into())];
        // After an error, the factors still differ, so the next round tries again.
        if context.proposer.propose(update).await.is_ok() {
            tracing::info!(timeout_factor, "adapted the Raft timeouts to the network");
        }
    }
}
