//! The collector: the part of a node that removes images, caches and old logs to free disk space.
//!
//! It is one task, which measures the disk every two seconds, and serves writers that need room
//! (see [`image::Room`]). A *round* goes through [`policy::STAGES`], from what is cheapest to get
//! again to what may be irreplaceable. It then publishes the state of the disk for the scheduler.
//! It never removes a volume, a container, or an image that a container or a service needs. The
//! trash of volumes counts as free space, and is the first to go from a nearly full disk.
//!
//! ```text
//! 79 % used                      nothing happens
//! 81 %                           old caches and replaceable images go, until 70 % are used
//! 90 %, and a pull needs 8 %     logs of removed tasks, the cache and old builds go, until it fits
//! 97 %, and nothing is left      the node reports a full disk
//! ```

mod policy;

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::{Duration, Instant};

use background::{TaskGroup, blocking};
use builder::Builder;
use containers::ContainerExecutor;
use host_check::disk::{Space, shortage};
use image::{ImageStore, ImageUsage};
use image_transfer::ImagePuller;
use tokio::sync::mpsc;
use types::Timestamp;
use types::fitness::DiskState;
use volume::VolumeStore;

use self::policy::{Candidate, Garbage, Goal, Measurement, STAGES};
use crate::Images;

const MEASURE_INTERVAL: Duration = Duration::from_secs(2);
const EXPIRY_INTERVAL: Duration = Duration::from_mins(10);
/// Maximum number of writers that wait for room. Further ones write without it.
const REQUESTS_MAX: usize = 64;

/// A writer that waits until this is dropped.
struct Request {
    bytes: u64,
    _done: SyncSender<()>,
}

pub(crate) struct Collector {
    /// The directory of the images.
    dir: PathBuf,
    images: ImageStore,
    puller: ImagePuller,
    builder: Builder,
    executor: ContainerExecutor,
    /// `None` if the volumes have a file system of their own.
    volumes: Option<VolumeStore>,
    /// Whether the containers, and so the kept logs and the history of usage, are on another file
    /// system than the images.
    has_separate_containers: bool,
}

/// The files that users have sent for builds can be confidential, so they also leave an empty disk.
async fn expire_contexts(builder: Builder) {
    loop {
        let builder = builder.clone();
        if let Err(error) = blocking(move || builder.expire_contexts(Timestamp::now())).await {
            tracing::warn!(error = failure::chain(&error), "failed to remove build contexts");
        }
        tokio::time::sleep(EXPIRY_INTERVAL).await;
    }
}

impl Collector {
    /// Starts the collector. The executor must already know the local containers, whose images stay.
    pub(crate) fn start(
        images: &Images,
        builder: &Builder,
        executor: &ContainerExecutor,
        tasks: &TaskGroup,
    ) {
        let (sender, requests) = mpsc::channel(REQUESTS_MAX);
        let dir = images.dir.clone();
        images.store.room().set_collector(move |bytes| {
            let lacks_room = || Space::of(&dir).is_ok_and(|space| !space.has_room_for(bytes));
            if !lacks_room() {
                return true;
            }
            let (done, ended) = sync_channel(0);
            if sender.try_send(Request { bytes, _done: done }).is_ok() {
                ended.recv().ok();
            }
            !lacks_room()
        });
        let device = |dir: &Path| dir.metadata().ok().map(|metadata| metadata.dev());
        let is_shared = device(executor.volumes().root()) == device(&images.dir);
        if is_shared {
            let room = images.store.room().clone();
            executor.volumes().set_collector(move |bytes| {
                room.make(bytes);
            });
        }
        let collector = Arc::new(Self {
            volumes: is_shared.then(|| executor.volumes().clone()),
            has_separate_containers: device(executor.disk().dir()) != device(&images.dir),
            dir: images.dir.clone(),
            images: images.store.clone(),
            puller: images.puller.clone(),
            builder: builder.clone(),
            executor: executor.clone(),
        });
        tasks.spawn_endless("collecting unused images", collector.run(requests));
        tasks.spawn_endless("removing unused build contexts", expire_contexts(builder.clone()));
    }

