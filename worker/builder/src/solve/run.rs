//! `RUN` steps: their mounts, their layer, and the shell after a failure.

use std::path::Path;
use std::sync::Arc;

use background::blocking;
use dockerfile::MountKind;
use image::LayerPin;
use runtime::LayerMount;

use super::Solver;
use crate::copy;
use crate::error::Error;
use crate::program::{Mounts, Program};
use crate::step::{CopyStep, RunStep, StepMount};
use crate::view::Files;

/// The state of a failed program, from which the debugging shell starts.
pub(super) struct Failed {
    step: RunStep,
    /// The files of the stage when the program ended.
    files: Files,
    /// The files of each mount that has a source, in the order of the mounts.
    source_files: Vec<Files>,
}

impl Solver<'_> {
    /// Runs a `RUN` step on top of `layers`, and returns its layer, without the mount points.
    pub(super) async fn run_program(
        &self,
        step: &RunStep,
        mut layers: Vec<LayerPin>,
        source_files: Vec<Files>,
        step_number: u32,
    ) -> Result<LayerPin, Error> {
        let base = Files::Layers(layers.clone());
        let program = self.prepare_program(step, &base, &source_files).await?;
        let cleanup = self.cleanup().with_mounts(program.mounts.targets());
        let mut ended = program.run(self.job, step_number).await?;
        // The layer of a failed program is only stored if the user wants a shell in it.
        if self.job.request.shell.is_none()
            && let Some(error) = ended.failure.take()
        {
            return Err(error);
        }
        let resources = Arc::clone(self.job.resources);
        let added = blocking(move || {
            ended.restore_owners()?;
            cleanup.apply(&ended.layer, &base.open(&resources)?)?;
            let layer = resources.images().add_layer(&ended.layer)?;
            // `ended` is returned, because its drop spawns the async removal of the container.
            Ok::<_, Error>((layer, ended))
        });
        let (layer, ended) = added.await?;
        let Some(error) = ended.failure else { return Ok(layer) };
        layers.push(layer);
        // Only the first of several failures gets the shell.
        self.failed.get_or_init(|| Failed {
            step: step.clone(),
            files: Files::Layers(layers),
            source_files,
        });
        Err(error)
    }

    /// Gives the user a shell with the files, variables and mounts of the program that has failed.
    pub(super) async fn open_requested_shell(&self) {
        let (Some(failed), Some(options)) = (self.failed.get(), self.job.request.shell) else {
            return;
        };
        let shell = async {
            let program =
                self.prepare_program(&failed.step, &failed.files, &failed.source_files).await?;
            program.shell(self.job, options).await
        };
        // An error of the shell is only shown in its step: the build reports the program's error.
        let number = self.job.next_internal_number();
        drop(self.job.run_step(number, "[internal] shell".to_owned(), shell).await);
    }

    async fn prepare_program(
        &self,
        step: &RunStep,
        base: &Files,
        source_files: &[Files],
    ) -> Result<Program, Error> {
        let resources = self.job.resources;
        let mut mounts = Mounts::new(resources.temp_dir()?);
        mounts.script.clone_from(&step.script);
        mounts.locks = resources.cache_mounts.lock(&step.mounts).await;
        let mut remaining_sources = source_files.iter();
        for mount in &step.mounts {
            let files = if mount.from.is_some() { remaining_sources.next() } else { None };
            let needs_copy = !mount.is_read_only && resources.programs.has_user_namespace();
            match (mount.kind, files) {
                (MountKind::Bind, Some(files)) if needs_copy => {
                    self.add_copy(&mut mounts, mount, files).await?;
                }
                (MountKind::Bind, Some(files)) => {
                    mounts.binds.push((mount.clone(), files.directories(resources)?))
                }
                (MountKind::Cache, files) => self.add_cache(&mut mounts, mount, files).await?,
                (MountKind::Tmpfs, _) => mounts.tmpfs.push(mount.clone()),
                (MountKind::Ssh, _) => mounts.add_ssh_agent(self.job, mount).await?,
                // The plan gives every bind mount a source.
                (MountKind::Bind, None) => {}
                (MountKind::Secret, _) => match self.job.secret(&mount.id).await? {
                    Some(value) => mounts.secrets.push((mount.clone(), value)),
                    None if mount.is_required => {
                        return Err(Error::Refused(format!("secret {}: not found", mount.id)));
                    }
                    None => {}
                },
            }
        }
        Ok(Program { step: step.clone(), layers: base.directories(resources)?, mounts })
    }

    /// Mounts a cache. A new one starts with `files`.
    async fn add_cache(
        &self,
        mounts: &mut Mounts,
        mount: &StepMount,
        files: Option<&Files>,
    ) -> Result<(), Error> {
        let resources = Arc::clone(self.job.resources);
        let files = files.cloned();
        let mut mount = mount.clone();
        let created = blocking(move || {
            // The path only selects the first files. The mount then shows the whole cache.
            let source = std::mem::take(&mut mount.path);
            let fill = |directory: &Path| {
                let Some(files) = &files else { return Ok(()) };
                let target = LayerMount::directory(directory)?;
                copy::copy(&CopyStep::content_of(&source), &files.open(&resources)?, &target)
            };
            let path =
                resources.cache_mounts.create(&mount, resources.temp_dir()?.path(), &fill)?;
            Ok::<_, Error>((mount, path))
        });
        mounts.directories.push(created.await?);
        Ok(())
    }

    /// Mounts a copy of the files for a writable bind mount. In a user namespace, the runtime can
    /// map the owners of a plain directory, but not those of an overlay.
    async fn add_copy(
        &self,
        mounts: &mut Mounts,
        mount: &StepMount,
        files: &Files,
    ) -> Result<(), Error> {
        // The copy can be a single file, so it needs a name inside the mounted directory.
        const NAME: &str = "copy";
        let resources = Arc::clone(self.job.resources);
        let files = files.clone();
        let directory = mounts.scratch().join(format!("{NAME}-{}", mounts.directories.len()));
        let copy_step =
            CopyStep { destination: format!("/{NAME}"), ..CopyStep::content_of(&mount.path) };
        let copied = blocking(move || {
            std::fs::create_dir(&directory)
                .map_err(|error| Error::file("create", &directory, error))?;
            copy::copy(&copy_step, &files.open(&resources)?, &LayerMount::directory(&directory)?)?;
            Ok::<_, Error>(directory)
        });
        let mount = StepMount { path: NAME.to_owned(), ..mount.clone() };
        mounts.directories.push((mount, copied.await?));
        Ok(())
    }
}
