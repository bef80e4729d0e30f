//! The rows of the table: the present mounts of services, and the data that nodes already have.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};

use store::{State, VolumeKey};
use types::container_spec::{Mount, MountKind, clean_path};
use types::node::NodeVolume;
use types::risk::{Risk, RiskKind};
use types::stack::volumes::Derived;
use types::volume_layout::{Layout, TMP};
use types::{Node, NodeId, Service, Task, TaskId};

use crate::admits;

/// One mount of a service. The columns that need all nodes are filled on first use.
/// It is shown as `volume db` or `bind mount /srv/db`.
#[derive(derive_more::Display)]
#[display("{} {}", if self.is_bind() { "bind mount" } else { "volume" }, mount.source)]
pub(crate) struct Row<'s> {
    state: &'s State,
    pub(crate) service: &'s Service,
    pub(crate) mount: &'s Mount,
    /// The stack with whose services it was written to work together.
    pub(crate) stack: Option<&'s str>,
    /// Its volumes or paths in all slots that the service has, or is about to get.
    pub(crate) sources: BTreeSet<String>,
    pub(crate) target: String,
    nodes: OnceCell<BTreeSet<NodeId>>,
    past: OnceCell<Vec<Past<'s>>>,
}

/// A volume or a path that a node has, with the leader's notes of its last use.
/// It is shown as `volume db on node n1`.
#[derive(derive_more::Display)]
#[display("{} {source} on node {}", self.noun(), node.hostname())]
pub(crate) struct Past<'s> {
    pub(crate) node: &'s Node,
    pub(crate) source: &'s str,
    /// `None` for a path.
    pub(crate) volume: Option<&'s NodeVolume>,
    pub(crate) layouts: Vec<&'s Layout>,
}

impl<'s> Row<'s> {
    pub(crate) fn new(
        state: &'s State,
        service: &'s Service,
        mount: &'s Mount,
        stack: Option<&'s str>,
        slots: BTreeSet<u64>,
    ) -> Self {
        // Volumes with different names have the same files if their options name one device.
        let device =
            types::stack::home::path_on_node(mount).filter(|_| mount.kind == MountKind::Volume);
        let names = slots.into_iter().map(|slot| source_in(service, mount, slot));
        Self {
            state,
            service,
            mount,
            stack,
            sources: names.chain(device).collect(),
            target: clean_path(&mount.target),
            nodes: OnceCell::new(),
            past: OnceCell::new(),
        }
    }

    /// The name of the service.
    pub(crate) fn name(&self) -> &'s str {
        &self.service.spec.name
    }

    pub(crate) fn source_in(&self, slot: u64) -> String {
        source_in(self.service, self.mount, slot)
    }

    /// The nodes that the constraints allow, which need not be ready now.
    pub(crate) fn nodes(&self) -> &BTreeSet<NodeId> {
        self.nodes.get_or_init(|| {
            let allowed = self.state.nodes().filter(|node| admits(self.service, node));
            allowed.map(|node| node.id).collect()
        })
    }

    pub(crate) fn can_spread(&self) -> bool {
        self.state.nodes().filter(|node| admits(self.service, node)).nth(1).is_some()
    }

    /// The copies of its sources on all nodes.
    pub(crate) fn past(&self) -> &[Past<'s>] {
        self.past.get_or_init(|| {
            let key = if self.is_bind() { VolumeKey::Path } else { VolumeKey::Name };
            let copies = self.sources.iter().flat_map(|source| {
                Past::find(self.state, key(source.clone()), |other| other == source)
            });
            let own = copies.filter_map(|mut past| {
                past.layouts.retain(|layout| !self.is_bind() || self.may_continue(layout));
                (!self.is_bind() || !past.layouts.is_empty()).then_some(past)
            });
            own.collect()
        })
    }

    /// Whether a use of a path was by this service, possibly under another name: it had the same
    /// target, or a setting such as `PGDATA`. Others have just shared the directory, as for media.
    fn may_continue(&self, layout: &Layout) -> bool {
        let mut sources = layout.image.iter().chain([&layout.spec]);
        let is_alike =
            layout.target == self.target || sources.any(|paths| !paths.settings.is_empty());
        layout.service == self.name()
            || (is_alike && self.state.service_by_name(&layout.service).is_none())
    }

    pub(crate) fn is_bind(&self) -> bool {
        self.mount.kind == MountKind::Bind
    }

    pub(crate) fn outlives_task(&self) -> bool {
        outlives_task(self.service, self.mount)
    }

    /// Whether a task can store files in this mount for its successors.
    pub(crate) fn is_written(&self) -> bool {
        !self.mount.read_only && self.outlives_task()
    }

    /// Whether a task writes to this mount, and may assume that no other container does.
    pub(crate) fn has_one_writer(&self) -> bool {
        let labels = [&self.mount.volume.labels, &self.service.spec.labels];
        self.is_written() && !labels.into_iter().any(types::volume::allows_many_writers)
    }

    /// Whether it mounts a named volume whose data only one node has.
    pub(crate) fn is_local_volume(&self) -> bool {
        // A mount without options can name an existing NFS volume, and only nodes know plugins.
        is_named_volume(self.mount)
            && !is_disposable(self.service, self.mount)
            && self.mount.volume.driver_config.binds_to_node().unwrap_or(!self.past().is_empty())
            && !self.past().iter().filter_map(|past| past.volume).any(|volume| volume.is_shared)
    }

    pub(crate) fn risk(&self, kind: RiskKind, problem: String, remedy: &str) -> Risk {
        crate::risk(kind, self.service, &self.mount.source, problem, remedy)
    }
}

