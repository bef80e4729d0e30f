//! The scheduled backups of this node, as far as a deployment needs them: it copies their volumes in
//! its own pause, and leaves the upload to them.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use types::Timestamp;
use types::backup::BackupOrder;
use volume::CachedShadow;

/// The number of copies that can wait for the upload in one slot.
const UPLOADS_MAX: usize = 2;

/// The finished copy of a slot's volumes.
pub struct Upload {
    /// The order at the time of the copy.
    pub order: BackupOrder,
    /// In the order of its volumes.
    pub shadows: Vec<CachedShadow>,
    /// Canceled when the space of the shadows is needed.
    pub recall: CancellationToken,
    pub made_at: Timestamp,
    pub pause: Duration,
}

/// Clones share all state.
#[derive(Clone, Default)]
pub struct Schedules(Arc<Mutex<Vec<Schedule>>>);

struct Schedule {
    order: Box<dyn Fn() -> Option<BackupOrder> + Send>,
    uploads: mpsc::Sender<Upload>,
}

impl Schedules {
    /// Adds a slot until the receiver is closed. `order` returns its present order.
    pub fn add(
        &self,
        order: impl Fn() -> Option<BackupOrder> + Send + 'static,
    ) -> mpsc::Receiver<Upload> {
        let (uploads, receiver) = mpsc::channel(UPLOADS_MAX);
        let mut all = self.0.lock();
        all.retain(|schedule| !schedule.uploads.is_closed());
        all.push(Schedule { order: Box::new(order), uploads });
        receiver
    }

    /// The orders of the slots with a running task. A stopped slot has had its last backup.
    /// A deployment copies no absolute paths, and the newest snapshot of a slot must not lack them.
    pub(super) fn running(&self) -> Vec<(BackupOrder, mpsc::Sender<Upload>)> {
        let all = self.0.lock();
        let open = all.iter().filter(|schedule| !schedule.uploads.is_closed());
        let orders =
            open.filter_map(|schedule| Some(((schedule.order)()?, schedule.uploads.clone())));
        orders.filter(|(order, _)| order.task.is_some() && order.paths.is_empty()).collect()
    }
}
