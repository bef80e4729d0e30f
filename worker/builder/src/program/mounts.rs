//! Mounts that only the program of a step sees: other stages, caches, secrets and SSH agents. It
//! also creates the directories for all overlays of a build.

use std::fs::{DirBuilder, Permissions};
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use files::RemoveOnDrop;
use runtime::secrets::{ContainerSecrets, MountTarget, SecretMount};
use runtime::spec::{MountSource, Propagation, Relabel, RuntimeMount};
use runtime::volume::{VolumeData, VolumeMount};
use runtime::{ContentFile, Runtime};
use zeroize::Zeroizing;

use super::agent::AgentSocket;
use super::caches::CacheLock;
use crate::error::Error;
use crate::step::StepMount;

/// Mode of a secret whose mount specifies none.
const SECRET_MODE: u32 = 0o400;
const SCRIPT_MODE: u32 = 0o755;

pub(crate) struct Mounts {
    /// Bind mounts, each with the directories of its layers, topmost first.
    pub(crate) binds: Vec<(StepMount, Vec<PathBuf>)>,
    /// Writable directories such as caches, each with its path on the node.
    pub(crate) directories: Vec<(StepMount, PathBuf)>,
    pub(crate) tmpfs: Vec<StepMount>,
    pub(crate) secrets: Vec<(StepMount, Zeroizing<Vec<u8>>)>,
    pub(super) agents: Vec<AgentSocket>,
    /// Paths of the node, such as `/usr` for git, that are mounted read-only at the same place.
    pub(crate) node_paths: Vec<&'static str>,
    /// The path and the text of a script from a here-document.
    pub(crate) script: Option<(String, String)>,
    /// Locks of the caches that the step uses, which are only held until its end.
    pub(crate) locks: Vec<CacheLock>,
    /// A directory for files that are thrown away.
    scratch: RemoveOnDrop,
}

/// The mounts in the specification of a container.
#[derive(Default)]
pub(super) struct SpecMounts {
    pub(super) volumes: Vec<VolumeMount>,
    pub(super) mounts: Vec<RuntimeMount>,
}

impl Mounts {
    pub(crate) fn new(scratch: RemoveOnDrop) -> Self {
        Self {
            binds: Vec::new(),
            directories: Vec::new(),
            tmpfs: Vec::new(),
            secrets: Vec::new(),
            agents: Vec::new(),
            node_paths: Vec::new(),
            script: None,
            locks: Vec::new(),
            scratch,
        }
    }

    pub(crate) fn scratch(&self) -> &Path {
        self.scratch.path()
    }

    /// Converts the mounts for the runtime, and creates their files. Secrets are only in memory.
    pub(super) fn open(&self, runtime: &Runtime) -> Result<(ContainerSecrets, SpecMounts), Error> {
        let mut spec = SpecMounts::default();
        let volume = |mount: &StepMount, data| VolumeMount {
            target: mount.target.clone(),
            data,
            subpath: mount.path.trim_matches('/').to_owned(),
            readonly: mount.is_read_only,
            copy: false,
        };
        for (index, (mount, layers)) in self.binds.iter().enumerate() {
            if mount.is_read_only {
                spec.volumes.push(volume(mount, VolumeData::Image(layers.clone())));
                continue;
            }
            // A writable bind mount gets an overlay, whose changes are thrown away.
            let scratch = self.scratch().join(index.to_string());
            make_overlay_directories(&scratch)?;
            let layers = layers.clone();
            spec.volumes.push(volume(mount, VolumeData::Overlay { layers, scratch }));
        }
        for (mount, path) in &self.directories {
            spec.volumes.push(volume(mount, VolumeData::Directory(path.clone())));
        }
        for mount in &self.tmpfs {
            spec.mounts.push(RuntimeMount {
                target: mount.target.clone(),
                source: MountSource::Tmpfs { size_bytes: mount.size_bytes, mode: mount.mode },
                readonly: false,
            });
        }
        if let Some((target, text)) = &self.script {
            // The script is not stored with the secrets, whose file system is mounted `noexec`.
            spec.mounts.push(bind_mount(self.write_script(text)?, target));
        }
        let agents = self.agents.iter().map(|agent| bind_mount(agent.path.clone(), &agent.target));
        let node_paths = self.node_paths.iter().map(|path| bind_mount(path.into(), path));
        spec.mounts.extend(agents.chain(node_paths));
        Ok((self.container_secrets(runtime)?, spec))
    }

    /// Makes each secret a variable if its mount has `env`, and a file if it has a `target`.
    fn container_secrets(&self, runtime: &Runtime) -> Result<ContainerSecrets, Error> {
        let mut secrets = ContainerSecrets::default();
        let mut files = Vec::new();
        let mut targets = Vec::new();
        for (mount, value) in &self.secrets {
            if !mount.env.is_empty() {
                let text = std::str::from_utf8(value).map_err(|_| {
                    Error::Refused(format!("secret {} is not a text: mount it as a file", mount.id))
                })?;
                let variable = format!("{}={text}", mount.env);
                secrets.env.push(Zeroizing::new(variable));
            }
            if !mount.target.is_empty() {
                // The files share one file system, in which they are numbered.
                let path = files.len().to_string();
                targets.push((path.clone(), mount.target.clone()));
                let mode = mount.mode.unwrap_or(SECRET_MODE);
                let data = value.as_slice();
                files.push(ContentFile { path, uid: mount.uid, gid: mount.gid, mode, data });
            }
        }
        if !files.is_empty() {
            secrets.mounts.push(SecretMount {
                mount: runtime.content_mount(&files)?,
                target: MountTarget::Files(targets),
            });
        }
        Ok(secrets)
    }

    fn write_script(&self, text: &str) -> Result<PathBuf, Error> {
        let path = self.scratch().join("script");
        std::fs::write(&path, text)
            .and_then(|()| std::fs::set_permissions(&path, Permissions::from_mode(SCRIPT_MODE)))
            .map_err(|error| Error::file("write", &path, error))?;
        Ok(path)
    }

    /// The mount points of `--mount`. That of a secret which is only a variable is empty.
    pub(crate) fn targets(&self) -> impl Iterator<Item = &str> {
        let binds = self.binds.iter().map(|(mount, _)| mount);
        let directories = self.directories.iter().map(|(mount, _)| mount);
        let secrets = self.secrets.iter().map(|(mount, _)| mount);
        let all = binds.chain(directories).chain(secrets).chain(&self.tmpfs);
        let agents = self.agents.iter().map(|agent| agent.target.as_str());
        all.map(|mount| mount.target.as_str()).chain(agents)
    }
}

/// A read-only bind mount of a file or directory of the node.
fn bind_mount(path: PathBuf, target: &str) -> RuntimeMount {
    RuntimeMount {
        target: target.to_owned(),
        source: MountSource::Bind {
            path,
            propagation: Propagation::default(),
            recursive: true,
            writable_below: false,
            relabel: Relabel::default(),
        },
        readonly: true,
    }
}

/// Creates the upper directory, work directory and mount point of an overlay. The first becomes the
/// root that all users see. The modes are set again, because the umask has reduced them.
pub(crate) fn make_overlay_directories(directory: &Path) -> Result<(), Error> {
    for (name, mode) in [("upper", 0o755), ("work", 0o700), ("rootfs", 0o700)] {
        let path = directory.join(name);
        let failed = |error| Error::file("create", &path, error);
        DirBuilder::new().recursive(true).mode(mode).create(&path).map_err(failed)?;
        std::fs::set_permissions(&path, Permissions::from_mode(mode)).map_err(failed)?;
    }
    Ok(())
}
