//! Limits each deployer to one build or load at a time on this node. The others wait in order.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::sync::{Mutex, OwnedMutexGuard};
use tonic::Status;
use types::deployer::Confinement;

/// Maximum number of builds and loads of one deployer that run or wait.
const QUEUED_MAX: usize = 16;

/// Each build or load that runs or waits has a reference to the queue of its deployer.
type Queue = Arc<Mutex<()>>;

/// The queues of the deployers on this node, by their stacks. Clones share all state.
#[derive(Clone, Default)]
pub struct BuildingDeployers(Arc<parking_lot::Mutex<BTreeMap<Vec<String>, Queue>>>);

/// A place in a queue.
pub(crate) struct Ticket(Queue);

impl BuildingDeployers {
    pub(crate) fn enqueue(&self, deployer: &Confinement) -> Result<Ticket, Status> {
        let mut queues = self.0.lock();
        queues.retain(|_, queue| Arc::strong_count(queue) > 1);
        let queue = queues.entry(deployer.stacks.clone()).or_default();
        if Arc::strong_count(queue) > QUEUED_MAX {
            return Err(Status::resource_exhausted(format!(
                "this deployer already has {QUEUED_MAX} builds and loads of images: try again later"
            )));
        }
        Ok(Ticket(Arc::clone(queue)))
    }
}

impl Ticket {
    /// Whether its turn would begin at once.
    pub(crate) fn is_free(&self) -> bool {
        self.0.try_lock().is_ok()
    }

    /// While the result exists, its deployer starts no other build or load here.
    pub(crate) async fn turn(self) -> OwnedMutexGuard<()> {
        self.0.lock_owned().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn deployer_has_one_turn_and_a_limited_queue() {
        let deployers = BuildingDeployers::default();
        let enqueue = |stack: &str| {
            deployers.enqueue(&Confinement { stacks: vec![stack.into()], ..Confinement::default() })
        };
        let turn = enqueue("pr-*").unwrap().turn().await;
        let waiting: Vec<_> = (1..QUEUED_MAX).map(|_| enqueue("pr-*").unwrap()).collect();
        assert!(!waiting[0].is_free() && enqueue("pr-*").is_err());
        assert!(enqueue("shop").unwrap().is_free());
        drop(turn);
        assert!(waiting[0].is_free() && enqueue("pr-*").is_ok());
    }
}
