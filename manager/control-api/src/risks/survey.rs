//! The facts about one state from which risks follow. They are looked up in the indexes of the store,
//! so that a write does not pay for unrelated services.

use std::cell::{OnceCell, RefCell};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::Path;
use std::rc::Rc;

use store::{State, VolumeKey};
use types::container_spec::{Mount, MountKind, clean_path};
use types::deployer::Confinement;
use types::feature_level::{COMPOSE_LEVEL, supports};
use types::node::{NodeImage, NodeVolume};
use types::stack::STACK_LABEL;
use types::volume_layout::DataPaths;
use types::{Node, NodeId, Service, ServiceId, Task, TaskId};
use volumes::{Volumes, image_key, image_paths, keys_of_image, named_volumes};

use super::task_count;
use crate::image::DeclaredVolumes;

/// The number of slots without tasks whose volumes are compared with those of other services.
const FUTURE_SLOTS_MAX: u64 = 1_000;

pub(super) struct Survey<'s> {
    pub(super) state: &'s State,
    pub(super) volumes: Volumes<'s>,
    declared: &'s DeclaredVolumes,
    deployer: Option<&'s Confinement>,
    leftovers: BTreeSet<ServiceId>,
    /// The results of [`Self::users_of`], which many services can ask for.
    users: RefCell<HashMap<String, Rc<Users<'s>>>>,
    /// The results of [`Self::sources`] for those users, by service and unexpanded source.
    expanded: RefCell<HashMap<(ServiceId, &'s str), BTreeSet<String>>>,
    /// The images of the nodes that report their paths, by digest, ID and name.
    images: OnceCell<HashMap<&'s str, &'s NodeImage>>,
}

type Users<'s> = BTreeMap<Application<'s>, Vec<User<'s>>>;
type Report<'s> = (&'s Node, &'s NodeVolume);

/// Services that were written to work together.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Application<'s> {
    Stack(&'s str),
    Alone(ServiceId),
}

struct User<'s> {
    service: &'s Service,
    mount: &'s Mount,
    allowed_nodes: OnceCell<BTreeSet<NodeId>>,
}

impl<'s> Survey<'s> {
    pub(super) fn new(
        state: &'s State,
        declared: &'s DeclaredVolumes,
        deployer: Option<&'s Confinement>,
    ) -> Self {
        Self {
            state,
            volumes: Volumes::new(state),
            declared,
            deployer,
            leftovers: BTreeSet::new(),
            users: RefCell::default(),
            expanded: RefCell::default(),
            images: OnceCell::new(),
        }
    }

    /// Treats these services as outside of their stack. After a database was renamed in the files,
    /// its old service still runs on the same volume.
    pub(super) fn with_leftovers(self, leftovers: &BTreeSet<ServiceId>) -> Self {
        Self { leftovers: leftovers.clone(), ..self }
    }

