//! Saves the volumes of this node's tasks, as the managers order in their notices.
//!
//! The node keeps the schedule by itself, also without managers, for each slot separately:
//!
//! ```text
//! list      gives the next counter, and shows whether the repository is reachable
//! command   the label `swarm.backup-command` runs in the task
//! copy      the volumes are copied to their shadows, at last while their containers are paused
//! save      restic reads the shadows. The result goes to the managers.
//! care      old snapshots are removed, if the managers have confirmed that result
//! ```

mod copy;
mod receiver;
mod report;
mod slot;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use agent::{ManagerDialer, NodeNotice};
use background::blocking;
use failure::chain;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::sync::{Semaphore, watch};
use types::backup::{BackupOrder, Subject, TestFailure, TestOrder, TestResult};
use types::{ClusterId, NodeId, System, TaskId, Timestamp};
use volume::VolumeStore;
use worker_api::ContainerParts;

use self::copy::Copies;
use self::receiver::Receiver;
use self::report::{Reporter, Reports};
use self::slot::Slot;
use crate::Error;
use crate::care::test_restore;
use crate::restic::Restic;

/// The delay after a first failure. It doubles with each further one, up to the interval.
const RETRY_PAUSE: Duration = Duration::from_mins(1);
/// Jobs take turns, to save memory. After this time, the next one begins beside a slow one.
const TURN_MAX: Duration = Duration::from_secs(10);
const JOBS_MAX: usize = 8;

type Notices = watch::Receiver<Option<NodeNotice>>;

/// Everything that [`Backups`] needs from its node.
pub struct Parts {
    pub node: NodeId,
    pub swarm: ClusterId,
    pub containers: ContainerParts,
    pub restic: Restic,
    pub notices: Notices,
    pub dialer: Arc<dyn ManagerDialer>,
    pub peers: Arc<dyn image_transfer::PeerDialer>,
    /// The clock of the schedule.
    pub system: System,
}

/// The scheduled backups of this node.
pub struct Backups {
    parts: Parts,
    copies: Copies,
    reports: watch::Sender<Reports>,
    /// The serial number of the last reports that a manager has received.
    confirmed: watch::Sender<u64>,
    turn: Semaphore,
    jobs: Semaphore,
}

/// The part of an order that stays the same until it ends.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Key {
    subject: Subject,
    task: Option<TaskId>,
    set_up_at: Timestamp,
}

impl Key {
    fn of(order: &BackupOrder) -> Self {
        Self { subject: order.record.subject, task: order.task, set_up_at: order.set_up_at }
    }
}

/// Ends the restic of an earlier daemon, and only then removes the copies that it reads. It would
/// otherwise save a snapshot that lacks files.
pub async fn remove_leftovers(restic: &Restic, volumes: &VolumeStore) -> Result<(), Error> {
    restic.tools.remove_leftovers().await.map_err(crate::restic::Error::from)?;
    let volumes = volumes.clone();
    Ok(blocking(move || volumes.retain_shadows(|_name| false)).await?)
}

impl Backups {
    #[must_use]
    pub fn new(parts: Parts) -> Self {
        Self {
            copies: Copies::new(&parts),
            parts,
            reports: watch::Sender::default(),
            confirmed: watch::Sender::default(),
            turn: Semaphore::new(1),
            jobs: Semaphore::new(JOBS_MAX),
        }
    }

    /// Runs until it is dropped, which cancels the current backups.
    #[boxed::future]
    pub async fn run(self) {
        let executor = &self.parts.containers.executor;
        let reporter = Reporter {
            runtime: executor.runtime().clone(),
            notices: self.parts.notices.clone(),
            dialer: self.parts.dialer.clone(),
            reports: self.reports.subscribe(),
            confirmed: self.confirmed.clone(),
            manager: None,
        };
        let work = async {
            while let Err(error) = remove_leftovers(&self.parts.restic, executor.volumes()).await {
                tracing::error!(error = chain(&error), "failed to prepare backups, retrying");
                tokio::time::sleep(RETRY_PAUSE).await;
            }
            tokio::join!(self.run_slots(), self.run_logs(), self.run_tests(), self.copies.run());
        };
        tokio::join!(reporter.run(), Box::pin(work));
    }

    /// Reads the present notice, unless that is from an earlier membership of this machine.
    fn read<T: Default>(&self, notices: &mut Notices, part: impl FnOnce(&NodeNotice) -> T) -> T {
        let notice = notices.borrow_and_update();
        notice
            .as_ref()
            .filter(|notice| notice.node.id == self.parts.node)
            .map(part)
            .unwrap_or_default()
    }

    fn order(&self, notices: &mut Notices, key: Key) -> Option<BackupOrder> {
        self.read(notices, |notice| {
            notice.backups.iter().find(|order| Key::of(order) == key).cloned()
        })
    }

