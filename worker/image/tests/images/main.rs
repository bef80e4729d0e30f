//! Tests of the image store's public API, with archives that the tests build.

#![expect(clippy::unwrap_used, reason = "a test that cannot go on should stop")]

// Other crates import `swarm_image` as `image`. Its own tests must rename it themselves.
extern crate swarm_image as image;

mod archives;
mod commit;
mod crash;
mod first_version;
mod hostile;
mod import;
mod layers;
mod load;
mod load_as;
mod names;
mod outside;
mod overlay;
mod pull;
mod push;
mod tools;

use std::path::{Path, PathBuf};

use image::{Error, ImageId, ImageStore, Loaded, Options, Progress};

// Arguments of `ImageStore::remove`: whether to force it, and whether a container uses the image.
const FORCE: bool = true;
const NO_FORCE: bool = false;
const UNUSED: &dyn Fn(&ImageId) -> bool = &|_| false;
const USED: &dyn Fn(&ImageId) -> bool = &|_| true;
const STORE: &str = "store";

/// A store in a temporary directory.
pub(crate) struct Fixture {
    pub(crate) store: ImageStore,
    pub(crate) dir: tempfile::TempDir,
}

impl Fixture {
    pub(crate) fn new() -> Self {
        Self::open(tempfile::tempdir().unwrap())
    }

    fn open(dir: tempfile::TempDir) -> Self {
        let store = ImageStore::open(&dir.path().join(STORE), Options::default()).unwrap();
        Self { store, dir }
    }

    pub(crate) fn load(&self, archive: &[u8]) -> Result<Vec<Loaded>, Error> {
        self.store.load(archive, &mut ignore_progress)
    }

    /// Closes the store and opens it again, like a restart of the daemon.
    pub(crate) fn restart(self) -> Self {
        drop(self.store);
        Self::open(self.dir)
    }

    /// All paths in the store, sorted. Tests compare them before and after a failed operation.
    pub(crate) fn store_paths(&self) -> Vec<PathBuf> {
        let mut paths = Vec::new();
        collect_paths(&self.dir.path().join(STORE), &mut paths);
        paths.sort();
        paths
    }
}

fn ignore_progress(_progress: Progress) {}

fn collect_paths(dir: &Path, paths: &mut Vec<PathBuf>) {
    for entry in std::fs::read_dir(dir).unwrap() {
        let entry = entry.unwrap();
        if entry.file_type().unwrap().is_dir() {
            collect_paths(&entry.path(), paths);
        }
        paths.push(entry.path());
    }
}

/// Whether the process runs as root. If not, prints that `test` is skipped.
pub(crate) fn is_root_or_skip(test: &str) -> bool {
    let is_root = rustix::process::geteuid().is_root();
    if !is_root {
        eprintln!("skipped: {test} needs root");
    }
    is_root
}
