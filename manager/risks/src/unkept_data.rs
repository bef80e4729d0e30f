//! Does a declared path end with its task?

use std::collections::BTreeMap;
use std::path::Path;

use types::Service;
use types::container_spec::MountKind;
use types::node::NodeVolume;
use types::risk::Risk;
use types::risk::RiskKind::UnkeptData;
use types::service::labels::DISPOSABLE;
use types::stack::STACK_LABEL;
use types::volume_layout::TMP;

use crate::row::{Row, is_named_volume};
use crate::{Hazard, Origin, Table, Trigger, abbreviated, admits, risk};

/// Why the next task lacks the files at a path.
enum Cause {
    /// The path has a volume without a name, by a mount or by the `VOLUME` of the image.
    Unnamed,
    /// The volume with this source has another name for each task.
    PerTask(String),
    /// The setting with this name leads outside of all mounts.
    Setting(String),
}

/// The paths of a container that probably have data, and that end with it.
fn unkept_paths<'s>(table: &Table<'s>, service: &'s Service) -> BTreeMap<String, Cause> {
    let spec = &service.spec;
    let rows = table.rows(service);
    let declared = table.image_of(service).map(|image| image.mounts).unwrap_or_default();
    let is_mounted = |path: &str| rows.iter().any(|row| row.target == path);
    let unmounted = declared.iter().filter(|path| !is_mounted(path));
    let mut paths = BTreeMap::from_iter(unmounted.map(|path| (path.clone(), Cause::Unnamed)));
    for row in rows.iter().filter(|row| row.mount.kind == MountKind::Volume && !row.mount.read_only)
    {
        let driver = &row.mount.volume.driver_config;
        if row.mount.source.is_empty() && driver.is_directory() {
            paths.insert(row.target.clone(), Cause::Unnamed);
        } else if volumes::has_task_in_name(row.mount) && driver.binds_to_node() != Some(false) {
            paths.insert(row.target.clone(), Cause::PerTask(row.mount.source.clone()));
        }
    }
    let settings = table.data_directories(service);
    // Replicas and jobs use such volumes for scratch files, unless one hides a part of a mount that is
    // meant to last, or a setting such as `PGDATA` leads into it.
    if spec.mode.replicas().is_none_or(|count| count > 1) || spec.autoscale().is_some() {
        let is_kept = |path: &str| table.row_above(service, path).is_some();
        paths.retain(|path, _| {
            (!is_mounted(path) && is_kept(path))
                || settings.values().any(|data| Path::new(data).starts_with(path) && !is_kept(data))
        });
    }
    for (name, path) in settings {
        let mut places = rows.iter().map(|row| &row.target).chain(&declared);
        let has_mount = places.any(|place| {
            Path::new(&path).starts_with(place) || Path::new(place).starts_with(&path)
        });
        if !has_mount && !is_mounted_in_stack(table, service, &path) {
            paths.insert(path, Cause::Setting(name));
        }
    }
    paths.retain(|path, _| may_have_data(service, path));
    paths
}

/// Whether the files at a path of the container may matter to the user.
pub(crate) fn may_have_data(service: &Service, path: &str) -> bool {
    let container = &service.spec.task.container;
    path != TMP
        && !container.is_disposable(path)
        && container.mount_at(path).is_none_or(|mount| mount.kind != MountKind::Tmpfs)
}

/// Services often share their variables, so a setting can be meant for another service of the stack.
fn is_mounted_in_stack(table: &Table<'_>, service: &Service, path: &str) -> bool {
    let stack = service.spec.labels.get(STACK_LABEL);
    let mut members = stack.into_iter().flat_map(|stack| table.state.services_of_stack(stack));
    members.any(|member| !table.is_leftover(member) && table.row_above(member, path).is_some())
}

pub(crate) fn hazards<'s>(table: &Table<'s>, service: &'s Service) -> Vec<Hazard> {
    let rows = table.rows(service);
    let paths = unkept_paths(table, service).into_iter().map(|(path, cause)| {
        let lack = match &cause {
            Cause::Setting(name) => {
                format!("without the earlier data, because {name} names {path}")
            }
            Cause::Unnamed | Cause::PerTask(_) => format!("with an empty volume at {path}"),
        };
        let mut problem = format!("each new task of service {} starts {lack}", service.spec.name);
        // The user may expect the files in one of these.
        let lasting: Vec<_> = match table.row_above(service, &path) {
            Some(above) => vec![above.to_string()],
            None => rows.iter().filter(|row| row.is_written()).map(ToString::to_string).collect(),
        };
        if !lasting.is_empty() {
            problem += &format!(", whose files are not in {}", abbreviated(&lasting));
        }
        let risk = risk(UnkeptData, service, &path, problem, &remedy(&path, &cause));
        Hazard { trigger: Trigger::SecondReplica, risk, lasts: true }
    });
    let mounts = rows.iter().filter_map(|row| other_options(row));
    paths.chain(mounts).collect()
}