    pub(super) fn service(&self, id: ServiceId) -> Option<&'s Service> {
        self.state.service(id).map(AsRef::as_ref)
    }

    pub(super) fn is_leftover(&self, service: &Service) -> bool {
        self.leftovers.contains(&service.id)
    }

    pub(super) fn may_name(&self, service: &Service) -> bool {
        self.deployer.is_none_or(|deployer| deployer.owns(&service.spec.labels))
    }

    /// The tasks of a service that are on a node, and have not ended.
    pub(super) fn placed_tasks(&self, service: &Service) -> Vec<&'s Task> {
        let tasks = self.state.tasks_of_service(service.id).map(AsRef::<Task>::as_ref);
        tasks.filter(|task| task.is_runnable() && task.holds_resources()).collect()
    }

    /// Whether an update gives the work of a present task to a new one.
    pub(super) fn replaces_tasks(&self, old: &Service, new: &Service) -> bool {
        old.spec.needs_other_tasks(&new.spec) && !self.placed_tasks(old).is_empty()
    }

    /// Whether the constraints of a service admit several nodes, which need not be ready now.
    pub(super) fn can_spread(&self, service: &Service) -> bool {
        self.state.nodes().filter(|node| admits(service, node)).nth(1).is_some()
    }

    /// Whether a mount is of a named volume whose data only one node has.
    pub(super) fn is_local_volume(&self, service: &Service, mount: &Mount) -> bool {
        if !is_named_volume(mount) {
            return false;
        }
        // A mount without options can name an existing NFS volume, and only nodes know plugins.
        let reports = self.reports_of(service, mount);
        mount.volume.driver_config.binds_to_node().unwrap_or(!reports.is_empty())
            && !reports.iter().any(|(_, volume)| volume.is_shared)
    }

    /// The volumes or paths of a mount in all slots that its service has, or is about to get.
    fn sources(&self, service: &Service, mount: &Mount) -> BTreeSet<String> {
        let mut slots = BTreeSet::from([1]);
        if volumes::has_slot_in_name(mount) {
            slots.extend(self.volumes.slots(service));
            slots.extend(1..=task_count(service).min(FUTURE_SLOTS_MAX));
        }
        // Volumes with different names have the same files if their options name one device.
        let device = store::path_on_node(mount).filter(|_| mount.kind == MountKind::Volume);
        slots.into_iter().map(|slot| source_in(service, mount, slot)).chain(device).collect()
    }

    pub(super) fn reports_of(&self, service: &Service, mount: &Mount) -> Vec<Report<'s>> {
        let reports = self.sources(service, mount).into_iter().flat_map(|name| {
            self.reports(VolumeKey::Name(name.clone()), |volume| volume.name == name)
        });
        reports.collect()
    }

    /// The volumes that a service with the same name has used last, even if it was removed since.
    pub(super) fn last_used_by(&self, service: &Service) -> Vec<Report<'s>> {
        let name = &service.spec.name;
        self.reports(VolumeKey::LastUser(name.clone()), |volume| {
            volume.slots.iter().any(|slot| slot.service == *name)
        })
    }

    /// The volumes that a mount has had in a removed stack with another name, such as `old_data` of
    /// service `old_db` for `new_data` of `new_db`. A deployer learns of none.
    pub(super) fn namesakes(&self, service: &Service, mount: &Mount) -> Option<Vec<Report<'s>>> {
        let stack = service.spec.labels.get(STACK_LABEL).filter(|_| self.deployer.is_none())?;
        let source = source_in(service, mount, 1);
        let service_end = service.spec.name.strip_prefix(stack.as_str())?;
        let volume_end = source.strip_prefix(stack.as_str())?;
        Some(self.reports(VolumeKey::endings(&service.spec.name, &source), |volume| {
            volume.name.strip_suffix(volume_end).is_some_and(|other| {
                volume
                    .slots
                    .iter()
                    .any(|slot| slot.service.strip_prefix(other) == Some(service_end))
            })
        }))
    }

    /// The volumes whose last services had the prefix of a stack, and no longer exist.
    pub(super) fn left_by_stack(&self, stack: &str) -> Vec<Report<'s>> {
        let is_gone = |service: &str| {
            let own_name = service.strip_prefix(stack).and_then(|rest| rest.strip_prefix('_'));
            // `shop_x_db` can belong to the stack `shop_x`, which a deployer of `shop` must not see.
            own_name.is_some_and(|name| self.deployer.is_none() || !name.contains('_'))
                && self.state.service_by_name(service).is_none()
        };
        let all = self.state.nodes().flat_map(|node| reports_on(node));
        all.filter(|(_, volume)| {
            !volume.slots.is_empty() && volume.slots.iter().all(|slot| is_gone(&slot.service))
        })
        .collect()
    }

    /// The node that has the data of a path, as the record of a stack with Compose's rules has it.
    pub(super) fn recorded_node(&self, service: &Service, source: &str) -> Option<&'s Node> {
        let record = self.state.stack_by_name(service.spec.labels.get(STACK_LABEL)?)?;
        self.state.node((*record.sources.get(source)?)?).map(AsRef::as_ref)
    }

    /// The matching volumes of the nodes that have this key.
    fn reports(&self, key: VolumeKey, is_match: impl Fn(&NodeVolume) -> bool) -> Vec<Report<'s>> {
        let all = self.state.nodes_with_volume(key).flat_map(reports_on);
        all.filter(|(_, volume)| is_match(volume)).collect()
    }

    /// Whether another service uses the same volume or path.
    pub(super) fn is_mounted_by_others(&self, service: &Service, mount: &Mount) -> bool {
        let all = self.users_of_mount(service, mount);
        let mut users = all.iter().flat_map(|applications| applications.values()).flatten();
        users.any(|user| user.service.id != service.id)
    }

    /// The services of the same application that mount the same source, with their mounts.
    pub(super) fn siblings_on(
        &self,
        service: &'s Service,
        mount: &Mount,
    ) -> Vec<(&'s Service, &'s Mount)> {
        let all = self.users_of_mount(service, mount);
        let users =
            all.iter().filter_map(|applications| applications.get(&self.application(service)));
        let others = users.flatten().filter(|user| user.service.id != service.id);
        others.map(|user| (user.service, user.mount)).collect()
    }

    /// A service of another application that can write to the same volume on the same node.
    pub(super) fn outside_writer(
        &self,
        service: &Service,
        mount: &Mount,
        counts: impl Fn(&Service, &Mount) -> bool,
    ) -> Option<&'s Service> {
        let allowed_nodes = |service: &Service| -> BTreeSet<NodeId> {
            self.state.nodes().filter(|node| admits(service, node)).map(|node| node.id).collect()
        };
        let own_nodes = OnceCell::new();
        let own = self.application(service);
        let all = self.users_of_mount(service, mount);
        let applications = all.iter().flat_map(|users| users.iter());
        let others = applications.filter(|(application, _)| **application != own);
        let writer = others.flat_map(|(_, users)| users).find(|user| {
            let [ours, theirs] = [mount, user.mount].map(|mount| Path::new(&mount.volume.subpath));
            has_one_writer(user.mount)
                && counts(user.service, user.mount)
                && task_count(user.service) > 0
                && (ours.starts_with(theirs) || theirs.starts_with(ours))
                && !own_nodes
                    .get_or_init(|| allowed_nodes(service))
                    .is_disjoint(user.allowed_nodes.get_or_init(|| allowed_nodes(user.service)))
        });
        writer.map(|user| user.service)
    }

    fn application<'a>(&self, service: &'a Service) -> Application<'a> {
        match service.spec.labels.get(STACK_LABEL) {
            Some(stack) if !self.is_leftover(service) => Application::Stack(stack),
            Some(_) | None => Application::Alone(service.id),
        }
    }

    fn users_of_mount(&self, service: &Service, mount: &Mount) -> Vec<Rc<Users<'s>>> {
        self.sources(service, mount).iter().map(|source| self.users_of(source)).collect()
    }

    /// The mounts of a volume or path, by application.
    fn users_of(&self, source: &str) -> Rc<Users<'s>> {
        let mut known = self.users.borrow_mut();
        Rc::clone(
            known.entry(source.to_owned()).or_insert_with(|| Rc::new(self.find_users(source))),
        )
    }

    fn find_users(&self, source: &str) -> Users<'s> {
        let mut users = Users::new();
        let mut expanded = self.expanded.borrow_mut();
        // A one-off job shares a volume on request, and does not continue the work of a service.
        let owners = self.volumes.possible_owners(source).into_iter();
        for service in owners.filter(|service| !service.spec.task.is_one_off()) {
            // Tasks keep the working spec for as long as an update is paused.
            let working = service.fallback().filter(|_| service.is_paused());
            let held = working.into_iter().flat_map(|spec| &spec.task.container.mounts);
            for mount in mounts(service).iter().chain(held).filter(|mount| outlives_task(mount)) {
                let entry = expanded.entry((service.id, mount.source.as_str()));
                if entry.or_insert_with(|| self.sources(service, mount)).contains(source) {
                    let user = User { service, mount, allowed_nodes: OnceCell::new() };
                    users.entry(self.application(service)).or_default().push(user);
                }
            }
        }
        users
    }

    /// The paths at which each task gets a new volume, although it probably stores data there.
    /// Replicas and jobs use such volumes for scratch files, unless one hides a part of a mount that
    /// is meant to last, or a setting such as `PGDATA` leads into it.
    pub(super) fn unkept_paths(&self, service: &Service) -> BTreeSet<String> {
        let spec = &service.spec;
        let targets: BTreeSet<_> = mounts(service).iter().map(target_of).collect();
        let declared = self.image_of(service).into_iter().flat_map(|image| image.mounts);
        let mut paths: BTreeSet<_> = declared.filter(|path| !targets.contains(path)).collect();
        let hiding = Vec::from_iter(
            paths.iter().filter(|path| mount_above(service, path).is_some()).cloned(),
        );
        let unnamed = mounts(service).iter().filter(|mount| {
            mount.kind == MountKind::Volume
                && mount.source.is_empty()
                && mount.volume.driver_config.is_directory()
        });
        let per_task = named_volumes(&spec.task).filter(|mount| volumes::has_task_in_name(mount));
        paths.extend(unnamed.chain(per_task).filter(|mount| !mount.read_only).map(target_of));
        if spec.mode.replicas().is_none_or(|count| count > 1) || spec.autoscale().is_some() {
            paths.retain(|path| {
                hiding.contains(path)
                    || self.data_directories(service).values().any(|data| {
                        Path::new(data).starts_with(path) && mount_above(service, data).is_none()
                    })
            });
        }
        paths
    }

    pub(super) fn data_directories(&self, service: &Service) -> BTreeMap<String, String> {
        if service.spec.mode.is_job() {
            return BTreeMap::new();
        }
        volumes::data_directories(&service.spec.task.container, self.image_of(service).as_ref())
    }

    /// Whether a mount has the files of PostgreSQL, at the same path for all tasks.
    pub(super) fn has_database(&self, service: &Service, mount: &Mount) -> bool {
        holds_data(mount)
            && self.data_directories(service).get(volumes::PGDATA).is_some_and(|data| {
                !data.contains("{{") && mount_above(service, data) == Some(mount)
            })
    }

    /// The directories of data that are in no mount, by the names of their variables or options.
    pub(super) fn stray_settings(&self, service: &Service) -> BTreeMap<String, String> {
        if service.spec.mode.is_job() {
            return BTreeMap::new();
        }
        volumes::stray_settings(&service.spec.task.container, self.image_of(service).as_ref())
    }

    /// The paths that the image of a service declares; `None` until a registry or a node reports them.
    pub(super) fn image_of(&self, service: &Service) -> Option<DataPaths> {
        let key = image_key(&service.spec.task.container)?;
        let on_nodes = || {
            let reporting = self.state.nodes().filter(|node| supports(node, COMPOSE_LEVEL));
            let mut images: Vec<_> = reporting.flat_map(|node| node.images()).collect();
            // A node omits the paths if its description has no room for them, and the last entry wins.
            images.sort_by_key(|image| image.volumes.len() + image.data_variables.len());
            let entries = images
                .into_iter()
                .flat_map(|image| keys_of_image(image).map(move |key| (key, image)));
            entries.collect()
        };
        self.declared.get(&key).cloned().or_else(|| {
            let image = self.images.get_or_init(on_nodes).get(key.as_str())?;
            Some(image_paths(&image.volumes, &image.data_variables))
        })
    }
}

