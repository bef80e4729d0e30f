//! Checks what a schedule of backups saves, and names what it omits.

use std::collections::BTreeSet;
use std::path::Path;

use types::ServiceSpec;
use types::backup::PathRefusal;
use types::container_spec::MountKind;
use types::volume_layout::is_data_path;
use volumes::saved_mounts;

/// Sets the label with the paths of a schedule, whatever the client has sent.
pub(crate) fn note_paths(stored: Option<&ServiceSpec>, spec: &mut ServiceSpec) {
    match stored.filter(|stored| stored.backup().is_some()) {
        Some(present) => spec.keep_backup_paths_of(present),
        None => spec.begin_backup_paths(),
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
        let problem = "the service has no local named volume, and no writable path with data";
        return Some(match refused {
            Some((reason, path)) => format!("{problem} ({path} cannot be saved: {reason})"),
            None => problem.to_owned(),
        });
    }
    spec.backup().is_some_and(|settings| !settings.failover.is_zero()).then(|| {
        "a failover never restores a path, and the service has no local named volume".to_owned()
    })
}

/// A written mount that the backups of its service omit.
#[derive(PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
#[display("{path}: {reason}")]
struct Omission {
    /// The target of a volume, or the source of a bind mount.
    path: String,
    reason: Reason,
}

#[derive(PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
enum Reason {
    #[display("it is no local named volume")]
    UnsavableVolume,
    Refused(PathRefusal),
}

/// Names the written mounts that the backups of a service omit, when a write adds to them.
pub(crate) fn omission_warnings(old: Option<&ServiceSpec>, new: &ServiceSpec) -> Vec<String> {
    let known = old.map(omissions).unwrap_or_default();
    let warn = |omission| format!("the backups of service {} omit {omission}", new.name);
    omissions(new).difference(&known).map(warn).collect()
}

fn omissions(spec: &ServiceSpec) -> BTreeSet<Omission> {
    if spec.backup().is_none() {
        return BTreeSet::new();
    }
    let volumes = spec.task.container.mounts.iter().filter(|mount| {
        mount.kind == MountKind::Volume
            && !mount.read_only
            && !mount.volume.driver_config.is_tmpfs()
            && !saved_mounts(&spec.task).any(|saved| saved == *mount)
    });
    let of_volumes = volumes
        .map(|mount| Omission { path: mount.target.to_string(), reason: Reason::UnsavableVolume });
    // Sockets and devices hold no data, so no one expects them in a backup.
    let paths = spec.written_paths().filter(|path| is_data_path(path) || path == "/");
    let of_paths = paths.filter(|path| !spec.accounts_for(path)).filter_map(|path| {
        Some(Omission { reason: Reason::Refused(PathRefusal::of(&path)?), path })
    });
    of_volumes.chain(of_paths).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use types::container_spec::Mount;
    use types::service::ServiceMode;
    use types::service::labels::{BACKUP, UNSAVED};

    use super::*;
    use crate::testing::{Fixture, service_named};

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
        note_paths(None, &mut spec);
        spec
    }

    #[test]
    fn label_names_the_mounts_that_are_not_saved() {
        let old = spec("every=1h", "db /srv/a /run/docker.sock");
        assert_eq!(omission_warnings(None, &old), [""; 0]);
        let mut new = spec("every=1h,exclude=/tv", "db  / /srv/a /srv/b /tv /var/lib");
        note_paths(Some(&old), &mut new);
        let warnings = omission_warnings(Some(&old), &new);
        let expected = ["/: it is the root", "/data: it is no", "/var/lib: it has the swarm's"];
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

    #[tokio::test]
    async fn first_setup_is_refused_if_it_would_omit_a_service() {
        for (replicas, unsaved, is_refused) in
            [(500, None, false), (501, None, true), (501, Some("/d"), false)]
        {
            let fixture = Fixture::single_manager().await;
            let mut spec = service_named("db");
            spec.mode = ServiceMode::Replicated { replicas };
            spec.labels.extend(unsaved.map(|target| (UNSAVED.to_owned(), target.to_owned())));
            Arc::make_mut(&mut spec.task).container.mounts = vec![Mount {
                kind: MountKind::Volume,
                source: "db-{{.Task.Slot}}".into(),
                target: "/d".into(),
                ..Mount::default()
            }];
            fixture.api.create_service(spec).await.unwrap();
            assert_eq!(fixture.api.check_first_setup().is_err(), is_refused, "{replicas}");
        }
    }
}
