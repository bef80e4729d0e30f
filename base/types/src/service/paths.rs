//! The absolute paths that a schedule saves: the sources of writable bind mounts.
//!
//! A path can hold terabytes, so a large one is only saved if it is *named*. When a schedule begins,
//! the managers note the paths of its service in the label [`BACKUP_PATHS`], which then stays as it
//! is. These are named, and with the option `paths=on` all others too.

use std::collections::BTreeSet;
use std::path::Path;

use super::ServiceSpec;
use super::labels::{BACKUP, BACKUP_PATHS, UNSAVED};
use crate::backup::{PathOptions, PathRefusal};
use crate::container_spec::{MountKind, clean_path};

const SEPARATOR: &str = ":";

impl ServiceSpec {
    #[must_use]
    pub fn path_options(&self) -> PathOptions {
        let label = self.labels.get(BACKUP).filter(|_| self.backup().is_some());
        label.and_then(|text| PathOptions::parse(text).ok()).unwrap_or_default()
    }

    /// The clean sources of the writable bind mounts.
    pub fn written_paths(&self) -> impl Iterator<Item = String> {
        let written = self.task.container.mounts.iter().filter(|mount| !mount.read_only);
        written.filter(|mount| mount.kind == MountKind::Bind).map(|mount| clean_path(&mount.source))
    }

    /// Whether the label [`UNSAVED`] names the mount of a volume or an absolute path.
    #[must_use]
    pub fn leaves_unsaved(&self, name: &str) -> bool {
        let targets = self.labels.get(UNSAVED).into_iter().flat_map(|list| list.split(','));
        let mut mounts = targets.filter_map(|target| self.task.container.mount_at(target.trim()));
        mounts.any(|mount| match mount.kind {
            MountKind::Bind => clean_path(&mount.source) == name,
            _ => crate::volume::can_name(&mount.source, name),
        })
    }

    /// Those of [`Self::written_paths`] that a schedule could save.
    pub fn savable_paths(&self) -> impl Iterator<Item = String> {
        self.written_paths().filter(|path| PathRefusal::of(path).is_none())
    }

    /// The paths that a schedule saves unless they are large. None of them contains another one.
    #[must_use]
    pub fn saved_paths(&self) -> BTreeSet<String> {
        let is_off = self.labels.contains_key(BACKUP) && self.backup().is_none();
        self.outer_paths(|_| !is_off)
    }

    /// The paths that the label's schedule saves, whatever their size.
    #[must_use]
    pub fn named_paths(&self) -> BTreeSet<String> {
        let takes_all = self.path_options().takes_all;
        self.outer_paths(|path| self.backup().is_some() && (takes_all || self.is_noted(path)))
    }

    fn outer_paths(&self, is_selected: impl Fn(&str) -> bool) -> BTreeSet<String> {
        let mut paths: BTreeSet<String> = self.savable_paths().collect();
        paths.retain(|path| is_selected(path) && !self.leaves_out(path));
        let is_inner = |path: &&String| {
            paths.iter().any(|outer| outer != *path && Path::new(path).starts_with(outer))
        };
        paths.iter().filter(|path| !is_inner(path)).cloned().collect()
    }

    /// Whether its labels say that no backup shall have a path that it writes.
    #[must_use]
    pub fn leaves_out(&self, path: &str) -> bool {
        self.path_options().excludes(path) || self.leaves_unsaved(path)
    }

    /// Whether the service had this path when its schedule began.
    fn is_noted(&self, path: &str) -> bool {
        let noted = self.labels.get(BACKUP_PATHS);
        noted.is_some_and(|list| list.split(SEPARATOR).any(|other| other == path))
    }

    /// Whether the labels name a path for the schedule, or leave it out.
    #[must_use]
    pub fn accounts_for(&self, path: &str) -> bool {
        let mounts = || self.written_paths().any(|own| Path::new(path).starts_with(own));
        self.named_paths().iter().any(|saved| Path::new(path).starts_with(saved))
            || (self.leaves_out(path) && mounts())
    }

    /// Whether the service mounts something for which it can have the label `swarm.backup`.
    #[must_use]
    pub fn has_data_to_save(&self) -> bool {
        let has_volume = self.task.container.mounts.iter().any(|mount| {
            mount.kind == MountKind::Volume
                && !mount.source.is_empty()
                && mount.volume.driver_config.is_directory()
        });
        has_volume || self.savable_paths().next().is_some()
    }

    /// Notes the paths of a schedule that begins with this spec.
    pub fn begin_backup_paths(&mut self) {
        let paths: BTreeSet<String> = self.savable_paths().collect();
        self.labels.remove(BACKUP_PATHS);
        if self.backup().is_some() && !paths.is_empty() {
            self.labels.insert(BACKUP_PATHS.to_owned(), Vec::from_iter(paths).join(SEPARATOR));
        }
    }

    /// Gives a spec that continues the schedule of `present` the same noted paths.
    pub fn keep_backup_paths_of(&mut self, present: &Self) {
        self.labels.remove(BACKUP_PATHS);
        if let Some(noted) = present.labels.get(BACKUP_PATHS).filter(|_| self.backup().is_some()) {
            self.labels.insert(BACKUP_PATHS.to_owned(), noted.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::container_spec::Mount;

    fn spec(label: &str, sources: &str) -> ServiceSpec {
        let mut spec = ServiceSpec::default();
        spec.labels.insert(BACKUP.to_owned(), label.to_owned());
        let bind = |source: &str| Mount {
            kind: MountKind::Bind,
            source: source.trim_end_matches(":ro").into(),
            read_only: source.ends_with(":ro"),
            ..Mount::default()
        };
        Arc::make_mut(&mut spec.task).container.mounts = sources.split(' ').map(bind).collect();
        spec
    }

    fn saved(spec: &ServiceSpec) -> String {
        Vec::from_iter(spec.named_paths()).join(" ")
    }

    #[test]
    fn new_schedule_saves_the_writable_paths_with_data() {
        for (label, sources, expected) in [
            ("every=1h", "/srv/a/ /srv/b:ro /run/docker.sock / /var/lib", "/srv/a"),
            ("every=1h", "/srv/a /srv/a/db /srv/ab", "/srv/a /srv/ab"),
            ("every=1h,exclude=/tv,exclude=/m/", "/srv /tv /m/a /tv2", "/srv /tv2"),
            ("every=1h,paths=off", "/srv", ""),
            ("", "/srv", ""),
        ] {
            let mut spec = spec(label, sources);
            spec.begin_backup_paths();
            assert_eq!(saved(&spec), expected, "{label} {sources}");
        }
    }

    #[test]
    fn existing_schedule_saves_a_later_path_without_naming_it() {
        let without_note = spec("every=1h", "/a");
        let mut begun = without_note.clone();
        begun.begin_backup_paths();
        for (present, label, expected) in [
            (&without_note, "every=2h", ""),
            (&begun, "every=2h", "/a"),
            (&without_note, "every=1h,paths=on", "/a /b"),
        ] {
            let mut updated = spec(label, "/a /b");
            updated.labels.insert(BACKUP_PATHS.to_owned(), "/b".to_owned());
            let mut rolled_back = updated.clone();
            updated.keep_backup_paths_of(present);
            rolled_back.keep_backup_of(present);
            assert_eq!([saved(&updated), saved(&rolled_back)], [expected; 2], "{label}");
            assert_eq!(Vec::from_iter(updated.saved_paths()), ["/a", "/b"]);
        }
    }
}