fn reports_on(node: &Node) -> impl Iterator<Item = Report<'_>> {
    let listed = node.description.iter().flat_map(|description| &description.volumes);
    listed.map(move |volume| (node, volume))
}

pub(super) fn mounts(service: &Service) -> &[Mount] {
    &service.spec.task.container.mounts
}

pub(super) fn admits(service: &Service, node: &Node) -> bool {
    service.spec.task.placement.constraints.iter().all(|constraint| constraint.matches(node))
}

/// The source of a mount in a slot. Unlike their templates, these texts can be compared.
pub(super) fn source_in(service: &Service, mount: &Mount, slot: u64) -> String {
    let task = Task {
        service_labels: service.spec.labels.clone(),
        ..Task::new(TaskId::MIN, service, slot)
    };
    let source = volumes::fixed_name(mount, &task)
        .unwrap_or_else(|| mount.source.replace(".Service.", &format!(".{}.", service.spec.name)));
    if mount.kind == MountKind::Bind { clean_path(&source) } else { source }
}

pub(super) fn target_of(mount: &Mount) -> String {
    clean_path(&mount.target)
}

/// Such as `volume db` or `bind mount /srv/db`.
pub(super) fn describe(mount: &Mount) -> String {
    let noun = if mount.kind == MountKind::Bind { "bind mount" } else { "volume" };
    format!("{noun} {}", mount.source)
}

