//! Saves the volumes and paths of a stack before a deployment.
//!
//! ```text
//! select    those that have data, and the scheduled backups that include any of them
//! reserve   them, once no backup, move or other deployment has them
//! copy      all of them while their containers run, and run the backup commands
//! pause     the containers once, for the last pass of each copy
//! deliver   the copies are synced and put into the trash, and the backups upload theirs
//! respond   the deployment continues
//! ```
//!
//! A copy whose caller has left before the end of the pause is dropped, because the deployment may
//! have continued and changed the data.

mod job;
mod meeting;
mod selection;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use background::on_thread;
use failure::chain;
use runtime::Container;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use types::deployer::Confinement;
use types::stack::STACK_LABEL;
use types::stack::saving::SaveStep;
use types::volume_trash::{SavedCopy, TrashEntry};
use types::{TaskId, Timestamp};
use volume::{Export, VolumeStore};

use self::job::Job;
use self::meeting::Meeting;
pub(super) use self::meeting::Meetings;
use super::command::{self, CommandError};
use super::{Volumes, pause};
use crate::{ContainerParts, Error, ErrorKind, require_container_parts};

const NAMES_MAX: usize = 1000;
/// How long a starting container may delay the pause.
const BUSY_WAIT_MAX: Duration = Duration::from_secs(5);
const BUSY_POLL: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(10);
const LONG_PAUSE_MAX: Duration = Duration::from_secs(60);
/// If the passes so far took longer, many files may have changed since, so another one follows.
const QUICK_PASSES_MAX: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, Default)]
pub struct SaveRequest {
    pub stack: String,
    pub names: BTreeSet<String>,
    pub saved: SavedCopy,
    /// The shell commands with which tasks of the stack write their data to the disk.
    pub commands: BTreeMap<TaskId, String>,
    /// With a number, each step waits for [`Volumes::advance_save`].
    pub meeting: Option<u64>,
    pub allows_long_pause: bool,
    /// Only selects the volumes.
    pub dry_run: bool,
    pub deployer: Option<Confinement>,
}

#[derive(Clone, Debug, Default)]
pub struct SaveReport {
    pub results: BTreeMap<Subject, Result<Saved, Omission>>,
    /// `None` if no container was running.
    pub pause: Option<Duration>,
}

#[derive(Clone, Debug, Default)]
pub struct Saved {
    pub size_bytes: u64,
    /// `None` for a backup, and in a dry run.
    pub entry: Option<TrashEntry>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    /// A volume or a path.
    Volume(String),
    /// The writes that a service with this name has not put on the disk yet.
    Memory(String),
    /// The backup of a slot with this name.
    Backup(String),
}

/// The reason why something was not saved.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Omission {
    #[error("the disk has no room")]
    NoRoom,
    #[error("needs a pause of over {} s", .0.as_secs())]
    LongPause(Duration),
    #[error("its backups make no copy")]
    WithoutCopy,
    #[error("earlier uploads have not ended")]
    Uploading,
    #[error("not found on its node")]
    NotFound,
    #[error("on other storage")]
    External,
    #[error("{0}")]
    Failed(String),
}

impl From<volume::Error> for Omission {
    fn from(error: volume::Error) -> Self {
        match error {
            _ if error.is_disk_full() => Self::NoRoom,
            volume::Error::Busy { reason, .. } => Self::Failed(reason),
            volume::Error::Unknown(_) => Self::NotFound,
            volume::Error::External(_) => Self::External,
            _ => Self::Failed(chain(&error)),
        }
    }
}

impl Volumes {
    /// Copies volumes into the trash, and starts their scheduled backups from the same moment.
    pub async fn save(&self, request: SaveRequest) -> Result<SaveReport, Error> {
        if request.names.len() > NAMES_MAX {
            let problem = format!("a deployment saves at most {NAMES_MAX} volumes of a node");
            return Err(ErrorKind::Invalid.error(problem));
        }
        let parts = require_container_parts(self.parts.as_ref())?.clone();
        self.note_stopped_containers().await?;
        let save = Save {
            store: self.store.clone(),
            parts,
            pause_max: if request.allows_long_pause { LONG_PAUSE_MAX } else { PAUSE_MAX },
            meeting: request.meeting.map(|number| self.meetings.join(number)),
            request: Arc::new(request),
            caller_left: CancellationToken::new(),
            report: SaveReport::default(),
        };
        let _leaving = save.caller_left.clone().drop_guard();
        // The work is spawned, so that a client that disconnects cannot leave containers paused.
        let ended = self.exports.spawn(Box::pin(save.run())).await;
        ended.map_err(|_| ErrorKind::Internal.error("the save has ended without a result"))
    }

