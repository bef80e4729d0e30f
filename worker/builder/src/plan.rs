//! Plans a build: from the stages of a Dockerfile to the steps that create the image. No I/O.
//!
//! Planning needs the configurations of the base images, but their names depend on variables.
//! [`plan`] therefore returns the missing images, and its caller fetches them and calls it again.

mod evaluate;
mod history;
mod names;
mod ports;
mod scope;

use std::collections::BTreeMap;

use dockerfile::{CheckOptions, Dockerfile, Error, Lines, Warning};
use image::{ImageConfig, ImageParts};
use itertools::Itertools as _;
use types::similar::proposal;

use crate::step::{HistoryEntry, ImageRequest, PlanOptions, Source, Step};
use evaluate::Evaluator;
pub(crate) use scope::proxy_env;

/// Build argument with the time of the image and its files, in seconds since 1970.
pub(crate) const EPOCH: &str = "SOURCE_DATE_EPOCH";

/// The steps of a build, and the description of the resulting image.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Plan {
    pub(crate) steps: Vec<Step>,
    /// The files of the image.
    pub(crate) result: Source,
    pub(crate) config: ImageConfig,
    pub(crate) author: String,
    /// The entries that the build adds to the history of the base image.
    pub(crate) history: Vec<HistoryEntry>,
    /// Value of [`EPOCH`].
    pub(crate) epoch: Option<String>,
}

impl Plan {
    pub(crate) fn new_layer_count(&self) -> usize {
        self.history.iter().filter(|entry| entry.step.is_some()).count()
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Planned {
    /// Planning must be repeated with these further images. Each has the lines that need it.
    Needs(Vec<(ImageRequest, Lines)>),
    Complete(Box<Plan>),
}

/// Plans the steps for the target. `images` are the known base images. Unless images are missing,
/// `warnings` is overwritten, even if planning fails.
///
/// # Errors
/// If an instruction that the target needs is invalid.
pub(crate) fn plan(
    file: &Dockerfile,
    options: &PlanOptions,
    images: &BTreeMap<ImageRequest, ImageParts>,
    warnings: &mut Vec<Warning>,
) -> Result<Planned, Error> {
    let mut evaluator = Evaluator::new(file, options, images);
    let evaluated = target_stage(file, &options.target).and_then(|target| {
        evaluator.evaluate_global_args()?;
        if options.checks_all_stages {
            for stage in 0..file.stages.len() {
                evaluator.evaluate_stage(stage)?;
            }
        }
        evaluator.evaluate_stage(target)
    });
    // While an image is missing, an error may only be caused by its unknown configuration.
    if !evaluator.missing_images.is_empty() {
        return Ok(Planned::Needs(evaluator.missing_images));
    }
    *warnings = dockerfile::check(file);
    warnings.append(&mut evaluator.warnings);
    warnings.sort_by_key(|warning| warning.lines.first);
    let stage = evaluated?;
    check_warnings(&file.check, warnings)?;
    evaluator.add_positions_to_titles();
    let mut config = stage.config.clone();
    config.labels.extend(options.labels.clone());
    Ok(Planned::Complete(Box::new(Plan {
        epoch: options.args.get(EPOCH).or(evaluator.global_args.get(EPOCH)).cloned(),
        steps: evaluator.steps,
        result: stage.files.clone(),
        config,
        author: stage.author.clone(),
        history: stage.history.clone(),
    })))
}

/// The index of the last stage with this name, in any case. An empty name selects the last stage,
/// which the parser guarantees.
fn target_stage(file: &Dockerfile, name: &str) -> Result<usize, Error> {
    if name.is_empty() {
        return Ok(file.stages.len() - 1);
    }
    let names = file.stages.iter().map(|stage| stage.from.value.name.as_deref());
    let found = names.clone().rposition(|stage_name| stage_name == Some(&name.to_lowercase()));
    found.ok_or_else(|| Error {
        message: format!(
            "target stage {name:?} could not be found{}",
            proposal(name, names.flatten())
        ),
        lines: None,
    })
}

/// Fails if there are warnings and the directive `# check=error=true` makes them errors.
fn check_warnings(options: &CheckOptions, warnings: &[Warning]) -> Result<(), Error> {
    if !options.is_error || warnings.is_empty() {
        return Ok(());
    }
    let names = warnings.iter().map(|warning| warning.rule.name()).unique().join(", ");
    Err(Error { message: format!("lint violation found for rules: {names}"), lines: None })
}

#[cfg(test)]
mod tests;
