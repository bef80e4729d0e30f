//! The receiver of one slot's log: it keeps the stream running, and saves the pieces.

use std::path::PathBuf;
use std::time::Duration;

use background::blocking;
use failure::{Backoff, chain};
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};
use types::Timestamp;
use types::backup::{LogOrder, LogReport, LogSource, Subject};

use super::{Backups, changed};
use crate::log::kept::{self, Kept};
use crate::log::{Error, stream};

/// The loss of all machines costs the commits of this time, and of one upload.
const UPLOAD_PERIOD_MAX: Duration = Duration::from_mins(4);
/// A piece ends with so many bytes, so that the node can delete it.
const PIECE_BYTES: u64 = 256 << 20;
const CHECK_PERIOD: Duration = Duration::from_millis(250);
const RETRY_MIN: Duration = Duration::from_millis(500);
const RETRY_MAX: Duration = Duration::from_secs(10);

pub(super) struct Receiver<'a> {
    node: &'a Backups,
    order: LogOrder,
    kept: Kept,
    report: LogReport,
    /// The last attempt to upload.
    tried_at: Timestamp,
}

impl Backups {
    /// The directory with one for each log.
    pub(super) fn logs_dir(&self) -> PathBuf {
        self.parts.containers.executor.volumes().root().join(".logs")
    }

    fn log_order(&self, notices: &mut super::Notices, subject: Subject) -> Option<LogOrder> {
        self.read(notices, |notice| notice.logs.iter().find(|own| own.subject == subject).cloned())
    }
}

pub(super) fn dir_name(subject: Subject) -> String {
    subject.service.map(|id| id.to_string()).unwrap_or_default()
}

impl<'a> Receiver<'a> {
    /// Runs until the order has ended.
    pub(super) async fn run(node: &'a Backups, order: LogOrder) -> Subject {
        let subject = order.subject;
        let dir = node.logs_dir().join(dir_name(subject));
        let kept = blocking(move || Kept::open(dir)).await;
        let report = LogReport { subject, ..LogReport::default() };
        let mut this = Self { node, order, kept, report, tried_at: Timestamp::default() };
        let mut notices = node.parts.notices.clone();
        let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
        while let Some(order) = node.log_order(&mut notices, subject) {
            let is_new_source = order.source != this.order.source;
            this.order = order.clone();
            let result = Box::pin(this.attempt()).await;
            if std::mem::take(&mut this.report.is_receiving) || is_new_source {
                backoff.reset();
            }
            let delay = backoff.next_delay(failure::random());
            let is_of_node =
                matches!(result, Err(Error::NoRoom | Error::Unreachable(_) | Error::File(_)));
            // A lost database must have been noticed before another node takes over.
            this.report.is_unfit = is_of_node && delay > RETRY_MAX / 4;
            this.report.error = result.as_ref().err().map(describe).unwrap_or_default();
            this.publish();
            let other_order = async {
                while node.log_order(&mut notices, subject).as_ref() == Some(&order) {
                    changed(&mut notices).await;
                }
            };
            drop(timeout(if result.is_ok() { Duration::MAX } else { delay }, other_order).await);
        }
        // A later snapshot has replaced this history, so a failure only costs a return to its last minutes.
        drop(Box::pin(this.upload()).await);
        drop(this.change(Kept::clear).await);
        subject
    }

    fn now(&self) -> Timestamp {
        self.node.parts.system.now()
    }

    fn publish(&mut self) {
        self.report.task = self.kept.task;
        self.report.position = self.kept.position;
        let report = self.report.clone();
        if self.node.reports.borrow().logs.get(&report.subject) != Some(&report) {
            self.node.report(|reports| drop(reports.logs.insert(report.subject, report)));
        }
    }

    async fn change(
        &mut self,
        change: impl FnOnce(&mut Kept) -> Result<(), files::FileError> + Send + 'static,
    ) -> Result<(), Error> {
        let mut kept = self.kept.clone();
        self.kept = blocking(move || change(&mut kept).map(|()| kept)).await?;
        Ok(())
    }

    /// Receives the log until its source changes or fails, and then saves it.
    async fn attempt(&mut self) -> Result<(), Error> {
        let Some(source) = self.order.source.clone() else { return self.upload().await };
        let set_up_at = self.order.set_up_at;
        if (self.kept.task, self.kept.set_up_at) != (Some(source.task), set_up_at) {
            // Until the repository has the earlier history, it could take no new snapshot either.
            if self.kept.set_up_at == set_up_at {
                self.upload().await?;
            }
            self.change(Kept::clear).await?;
            self.kept.task = Some(source.task);
            self.kept.set_up_at = set_up_at;
        }
        let received = Box::pin(self.receive(&source)).await;
        self.upload().await?;
        // In any language, the server names a segment that it no longer has, and the program a damaged one.
        let names_segment = |text: &str| {
            text.split(|next: char| !next.is_ascii_alphanumeric()).any(kept::is_segment)
        };
        if matches!(&received, Err(Error::Program(text)) if names_segment(text)) {
            self.change(Kept::clear).await?;
        }
        received
    }

