//! One slot without a daemon: a directory as its volume, a repository on a tmpfs, and its record.
//!
//! `repository` has the files of `restic init`, with the password `test`. Its key file is encrypted
//! with the lowest costs of scrypt, which saves half a second in each of some thousand commands.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use harness::{Programs, run};
use image::ImageStore;
use image_transfer::ImagePuller;
use runtime::ProgramSource;
use swarm_backup::care::{Job, Next, Occasion, test_restore};
use swarm_backup::restic::{Error, Restic, select};
use tools::{Options, Tools};
use types::backup::{
    BackupRecord, BackupSettings, Line, Repository, SWARM_REPOSITORY, Snapshot, TestOrder,
};
use types::id::OsRandom;
use types::{SecretBytes, System, Timestamp};

const STEPS_PER_DAY_MAX: usize = 12;

pub(crate) type Files = BTreeMap<PathBuf, Vec<u8>>;

pub(crate) struct Slot {
    pub(crate) settings: BackupSettings,
    pub(crate) record: BackupRecord,
    /// The content of the volume at the last successful backup.
    pub(crate) saved: Files,
    pub(crate) storage: PathBuf,
    dir: PathBuf,
    restic: Restic,
    repository: Repository,
    system: System,
}

/// The cgroup of restic, for the directory of a test.
pub(crate) fn cgroup(dir: &Path) -> String {
    dir.file_name().unwrap().to_str().unwrap().to_owned()
}

impl Slot {
    /// The caller must have a mount namespace of its own.
    pub(crate) fn new(dir: &Path, image_archive: &Path) -> Self {
        let storage = dir.join("storage");
        let script =
            "mkdir volume storage && mount -t tmpfs none storage && cp -r \"$0\" storage/swarm";
        let empty = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/repository");
        run(Command::new("sh").args(["-c", script, empty]).current_dir(dir)).unwrap();
        let images = ImageStore::open(&dir.join("images"), image::Options::default()).unwrap();
        images.load(File::open(image_archive).unwrap(), &mut |_progress| {}).unwrap();
        let client = registry::Client::new(registry::Options::default());
        let restic = Restic::new(Tools::new(Options {
            shim: ProgramSource::Path(Programs::for_test().shim),
            state_dir: dir.join("restic"),
            run_dir: dir.join("run"),
            cgroup_parent: cgroup(dir),
            puller: ImagePuller::new(images.clone(), client, None),
            images,
        }));
        let repository = Repository {
            address: storage.display().to_string(),
            name: SWARM_REPOSITORY.to_owned(),
            image: "restic:1".to_owned(),
            password: SecretBytes::new(b"test".to_vec()),
            // The packs of a day must not count as small, or prunes would merge those of all days.
            variables: vec![SecretBytes::new(b"RESTIC_PACK_SIZE=4".to_vec())],
            lines: vec![Line::default()],
            ..Repository::default()
        };
        Self {
            settings: BackupSettings::HOURLY,
            record: BackupRecord {
                expected_since: Timestamp::from_secs(1),
                ..BackupRecord::default()
            },
            saved: Files::new(),
            storage,
            dir: dir.to_owned(),
            restic,
            repository,
            system: System::new(Timestamp::default, OsRandom),
        }
    }

    pub(crate) fn set_clock(&mut self, now: Timestamp) {
        self.system = System::new(move || now, OsRandom);
    }

    pub(crate) fn write_random(&self, name: &str, bytes: u64) {
        let mut file = File::create(self.dir.join("volume").join(name)).unwrap();
        std::io::copy(&mut File::open("/dev/urandom").unwrap().take(bytes), &mut file).unwrap();
    }

    pub(crate) fn job(&self) -> Job<'_> {
        let Self { restic, repository, system, .. } = self;
        Job { restic, repository, slot: 0, settings: self.settings, is_caretaker: true, system }
    }

    /// Makes a backup, and then all steps of care that are due, as a node does.
    pub(crate) async fn work(&mut self) {
        let mut next = Next::Save;
        for _ in 0..STEPS_PER_DAY_MAX {
            let mut health = self.record.result.health.clone();
            let occasion = match next {
                Next::Save => {
                    let error = self.save().await.err();
                    self.record.result.error = error.clone().map(String::from).unwrap_or_default();
                    error.as_ref().map_or(Occasion::Saved, Occasion::of_failure)
                }
                Next::Wait if health.time_until_care(self.system.now()).is_zero() => {
                    Occasion::Schedule
                }
                Next::Wait => return,
            };
            next = self.job().care(&mut health, occasion).await;
            self.record.result.health = health;
        }
        panic!("the care does not end: {:?}", self.record);
    }

    async fn save(&mut self) -> Result<(), Error> {
        let volume = self.dir.join("volume");
        let listing = self.job().snapshots().await?;
        let tags = Snapshot { swarm: "test".to_owned(), ..Snapshot::default() };
        let new = self.job().next_snapshot("db.1", tags, &listing, &self.record.result);
        let directories = [("db".to_owned(), volume.clone())].into();
        self.record.result.snapshot =
            self.restic.save(&self.repository, &new, &directories).await?;
        self.record.result.counter = new.tags.counter.unwrap();
        self.saved = read_files(&volume);
        Ok(())
    }

    /// Runs a restore test if one is due by the clock of the managers.
    pub(crate) async fn test_if_due(&mut self, now: Timestamp) {
        let BackupRecord { subject, result, test, .. } = &mut self.record;
        if test.due_at > now {
            return;
        }
        let repository = self.repository.clone();
        let order = TestOrder {
            database: None,
            subject: *subject,
            due_at: test.due_at,
            counter: result.counter,
            repository,
        };
        let failure = test_restore(&self.restic, &order, now).await.err();
        if failure.as_ref().is_some_and(|failure| failure.is_unreadable) {
            result.health.suspect(now);
        }
        test.end(failure, now);
    }

    /// Restores the default snapshot, as a node with this clock would.
    pub(crate) async fn restore(&self, now: Timestamp) -> Result<Files, Error> {
        let target = tempfile::tempdir_in(&self.dir).unwrap();
        let listing = self.restic.snapshots(&self.repository, now).await?;
        let id = &select(&listing, 0, "")?.id;
        let directories = [("db".to_owned(), target.path().to_owned())].into();
        self.restic.restore(&self.repository, id, &directories, &mut |_bytes| {}).await?;
        Ok(read_files(target.path()))
    }
}

fn read_files(dir: &Path) -> Files {
    let entries = fs::read_dir(dir).unwrap().map(Result::unwrap);
    entries.map(|entry| (entry.file_name().into(), fs::read(entry.path()).unwrap())).collect()
}
