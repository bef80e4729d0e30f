//! Cache keys of steps: digests of everything that determines their results.

use std::sync::Arc;

use background::blocking;
use dockerfile::{Ignore, MountKind, is_pattern};
use image::LayerPin;
use oci::{Digest, Hasher};

use super::Solver;
use crate::error::Error;
use crate::selection::{self, exclusions};
use crate::step::{CopyStep, Operation, RunStep, Source, Step, StepMount};
use crate::view::{Files, json_digest, layer_digests};

impl Solver<'_> {
    /// `source_files` has the files of each source of the operation, in the same order.
    pub(super) async fn key(
        &self,
        step: &Step,
        base: &[LayerPin],
        source_files: &[Files],
    ) -> Result<Digest, Error> {
        let mut contents = Vec::new();
        match &step.operation {
            Operation::Copy(copies) => {
                for (copy, files) in copies.iter().zip(source_files) {
                    let selected = self.selection_digest(copy, files).await;
                    contents.push(selected.map_err(|error| self.explain_missing(copy, error))?);
                }
            }
            Operation::Run(run) => {
                let mounts: Vec<&StepMount> =
                    run.mounts.iter().filter(|mount| mount.from.is_some()).collect();
                for (mount, files) in mounts.into_iter().zip(source_files) {
                    contents.push(self.mount_digest(mount, files).await?);
                }
                contents.extend(self.keyed_secrets(run).await?);
            }
            Operation::Fetch(_) | Operation::WorkDir { .. } => {}
        }
        Ok(json_digest(&(&step.operation, layer_digests(base), contents, self.inputs.epoch)))
    }

    /// Digest of the files that a program sees in a mount.
    async fn mount_digest(&self, mount: &StepMount, files: &Files) -> Result<Digest, Error> {
        let path = mount.path.as_str();
        let is_root = path.split('/').all(|name| matches!(name, "" | "."));
        // A mount takes wildcards and `..` differently from a copy, so the whole source is hashed.
        let is_special = is_pattern(path) || path.split('/').any(|name| name == "..");
        if mount.kind != MountKind::Bind || is_root || is_special {
            return Ok(files.identity());
        }
        let copy =
            CopyStep { from: mount.from.clone().unwrap_or_default(), ..CopyStep::content_of(path) };
        let selected = self.selection_digest(&copy, files).await;
        selected.map_err(|error| self.explain_missing(&copy, error))
    }

    /// Digest of the files that a copy selects. Other files of the same source do not change it.
    async fn selection_digest(&self, copy: &CopyStep, files: &Files) -> Result<Digest, Error> {
        let cache = &self.job.resources.step_cache;
        let selectors = (&copy.sources, &copy.excluded, copy.keeps_parents);
        let key = json_digest(&(files.identity(), selectors));
        if let Some(known) = cache.selection(key) {
            return Ok(known);
        }
        let copy = copy.clone();
        let files = files.clone();
        let resources = Arc::clone(self.job.resources);
        let selected = blocking(move || {
            let view = files.open(&resources)?;
            let selected = selection::select_all(&view, &copy)?;
            let known = |path: &str| files.known_digest(path);
            selection::digest(&view, &selected, &exclusions(&copy.excluded)?, &known)
        })
        .await?;
        cache.put_selection(key, selected);
        Ok(selected)
    }

    /// Extends the error for a missing file with its source, or the line that ignores the file.
    fn explain_missing(&self, copy: &CopyStep, error: Error) -> Error {
        let Error::Missing { path, proposal } = error else { return error };
        let ignore = Ignore::parse(&self.job.request.ignore).unwrap_or_default();
        let place = match &copy.from {
            Source::Context(name) if name.is_empty() => match ignore.line(&path) {
                Some(line) => format!("the context: line {line} of .dockerignore excludes it"),
                None => format!("the context{proposal}"),
            },
            Source::Context(name) => format!("the context {name}{proposal}"),
            Source::Image(image) => format!("the image {}{proposal}", image.name),
            // Only a download has no stage name.
            Source::Step(step) => match self.plan.steps[*step].stage_name.as_str() {
                "" => format!("the download{proposal}"),
                name => format!("the stage {name}{proposal}"),
            },
            Source::Scratch => "the empty stage".to_owned(),
        };
        Error::Refused(format!("{path} is not in {place}"))
    }

    /// Digests of the secrets whose change makes the step run again.
    async fn keyed_secrets(&self, run: &RunStep) -> Result<Vec<Digest>, Error> {
        let mut secrets = Vec::new();
        for mount in &run.mounts {
            if mount.kind == MountKind::Secret && self.job.request.keyed_secrets.contains(&mount.id)
            {
                let mut hasher = Hasher::default();
                hasher.update(&self.job.resources.salt);
                hasher.update(&self.job.secret(&mount.id).await?.unwrap_or_default());
                secrets.push(hasher.finish().0);
            }
        }
        Ok(secrets)
    }
}