    /// Lets the save with this number advance to a step, and waits until it is there.
    pub async fn advance_save(&self, meeting: u64, step: SaveStep) {
        self.meetings.join(meeting).advance(step).await;
    }
}

struct Save {
    store: VolumeStore,
    parts: ContainerParts,
    request: Arc<SaveRequest>,
    pause_max: Duration,
    meeting: Option<Arc<Meeting>>,
    caller_left: CancellationToken,
    report: SaveReport,
}

impl Save {
    async fn run(mut self) -> SaveReport {
        let mut jobs = self.select().await;
        if self.request.dry_run {
            return self.report;
        }
        if let Some(meeting) = &self.meeting {
            self.caller_left.run_until_cancelled(meeting.begin()).await;
        }
        let exports = self.reserve(&mut jobs).await;
        self.meet(SaveStep::Reserved).await;
        let jobs = self.copy(jobs, &exports).await;
        self.run_commands().await;
        let jobs = self.fit_into_pause(jobs).await;
        self.meet(SaveStep::Copied).await;
        let needed = |(name, _): &(String, _)| jobs.iter().any(|job| job.volumes.contains(name));
        let exports = exports.into_iter().filter(needed);
        // The threads of the passes have ended, so no export is shared any longer.
        let exports = exports.filter_map(|(_, export)| Arc::into_inner(export)).collect();
        let (jobs, moment) = self.finish(jobs, exports).await;
        if !self.caller_left.is_cancelled() {
            self.deliver(jobs, moment).await;
        }
        self.meeting.inspect(|meeting| meeting.end());
        self.report
    }

    /// Waits until the other nodes have reached this step too.
    async fn meet(&self, step: SaveStep) {
        if let Some(meeting) = &self.meeting {
            self.caller_left.run_until_cancelled(meeting.wait_at(step)).await;
        }
    }

    fn omit(&mut self, subject: Subject, omission: Omission) {
        tracing::info!(?subject, %omission, "not saved before a deployment");
        self.report.results.insert(subject, Err(omission));
    }

    /// Makes the passes before the pause, and returns the jobs that have succeeded.
    async fn copy(&mut self, jobs: Vec<Job>, exports: &BTreeMap<String, Arc<Export>>) -> Vec<Job> {
        let mut copied = vec![];
        for job in jobs {
            let own = Vec::from_iter(job.volumes.iter().map(|name| Arc::clone(&exports[name])));
            copied.extend(self.pass(job, None, move |job| job.begin(&own)).await);
        }
        copied
    }

    /// After a failure, the copies still have what is on the disk.
    async fn run_commands(&mut self) {
        let request = Arc::clone(&self.request);
        let is_permitted =
            request.deployer.as_ref().is_none_or(|deployer| deployer.has_stack(&request.stack));
        for (id, text) in request.commands.iter().filter(|_| is_permitted) {
            let task = self.parts.executor.task_with_data(*id);
            let Some(task) = task
                .filter(|task| task.spec.container.labels.get(STACK_LABEL) == Some(&request.stack))
            else {
                continue;
            };
            let running = command::run(&self.parts, *id, text);
            match self.caller_left.run_until_cancelled(running).await {
                None | Some(Ok(()) | Err(CommandError::TaskEnded)) => {}
                Some(Err(error)) => {
                    let reason = format!("its backup command has failed: {}", chain(&error));
                    let subject = Subject::Memory(task.service_name.to_string());
                    self.omit(subject, Omission::Failed(reason));
                }
            }
        }
    }

    /// Leaves out the jobs whose last passes would exceed the pause.
    async fn fit_into_pause(&mut self, jobs: Vec<Job>) -> Vec<Job> {
        let spent: Duration = jobs.iter().map(|job| job.pass_time).sum();
        if spent <= QUICK_PASSES_MAX && self.request.commands.is_empty() {
            return jobs;
        }
        // A first pass copies everything. Only a trial of the last one shows how long that takes.
        let mut pause = Duration::ZERO;
        let mut fitting = vec![];
        for job in jobs {
            let mut tried = self.pass(job, None, Job::finish).await;
            // The first trial also has the changes that have piled up, such as a dump.
            if let Some(slow) = tried.take_if(|job| job.pass_time > QUICK_PASSES_MAX) {
                tried = self.pass(slow, None, Job::finish).await;
            }
            let Some(job) = tried else { continue };
            if pause + job.pass_time > self.pause_max {
                self.omit(job.subject, Omission::LongPause(self.pause_max));
                continue;
            }
            pause += job.pass_time;
            fitting.push(job);
        }
        fitting
    }

