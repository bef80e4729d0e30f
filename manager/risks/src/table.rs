//! The table of one state. Its rows are looked up in the indexes of the store on first use, so that
//! a write does not pay for unrelated services.

use std::cell::{OnceCell, RefCell};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::Path;
use std::rc::Rc;

use store::State;
use types::container_spec::Mount;
use types::deployer::Confinement;
use types::node::NodeImage;
use types::stack::STACK_LABEL;
use types::volume_layout::{DataPaths, Layout};
use types::{Node, Service, ServiceId, Task};
use volumes::{Volumes, image_key, image_paths, keys_of_image};

use crate::row::{Row, mounts};
use crate::second_writer::starts_server;
use crate::task_count;

/// The number of slots without tasks whose volumes are compared with those of other services.
const FUTURE_SLOTS_MAX: u64 = 1_000;

/// The facts that the store lacks.
#[derive(Clone, Copy)]
pub struct Inputs<'s> {
    /// Returns the paths that a registry has reported for the digest of an image.
    pub declared: &'s dyn Fn(&str) -> Option<DataPaths>,
    /// The caller, if it may only see its own stacks.
    pub deployer: Option<&'s Confinement>,
    /// The services that stay in a stack, although its files no longer have them. They count as outside
    /// of it: after a database was renamed, its old service still runs on the same volume.
    pub leftovers: &'s BTreeSet<ServiceId>,
}

pub(crate) type Rows<'s> = Vec<Rc<Row<'s>>>;

/// The writers of each source, with their nodes and paths.
pub struct Table<'s> {
    pub(crate) state: &'s State,
    pub(crate) volumes: Volumes<'s>,
    pub(crate) inputs: Inputs<'s>,
    by_service: RefCell<HashMap<ServiceId, Rows<'s>>>,
    by_source: RefCell<HashMap<String, Rows<'s>>>,
    /// The images of the nodes that report their paths, by digest, ID and name.
    images: OnceCell<HashMap<&'s str, &'s NodeImage>>,
}

impl<'s> Table<'s> {
    #[must_use]
    pub fn new(state: &'s State, inputs: Inputs<'s>) -> Self {
        Self {
            state,
            volumes: Volumes::new(state),
            inputs,
            by_service: RefCell::default(),
            by_source: RefCell::default(),
            images: OnceCell::new(),
        }
    }

