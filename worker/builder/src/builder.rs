//! The entry point of the crate: plans a build, runs its steps, and manages the build cache.

use std::collections::BTreeMap;
use std::io::Write;
use std::path::Path;
use std::sync::Arc;

use archive::{Descriptors, Ids, Node, Packer};
use background::blocking;
use dockerfile::{Ignore, MountKind, Network};
use futures::future::try_join_all;
use image::{ImageId, ImageParts, ImageStore};
use image_transfer::ImagePuller;
use oci::Digest;
use rustix::fs::OFlags;
use types::{Platform, Timestamp};

use crate::cache::StepResult;
use crate::client::{Client, Event};
use crate::error::Error;
use crate::job::Job;
use crate::plan::{EPOCH, Plan, Planned, plan};
use crate::program::{self, ProgramOptions};
use crate::request::{BuildRequest, Built, CacheTarget, ContextSource, PinnedImage};
use crate::resources::{BuildResources, CacheUsage, KeptCache};
use crate::solve::{Inputs, Solver};
use crate::step::{ImageRequest, Operation, PlanOptions};
use crate::view::Files;
use crate::{assemble, base_image, context, exchange, fetch};

/// Builds images. Clones share all state.
#[derive(Clone)]
pub struct Builder {
    resources: Arc<BuildResources>,
}

impl Builder {
    /// Keeps the build cache in `directory`, which is created if missing and must be on the same
    /// file system as `images`. Blocks.
    ///
    /// # Errors
    /// If the file system returns an error.
    pub fn open(
        directory: &Path,
        images: ImageStore,
        puller: ImagePuller,
        program_options: ProgramOptions,
    ) -> Result<Self, Error> {
        Ok(Self { resources: BuildResources::open(directory, images, puller, program_options)? })
    }

    /// Builds an image for each platform. Dropping the future cancels the build.
    ///
    /// # Errors
    /// If the Dockerfile is invalid, a step fails, or the disk is nearly full. No image is created
    /// then.
    pub async fn build(&self, request: BuildRequest, client: &dyn Client) -> Result<Built, Error> {
        let built = tokio::select! {
            biased;
            error = self.resources.wait_for_full_disk() => Err(error),
            built = Box::pin(build_platforms(&self.resources, client, request)) => built,
        };
        // The cache is also saved after a failure, so that the completed steps need not run again.
        let resources = Arc::clone(&self.resources);
        if let Err(error) = blocking(move || resources.step_cache.save()).await {
            tracing::warn!(error = failure::chain(&error), "failed to save the build cache");
        }
        if let Ok(Built { image: Some(id), .. }) = &built {
            self.resources.puller.announce(&[*id]).await?;
        }
        built
    }

    /// The size of the cache. Blocks.
    #[must_use]
    pub fn usage(&self) -> CacheUsage {
        self.resources.usage()
    }

    /// Removes the unused parts of the cache. Returns the number of freed bytes. Blocks.
    pub fn prune(&self) -> Result<u64, Error> {
        self.prune_except(KeptCache::default())
    }

    /// Like [`Self::prune`], starting with the oldest parts, until only `kept` is left. Blocks.
    pub fn prune_except(&self, kept: KeptCache) -> Result<u64, Error> {
        let bytes_before = self.usage().bytes;
        self.resources.prune(kept)?;
        Ok(bytes_before.saturating_sub(self.usage().bytes))
    }

    /// Removes unused parts of the cache, starting with what is cheapest to get again, and then with
    /// the oldest. `must_stay` receives the time at which the next part was last used. Blocks.
    pub fn reclaim(&self, must_stay: &dyn Fn(Timestamp) -> bool) -> Result<(), Error> {
        self.resources.reclaim(must_stay)
    }

    /// Removes the copies of the users' files that no build has read for a day. Blocks.
    pub fn expire_contexts(&self, now: Timestamp) -> Result<(), Error> {
        let is_recent = |used_at| now.since(used_at) <= context::UNUSED_MAX;
        context::remove_unused(&self.resources.contexts(), &is_recent)
    }

