//! Builds that were recorded with BuildKit: each must have the same files, configuration, history,
//! warnings and errors here. `tests/builds` has their Dockerfiles, contexts and results. Tests in
//! the modules cover what was not recorded.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod case;
mod client;
mod copies;
mod differences;
mod files;
mod limits;
mod programs;
mod remote;
mod trial;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};

use image::{ImageStore, ImportChanges};
use image_transfer::ImagePuller;
use runtime::ProgramSource;
use runtime::user_namespace::IdRange;
use swarm_builder::{Builder, ProgramOptions};
use test_machine::{has_containers, leftovers};

use case::Case;

/// Number of layers of the base image, which the comparison of a case's files skips.
const BASE_LAYERS: usize = 1;

/// Number of recorded builds, so that a lost case is noticed.
const CASE_COUNT: usize = 116;

/// A builder with its own image store, which contains the base image `busybox`.
struct Node {
    dir: tempfile::TempDir,
    images: ImageStore,
    builder: Builder,
    cgroup_parent: String,
}

impl Drop for Node {
    fn drop(&mut self) {
        for cgroup in leftovers::cgroups(&self.cgroup_parent) {
            // A cgroup that is still in use cannot be removed, which must not fail the test.
            drop(std::fs::remove_dir(cgroup));
        }
    }
}

impl Node {
    /// `None` if this machine cannot run containers.
    fn new() -> Option<Self> {
        has_containers().then(|| Self::with_userns_remap(None))
    }

    fn with_userns_remap(userns_remap: Option<IdRange>) -> Self {
        static NEXT_CGROUP_NUMBER: AtomicUsize = AtomicUsize::new(0);
        let number = NEXT_CGROUP_NUMBER.fetch_add(1, Ordering::Relaxed);
        let dir = tempfile::tempdir().unwrap();
        let images =
            ImageStore::open(&dir.path().join("images"), image::Options::default()).unwrap();
        let base = dir.path().join("base.tar");
        let script = cases_directory().join("base.sh");
        let made = Command::new("sh").arg(script).arg(&base).status().unwrap();
        assert!(made.success(), "the base image needs the package busybox-static");
        let mut changes = ImportChanges::default();
        changes.config.cmd = vec!["sh".to_owned()];
        let name = Some("busybox".parse().unwrap());
        let archive = std::fs::File::open(&base).unwrap();
        images.import(archive, name, changes, &mut |_progress| {}).unwrap();
        // The proxies of the environment are ignored.
        let proxies = registry::Proxies::default();
        let registry = registry::Client::new(registry::Options { proxies, ..Default::default() });
        let cgroup_parent = format!("swarm-builder-test-{}-{number}", std::process::id());
        let programs = ProgramOptions {
            shim: ProgramSource::Path(shim_path()),
            cgroup_parent: cgroup_parent.clone(),
            userns_remap,
            selinux_enabled: false,
            networks: None,
        };
        let no_peers = None;
        let puller = ImagePuller::new(images.clone(), registry, no_peers);
        let builds = dir.path().join("builds");
        let builder = Builder::open(&builds, images.clone(), puller, programs).unwrap();
        Self { dir, images, builder, cgroup_parent }
    }
}

fn cases_directory() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/builds")
}

fn shim_path() -> PathBuf {
    test_machine::programs_directory().join("swarm-shim")
}

/// The variable `BUILD_CASE` selects the cases whose names contain its value.
#[tokio::test(flavor = "multi_thread")]
async fn recorded_builds_have_the_same_result() {
    let Some(node) = Node::new() else { return };
    let name_filter = std::env::var("BUILD_CASE").unwrap_or_default();
    let mut names: Vec<String> = std::fs::read_dir(cases_directory())
        .unwrap()
        .map(|entry| entry.unwrap())
        .filter(|entry| entry.path().is_dir())
        .map(|entry| entry.file_name().into_string().unwrap())
        .filter(|name| name.contains(&name_filter))
        .collect();
    names.sort_unstable();
    assert!(!names.is_empty(), "no case has a name with {name_filter}");
    if name_filter.is_empty() {
        assert_eq!(names.len(), CASE_COUNT, "recorded cases were lost or added");
    }
    let mut problems = Vec::new();
    for name in &names {
        let case = Case::read(&cases_directory().join(name));
        let case_problems = case.run(&node).await;
        problems.extend(case_problems.into_iter().map(|problem| format!("{name}: {problem}")));
    }
    let report = problems.join("\n");
    assert!(problems.is_empty(), "{} of {} cases: {report}", problems.len(), names.len());
}
