//! Describes containers in the format of Docker's API.

mod host;
mod networks;

use std::path::PathBuf;
use std::sync::Arc;

use background::blocking;
use docker_wire::Empty;
use executor::Error;
use image::{ImageConfig, ImageId};
use network::Sandbox;
use runtime::spec::{MountSource, Propagation, RuntimeMount};
use runtime::state::{ETC_DIR, UPPER_DIR};
use runtime::{Container, ExitStatus};
use types::container_spec::{clean_path, plain_path};
use types::{Task, Timestamp};
use volume::VolumeRequest;

// The types of the description, such as `ContainerDocument`, `State`, `Status` and `Config`.
pub use docker_wire::inspect::*;

use crate::health::{self, Probe};
use crate::plan::{self, Plan};
use crate::records::Record;
use crate::shared::Shared;
use crate::{ContainerExecutor, names};

/// Everything that is known about a container.
struct Facts {
    task: Arc<Task>,
    container: Container,
    exit: Option<ExitStatus>,
    /// The data that the daemon has stored for the container.
    record: Record,
    image_id: ImageId,
    image_config: ImageConfig,
    /// The settings for the runtime, derived again from the task and the image.
    plan: Plan,
    /// Its interfaces and published ports; `None` unless it is running with networks of its own.
    sandbox: Option<Sandbox>,
}

impl ContainerExecutor {
    /// Describes the container of a task, without its ID and name. `local_image` is the image of a
    /// local container, which has no record before its first run; `None` selects the one it was
    /// created from. `with_size` also measures its files.
    pub async fn inspect(
        &self,
        task: Task,
        container: Container,
        local_image: Option<ImageId>,
        with_size: bool,
    ) -> Result<ContainerDocument, Error> {
        let sandbox = self.shared.networks.sandbox(task.id);
        let shared = Arc::clone(&self.shared);
        blocking(move || {
            let facts = shared.facts(Arc::new(task), container, local_image, sandbox)?;
            let mut document = facts.describe(&shared);
            if with_size {
                let upper = facts.dir().join(UPPER_DIR);
                let writable_bytes = volume::directory_size(&upper);
                let images = shared.images.list();
                let summary = images.iter().find(|summary| summary.id == facts.image_id);
                document.size_rw = Some(writable_bytes);
                document.size_root_fs = summary.map(|summary| summary.size_bytes + writable_bytes);
            }
            Ok(document)
        })
        .await
    }
}

impl Shared {
    /// Collects the facts about a container. Blocks.
    fn facts(
        &self,
        task: Arc<Task>,
        container: Container,
        local_image: Option<ImageId>,
        sandbox: Option<Sandbox>,
    ) -> Result<Facts, Error> {
        let exit = container.exit_status().map_err(|error| Error::fatal(&error))?;
        // A local container that has never run has no record.
        let record = self.records.get(task.id).unwrap_or_default();
        let unknown = || Error::Fatal(format!("the image of container {} is unknown", task.id));
        let image_id = local_image.or(record.image).ok_or_else(unknown)?;
        // An image cannot be removed while it has containers.
        let image_config = self.images.config(&image_id).map_err(|error| Error::fatal(&error))?;
        let no_layers = Vec::new();
        let mut plan = plan::plan(&task, self.node(), &image_config, no_layers)?;
        // The creation has changed the propagation of some bind mounts, which must be shown.
        plan::propagate_node_mounts(
            &mut plan.spec.mounts,
            &task.spec.container.mounts,
            &self.state_dir,
        );
        Ok(Facts { plan, sandbox, task, container, exit, record, image_id, image_config })
    }
}

impl Facts {
    /// Directory of the container, which is the parent of its log directory.
    fn dir(&self) -> PathBuf {
        self.container.log_dir().parent().expect("the logs are in a subdirectory").to_owned()
    }

    fn describe(&self, shared: &Shared) -> ContainerDocument {
        let etc = self.dir().join(ETC_DIR);
        let file = |name| etc.join(name).display().to_string();
        let mut args = self.plan.spec.args.iter().cloned();
        ContainerDocument {
            created: self.record.created_at,
            path: args.next().unwrap_or_default(),
            args: args.collect(),
            state: self.state(shared),
            image: self.image_id.to_string(),
            resolv_conf_path: file("resolv.conf"),
            hostname_path: file("hostname"),
            hosts_path: file("hosts"),
            driver: "overlayfs".to_owned(),
            platform: "linux".to_owned(),
            app_armor_profile: self.plan.spec.apparmor_profile.clone(),
            host_config: self.host_config(shared),
            mounts: self.mounts(shared),
            config: self.config(),
            network_settings: self.network_settings(shared),
            ..ContainerDocument::default()
        }
    }

    fn is_running(&self) -> bool {
        self.record.is_started && self.exit.is_none()
    }