    async fn receive(&mut self, source: &LogSource) -> Result<(), Error> {
        let node = self.node;
        let dir = self.kept.received();
        files::create_private_dir(&dir).map_err(files::failed_to("create", &dir))?;
        let reached = Mutex::new(Timestamp::default());
        let parts = (&*node.parts.restic.tools, &*node.parts.peers);
        let on_progress = |time| *reached.lock() = time;
        let stream = stream::receive(parts, source, &dir, (&node.parts.system, on_progress));
        let LogOrder { subject, set_up_at, .. } = self.order;
        let mut notices = node.parts.notices.clone();
        let is_same =
            |order: LogOrder| order.source.as_ref() == Some(source) && order.set_up_at == set_up_at;
        let other_source = async {
            while node.log_order(&mut notices, subject).is_some_and(is_same) {
                changed(&mut notices).await;
            }
        };
        let result = tokio::select! {
            ended = stream => ended.map(|never| match never {}),
            ended = until_full(node) => Err(ended),
            ended = self.follow(&reached) => ended.map(|never| match never {}),
            () = other_source => Ok(()),
        };
        if self.report.is_receiving {
            // The last bytes may have arrived after the last upload, which only a later time repeats.
            self.kept.received_until =
                self.kept.received_until.max(*reached.lock()).plus(Duration::from_nanos(1));
        }
        self.order = node.log_order(&mut notices, subject).unwrap_or_else(|| self.order.clone());
        result
    }

    /// While the stream runs: notices its first segment, and saves the pieces.
    async fn follow(&mut self, reached: &Mutex<Timestamp>) -> Result<!, Error> {
        let mut notices = self.node.parts.notices.clone();
        let mut asked_at = Timestamp::default();
        loop {
            let until = *reached.lock();
            sleep(CHECK_PERIOD).await;
            let dir = self.kept.received();
            let (count, bytes) = blocking(move || {
                kept::segments(&dir).map(|names| (names.len(), volume::directory_size(&dir)))
            })
            .await?;
            if !until.is_set() || count == 0 {
                continue;
            }
            let now = self.now();
            if !self.kept.position.is_set() {
                self.kept.position.history =
                    u64::from(failure::random()) << 32 | u64::from(failure::random()) | 1;
                self.kept.piece_began_at = now;
                self.tried_at = now;
                self.change(|kept| kept.save()).await?;
            }
            if !std::mem::replace(&mut self.report.is_receiving, true) {
                self.report.error.clear();
                self.report.is_unfit = false;
            }
            self.kept.received_until = *reached.lock();
            if let Some(order) = self.node.log_order(&mut notices, self.order.subject) {
                asked_at = if order.restore == self.order.restore { asked_at } else { now };
                (self.order.restore, self.order.every) = (order.restore, order.every);
            }
            let is_awaited = ![0, self.report.saved_for].contains(&self.order.restore);
            let is_urgent =
                bytes > PIECE_BYTES || (is_awaited && self.kept.received_until >= asked_at);
            let period = match (is_urgent, self.report.error.is_empty()) {
                (true, true) => Duration::ZERO,
                (_, false) => RETRY_MAX,
                (false, true) => UPLOAD_PERIOD_MAX.min(self.order.every / 2),
            };
            self.publish();
            if now.since(self.tried_at) >= period {
                self.report.error =
                    Box::pin(self.upload()).await.as_ref().err().map(describe).unwrap_or_default();
                self.publish();
            }
        }
    }

    /// Saves all that the repository lacks.
    async fn upload(&mut self) -> Result<(), Error> {
        let Kept { position, received_until: until, .. } = self.kept;
        if position.is_set() && until != self.report.saved_until {
            let now = self.now();
            self.tried_at = now;
            let kept = self.kept.clone();
            let volumes = self.node.parts.containers.executor.volumes().clone();
            let (dir, bytes) = blocking(move || kept.stage()).await?;
            let restic = &self.node.parts.restic;
            restic.save_piece(&self.order.repository, dir, (position, until), now).await?;
            self.report.saved_until = until;
            let is_old = now.since(self.kept.piece_began_at) >= self.order.every;
            let is_over =
                is_old || bytes >= PIECE_BYTES.min(blocking(move || volumes.spare_bytes()).await?);
            self.change(move |kept| if is_over { kept.end_piece(now) } else { kept.save() })
                .await?;
        }
        self.report.saved_for = self.order.restore;
        Ok(())
    }
}

/// Completes when the log would take the space that is reserved for the containers.
async fn until_full(node: &Backups) -> Error {
    /// Each new segment takes this much at once, and so does its copy.
    const NEEDED_BYTES: u64 = 32 << 20;
    loop {
        let volumes = node.parts.containers.executor.volumes().clone();
        match blocking(move || volumes.spare_bytes()).await {
            Ok(NEEDED_BYTES..) => sleep(CHECK_PERIOD).await,
            Ok(_) => return Error::NoRoom,
            Err(error) => return error.into(),
        }
    }
}

/// An error for users, with the remedy for the usual refusals of a server.
fn describe(error: &Error) -> String {
    let text = chain(error);
    let remedy = if text.contains("pg_hba.conf") || text.contains("no password supplied") {
        "begin its pg_hba.conf with the line `host replication all 127.0.0.1/32 trust`, and reload it"
    } else if text.contains("max_wal_senders") {
        "it needs wal_level=replica, and a higher max_wal_senders"
    } else {
        return text;
    };
    format!("the server does not admit replication: {remedy}")
}