fn remedy(path: &str, cause: &Cause) -> String {
    match cause {
        Cause::Unnamed => {
            format!(
                "mount a named volume at exactly {path}, or add the label {DISPOSABLE}={path} if its files may be lost"
            )
        }
        Cause::PerTask(source) => {
            format!("give volume {source} a name without .Task.ID and .Task.Name")
        }
        Cause::Setting(name) => format!(
            "set {name} to a path in a named volume, or mount a tmpfs there if its files may be lost"
        ),
    }
}

/// The files that end with the present tasks of a service.
pub(crate) fn deleted<'s>(table: &Table<'s>, service: &'s Service) -> Vec<Risk> {
    if table.nodes_of_tasks(service).is_empty() {
        return vec![];
    }
    let risks = unkept_paths(table, service).into_iter().map(|(path, cause)| {
        let reason = match &cause {
            Cause::Unnamed => "that volume ends with its task".to_owned(),
            Cause::PerTask(source) => format!("each task has its own volume {source}"),
            Cause::Setting(name) => format!("{name} names a path outside of all mounts"),
        };
        let problem =
            format!("service {} loses its files in {path}, because {reason}", service.spec.name);
        let remedy = format!(
            "save them with `swarmctl cp` while the old task exists; for future files, {}",
            remedy(&path, &cause)
        );
        risk(UnkeptData, service, &path, problem, &remedy)
    });
    risks.collect()
}

/// The kind of volume that a mount expects.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Expected {
    /// It is meant to have options that its mount omits.
    External,
    Directory,
    Tmpfs,
    Shared,
}

impl Expected {
    fn of(row: &Row<'_>) -> Option<Self> {
        let options = &row.mount.volume;
        if row.is_written() && !row.is_bind() && options.driver_config.is_directory() {
            let is_of_stack = options.labels.contains_key(STACK_LABEL);
            return Some(if is_of_stack { Self::Directory } else { Self::External });
        }
        let is_unbound = options.driver_config.binds_to_node() == Some(false);
        let kind = if options.driver_config.is_tmpfs() { Self::Tmpfs } else { Self::Shared };
        (is_named_volume(row.mount) && is_unbound).then_some(kind)
    }

    /// A tmpfs also counts as shared.
    fn differs_from(self, volume: &NodeVolume) -> bool {
        match self {
            Self::External => volume.is_tmpfs,
            Self::Directory => volume.is_shared,
            Self::Tmpfs => !volume.is_shared,
            Self::Shared => !volume.is_shared || volume.is_tmpfs,
        }
    }
}

/// An existing volume keeps its driver options, whatever a mount declares.
fn other_options(row: &Row<'_>) -> Option<Hazard> {
    let expected = Expected::of(row)?;
    let past = row.past().iter().find(|past| {
        past.volume.is_some_and(|volume| expected.differs_from(volume))
            && admits(row.service, past.node)
    })?;
    let node = past.node.hostname();
    let name = past.source;
    let (declared, actual, remedy) = match expected {
        Expected::External => (
            "lasting",
            "the options of a tmpfs",
            "a tmpfs loses its files with each task, so use a new volume name if you need them",
        ),
        Expected::Directory => (
            "a plain directory",
            "the options of a tmpfs or of shared storage",
            "a tmpfs loses its files with each task, so save them and use a new volume name; \
             declare shared storage as external",
        ),
        Expected::Tmpfs => (
            "a tmpfs",
            "lasting data, which the next task may not have",
            "remove the driver options, or give the tmpfs another name",
        ),
        Expected::Shared => (
            "shared storage",
            "files that only this node has",
            &*format!(
                "save them with `swarmctl volume export --node {node} --output {name}.tar {name}`, \
                 unpack that on the server, and use a new volume name"
            ),
        ),
    };
    let problem = format!(
        "service {} declares {row} as {declared}, but on node {node} it has {actual}",
        row.name()
    );
    let risk = row.risk(UnkeptData, problem, remedy);
    Some(Hazard {
        trigger: Trigger::None(Origin::OtherOptions),
        risk,
        lasts: expected != Expected::External,
    })
}
