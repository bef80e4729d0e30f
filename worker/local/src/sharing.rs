//! Namespaces that containers share with the node or with each other.

use containers::{LocalOptions, SharedNetwork};
use runtime::spec::Namespace;
use types::TaskSpec;
use types::local::LocalSpec;

use crate::container::LocalContainer;
use crate::{Error, LocalContainers};

/// Prefix of the modes that select another container.
const CONTAINER: &str = "container:";

/// The mode of an IPC namespace that no other container can join.
const PRIVATE: &str = "private";

impl LocalContainers {
    /// Checks the modes, and replaces names in them by IDs, so that they remain valid.
    pub(crate) fn resolve_sharing(&self, spec: &mut LocalSpec) -> Result<(), Error> {
        for (kind, mode) in [("UTS", &spec.uts_mode), ("USER", &spec.userns_mode)] {
            if !["", "host"].contains(&mode.as_str()) {
                return Err(Error::Invalid(format!("invalid {kind} mode: {mode}")));
            }
        }
        for (mode, own) in [
            (&mut spec.network_mode, None),
            (&mut spec.pid_mode, Some((&["", "host"][..], "PID"))),
            (
                &mut spec.ipc_mode,
                Some((&["", "host", "private", "shareable"][..], "IPC")),
            ),
        ] {
            match (mode.strip_prefix(CONTAINER), own) {
                (Some(key), _) => {
                    *mode = format!("{CONTAINER}{}", self.entry(key)?.get().container_id())
                }
                (None, Some((known, kind))) if !known.contains(&mode.as_str()) => {
                    return Err(Error::Invalid(format!("invalid {kind} mode: {mode}")));
                }
                (None, _) => {}
            }
        }
        self.resolve_ipc(spec)?;
        let has_user_namespaces = self.shared.executor.runtime().ids().is_some();
        if has_user_namespaces && spec.privileged && spec.userns_mode.is_empty() {
            let problem = "privileged mode is incompatible with user namespaces (--userns-remap): you \
                           must run the container in the host namespace with --userns=host";
            return Err(Error::Invalid(problem.to_owned()));
        }
        Ok(())
    }

    /// Makes the namespace of a new container private by default, and refuses one that is private to another.
    /// Containers of earlier versions have no mode, and remain shareable.
    fn resolve_ipc(&self, spec: &mut LocalSpec) -> Result<(), Error> {
        if spec.ipc_mode.is_empty() {
            PRIVATE.clone_into(&mut spec.ipc_mode);
        }
        let Some(key) = spec.ipc_mode.strip_prefix(CONTAINER) else {
            return Ok(());
        };
        let other = self.entry(key)?.get();
        if other.spec.ipc_mode == PRIVATE {
            return Err(Error::Invalid(format!(
                "container {} has a non-shareable IPC namespace: create it with --ipc shareable",
                other.name
            )));
        }
        Ok(())
    }

    /// The properties of the next run that a service cannot have.
    pub(crate) async fn options(&self, container: &LocalContainer) -> Result<LocalOptions, Error> {
        let spec = &container.spec;
        let network = match spec.network_mode.strip_prefix(CONTAINER) {
            Some(key) => {
                let other = self.running(key).await?;
                Some(SharedNetwork {
                    namespace: namespace(&other, "net"),
                    etc: other.etc_dir(),
                })
            }
            None => None,
        };
        Ok(LocalOptions {
            network,
            pid: self.namespace(&spec.pid_mode, "pid").await?,
            ipc: self.namespace(&spec.ipc_mode, "ipc").await?,
            ..own_options(container)
        })
    }

    async fn namespace(&self, mode: &str, kind: &str) -> Result<Namespace, Error> {
        Ok(match mode.strip_prefix(CONTAINER) {
            Some(key) => Namespace::Join(namespace(&self.running(key).await?, kind)),
            None if mode == "host" => Namespace::Host,
            None => Namespace::Own,
        })
    }

    /// The hostname of a container, unless it is that of the node.
    pub(crate) fn hostname(&self, container: &LocalContainer) -> String {
        let spec = &container.spec;
        match spec.network_mode.strip_prefix(CONTAINER) {
            _ if spec.uts_mode == "host" || spec.network_mode == "host" => {
                TaskSpec::clone(&spec.task).container.hostname
            }
            Some(key) => match self.entry(key) {
                Ok(other) => other.get().hostname(),
                Err(_) => container.hostname(),
            },
            None => container.hostname(),
        }
    }

    /// The runtime's handle of a running container.
    async fn running(&self, key: &str) -> Result<runtime::Container, Error> {
        let other = self.entry(key)?.get();
        let runtime = self.shared.executor.runtime();
        let found = match other.is_running() {
            true => runtime.attach(other.id.as_str()).await?,
            false => None,
        };
        found.ok_or_else(|| Error::Conflict {
            name: other.name.clone(),
            problem: "is not running, but its namespaces are needed: start it first",
        })
    }
}

/// The properties that do not depend on other containers.
pub(crate) fn own_options(container: &LocalContainer) -> LocalOptions {
    let spec = &container.spec;
    LocalOptions {
        keeps_files: !spec.auto_remove,
        storage_bytes: (spec.storage_bytes > 0).then_some(spec.storage_bytes),
        cgroup_parent: spec.cgroup_parent.trim_matches('/').to_owned(),
        annotations: spec.annotations.clone(),
        without_user_namespace: spec.userns_mode == "host",
        is_privileged: spec.privileged,
        shares_hostname: spec.uts_mode == "host",
        ..LocalOptions::new(container.image)
    }
}

/// A namespace of a running container.
fn namespace(container: &runtime::Container, kind: &str) -> std::path::PathBuf {
    format!("/proc/{}/ns/{kind}", container.pid()).into()
}
