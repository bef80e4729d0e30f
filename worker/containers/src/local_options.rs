//! Options of local containers, which belong to no service, and their effect on the runtime spec.

use std::path::{Path, PathBuf};

use image::ImageId;
use runtime::RuntimeSpec;
use runtime::spec::{
    HostEntry, MountSource, Namespace, Propagation, Relabel, RuntimeMount, TerminalSize,
};
use types::container_spec::{SystemPaths, plain_path};
use types::{Labels, Task, Text};

use crate::plan;

const CGROUP_DIR: &str = "/sys/fs/cgroup";

/// Properties of a local container that a service cannot have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalOptions {
    /// The container's image, even if the name in its spec now refers to another.
    pub image: ImageId,
    /// Whether the container's files survive a crash of the machine.
    pub keeps_files: bool,
    /// Maximum size of the files that the container writes.
    pub storage_bytes: Option<u64>,
    /// Parent cgroup; empty for the default of the runtime.
    pub cgroup_parent: String,
    /// Annotations for the OCI hooks, which are programs that prepare the container.
    pub annotations: Labels,
    /// Whether the container stays in the node's user namespace, even if the daemon remaps users.
    pub without_user_namespace: bool,
    /// Whether the container's programs can control the node.
    pub is_privileged: bool,
    /// The network stack of another container, which this one joins.
    pub network: Option<SharedNetwork>,
    pub links: LinkSettings,
    /// The PID namespace.
    pub pid: Namespace,
    /// The IPC namespace.
    pub ipc: Namespace,
    /// Whether the container shares the node's UTS namespace, and so its hostname.
    pub shares_hostname: bool,
    /// Whether the container shares the node's cgroup namespace.
    pub shares_cgroups: bool,
    /// Whether standard input closes when an attached client closes its input. With `None`, this
    /// applies only to clients that attach before the start.
    pub stdin_once: Option<bool>,
    /// Whether the container has no `/dev/shm`.
    pub without_shm: bool,
    /// Replaces the default masked and read-only paths.
    pub system_paths: Option<SystemPaths>,
    /// Period of the CPU quota; `None` for the default.
    pub cpu_period_us: Option<u64>,
    /// Shell for the health check; empty for the shell of the image.
    pub shell: Vec<String>,
    pub terminal_size: Option<TerminalSize>,
}

/// The network stack of a running container, which another container joins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SharedNetwork {
    pub namespace: PathBuf,
    /// Directory with its `hosts`, `hostname` and `resolv.conf`.
    pub etc: PathBuf,
}

impl SharedNetwork {
    #[must_use]
    pub fn of(container: &runtime::Container) -> Self {
        let namespace = format!("/proc/{}/ns/net", container.pid()).into();
        Self { namespace, etc: container.etc_dir() }
    }

    pub(crate) fn apply(&self, spec: &mut RuntimeSpec, task: &Task) {
        spec.network = Namespace::Join(self.namespace.clone());
        // Default sysctls would overwrite the settings of the container that owns the network.
        let requested = &task.spec.container.sysctls;
        spec.sysctls.retain(|name, _| requested.contains_key(&Text::from(name.as_str())));
        let readonly = spec.readonly_rootfs;
        let files = ["hosts", "hostname", "resolv.conf"];
        spec.mounts.extend(files.map(|file| RuntimeMount {
            target: format!("/etc/{file}"),
            source: private_bind(self.etc.join(file)),
            readonly,
        }));
    }
}

/// Host entries and variables that a container gets from its legacy links (`--link`).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LinkSettings {
    pub hosts: Vec<HostEntry>,
    /// Variables that apply unless the container or its image has set them.
    pub env: Vec<String>,
}

impl LinkSettings {
    fn add_missing_variables(&self, env: &mut Vec<String>) {
        for variable in &self.env {
            let name = variable.split('=').next();
            if env.iter().all(|existing| existing.split('=').next() != name) {
                env.push(variable.clone());
            }
        }
    }
}

impl LocalOptions {
    /// Sets the options for the files and the cgroup, which already apply before the first run.
    pub(crate) fn apply_to_files(&self, spec: &mut RuntimeSpec) {
        spec.keeps_files = self.keeps_files;
        spec.storage_bytes = self.storage_bytes;
        spec.cgroup_parent.clone_from(&self.cgroup_parent);
        spec.without_user_namespace = self.without_user_namespace;
    }

    /// Gives the container the node's cgroup namespace. With cgroup v2, this also bind-mounts the
    /// node's `/sys/fs/cgroup`, unless the spec has its own mount there or on `/sys`.
    fn share_cgroups(&self, spec: &mut RuntimeSpec, task: &Task) {
        spec.shares_cgroups = true;
        let mounts = task.spec.container.mounts.iter();
        let mut targets = mounts.map(|mount| plain_path(&mount.target));
        let is_replaced =
            targets.any(|target| target == plain_path(CGROUP_DIR) || target == plain_path("/sys"));
        // Only cgroup v2 has this file.
        if is_replaced || !Path::new(CGROUP_DIR).join("cgroup.controllers").exists() {
            return;
        }
        // The node's mount is bound, because a new mount in its cgroup namespace would reset the
        // options of the existing one.
        let readonly = !(self.is_privileged || spec.writable_cgroups);
        spec.mounts.push(RuntimeMount {
            target: CGROUP_DIR.to_owned(),
            source: private_bind(CGROUP_DIR.into()),
            readonly,
        });
    }

    /// Adds these options to the runtime spec of a container. Does blocking I/O.
    pub(crate) fn apply(&self, spec: &mut RuntimeSpec, task: &Task) -> Result<(), plan::Error> {
        self.apply_to_files(spec);
        spec.resources = plan::local_resources(&task.spec.resources, self.cpu_period_us);
        spec.annotations.clone_from(&self.annotations);
        self.links.add_missing_variables(&mut spec.env);
        spec.pid = self.pid.clone();
        spec.ipc = self.ipc.clone();
        spec.shares_hostname = self.shares_hostname;
        spec.stdin_once = self.stdin_once;
        spec.without_shm = self.without_shm;
        spec.terminal_size = self.terminal_size;
        if self.is_privileged {
            plan::make_privileged(spec, task)?;
        }
        if let Some(paths) = &self.system_paths {
            spec.masked_paths.clone_from(&paths.masked);
            spec.readonly_paths.clone_from(&paths.readonly);
        }
        if self.shares_cgroups {
            self.share_cgroups(spec, task);
        }
        if let Some(network) = &self.network {
            network.apply(spec, task);
        }
        Ok(())
    }
}

fn private_bind(path: PathBuf) -> MountSource {
    MountSource::Bind {
        path,
        propagation: Propagation::Private,
        recursive: false,
        writable_below: false,
        relabel: Relabel::None,
    }
}