    fn state(&self, shared: &Shared) -> State {
        let spec = &self.task.spec.container;
        let has_healthcheck = Probe::new(spec.healthcheck.as_ref(), &self.image_config).is_some();
        let state = State {
            status: match (&self.exit, self.record.is_started) {
                (Some(_), _) => Status::Exited,
                (None, true) => Status::Running,
                (None, false) => Status::Created,
            },
            running: self.is_running(),
            pid: if self.is_running() { self.container.pid() } else { 0 },
            started_at: self.record.started_at,
            health: has_healthcheck.then(|| shared.health.get(self.task.id)),
            ..State::default()
        };
        let Some(exit) = &self.exit else { return state };
        State {
            oom_killed: exit.oom_killed,
            exit_code: exit.code,
            error: exit.error.as_ref().map_or_else(String::new, ToString::to_string),
            finished_at: Timestamp(exit.finished_at_ns),
            ..state
        }
    }

    fn config(&self) -> Config {
        let spec = &self.task.spec.container;
        let (entrypoint, cmd) =
            plan::entrypoint_and_args(&spec.command, &spec.args, &self.image_config);
        let to_json_set =
            |names: &[String]| names.iter().map(|name| (name.clone(), Empty {})).collect();
        let stop_signal = if spec.stop_signal.is_empty() {
            self.image_config.stop_signal.clone()
        } else {
            spec.stop_signal.to_string()
        };
        let labels = self.image_config.labels_with(self.plan.labels.clone());
        let cwd = &self.plan.spec.cwd;
        let plain_cwd = plain_path(cwd);
        Config {
            hostname: names::hostname_or_short_id(&self.task, &self.plan.spec.hostname),
            user: self.plan.spec.user.clone(),
            exposed_ports: to_json_set(&self.image_config.exposed_ports),
            env: self.plan.spec.env.clone(),
            cmd: non_empty(cmd),
            healthcheck: health::merge_checks(spec.healthcheck.as_ref(), &self.image_config),
            volumes: non_empty(&self.image_config.volumes).map(|volumes| to_json_set(&volumes)),
            // `plain_path` turns `/` into the empty text, but Docker shows the slash.
            working_dir: if plain_cwd.is_empty() { cwd.clone() } else { plain_cwd },
            entrypoint: non_empty(entrypoint),
            labels,
            stop_signal,
            ..Config::from(spec)
        }
    }

    /// Bind and tmpfs mounts, then volumes, then mounted images. Blocks.
    fn mounts(&self, shared: &Shared) -> Vec<MountPoint> {
        let mounts = self.plan.spec.mounts.iter().map(bind_or_tmpfs_mount_point);
        let volumes =
            self.plan.volumes.iter().map(|request| self.volume_mount_point(shared, request));
        let images = plan::images(&self.task.spec.container.mounts).map(|mount| MountPoint {
            kind: "image".to_owned(),
            name: mount.image,
            destination: clean_path(&mount.target),
            propagation: "rprivate".to_owned(),
            ..MountPoint::default()
        });
        mounts.chain(volumes).chain(images).collect()
    }

    fn volume_mount_point(&self, shared: &Shared, request: &VolumeRequest) -> MountPoint {
        let name = request.volume_name(self.task.id);
        // A volume that does not exist is shown without a source and a driver.
        let summary = shared.volumes.get(&name).ok();
        let source = summary.as_ref().and_then(|summary| summary.mountpoint.as_ref());
        MountPoint {
            kind: "volume".to_owned(),
            name,
            source: source.map_or_else(String::new, |path| path.display().to_string()),
            destination: clean_path(&request.target),
            driver: summary.map_or_else(String::new, |summary| summary.volume.driver),
            is_writable: !request.readonly,
            ..MountPoint::default()
        }
    }
}

fn bind_or_tmpfs_mount_point(mount: &RuntimeMount) -> MountPoint {
    let common = MountPoint {
        destination: clean_path(&mount.target),
        is_writable: !mount.readonly,
        ..MountPoint::default()
    };
    match &mount.source {
        MountSource::Bind { path, propagation, .. } => {
            let propagation_name = match propagation {
                Propagation::Private => "rprivate",
                Propagation::Slave => "rslave",
                Propagation::Shared => "rshared",
            };
            let normalized_path: PathBuf = path.components().collect();
            MountPoint {
                kind: "bind".to_owned(),
                source: normalized_path.display().to_string(),
                propagation: propagation_name.to_owned(),
                ..common
            }
        }
        MountSource::Tmpfs { .. } | MountSource::Filesystem { .. } => {
            MountPoint { kind: "tmpfs".to_owned(), ..common }
        }
    }
}

/// `None` for an empty list.
fn non_empty<T: Clone>(list: &[T]) -> Option<Vec<T>> {
    (!list.is_empty()).then(|| list.to_vec())
}
