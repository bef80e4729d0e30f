//! Runs the steps of a plan, each as soon as the steps that it needs are complete.
//!
//! The result of a step is a layer. Its key is a digest of the operation, the layers below it and
//! the files that it reads (see `keys`). The solver looks for the key in the cache of this node, in
//! imported caches, and on other nodes. Only if none has it, or the user has disabled the cache,
//! the step runs. A build that needs a key which another build is working on waits for that result.
//! The first error cancels all running steps.
//!
//! ```text
//! FROM rust AS build
//! COPY src src                step 0   runs, because a file in src has changed
//! RUN make                    step 1   waits for 0, and runs, because the layer below is new
//! FROM debian
//! RUN apt-get update          step 2   starts together with 0, and is found in the cache
//! COPY --from=build /app /    step 3   waits for 1 and 2, and is cached if /app is unchanged
//! ```

mod keys;
mod run;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use background::blocking;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use image::LayerPin;
use oci::Digest;
use runtime::LayerMount;
use tokio::sync::OnceCell;
use types::Timestamp;

use crate::cache::StepResult;
use crate::client::StepState;
use crate::context::{self, Context};
use crate::copy::empty::prepare_direct_target;
use crate::error::Error;
use crate::job::Job;
use crate::layer::Cleanup;
use crate::plan::Plan;
use crate::program::make_overlay_directories;
use crate::step::{CopyStep, ImageRequest, Operation, Source, Step};
use crate::view::{Files, json_digest};
use crate::{copy, exchange, fetch};

/// Maximum number of steps that run at the same time.
const PARALLEL_MAX: usize = 8;
// Notes for the user, in the output of a step.
const ONLY_CONTENT_COPIED: &str = "note: of a directory that matches a pattern, only the content \
                                   is copied: COPY --parents keeps the directory";
const UNKNOWN_USER: &str =
    "warning: the user or group of USER does not exist yet, so new directories belong to root";

/// The data that a build needs besides its plan.
#[derive(Default)]
pub(crate) struct Inputs {
    /// Layers of the base images.
    pub(crate) images: BTreeMap<ImageRequest, Vec<LayerPin>>,
    /// The main context if it is an archive or a URL; `None` if the client has its files.
    pub(crate) context: Option<Arc<Context>>,
    /// Results from `--cache-from`. They are not added to the cache of the node, because only this
    /// build trusts them.
    pub(crate) imported: BTreeMap<Digest, StepResult>,
    /// The value of `SOURCE_DATE_EPOCH`. Newer files get this time.
    pub(crate) epoch: Option<Timestamp>,
}

pub(crate) struct Solver<'a> {
    job: &'a Job<'a>,
    plan: &'a Plan,
    inputs: Inputs,
    /// The contexts by name, which is empty for the main one. Each is received at its first use.
    contexts: BTreeMap<String, OnceCell<Arc<Context>>>,
    /// The key and result of each complete step.
    results: Vec<OnceLock<(Digest, StepResult)>>,
    /// The first `RUN` step that has failed, kept if the user wants a debugging shell in it.
    failed: OnceLock<run::Failed>,
}

/// The layers of the image, and the keys and results of all steps.
pub(crate) struct Solved {
    pub(crate) layers: Vec<LayerPin>,
    pub(crate) results: Vec<(Digest, StepResult)>,
}

impl<'a> Solver<'a> {
    pub(crate) fn new(job: &'a Job<'a>, plan: &'a Plan, inputs: Inputs) -> Self {
        let used = plan.steps.iter().flat_map(sources).chain([&plan.result]);
        let contexts = used.filter_map(|source| match source {
            Source::Context(name) => {
                let is_main_context = name.is_empty();
                let fetched = if is_main_context { inputs.context.clone() } else { None };
                Some((name.clone(), OnceCell::new_with(fetched)))
            }
            Source::Scratch | Source::Image(_) | Source::Step(_) => None,
        });
        Self {
            contexts: contexts.collect(),
            results: vec![OnceLock::new(); plan.steps.len()],
            failed: OnceLock::new(),
            job,
            plan,
            inputs,
        }
    }

    /// Runs all steps. If this is dropped, running programs are killed.
    pub(crate) async fn run(self) -> Result<Solved, Error> {
        if let Err(error) = self.run_steps().await {
            Box::pin(self.open_requested_shell()).await;
            return Err(error);
        }
        let layers = self.layers(&self.plan.result).await?;
        let results = self.results.into_iter().filter_map(OnceLock::into_inner);
        Ok(Solved { layers, results: results.collect() })
    }