    /// Changes the reports for the managers, and returns their serial number.
    fn report(&self, change: impl FnOnce(&mut Reports)) -> u64 {
        self.reports.send_modify(|reports| {
            change(reports);
            reports.serial += 1;
        });
        self.reports.borrow().serial
    }

    async fn in_turn(&self, mut job: impl Future<Output = ()> + Unpin) {
        // The semaphores are never closed.
        let _place = self.jobs.acquire().await;
        let turn = self.turn.acquire().await;
        if tokio::time::timeout(TURN_MAX, &mut job).await.is_err() {
            drop(turn);
            job.await;
        }
    }

    async fn run_slots(&self) {
        let mut notices = self.parts.notices.clone();
        let mut subjects = BTreeSet::new();
        let mut slots = FuturesUnordered::new();
        loop {
            for order in self.read(&mut notices, |notice| notice.backups.clone()) {
                if subjects.insert(order.record.subject) {
                    slots.push(self.run_slot(order));
                }
            }
            tokio::select! {
                () = changed(&mut notices) => {}
                Some(subject) = slots.next() => {
                    subjects.remove(&subject);
                    self.report(|reports| drop(reports.slots.remove(&subject)));
                }
            }
        }
    }

    /// The upload of a task's copy outlasts its order. That of stopped volumes does not, because
    /// their next task waits for it.
    async fn run_slot(&self, order: BackupOrder) -> Subject {
        let key = Key::of(&order);
        let mut notices = self.parts.notices.clone();
        let ended = async {
            while self.order(&mut notices, key).is_some() {
                changed(&mut notices).await;
            }
        };
        tokio::select! {
            () = Box::pin(Slot::new(self, order).run()) => {}
            () = ended, if key.task.is_none() => {}
        }
        key.subject
    }

    async fn run_logs(&self) {
        let mut notices = self.parts.notices.clone();
        while self.read(&mut notices, |_| Some(())).is_none() {
            changed(&mut notices).await;
        }
        let ordered = self.read(&mut notices, |notice| {
            Vec::from_iter(notice.logs.iter().map(|order| receiver::dir_name(order.subject)))
        });
        let dir = self.logs_dir();
        // An order can end while the daemon is down. What cannot be removed now is removed next time.
        blocking(move || {
            let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
            for entry in
                entries.filter(|entry| ordered.iter().all(|name| entry.file_name() != **name))
            {
                drop(files::remove_tree(&entry.path()));
            }
        })
        .await;
        let mut subjects = BTreeSet::new();
        let mut receivers = FuturesUnordered::new();
        loop {
            let orders = self.read(&mut notices, |notice| notice.logs.clone()).into_iter();
            let added = orders.filter(|order| subjects.insert(order.subject));
            receivers.extend(added.map(|order| Receiver::run(self, order)));
            tokio::select! {
                () = changed(&mut notices) => {}
                Some(subject) = receivers.next() => {
                    subjects.remove(&subject);
                    self.report(|reports| drop(reports.logs.remove(&subject)));
                }
            }
        }
    }

    async fn test(&self, order: &TestOrder) -> Result<(), TestFailure> {
        let restic = &self.parts.restic;
        test_restore(restic, order, self.parts.system.now()).await?;
        let Some(database) = &order.database else { return Ok(()) };
        let volumes = self.parts.containers.executor.volumes();
        let replay =
            crate::log::test((restic, &order.repository), volumes, (database, order.subject.slot));
        Box::pin(replay).await.map_err(|error| TestFailure {
            error: format!("failed to replay its log: {}", chain(&error)),
            is_unreadable: false,
        })
    }

    /// Runs one restore test at a time. Its result stays in the reports until its order ends.
    async fn run_tests(&self) {
        let answers = |result: &TestResult, order: &TestOrder| {
            (result.subject, result.due_at) == (order.subject, order.due_at)
        };
        let mut notices = self.parts.notices.clone();
        let mut results: Vec<TestResult> = vec![];
        loop {
            let orders = self.read(&mut notices, |notice| notice.restore_tests.clone());
            results.retain(|result| orders.iter().any(|order| answers(result, order)));
            if self.reports.borrow().tests != results {
                self.report(|reports| reports.tests.clone_from(&results));
            }
            let open =
                orders.iter().find(|order| !results.iter().any(|result| answers(result, order)));
            let Some(order) = open else {
                changed(&mut notices).await;
                continue;
            };
            let failure = self.test(order).await.err();
            tracing::info!(repository = order.repository.name, ?failure, "restore test ended");
            results.push(TestResult { subject: order.subject, due_at: order.due_at, failure });
        }
    }
}

/// Waits for the next notice, and forever when the daemon stops.
async fn changed(notices: &mut Notices) {
    if notices.changed().await.is_err() {
        std::future::pending::<()>().await;
    }
}
