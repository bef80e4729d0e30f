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
    /// The key of a step that runs on the layers `base`. It includes `SOURCE_DATE_EPOCH`.
    /// `source_files` has the files of each source of the operation, in the same order.
    pub(super) async fn cache_key(
        &self,
        step: &Step,
        base: &[LayerPin],
        source_files: &[Files],
    ) -> Result<Digest, Error> {
        let mut digests = Vec::new();
        match &step.operation {
            Operation::Copy(copies) => {
                for (copy, files) in copies.iter().zip(source_files) {
                    digests.push(self.explained_digest(copy, files).await?);
                }
            }
            Operation::Run(run) => {
                let with_source: Vec<_> =
                    run.mounts.iter().filter(|mount| mount.from.is_some()).collect();
                for (mount, files) in with_source.into_iter().zip(source_files) {
                    digests.push(self.mount_digest(mount, files).await?);
                }
                digests.extend(self.secret_digests(run).await?);
            }
            Operation::Fetch(_) | Operation::WorkDir { .. } => {}
        }
        if let Some(scope) = &self.job.request.scope {
            digests.push(json_digest(&("scope", &scope.stack)));
        }
        Ok(json_digest(&(&step.operation, layer_digests(base), digests, self.inputs.epoch)))
    }

    /// Digest of the files that a program sees in a mount.
    async fn mount_digest(&self, mount: &StepMount, files: &Files) -> Result<Digest, Error> {
        let path = mount.path.as_str();
        let is_root = path.split('/').all(|name| matches!(name, "" | "."));
        // A copy would expand wildcards and remove `..`, unlike a mount, so all files are hashed.
        let differs_from_copy = is_pattern(path) || path.split('/').any(|name| name == "..");
        if mount.kind != MountKind::Bind || is_root || differs_from_copy {
            return Ok(files.identity());
        }
        let from = mount.from.clone().expect("the caller only passes mounts with a source");
        self.explained_digest(&CopyStep { from, ..CopyStep::content_of(path) }, files).await
    }

    async fn explained_digest(&self, copy: &CopyStep, files: &Files) -> Result<Digest, Error> {
        self.selection_digest(copy, files).await.map_err(|error| self.explain_missing(copy, error))
    }

    /// Digest of the files that a copy selects. Other files of the same source do not change it.
    async fn selection_digest(&self, copy: &CopyStep, files: &Files) -> Result<Digest, Error> {
        let cache = &self.job.resources.step_cache;
        let selectors = (&copy.sources, &copy.excluded, copy.keeps_parents);
        let key = json_digest(&(files.identity(), selectors));
        if let Some(cached) = cache.selection(key) {
            return Ok(cached);
        }
        let copy = copy.clone();
        let files = files.clone();
        let resources = Arc::clone(self.job.resources);
        let digest = blocking(move || {
            let view = files.open(&resources)?;
            let selected = selection::select_all(&view, &copy)?;
            let known = |path: &str| files.known_digest(path);
            selection::digest(&view, &selected, &exclusions(&copy.excluded)?, &known)
        })
        .await?;
        cache.put_selection(key, digest);
        Ok(digest)
    }

    /// Extends the error for a missing file with its source, or the line that ignores the file.
    fn explain_missing(&self, copy: &CopyStep, error: Error) -> Error {
        let Error::Missing { path, hint } = error else { return error };
        // Planning has already rejected invalid patterns.
        let ignore = Ignore::parse(&self.job.request.ignore).unwrap_or_default();
        let place = match &copy.from {
            Source::Context(name) if name.is_empty() => match ignore.line(&path) {
                Some(line) => format!("the context: line {line} of .dockerignore excludes it"),
                None => format!("the context{hint}"),
            },
            Source::Context(name) => format!("the context {name}{hint}"),
            Source::Image(image) => format!("the image {}{hint}", image.name),
            // Only a download has no stage name.
            Source::Step(step) => match self.plan.steps[*step].stage_name.as_str() {
                "" => format!("the download{hint}"),
                name => format!("the stage {name}{hint}"),
            },
            Source::Scratch => "the empty stage".to_owned(),
        };
        Error::Refused(format!("{path} is not in {place}"))
    }

    /// Salted digests of the secrets that the user has made part of cache keys. Without the salt, a
    /// key would help to guess a secret. A missing secret counts as an empty one.
    async fn secret_digests(&self, run: &RunStep) -> Result<Vec<Digest>, Error> {
        let mut secrets = Vec::new();
        for mount in &run.mounts {
            if mount.kind == MountKind::Secret && self.job.request.keyed_secrets.contains(&mount.id)
            {
                let mut hasher = Hasher::default();
                hasher.update(&self.job.resources.salt);
                hasher.update(&self.job.secret(&mount.id).await?.unwrap_or_default());
                let (digest, _size) = hasher.finish();
                secrets.push(digest);
            }
        }
        Ok(secrets)
    }
}