    async fn run_steps(&self) -> Result<(), Error> {
        let steps = &self.plan.steps;
        let is_complete = |source: &Source| match source {
            Source::Step(index) => self.results[*index].get().is_some(),
            Source::Scratch | Source::Context(_) | Source::Image(_) => true,
        };
        let mut waiting: Vec<usize> = (0..steps.len()).collect();
        let mut running = FuturesUnordered::new();
        loop {
            // Starts the waiting steps whose sources are complete, and keeps the others.
            waiting.retain(|&index| {
                let starts =
                    running.len() < PARALLEL_MAX && sources(&steps[index]).all(is_complete);
                if starts {
                    running.push(Box::pin(async move { (index, self.solve_step(index).await) }));
                }
                !starts
            });
            let Some((index, outcome)) = running.next().await else { return Ok(()) };
            let result = outcome.map_err(|error| error.at(steps[index].lines))?;
            self.results[index].get_or_init(|| result);
        }
    }

    /// Runs a step, or uses an earlier result. The client knows the step by its `number`.
    async fn solve_step(&self, index: usize) -> Result<(Digest, StepResult), Error> {
        let step = &self.plan.steps[index];
        let cache = &self.job.resources.step_cache;
        let number = u32::try_from(index).map_or(u32::MAX, |index| self.job.first_step + index);
        let base = self.layers(&step.base).await?;
        let mut source_files = Vec::new();
        for source in step.operation.sources() {
            source_files.push(self.files(source).await?);
        }
        let key = self.cache_key(step, &base, &source_files).await?;
        let _key_lock = cache.lock_key(key).await;
        if !self.always_runs(step)
            && let Some(cached) = self.find_cached(key).await
        {
            self.job.report(number, &step.title, StepState::Cached).await;
            return Ok((key, cached));
        }
        let executing = Box::pin(self.execute(step, base, source_files, number));
        let layer = self.job.run_step(number, step.title.clone(), executing).await?;
        let created = self.inputs.epoch.unwrap_or_else(Timestamp::now);
        let result = StepResult { layer, created };
        cache.put(key, result.clone());
        Ok((key, result))
    }

    /// Whether a step bypasses the cache. A download without a checksum can change at any time.
    fn always_runs(&self, step: &Step) -> bool {
        let request = &self.job.request;
        let mut uncached = request.uncached_stages.iter();
        match &step.operation {
            Operation::WorkDir { .. } => false,
            Operation::Fetch(remote) => !remote.is_pinned(),
            Operation::Run(_) | Operation::Copy(_) => {
                request.ignores_cache
                    || uncached.any(|name| name.eq_ignore_ascii_case(&step.stage_name))
            }
        }
    }

    /// Looks for a result in the cache of this node, in imported caches, and on other nodes.
    async fn find_cached(&self, key: Digest) -> Option<StepResult> {
        let local = self.job.resources.step_cache.get(key);
        match local.or_else(|| self.inputs.imported.get(&key).cloned()) {
            Some(cached) => Some(cached),
            None => exchange::receive_step(self.job, key).await,
        }
    }

    /// The files of a source whose steps are complete.
    async fn files(&self, source: &Source) -> Result<Files, Error> {
        match source {
            Source::Context(name) => Ok(Files::Context(self.context(name).await?)),
            Source::Scratch | Source::Image(_) | Source::Step(_) => {
                Ok(Files::Layers(self.layers(source).await?))
            }
        }
    }

    /// The layers of a source whose steps are complete, starting with the lowest one.
    async fn layers(&self, source: &Source) -> Result<Vec<LayerPin>, Error> {
        let mut layers = Vec::new();
        let mut source = source;
        while let Source::Step(index) = source {
            let (_key, result) = self.results[*index].get().expect("the step is complete");
            layers.push(result.layer.clone());
            source = &self.plan.steps[*index].base;
        }
        match source {
            Source::Context(name) => layers.push(self.context_layer(name).await?),
            Source::Image(image) => {
                let image_layers = self.inputs.images.get(image).into_iter().flatten();
                layers.extend(image_layers.rev().cloned());
            }
            Source::Scratch | Source::Step(_) => {}
        }
        layers.reverse();
        Ok(layers)
    }

