//! The options of a run, above all the namespaces that it shares with the node or other containers.

use containers::{LinkSettings, LocalOptions, SharedNetwork};
use runtime::spec::{Namespace, TerminalSize};
use types::local::{ConsoleSize, HostMode, IpcMode, LocalSpec, NetworkMode, PidMode};

use crate::container::LocalContainer;
use crate::{Error, LocalContainers};

impl LocalContainers {
    /// Checks the namespace modes, and replaces container names in them by IDs, which survive
    /// renames.
    pub(crate) fn resolve_sharing(&self, spec: &mut LocalSpec) -> Result<(), Error> {
        for key in spec.namespace_owners() {
            *key = self.entry(key)?.get().container_id();
        }
        self.resolve_ipc(spec)?;
        let has_user_namespaces = self.shared.executor.runtime().ids().is_some();
        if has_user_namespaces && spec.privileged && spec.userns_mode != HostMode::Host {
            let problem = "privileged mode is incompatible with user namespaces (--userns-remap): \
                           you must run the container in the host namespace with --userns=host";
            return Err(Error::Invalid(problem.to_owned()));
        }
        Ok(())
    }

    /// Makes the IPC namespace private by default, and refuses to join one that is not shareable.
    fn resolve_ipc(&self, spec: &mut LocalSpec) -> Result<(), Error> {
        if spec.ipc_mode == IpcMode::Unset {
            spec.ipc_mode = IpcMode::Private;
        }
        let IpcMode::Container(key) = &spec.ipc_mode else { return Ok(()) };
        let other = self.entry(key)?.get();
        if matches!(other.spec.ipc_mode, IpcMode::Private | IpcMode::None) {
            return Err(Error::Invalid(format!(
                "container {} has a non-shareable IPC namespace: create it with --ipc shareable",
                other.name
            )));
        }
        Ok(())
    }

    /// The options of the next run that only local containers have, such as joined namespaces.
    pub(crate) async fn options(&self, container: &LocalContainer) -> Result<LocalOptions, Error> {
        let spec = &container.spec;
        let mut network = None;
        if let NetworkMode::Container(key) = &spec.network_mode {
            network = Some(SharedNetwork::of(&self.require_running(key).await?));
        }
        Ok(LocalOptions {
            network,
            links: self.link_settings(container).await,
            pid: match &spec.pid_mode {
                PidMode::Own => Namespace::Own,
                PidMode::Host => Namespace::Host,
                PidMode::Container(key) => self.namespace_of(key, "pid").await?,
            },
            ipc: match &spec.ipc_mode {
                IpcMode::Unset | IpcMode::Private | IpcMode::None | IpcMode::Shareable => {
                    Namespace::Own
                }
                IpcMode::Host => Namespace::Host,
                IpcMode::Container(key) => self.namespace_of(key, "ipc").await?,
            },
            ..independent_options(container)
        })
    }

    async fn namespace_of(&self, key: &str, kind: &str) -> Result<Namespace, Error> {
        Ok(Namespace::Join(namespace_path(&self.require_running(key).await?, kind)))
    }

    /// The hostname to set in a container. An empty text keeps that of the node.
    pub(crate) fn hostname(&self, container: &LocalContainer) -> String {
        let spec = &container.spec;
        if spec.uts_mode == HostMode::Host || spec.network_mode == NetworkMode::Host {
            return spec.task.container.hostname.clone();
        }
        if let NetworkMode::Container(key) = &spec.network_mode
            && let Ok(other) = self.entry(key)
        {
            return other.get().hostname();
        }
        container.hostname()
    }

    /// The runtime's handle of a running container.
    async fn require_running(&self, key: &str) -> Result<runtime::Container, Error> {
        let other = self.entry(key)?.get();
        self.running_container(&other).await?.ok_or_else(|| Error::Conflict {
            name: other.name.clone(),
            problem: "is not running, but its namespaces are needed: start it first",
        })
    }
}

/// The options of a run that do not depend on other containers.
pub(crate) fn independent_options(container: &LocalContainer) -> LocalOptions {
    // The pattern has no `..`, so that a new field of `LocalSpec` cannot be forgotten here.
    let LocalSpec {
        auto_remove,
        privileged,
        uts_mode,
        userns_mode,
        cgroup_parent,
        storage_bytes,
        annotations,
        cgroupns_mode,
        stdin_once,
        ipc_mode,
        system_paths,
        cpu_period_us,
        shell,
        console_size,
        // These reach the container through its task.
        task: _,
        volumes_from: _,
        // These can depend on other containers.
        network_mode: _,
        pid_mode: _,
        // These belong to its networks.
        networks: _,
        ports: _,
        port_ranges: _,
        publish_all: _,
        exposed_ports: _,
        links: _,
        // The module `supervise` applies the restart policy.
        restart: _,
        // These settings have no effect, and only `inspect` shows them.
        requested: _,
        runtime: _,
    } = &container.spec;
    LocalOptions {
        image: container.image,
        keeps_files: !auto_remove,
        storage_bytes: (*storage_bytes > 0).then_some(*storage_bytes),
        cgroup_parent: cgroup_parent.trim_matches('/').to_owned(),
        annotations: annotations.clone(),
        without_user_namespace: *userns_mode == HostMode::Host,
        is_privileged: *privileged,
        shares_cgroups: *cgroupns_mode == HostMode::Host,
        stdin_once: *stdin_once,
        without_shm: *ipc_mode == IpcMode::None,
        system_paths: system_paths.clone(),
        cpu_period_us: *cpu_period_us,
        shell: shell.clone(),
        terminal_size: console_size
            .map(|ConsoleSize { rows, columns }| TerminalSize { rows, columns }),
        shares_hostname: *uts_mode == HostMode::Host,
        network: None,
        links: LinkSettings::default(),
        pid: Namespace::Own,
        ipc: Namespace::Own,
    }
}

fn namespace_path(container: &runtime::Container, kind: &str) -> std::path::PathBuf {
    format!("/proc/{}/ns/{kind}", container.pid()).into()
}