    /// Makes the last passes in one pause. Returns the jobs that it has covered, and its moment.
    async fn finish(&mut self, jobs: Vec<Job>, exports: Vec<Export>) -> (Vec<Job>, Timestamp) {
        let (held, start) = match self.hold(&exports, self.pause_max).await {
            Ok(paused) => paused,
            Err(error) => {
                for job in jobs {
                    self.omit(job.subject, Omission::Failed(error.to_string()));
                }
                return (vec![], Timestamp::now());
            }
        };
        let moment = Timestamp::now();
        let deadline = start + self.pause_max;
        let mut finished = vec![];
        // A slow backup must not cost the release its copies, so it comes after the meeting.
        let (backups, copies): (Vec<_>, Vec<_>) = jobs.into_iter().partition(Job::is_backup);
        for (jobs, step) in [(copies, Some(SaveStep::Paused)), (backups, None)] {
            let mut passed = vec![];
            for job in jobs {
                passed.extend(self.pass(job, Some(deadline), Job::finish).await);
            }
            let mut has_met = true;
            if let Some(step) = step {
                has_met = tokio::time::timeout_at(deadline, self.meet(step)).await.is_ok();
            }
            // The shims end the pause by themselves at its limit.
            if has_met && held.iter().all(Container::is_held) {
                finished.append(&mut passed);
            }
            for job in passed {
                self.omit(job.subject, Omission::LongPause(self.pause_max));
            }
        }
        if let Err(error) = pause::release(&exports, &held).await {
            tracing::warn!(%error, "failed to end the pause of a deployment");
        }
        self.report.pause = (!held.is_empty()).then(|| start.elapsed().min(self.pause_max));
        (finished, moment)
    }

    /// Pauses the containers, and returns them with the start of the pause. One that is just
    /// starting, as in a crash loop, cannot be paused yet.
    async fn hold(
        &self,
        exports: &[Export],
        limit: Duration,
    ) -> Result<(Vec<Container>, Instant), Error> {
        let busy_until = Instant::now() + BUSY_WAIT_MAX;
        loop {
            if self.caller_left.is_cancelled() {
                return Err(ErrorKind::Interrupted.error("the client has disconnected"));
            }
            let start = Instant::now();
            match pause::hold(&self.parts, exports, Some(limit)).await {
                Err(_) if Instant::now() < busy_until => sleep(BUSY_POLL).await,
                held => return Ok((held?, start)),
            }
        }
    }

    /// Runs and times a step of a job on a thread. Returns the job, unless that fails or is late.
    async fn pass(
        &mut self,
        mut job: Job,
        deadline: Option<Instant>,
        step: impl FnOnce(&mut Job) -> Result<(), Omission> + Send + 'static,
    ) -> Option<Job> {
        let subject = job.subject.clone();
        let stop = job.stop.clone();
        let mut work = std::pin::pin!(on_thread(move || {
            let start = Instant::now();
            step(&mut job)?;
            job.pass_time = start.elapsed();
            Ok(job)
        }));
        let expiry = futures::future::OptionFuture::from(deadline.map(tokio::time::sleep_until));
        let timely = tokio::select! {
            result = &mut work => Some(result),
            Some(()) = expiry => None,
            () = self.caller_left.cancelled() => None,
        };
        if timely.is_none() {
            stop.cancel();
            drop(work.await);
        }
        let result = timely.unwrap_or(Err(Omission::LongPause(self.pause_max)));
        result.map_err(|omission| self.omit(subject, omission)).ok()
    }

    async fn deliver(&mut self, mut jobs: Vec<Job>, moment: Timestamp) {
        // The backups come first, because they only take their copies, and need no sync.
        jobs.sort_by_key(|job| !job.is_backup());
        for job in jobs {
            let subject = job.subject.clone();
            let pause = self.report.pause.unwrap_or_default();
            match on_thread(move || job.deliver(moment, pause)).await {
                Ok(entry) => {
                    if let Some(Ok(saved)) = self.report.results.get_mut(&subject) {
                        saved.entry = entry;
                    }
                }
                Err(error) => self.omit(subject, error.into()),
            }
        }
    }
}