    pub(crate) fn service(&self, id: ServiceId) -> Option<&'s Service> {
        self.state.service(id).map(AsRef::as_ref)
    }

    pub(crate) fn row(&self, service: &'s Service, mount: &'s Mount) -> Rc<Row<'s>> {
        let mut slots = BTreeSet::from([1]);
        if volumes::has_slot_in_name(mount) {
            slots.extend(self.volumes.slots(service));
            slots.extend(1..=task_count(service).min(FUTURE_SLOTS_MAX));
        }
        let stack = service.spec.labels.get(STACK_LABEL).filter(|_| !self.is_leftover(service));
        Rc::new(Row::new(self.state, service, mount, stack.map(String::as_str), slots))
    }

    /// The rows of a service of this state.
    pub(crate) fn rows(&self, service: &'s Service) -> Rows<'s> {
        let derive = || mounts(service).iter().map(|mount| self.row(service, mount)).collect();
        self.by_service.borrow_mut().entry(service.id).or_insert_with(derive).clone()
    }

    /// The rows of other services that have a source of this one.
    pub(crate) fn others(&self, row: &Row<'_>) -> Rows<'s> {
        let mut known = self.by_source.borrow_mut();
        let mut found = vec![];
        for source in &row.sources {
            let users = known.entry(source.clone()).or_insert_with(|| self.users_of(source));
            found.extend(users.iter().filter(|user| user.service.id != row.service.id).cloned());
        }
        found
    }

    /// Those of [`Self::others`] that belong to the same stack.
    pub(crate) fn siblings(&self, row: &Row<'_>) -> Rows<'s> {
        let mut others = self.others(row);
        others.retain(|other| row.stack.is_some() && other.stack == row.stack);
        others
    }

    fn users_of(&self, source: &str) -> Rows<'s> {
        let mut rows = vec![];
        // A one-off job shares a volume on request, and does not continue the work of a service.
        // It only counts while it runs a server.
        let counts = |service: &&Service| {
            !service.spec.task.is_one_off()
                || (!self.nodes_of_tasks(service).is_empty() && starts_server(self, service))
        };
        for service in self.volumes.possible_owners(source).into_iter().filter(counts) {
            rows.extend(self.rows(service));
            // Tasks keep the working spec for as long as an update is paused.
            let working = service.fallback().filter(|_| service.is_paused());
            let held = working.into_iter().flat_map(|spec| &spec.task.container.mounts);
            rows.extend(held.map(|mount| self.row(service, mount)));
        }
        rows.retain(|row| row.outlives_task() && row.sources.contains(source));
        rows
    }

    /// The innermost written row that contains a path of the container.
    pub(crate) fn row_above(&self, service: &'s Service, path: &str) -> Option<Rc<Row<'s>>> {
        let rows = self.rows(service).into_iter();
        let above = rows.filter(|row| row.is_written() && Path::new(path).starts_with(&row.target));
        above.max_by_key(|row| row.target.len())
    }

    pub(crate) fn is_leftover(&self, service: &Service) -> bool {
        self.inputs.leftovers.contains(&service.id)
    }

    pub(crate) fn may_name(&self, service: &Service) -> bool {
        self.inputs.deployer.is_none_or(|deployer| deployer.owns(&service.spec.labels))
    }

    /// The nodes of the tasks of a service that have not ended.
    pub(crate) fn nodes_of_tasks(&self, service: &Service) -> Vec<&'s Node> {
        let tasks = self.state.tasks_of_service(service.id).map(AsRef::<Task>::as_ref);
        let placed = tasks.filter(|task| task.is_runnable() && task.holds_resources());
        placed.filter_map(|task| self.state.node(task.node_id?)).map(|node| &**node).collect()
    }

    /// Whether an update gives the work of a present task to a new one.
    pub(crate) fn replaces_tasks(&self, old: &Service, new: &Service) -> bool {
        old.spec.needs_other_tasks(&new.spec) && !self.nodes_of_tasks(old).is_empty()
    }

    /// The node that has the data of a path, as the record of a stack with Compose's rules has it.
    pub(crate) fn recorded_node(&self, row: &Row<'_>) -> Option<&'s Node> {
        let record = self.state.stack_by_name(row.stack?)?;
        self.state.node((*record.sources.get(&row.mount.source)?)?).map(AsRef::as_ref)
    }

    pub(crate) fn layout(&self, row: &Row<'_>) -> Layout {
        let image = self.image_of(row.service);
        volumes::layout(row.name(), &row.service.spec.task.container, row.mount, image.as_ref())
    }

    /// The directories in which a service is known to store data, by the names of their settings.
    pub(crate) fn data_directories(&self, service: &Service) -> BTreeMap<String, String> {
        if service.spec.mode.is_job() && !self.starts_postgres(service) {
            return BTreeMap::new();
        }
        volumes::data_directories(&service.spec.task.container, self.image_of(service).as_ref())
    }

    pub(crate) fn starts_postgres(&self, service: &Service) -> bool {
        let has_pgdata = |image: DataPaths| image.settings.contains_key(volumes::PGDATA);
        let container = &service.spec.task.container;
        types::volume_layout::starts_postgres(container, || {
            self.image_of(service).is_some_and(has_pgdata)
        })
    }

    /// Whether a path of the container is in the mount of this row.
    pub(crate) fn holds(&self, row: &Row<'s>, path: &str) -> bool {
        self.row_above(row.service, path).is_some_and(|above| above.mount == row.mount)
    }

    /// Whether a row has the files of PostgreSQL, at the same path for all tasks.
    pub(crate) fn has_database(&self, row: &Row<'s>) -> bool {
        let directories = self.data_directories(row.service);
        let data = directories.get(volumes::PGDATA);
        data.is_some_and(|path| !path.contains("{{") && self.holds(row, path))
    }

    /// The paths that the image of a service declares; `None` until a registry or a node reports them.
    pub(crate) fn image_of(&self, service: &Service) -> Option<DataPaths> {
        let key = image_key(&service.spec.task.container)?;
        let on_nodes = || {
            let mut images: Vec<_> = self.state.nodes().flat_map(|node| node.images()).collect();
            // A node omits the paths if its description has no room for them, and the last entry wins.
            images.sort_by_key(|image| image.volumes.len() + image.data_variables.len());
            let entries = images
                .into_iter()
                .flat_map(|image| keys_of_image(image).map(move |key| (key, image)));
            entries.collect()
        };
        (self.inputs.declared)(&key).or_else(|| {
            let image = self.images.get_or_init(on_nodes).get(key.as_str())?;
            Some(image_paths(&image.volumes, &image.data_variables))
        })
    }
}
