//! Finds out whether a new version that has failed has left its data alone, so that the managers can
//! return to the earlier one. In doubt, the data counts as changed.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use background::blocking;
use runtime::RuntimeSpec;
use runtime::spec::MountSource;
use runtime::volume::VolumeData;
use types::Timestamp;

use super::Inner;

/// The search delays the report of the task's end.
const SEARCH_TIME_MAX: Duration = Duration::from_secs(10);

/// The kernel takes the times of files from a clock that only advances with its ticks.
const CLOCK_LAG_MAX: Duration = Duration::from_millis(10);

/// The paths of this machine that a container can write. `None` if it has a mount without one.
pub(super) fn written_paths(spec: &RuntimeSpec) -> Option<Vec<PathBuf>> {
    let mut paths = vec![];
    for mount in spec.mounts.iter().filter(|mount| !mount.readonly) {
        if let MountSource::Bind { path, .. } = &mount.source {
            paths.push(path.clone());
        }
    }
    for volume in spec.volumes.iter().filter(|volume| !volume.readonly) {
        match &volume.data {
            VolumeData::Directory(path) | VolumeData::HostDirectory(path) => {
                paths.push(path.clone());
            }
            VolumeData::FileSystem(_) => return None,
            VolumeData::Image(_) | VolumeData::Overlay { .. } => {}
        }
    }
    Some(paths)
}

impl Inner {
    /// See [`types::task::ContainerStatus::has_kept_data`].
    pub(super) async fn has_kept_data(&self) -> bool {
        let task = self.task();
        if !task.is_on_probation() || !task.is_runnable() || task.is_local() {
            return false;
        }
        // A task that has lasted this long has worked, and has served its users.
        let is_recent =
            |at: &Timestamp| Timestamp::now().since(*at) < task.spec.rules().start_period_min();
        let paths = self.observed.lock().written_paths.clone();
        let Some((paths, since)) = paths.zip(self.started_at().filter(is_recent)) else {
            return false;
        };
        let search = blocking(move || is_unchanged(paths, since, Instant::now() + SEARCH_TIME_MAX));
        // A file server that does not respond blocks the search beyond its own limit.
        matches!(tokio::time::timeout(SEARCH_TIME_MAX, search).await, Ok(Ok(true)))
    }
}

/// Whether no file or directory at or below `paths` has changed since a time. Blocks.
fn is_unchanged(mut paths: Vec<PathBuf>, since: Timestamp, deadline: Instant) -> io::Result<bool> {
    let since = since.minus(CLOCK_LAG_MAX);
    // The source of a mount can be a link, whereas a link within it leads to no further data.
    for path in &mut paths {
        *path = path.canonicalize()?;
    }
    while let Some(path) = paths.pop() {
        let metadata = path.symlink_metadata()?;
        // Some file systems only store whole seconds.
        let fraction = match metadata.ctime_nsec() {
            0 => Duration::from_secs(1),
            nanoseconds => Duration::from_nanos(nanoseconds.cast_unsigned()),
        };
        let seconds = Duration::from_secs(metadata.ctime().cast_unsigned());
        if Timestamp::default().plus(seconds.saturating_add(fraction)) >= since
            || Instant::now() >= deadline
        {
            return Ok(false);
        }
        if metadata.is_dir() {
            for entry in path.read_dir()? {
                paths.push(entry?.path());
            }
        }
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_is_only_unchanged_if_a_whole_search_finds_no_later_change() {
        let volume = tempfile::tempdir().unwrap();
        let before = Timestamp::now();
        std::fs::create_dir(volume.path().join("photos")).unwrap();
        std::fs::write(volume.path().join("photos/1"), "cat").unwrap();
        let after = Timestamp::now().plus(Duration::from_secs(2));
        let paths = || vec![volume.path().to_owned()];
        let distant = Instant::now() + Duration::from_hours(1);

        assert!(is_unchanged(paths(), after, distant).unwrap());
        assert!(!is_unchanged(paths(), before, distant).unwrap());
        assert!(!is_unchanged(paths(), after, Instant::now()).unwrap());
        is_unchanged(vec![volume.path().join("missing")], after, distant).unwrap_err();
    }
}
