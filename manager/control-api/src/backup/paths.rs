//! Checks what a schedule of backups saves, and names what it omits.

use std::collections::BTreeSet;
use std::path::Path;

use store::State;
use types::ServiceSpec;
use types::backup::{PathOptions, PathRefusal};
use types::container_spec::MountKind;
use types::feature_level::BACKUP_PATHS_LEVEL;
use types::service::labels::{BACKUP, BACKUP_PATHS};
use types::volume_layout::is_data_path;
use volumes::saved_mounts;

use crate::service::settings::check_nodes;

/// Sets the label with the paths of a schedule, whatever the client has sent. A schedule that begins
/// during an upgrade is like one of the earlier release.
pub(crate) fn note_paths(state: &State, stored: Option<&ServiceSpec>, spec: &mut ServiceSpec) {
    match stored.filter(|stored| stored.backup().is_some()) {
        Some(present) => spec.keep_backup_paths_of(present),
        None => {
            spec.begin_backup_paths();
            if spec.labels.contains_key(BACKUP_PATHS)
                && check_nodes(state, BACKUP_PATHS_LEVEL).is_err()
            {
                spec.labels.remove(BACKUP_PATHS);
            }
        }
    }
}

/// The reason why the data of a service does not suit the options of its schedule.
pub(super) fn data_problem(spec: &ServiceSpec) -> Option<String> {
    let options = spec.path_options();
    for saved in spec.saved_paths() {
        if let Some(inner) = options.excluded.iter().find(|own| Path::new(own).starts_with(&saved))
        {
            return Some(format!(
                "{inner} is inside of the saved path {saved}: exclude a whole mount"
            ));
        }
    }
    if saved_mounts(&spec.task).next().is_some() {
        return None;
    }
    if spec.savable_paths().next().is_none() {
        let refused = spec.written_paths().find_map(|path| Some((PathRefusal::of(&path)?, path)));
        let detail = refused.map(|(reason, path)| format!(" ({path} cannot be saved: {reason})"));
        return Some(format!(
            "the service has no local named volume, and no writable path with data{}",
            detail.unwrap_or_default()
        ));
    }
    if spec.backup().is_some_and(|settings| !settings.failover.is_zero()) {
        return Some(
            "a failover never restores a path, and the service has no local named volume"
                .to_owned(),
        );
    }
    (options == PathOptions::default() && !spec.labels.contains_key(BACKUP_PATHS)).then(|| {
        "the service has no local named volume: to save its paths, add paths=on once all nodes \
         are upgraded"
            .to_owned()
    })
}

/// Names the written mounts that the backups of a service omit, when a write adds to them.
pub(crate) fn omission_warnings(old: Option<&ServiceSpec>, new: &ServiceSpec) -> Vec<String> {
    let known = old.map(omissions).unwrap_or_default();
    let warn = |omission: &String| format!("the backups of service {} omit {omission}", new.name);
    omissions(new).difference(&known).map(warn).collect()
}

/// The mounts, each with its reason.
fn omissions(spec: &ServiceSpec) -> BTreeSet<String> {
    if spec.backup().is_none() {
        return BTreeSet::new();
    }
    let volumes = spec.task.container.mounts.iter().filter(|mount| {
        mount.kind == MountKind::Volume
            && !mount.read_only
            && !mount.volume.driver_config.is_tmpfs()
            && !saved_mounts(&spec.task).any(|saved| saved == *mount)
    });
    let of_volumes = volumes.map(|mount| format!("{}: it is no local named volume", mount.target));
    // Sockets and devices hold no data, so no one expects them in a backup.
    let paths = spec.written_paths().filter(|path| is_data_path(path) || path == "/");
    let of_paths =
        paths.filter(|path| !spec.accounts_for(path)).map(|path| match PathRefusal::of(&path) {
            Some(reason) => format!("{path}: {reason}"),
            None => format!("{path}: add paths=on or exclude={path} to the label {BACKUP}"),
        });
    of_volumes.chain(of_paths).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use types::container_spec::Mount;

    use super::*;

    /// A source without a slash is a volume.
    fn spec(label: &str, sources: &str) -> ServiceSpec {
        let mount = |source: &str| Mount {
            kind: if source.starts_with('/') { MountKind::Bind } else { MountKind::Volume },
            source: source.into(),
            target: "/data".into(),
            ..Mount::default()
        };
        let mut spec = ServiceSpec::default();
        Arc::make_mut(&mut spec.task).container.mounts = sources.split(' ').map(mount).collect();
        spec.labels.insert(BACKUP.to_owned(), label.to_owned());
        note_paths(&State::default(), None, &mut spec);
        spec
    }

    #[test]
    fn label_names_the_mounts_that_are_not_saved() {
        let old = spec("every=1h", "db /srv/a /run/docker.sock");
        assert_eq!(omission_warnings(None, &old), [""; 0]);
        let mut new = spec("every=1h,exclude=/tv", "db  / /srv/a /srv/b /tv /var/lib");
        note_paths(&State::default(), Some(&old), &mut new);
        let warnings = omission_warnings(Some(&old), &new);
        let expected = [
            "/: it is the root",
            "/data: it is no",
            "/srv/b: add paths=on",
            "/var/lib: it has the swarm's",
        ];
        assert_eq!(warnings.len(), expected.len(), "{warnings:?}");
        for (warning, part) in warnings.iter().zip(expected) {
            assert!(warning.contains(part), "{warning}");
        }
        assert_eq!(omission_warnings(Some(&new), &new), [""; 0]);
    }

    #[test]
    fn label_needs_data_that_suits_its_options() {
        for (label, sources, expected) in [
            ("every=1h", "/srv", None),
            ("every=1h,exclude=/srv", "/srv", None),
            ("every=1h,failover=2m", "db /srv", None),
            ("every=1h,failover=2m", "/srv", Some("a failover never restores a path")),
            ("every=1h", "/", Some("/ cannot be saved: it is the root")),
            ("every=1h,paths=on", "/var/lib/swarmd", Some("the swarm's own state")),
            ("every=1h,exclude=/srv/tmp", "/srv", Some("inside of the saved path /srv")),
        ] {
            match (data_problem(&spec(label, sources)), expected) {
                (Some(problem), Some(part)) => assert!(problem.contains(part), "{problem}"),
                (problem, _) => assert_eq!(problem.as_deref(), expected, "{label} {sources}"),
            }
        }
    }
}
