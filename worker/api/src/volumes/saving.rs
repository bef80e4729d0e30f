//! Saves the volumes of a stack before a deployment.
//!
//! ```text
//! select    the volumes within the limits, and the scheduled backups that include any volume
//! copy      all of them while their containers run
//! pause     the containers once, for the last pass of each copy
//! respond   the deployment continues
//! deliver   the copies are synced and put into the trash, and the backups upload theirs
//! ```
//!
//! A copy whose caller has left before the end of the pause is dropped, because the deployment may
//! have continued and changed the data.

mod job;
mod selection;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use background::on_thread;
use failure::chain;
use runtime::Container;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use types::Timestamp;
use types::deployer::Confinement;
use types::volume_trash::SavedCopy;
use volume::{Cost, Export, VolumeStore};

use self::job::Job;
use super::{Volumes, pause};
use crate::{ContainerParts, Error, ErrorKind, require_container_parts};

const NAMES_MAX: usize = 1000;
/// How long a backup, an export or a starting container may delay the save.
const BUSY_WAIT_MAX: Duration = Duration::from_secs(5);
const BUSY_POLL: Duration = Duration::from_millis(100);

#[derive(Clone, Copy)]
struct Limits {
    /// For all copies in the trash together.
    cost: Cost,
    pause: Duration,
    /// For the passes before the pause.
    time: Duration,
}

impl Limits {
    const USUAL: Self = Self {
        cost: Cost { bytes: 2 << 30, files: 50_000 },
        pause: Duration::from_secs(2),
        time: Duration::from_secs(30),
    };
    const HIGHEST: Self =
        Self { cost: Cost::MAX, pause: Duration::from_secs(60), time: Duration::from_hours(24) };
}

#[derive(Clone, Debug, Default)]
pub struct SaveRequest {
    pub stack: String,
    pub names: BTreeSet<String>,
    pub saved: SavedCopy,
    /// Raises the limits, and delays the response until the copies are in the trash.
    pub is_unlimited: bool,
    /// Only selects the volumes.
    pub dry_run: bool,
    pub deployer: Option<Confinement>,
}

/// The results for volumes by their names, and for backups by those of their slots.
#[derive(Clone, Debug, Default)]
pub struct SaveReport {
    /// Each saved volume has its size in bytes.
    pub results: BTreeMap<Subject, Result<u64, Omission>>,
    /// `None` if no container was running.
    pub pause: Option<Duration>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    Volume(String),
    Backup(String),
}

/// The reason why something was not saved.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Omission {
    #[error("over 2 GiB")]
    TooLarge,
    #[error("over 50,000 files")]
    TooManyFiles,
    #[error("the disk has no room")]
    NoRoom,
    #[error("the copy took over {} s", .0.as_secs())]
    TooSlow(Duration),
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
        let limits = if request.is_unlimited { Limits::HIGHEST } else { Limits::USUAL };
        let save = Save {
            store: self.store.clone(),
            parts,
            request: Arc::new(request),
            limits,
            deadline: Instant::now() + limits.time,
            caller_left: CancellationToken::new(),
            report: SaveReport::default(),
        };
        let _leaving = save.caller_left.clone().drop_guard();
        let (respond, response) = oneshot::channel();
        // The work is spawned, so that a client that disconnects cannot leave containers paused.
        self.exports.spawn(Box::pin(save.run(respond, self.deliveries.clone())));
        response.await.map_err(|_| ErrorKind::Internal.error("the save has ended without a result"))
    }

    /// Waits until the copies that callers know of are in the trash.
    pub(super) async fn until_saved(&self) {
        self.deliveries.closed().await;
    }
}

struct Save {
    store: VolumeStore,
    parts: ContainerParts,
    request: Arc<SaveRequest>,
    limits: Limits,
    /// The end of the passes before the pause.
    deadline: Instant,
    caller_left: CancellationToken,
    report: SaveReport,
}

impl Save {
    async fn run(mut self, respond: oneshot::Sender<SaveReport>, deliveries: super::Deliveries) {
        let jobs = self.select().await;
        if self.request.dry_run {
            return drop(respond.send(self.report));
        }
        let mut exports = BTreeMap::new();
        let jobs = self.copy(jobs, &mut exports).await;
        let jobs = self.fit_into_pause(jobs).await;
        let needed = |(name, _): &(String, _)| jobs.iter().any(|job| job.volumes.contains(name));
        let exports = exports.into_iter().filter(needed);
        // The threads of the passes have ended, so no export is shared any longer.
        let exports = exports.filter_map(|(_, export)| Arc::into_inner(export)).collect();
        let (jobs, moment) = self.finish(jobs, exports).await;
        if self.caller_left.is_cancelled() {
            return;
        }
        let _delivery = deliveries.subscribe();
        if self.request.is_unlimited {
            self.deliver(jobs, moment).await;
            drop(respond.send(self.report));
        } else {
            drop(respond.send(self.report.clone()));
            self.deliver(jobs, moment).await;
        }
    }

    fn omit(&mut self, subject: Subject, omission: Omission) {
        tracing::info!(?subject, %omission, "not saved before a deployment");
        self.report.results.insert(subject, Err(omission));
    }

    /// Makes the passes before the pause, and returns the jobs that have succeeded.
    async fn copy(
        &mut self,
        jobs: Vec<Job>,
        exports: &mut BTreeMap<String, Arc<Export>>,
    ) -> Vec<Job> {
        let busy_until = Instant::now() + BUSY_WAIT_MAX;
        let mut copied = vec![];
        for job in jobs {
            let subject = job.subject.clone();
            let too_slow = Omission::TooSlow(self.limits.time);
            let result = match self.reserve(&job.volumes, exports, busy_until).await {
                Ok(own) => {
                    self.pass(job, self.deadline, too_slow, move |job| job.begin(&own)).await
                }
                Err(error) => Err(error.into()),
            };
            match result {
                Ok(job) => copied.push(job),
                Err(omission) => self.omit(subject, omission),
            }
        }
        copied
    }