impl<'s> Past<'s> {
    fn noun(&self) -> &'static str {
        if self.volume.is_some() { "volume" } else { "bind mount" }
    }

    /// The wanted volumes, or paths, of the nodes that have this key.
    pub(crate) fn find(
        state: &'s State,
        key: VolumeKey,
        is_wanted: impl Fn(&str) -> bool,
    ) -> Vec<Self> {
        let wants_paths = matches!(key, VolumeKey::Path(_) | VolumeKey::PathUser(_));
        let mut found = vec![];
        for node in state.nodes_with_volume(key) {
            if wants_paths {
                let mut paths: BTreeMap<&str, Vec<&Layout>> = BTreeMap::new();
                for path in node.used_paths().iter().filter(|path| is_wanted(&path.source)) {
                    paths.entry(&path.source).or_default().push(&path.layout);
                }
                let row = |(source, layouts)| Self { node, source, volume: None, layouts };
                found.extend(paths.into_iter().map(row));
            } else {
                found.extend(Self::volumes_on(node, &is_wanted));
            }
        }
        found
    }

    pub(crate) fn volumes_on(node: &'s Node, is_wanted: impl Fn(&str) -> bool) -> Vec<Self> {
        let listed = node.description.iter().flat_map(|description| &description.volumes);
        let wanted = listed.filter(|volume| is_wanted(&volume.name));
        wanted.map(|volume| Self::of_volume(node, volume)).collect()
    }

    /// The volumes that a prune has moved to the trash. A prune gives no data up.
    pub(crate) fn pruned(state: &'s State) -> impl Iterator<Item = Self> {
        let noted = state.nodes().flat_map(|node| {
            let notes = node.description.iter().flat_map(|known| &known.unlisted_volumes);
            notes.map(move |volume| Self::of_volume(node, volume))
        });
        noted.filter(Self::is_pruned)
    }

    fn of_volume(node: &'s Node, volume: &'s NodeVolume) -> Self {
        let layouts = volume.layouts.iter().collect();
        Self { node, source: &volume.name, volume: Some(volume), layouts }
    }

    pub(crate) fn is_pruned(&self) -> bool {
        let mut names = self.node.description.iter().flat_map(|known| &known.pruned_volumes);
        names.any(|name| name == self.source)
    }

    /// The names of the services that have used it last, even if they were removed since.
    pub(crate) fn users(&self) -> Vec<&'s str> {
        match self.volume {
            Some(volume) => volume.slots.iter().map(|slot| slot.service.as_str()).collect(),
            None => self.layouts.iter().map(|layout| layout.service.as_str()).collect(),
        }
    }
}

pub(crate) fn mounts(service: &Service) -> &[Mount] {
    &service.spec.task.container.mounts
}

/// Whether the tasks of a service can store files for their successors.
#[must_use]
pub fn has_data(service: &Service) -> bool {
    mounts(service).iter().any(|mount| !mount.read_only && outlives_task(service, mount))
}

/// The source of a mount in a slot. Unlike their templates, these texts can be compared.
fn source_in(service: &Service, mount: &Mount, slot: u64) -> String {
    let task = Task {
        service_labels: service.spec.labels.clone(),
        ..Task::new(TaskId::MIN, service, slot)
    };
    let source = volumes::fixed_name(mount, &task)
        .unwrap_or_else(|| mount.source.replace(".Service.", &format!(".{}.", service.spec.name)));
    if mount.kind == MountKind::Bind { clean_path(&source) } else { source }
}

pub(crate) fn is_named_volume(mount: &Mount) -> bool {
    mount.kind == MountKind::Volume && !mount.source.is_empty() && !volumes::has_task_in_name(mount)
}

fn outlives_task(service: &Service, mount: &Mount) -> bool {
    let is_lasting = volumes::is_data_bind(mount)
        || (is_named_volume(mount) && !mount.volume.driver_config.is_tmpfs());
    is_lasting && !is_disposable(service, mount)
}

/// At `/tmp`, only a volume that the user has named can have data.
fn is_disposable(service: &Service, mount: &Mount) -> bool {
    let is_unnamed = matches!(Derived::of(&mount.source), Some((_, Derived::Unnamed)));
    service.spec.task.container.is_disposable(&mount.target)
        || ((is_unnamed || mount.kind == MountKind::Bind) && clean_path(&mount.target) == TMP)
}