fn is_named_volume(mount: &Mount) -> bool {
    mount.kind == MountKind::Volume && !mount.source.is_empty() && !volumes::has_task_in_name(mount)
}

pub(super) fn is_tmpfs_volume(mount: &Mount) -> bool {
    is_named_volume(mount) && mount.volume.driver_config.is_tmpfs()
}

fn outlives_task(mount: &Mount) -> bool {
    if mount.kind != MountKind::Bind {
        return is_named_volume(mount) && !is_tmpfs_volume(mount);
    }
    volumes::is_data_bind(mount)
}

/// Whether a task can store files in this mount for its successors.
pub(super) fn holds_data(mount: &Mount) -> bool {
    !mount.read_only && outlives_task(mount)
}

pub(super) fn is_written_bind(mount: &Mount) -> bool {
    mount.kind == MountKind::Bind && holds_data(mount)
}

/// Whether a task writes to this mount, and may assume that no other container does.
pub(super) fn has_one_writer(mount: &Mount) -> bool {
    !mount.read_only && !types::volume::allows_many_writers(&mount.volume.labels)
}

/// The mount at a path of the container, if its volume has another name for each task.
pub(super) fn per_task_mount<'a>(service: &'a Service, path: &str) -> Option<&'a Mount> {
    mounts(service)
        .iter()
        .find(|mount| volumes::has_task_in_name(mount) && target_of(mount) == path)
}

/// The innermost mount with data that contains a path of the container.
pub(super) fn mount_above<'a>(service: &'a Service, path: &str) -> Option<&'a Mount> {
    let with_data = mounts(service).iter().filter(|mount| holds_data(mount));
    let above = with_data.filter(|mount| Path::new(path).starts_with(target_of(mount)));
    above.max_by_key(|mount| target_of(mount).len())
}