    /// Returns the exports of these volumes, and adds those that `exports` lacks.
    async fn reserve(
        &self,
        names: &BTreeSet<String>,
        exports: &mut BTreeMap<String, Arc<Export>>,
        busy_until: Instant,
    ) -> Result<Vec<Arc<Export>>, volume::Error> {
        let mut own = vec![];
        for name in names {
            while !exports.contains_key(name) {
                match self.store.begin_export(name) {
                    Err(error) if error.is_temporary() && Instant::now() < busy_until => {
                        sleep(BUSY_POLL).await;
                    }
                    export => drop(exports.insert(name.clone(), Arc::new(export?))),
                }
            }
            own.push(Arc::clone(&exports[name]));
        }
        Ok(own)
    }

    /// Leaves out the jobs whose last passes would exceed the pause.
    async fn fit_into_pause(&mut self, jobs: Vec<Job>) -> Vec<Job> {
        if jobs.iter().map(|job| job.pass_time).sum::<Duration>() <= self.limits.pause {
            return jobs;
        }
        // A first pass copies everything. Only a trial of the last one shows how long that takes.
        let mut pause = Duration::ZERO;
        let mut fitting = vec![];
        for job in jobs {
            let subject = job.subject.clone();
            let limit = job.pause_limit(self.limits.pause);
            let deadline = self.deadline + limit;
            match self.pass(job, deadline, Omission::LongPause(limit), Job::finish).await {
                Ok(job) if pause + job.pass_time <= limit => {
                    pause += job.pass_time;
                    fitting.push(job);
                }
                Ok(_) => self.omit(subject, Omission::LongPause(limit)),
                Err(omission) => self.omit(subject, omission),
            }
        }
        fitting
    }

    /// Makes the last passes in one pause. Returns the jobs that it has covered, and its moment.
    async fn finish(&mut self, jobs: Vec<Job>, exports: Vec<Export>) -> (Vec<Job>, Timestamp) {
        let usual = self.limits.pause;
        let longest = jobs.iter().map(|job| job.pause_limit(usual)).fold(usual, Duration::max);
        let (mut held, start) = match self.hold(&exports, longest).await {
            Ok(paused) => paused,
            Err(error) => {
                for job in jobs {
                    self.omit(job.subject, Omission::Failed(error.to_string()));
                }
                return (vec![], Timestamp::now());
            }
        };
        let moment = Timestamp::now();
        let mut finished = vec![];
        let mut open = VecDeque::from(jobs);
        while let Some(job) = open.pop_front() {
            let subject = job.subject.clone();
            let limit = job.pause_limit(usual);
            match self.pass(job, start + limit, Omission::LongPause(limit), Job::finish).await {
                // The shims end the pause by themselves at its limit.
                Ok(job) if held.iter().all(Container::is_held) => finished.push(job),
                Ok(_) => self.omit(subject, Omission::LongPause(limit)),
                Err(omission) => self.omit(subject, omission),
            }
            // A container continues as soon as its own volumes are copied.
            let done: Vec<_>;
            (held, done) = held.into_iter().partition(|own| is_needed(own, &open, &exports));
            if let Err(error) = pause::release(&[], &done).await {
                tracing::warn!(%error, "failed to end the pause of a deployment");
            }
            if !done.is_empty() {
                self.report.pause = Some(start.elapsed().min(longest));
            }
        }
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

    /// Runs and times a step of a job on a thread. At the `deadline`, it fails with `late`.
    async fn pass(
        &self,
        mut job: Job,
        deadline: Instant,
        late: Omission,
        step: impl FnOnce(&mut Job) -> Result<(), Omission> + Send + 'static,
    ) -> Result<Job, Omission> {
        if Instant::now() >= deadline || self.caller_left.is_cancelled() {
            return Err(late);
        }
        let stop = job.stop.clone();
        let mut work = std::pin::pin!(on_thread(move || {
            let start = Instant::now();
            step(&mut job)?;
            job.pass_time = start.elapsed();
            Ok(job)
        }));
        tokio::select! {
            result = &mut work => return result,
            () = tokio::time::sleep_until(deadline) => {}
            () = self.caller_left.cancelled() => {}
        }
        stop.cancel();
        drop(work.await);
        Err(late)
    }

    async fn deliver(&mut self, mut jobs: Vec<Job>, moment: Timestamp) {
        // The backups come first, because they only take their copies, and need no sync.
        jobs.sort_by_key(|job| matches!(job.subject, Subject::Volume(_)));
        for job in jobs {
            let subject = job.subject.clone();
            let saved = self.request.saved.clone();
            let pause = self.report.pause.unwrap_or_default();
            if let Err(error) = on_thread(move || job.deliver(saved, moment, pause)).await {
                tracing::warn!(?subject, error = chain(&error), "failed to keep a saved copy");
                self.report.results.insert(subject, Err(error.into()));
            }
        }
    }
}

/// Whether a container mounts a volume of these jobs.
fn is_needed(container: &Container, jobs: &VecDeque<Job>, exports: &[Export]) -> bool {
    let Ok(task) = container.id().parse() else { return !jobs.is_empty() };
    let mut mounted = exports.iter().filter(|export| export.is_mounted_by(task));
    mounted.any(|export| jobs.iter().any(|job| job.volumes.contains(export.name())))
}