    /// Receives a context when the first step needs it.
    async fn context(&self, name: &str) -> Result<Arc<Context>, Error> {
        let unknown = || Error::Refused(format!("there is no context {name:?}"));
        let cell = self.contexts.get(name).ok_or_else(unknown)?;
        let receive = || async {
            let directory = self.job.resources.contexts();
            let paths = context::read_paths(self.plan, name);
            let room = self.job.resources.images().room().clone();
            context::receive(&directory, room, self.job.client, &self.job.request, name, paths)
                .await
                .map(Arc::new)
        };
        cell.get_or_try_init(receive).await.cloned()
    }

    /// A layer with all files of a context, for a stage that starts with it.
    async fn context_layer(&self, name: &str) -> Result<LayerPin, Error> {
        let context = self.context(name).await?;
        let cache = &self.job.resources.step_cache;
        let key = json_digest(&("context", context.identity, self.inputs.epoch));
        let _key_lock = cache.lock_key(key).await;
        if let Some(cached) = cache.get(key) {
            return Ok(cached.layer);
        }
        let operation = Operation::Copy(vec![CopyStep::content_of(".")]);
        let files = vec![Files::Context(context)];
        let (layer, _note) = self.change_files(operation, Vec::new(), files).await?;
        // This layer has no entry in the history, so its time is unused.
        let result = StepResult { layer: layer.clone(), created: Timestamp::default() };
        cache.put(key, result);
        Ok(layer)
    }

    async fn execute(
        &self,
        step: &Step,
        base: Vec<LayerPin>,
        source_files: Vec<Files>,
        number: u32,
    ) -> Result<LayerPin, Error> {
        if let Some(note) = step.note {
            self.job.note(number, note).await;
        }
        match &step.operation {
            Operation::Run(run) => self.run_program(run, base, source_files, number).await,
            Operation::Fetch(remote) => {
                let fetched = fetch::fetch(self.job, remote, number).await?;
                let resources = Arc::clone(self.job.resources);
                blocking(move || fetched.into_layer(&resources)).await
            }
            operation @ (Operation::Copy(_) | Operation::WorkDir { .. }) => {
                let (layer, note) =
                    self.change_files(operation.clone(), base, source_files).await?;
                if let Some(note) = note {
                    self.job.note(number, note).await;
                }
                Ok(layer)
            }
        }
    }

    /// Creates the layer of a copy or `WORKDIR`, never of another operation. Also returns a note.
    async fn change_files(
        &self,
        operation: Operation,
        base: Vec<LayerPin>,
        source_files: Vec<Files>,
    ) -> Result<(LayerPin, Option<&'static str>), Error> {
        let resources = Arc::clone(self.job.resources);
        let base = Files::Layers(base);
        let cleanup = Cleanup { keeps_directory_times: true, ..self.cleanup() };
        blocking(move || {
            let work = resources.temp_dir()?;
            make_overlay_directories(work.path())?;
            let upper = work.path().join("upper");
            let mut merged = LayerMount::writable(&base.directories(&resources)?, work.path())?;
            let mut note = None;
            match &operation {
                Operation::Copy(copies) => {
                    for (copy_step, files) in copies.iter().zip(&source_files) {
                        let source = files.open(&resources)?;
                        let owner = copy::resolve_owner(&merged, &copy_step.owner)?;
                        // A single copy to an empty directory can bypass the slow overlay.
                        if copies.len() == 1 {
                            let direct =
                                prepare_direct_target(copy_step, &source, &merged, owner, &upper)?;
                            merged = direct.unwrap_or(merged);
                        }
                        let room = resources.images().room();
                        copy::copy_as(copy_step, &source, &merged, owner, room)?;
                        if copy::matches_directory(copy_step, &source) {
                            note = Some(ONLY_CONTENT_COPIED);
                        }
                    }
                }
                Operation::WorkDir { path, user } => {
                    let has_user = copy::make_directory(&merged, path, user)?;
                    note = (!has_user).then_some(UNKNOWN_USER);
                }
                Operation::Run(_) | Operation::Fetch(_) => {}
            }
            // The overlay must be closed before its upper directory is changed directly.
            drop(merged);
            cleanup.apply(&upper, &base.open(&resources)?)?;
            Ok((resources.images().add_layer(&upper)?, note))
        })
        .await
    }

    fn cleanup(&self) -> Cleanup {
        let seconds = |time: Timestamp| time.since(Timestamp::default()).as_secs().cast_signed();
        Cleanup { latest_mtime: self.inputs.epoch.map(seconds), ..Cleanup::default() }
    }
}

/// The sources that must be complete before a step starts: those that it reads, and its base.
fn sources(step: &Step) -> impl Iterator<Item = &Source> {
    step.operation.sources().into_iter().chain([&step.base])
}