    async fn run(self: Arc<Self>, mut requests: mpsc::Receiver<Request>) {
        let mut after_last_round = None;
        let mut waiting: Vec<Request> = Vec::new();
        loop {
            let bytes = waiting.iter().map(|request| request.bytes).fold(0, u64::saturating_add);
            let is_due =
                |now: Measurement| !waiting.is_empty() || now.needs_round(after_last_round);
            let (measurement, mut state) = self.blocking(Self::tidy_and_measure).await;
            if state != DiskState::ReadOnly && measurement.is_some_and(is_due) {
                self.round(bytes).await;
                (after_last_round, state) = self.blocking(Self::measure).await;
            }
            self.executor.disk().set_state(state);
            waiting.clear();
            // The store has the sender, so the queue never closes.
            let next = requests.recv_many(&mut waiting, REQUESTS_MAX);
            tokio::time::timeout(MEASURE_INTERVAL, next).await.ok();
        }
    }

    /// Even a measurement can block, while the disk stalls.
    async fn blocking<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> T {
        let collector = Arc::clone(self);
        blocking(move || work(&collector)).await
    }

    /// Does the work that needs no round first.
    fn tidy_and_measure(&self) -> (Option<Measurement>, DiskState) {
        self.executor.kept_logs().tidy(Instant::now());
        let has_room = || shortage(self.executor.disk().dir()).is_none();
        if self.has_separate_containers && !has_room() {
            self.executor.kept_logs().remove_until(&has_room);
            self.executor.usage_history().remove_until(&has_room);
        }
        self.measure()
    }

    /// The disk of the images, on which the trash counts as free. Blocks.
    fn space(&self, wanted_bytes: u64) -> Option<Space> {
        Some(policy::without_trash(Space::of(&self.dir).ok()?, wanted_bytes, || self.trash_bytes()))
    }

    fn trash_bytes(&self) -> u64 {
        self.volumes.iter().flat_map(VolumeStore::trash_sizes).sum()
    }

    fn measure(&self) -> (Option<Measurement>, DiskState) {
        let space = self.space(0);
        // The containers can have a file system of their own.
        let is_full = space.is_some_and(|space| !space.has_room_for(0))
            || shortage(self.executor.disk().dir()).is_some();
        let state = if self.images.is_read_only() {
            DiskState::ReadOnly
        } else if is_full {
            DiskState::Full
        } else {
            DiskState::Usable
        };
        (space.map(|space| Measurement { space, at: Timestamp::now() }), state)
    }

    /// `bytes` is what the waiting writers need.
    async fn round(self: &Arc<Self>, bytes: u64) {
        let mut unused = self.blocking(|collector| collector.images.by_last_use()).await;
        unused.retain(|usage| !self.executor.image_in_use(&usage.image.id));
        let removable = self.puller.removable(&unused).await;
        self.blocking(move |collector| {
            let kept = collector.images.kept();
            let now = Timestamp::now();
            let candidates = removable.iter().filter_map(|answer| {
                let usage = unused.get(answer.position)?;
                let candidate = Candidate {
                    is_recent: policy::is_recent(usage.used_at, now),
                    is_download: usage.is_download,
                    is_replaced: usage.was_deployed && answer.is_superseded,
                    is_spare: kept.as_ref().ok()?.contains(&usage.image.id),
                };
                Some((candidate.garbage()?, usage))
            });
            collector.remove(&candidates.collect::<Vec<_>>(), bytes);
        })
        .await;
    }