    /// Writes the cached step that another node requests with [`Client::find_step`]. Blocks.
    pub fn write_step(&self, key: Digest, out: &mut dyn Write) -> Result<(), Error> {
        exchange::write_step(&self.resources, key, out)
    }

    /// Protects the layers of an image from removal, for use in [`BuildRequest::images`]. Blocks.
    pub fn pin(&self, image: ImageId) -> Result<PinnedImage, Error> {
        let images = self.resources.images();
        let parts = images.parts(image)?;
        let pins = parts
            .layers
            .iter()
            .map(|&layer| images.pin_layer(layer).ok_or(image::Error::LostLayer { layer }));
        let layers = pins.collect::<Result<Vec<_>, _>>()?;
        Ok(PinnedImage { parts, layers })
    }

    /// Writes the files of an image as a tar archive. Blocks.
    pub fn write_files(&self, image: ImageId, out: &mut dyn Write) -> Result<(), Error> {
        let files = Files::Layers(self.pin(image)?.layers);
        let root = files.open(&self.resources)?;
        let write = || -> std::io::Result<()> {
            let unmapped_ids = Ids::default();
            let mut packer = Packer::new(out, Descriptors::open()?, unmapped_ids);
            packer.content(&Node::new(root.open("", OFlags::PATH)?)?)?;
            packer.finish()?.flush()
        };
        write().map_err(|error| Error::file("send the files of", "the image".as_ref(), error))
    }
}

/// Builds one platform after the other, and then the image for `--cache-to` with the steps of all.
async fn build_platforms(
    resources: &Arc<BuildResources>,
    client: &dyn Client,
    request: BuildRequest,
) -> Result<Built, Error> {
    let mut other_images = Vec::new();
    let mut exports = Vec::new();
    let mut platform_index = 0;
    if !request.other_platforms.is_empty() && !request.only_checks {
        if request.context == ContextSource::Archive {
            let problem = "an archive as the context needs a single platform: unpack it";
            return Err(Error::Refused(problem.to_owned()));
        }
        // Only the last job tags its image, so no tag changes unless all platforms succeed.
        for platform in &request.other_platforms {
            let platform_request = BuildRequest {
                platform: Some(platform.clone()),
                names: Vec::new(),
                ..request.clone()
            };
            let job = Job::new(resources, client, platform_request, platform_index);
            let built = Box::pin(build(job, &mut exports)).await?;
            other_images.extend(built.image);
            platform_index += 1;
        }
    }
    let cache_to = request.cache_to.clone();
    let job = Job::new(resources, client, request, platform_index);
    let mut built = Box::pin(build(job, &mut exports)).await?;
    built.others = other_images;
    if matches!(cache_to, Some(CacheTarget::Image(_))) && built.image.is_some() {
        let images = resources.images().clone();
        built.cache = Some(blocking(move || exchange::export(&images, &exports)).await?);
    }
    Ok(built)
}

/// Builds the image for one platform. Adds the steps for `--cache-to`, by their keys, to `exports`.
async fn build(mut job: Job<'_>, exports: &mut Vec<(Digest, StepResult)>) -> Result<Built, Error> {
    program::check_hosts_and_ulimits(&job.request)?;
    let mut inputs = Inputs { context: fetch::context(&mut job).await?, ..Inputs::default() };
    let mut base_images = BTreeMap::new();
    let mut bases = BTreeMap::new();
    let mut plan = plan_with_base_images(&job, &mut base_images, &mut bases, &mut inputs).await?;
    for step in &mut plan.steps {
        let Operation::Run(run) = &mut step.operation else { continue };
        for mount in run.mounts.iter_mut().filter(|mount| mount.kind == MountKind::Cache) {
            mount.id = job.request.scoped(&mount.id);
        }
    }
    if job.request.only_checks {
        return Ok(Built::default());
    }
    let epoch = parse_epoch(&plan)?;
    inputs.epoch = epoch;
    if job.request.ignores_cache {
        clear_cache_mounts(job.resources, &plan).await?;
    } else {
        inputs.imported = exchange::import(&job).await;
    }
    let solved = Solver::new(&job, &plan, inputs).run().await?;
    let platform = job.request.platform.clone();
    let parts = assemble::image_parts(&plan, &base_images, &solved, epoch, platform);
    let resources = Arc::clone(job.resources);
    let request = job.request;
    for (key, result) in &solved.results {
        if !request.omits_other_stages || parts.layers.contains(&result.layer.digest()) {
            exports.push((*key, result.clone()));
        }
    }
    let has_unpinned_download = (plan.steps.iter())
        .any(|step| matches!(&step.operation, Operation::Fetch(remote) if !remote.is_pinned()));
    let built = blocking(move || assemble::assemble(&resources, request, &plan, parts, &solved));
    Ok(Built { bases, has_unpinned_download, ..built.await? })
}

/// Plans until all base images are known, and adds them to `base_images`, `ids` and `inputs`.
/// Warnings are reported even if planning fails.
async fn plan_with_base_images(
    job: &Job<'_>,
    base_images: &mut BTreeMap<ImageRequest, ImageParts>,
    ids: &mut BTreeMap<String, ImageId>,
    inputs: &mut Inputs,
) -> Result<Plan, Error> {
    let file = dockerfile::parse(&job.request.dockerfile)?;
    let options = plan_options(&job.request)?;
    let mut warnings = Vec::new();
    let planned = loop {
        // In reverse order, the map keeps the lines of the first use of each image, for errors.
        let missing: BTreeMap<_, _> = match plan(&file, &options, base_images, &mut warnings) {
            Ok(Planned::Needs(missing)) => missing.into_iter().rev().collect(),
            Ok(Planned::Complete(plan)) => break Ok(*plan),
            Err(error) => break Err(error),
        };
        let lookups = missing.into_iter().map(|(image, lines)| async move {
            let base = base_image::find(job, &image).await.map_err(|error| error.at(lines))?;
            Ok::<_, Error>((image, base))
        });
        for (image, base) in try_join_all(lookups).await? {
            ids.extend(base.id.map(|id| (image.name.clone(), id)));
            inputs.images.insert(image.clone(), base.layers);
            base_images.insert(image, base.parts);
        }
    };
    if !warnings.is_empty() {
        job.client.report(Event::Warnings(warnings)).await;
    }
    Ok(planned?)
}

/// Removes the content of all cache mounts of a plan.
async fn clear_cache_mounts(resources: &Arc<BuildResources>, plan: &Plan) -> Result<(), Error> {
    for step in &plan.steps {
        let Operation::Run(run) = &step.operation else { continue };
        for mount in &run.mounts {
            if mount.kind == MountKind::Cache {
                let resources = Arc::clone(resources);
                let mount = mount.clone();
                blocking(move || resources.cache_mounts.remove(&mount)).await?;
            }
        }
    }
    Ok(())
}

fn plan_options(request: &BuildRequest) -> Result<PlanOptions, Error> {
    let own_platform = Platform::current();
    Ok(PlanOptions {
        target: request.target.clone(),
        args: request.args.clone(),
        labels: request.labels.clone(),
        platform: request.platform.clone().unwrap_or_else(|| own_platform.clone()),
        own_platform,
        contexts: request.contexts.clone(),
        network: request.network,
        hosts: request.hosts.clone(),
        ignore: Ignore::parse(&request.ignore).map_err(Error::Refused)?,
        checks_all_stages: request.only_checks,
        // A check runs no programs, so it needs no permission from `--allow`.
        allows_insecure: request.allows_insecure || request.only_checks,
        allows_host_network: request.allows_host_network
            || request.network == Network::Host
            || request.only_checks,
    })
}

/// Parses `SOURCE_DATE_EPOCH`, the fixed time of a reproducible build. `None` if unset or empty.
fn parse_epoch(plan: &Plan) -> Result<Option<Timestamp>, Error> {
    let Some(text) = plan.epoch.as_ref().filter(|text| !text.is_empty()) else { return Ok(None) };
    match text.parse::<u64>() {
        // 2^33 seconds, in the year 2242, keep the time within the range of a `Timestamp`.
        Ok(seconds) if seconds < 1 << 33 => Ok(Some(Timestamp::from_secs(seconds))),
        _ => Err(Error::Refused(format!("{EPOCH}={text} is not a number of seconds since 1970"))),
    }
}