    /// Goes through the stages. `images` start with the one that was unused for longest. Blocks.
    fn remove(&self, images: &[(Garbage, &ImageUsage)], wanted_bytes: u64) {
        self.images.remove_abandoned_layers();
        for (garbage, goal) in STAGES {
            // A write that cannot fit anyway is not worth what is hard to get again.
            let is_in_vain =
                garbage.is_hard_to_get() && wanted_bytes > 0 && !self.could_fit(wanted_bytes);
            let bytes = if is_in_vain { 0 } else { wanted_bytes };
            // Nothing is removed from a disk that cannot be measured.
            let is_needed = || self.space(bytes).is_some_and(|space| !goal.is_met(space, bytes));
            let is_enough = || {
                if is_needed() {
                    self.complete_removals();
                }
                !is_needed()
            };
            match garbage {
                Garbage::Trash if is_needed() => self.free_trash_for(bytes),
                Garbage::Trash => {}
                Garbage::OldCache => self.shrink_cache(&|used_at| {
                    policy::is_recent(used_at, Timestamp::now()) || !is_needed()
                }),
                Garbage::RecentCache => self.shrink_cache(&|_used_at| !is_needed()),
                Garbage::KeptLog | Garbage::UsageHistory if self.has_separate_containers => {}
                Garbage::KeptLog => self.executor.kept_logs().remove_until(&is_enough),
                Garbage::UsageHistory => self.executor.usage_history().remove_until(&is_enough),
                Garbage::Shadow => self.remove_shadows(&|| !is_needed()),
                Garbage::ReplaceableImage | Garbage::UsefulImage | Garbage::OtherImage => {
                    for (_, usage) in images.iter().filter(|(kind, _)| *kind == garbage) {
                        if goal == Goal::Room && is_needed() {
                            self.complete_removals();
                        }
                        if is_needed() {
                            self.remove_image(usage);
                        }
                    }
                }
            }
        }
    }

    fn could_fit(&self, bytes: u64) -> bool {
        let (_total, unused) = self.images.disk_usage(&|id| self.executor.image_in_use(id));
        let shadows: u64 = self.volumes.iter().flat_map(VolumeStore::shadow_sizes).sum();
        let logs = if self.has_separate_containers { 0 } else { self.executor.kept_logs().bytes() };
        let removable = self.trash_bytes() + unused + shadows + logs;
        Space::of(&self.dir).is_ok_and(|space| bytes <= space.free_bytes + removable)
    }

    /// Btrfs and ZFS count deleted files as free only after their next transaction. Without waiting
    /// for it, a round would remove all images.
    fn complete_removals(&self) {
        let synced = std::fs::File::open(&self.dir).and_then(|dir| Ok(rustix::fs::syncfs(dir)?));
        if let Err(error) = synced {
            tracing::warn!(%error, "failed to sync the disk of the images");
        }
    }

    fn shrink_cache(&self, must_stay: &dyn Fn(Timestamp) -> bool) {
        if let Err(error) = self.builder.reclaim(must_stay) {
            tracing::warn!(error = failure::chain(&error), "failed to shrink the build cache");
        }
    }

    fn free_trash_for(&self, bytes: u64) {
        if let Some(volumes) = &self.volumes
            && let Err(error) = volumes.free_trash_for(bytes)
        {
            tracing::warn!(error = failure::chain(&error), "failed to delete entries of the trash");
        }
    }

    fn remove_shadows(&self, is_enough: &dyn Fn() -> bool) {
        if let Some(volumes) = &self.volumes
            && let Err(error) = volumes.remove_shadows_until(is_enough)
        {
            tracing::warn!(
                error = failure::chain(&error),
                "failed to remove the copies for backups"
            );
        }
    }

    fn remove_image(&self, usage: &ImageUsage) {
        let id = usage.image.id;
        let name = usage.image.names.first().map(ToString::to_string);
        match self.images.remove_unused(usage, &|id| self.executor.image_in_use(id)) {
            Ok(true) => {
                tracing::info!(image = %id, name, "removed an unused image to free disk space")
            }
            Ok(false) => {}
            Err(error) => {
                let error = failure::chain(&error);
                tracing::warn!(image = %id, error, "failed to remove an unused image");
            }
        }
    }
}
