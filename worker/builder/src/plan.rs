//! Plans a build: from the stages of a Dockerfile to the steps that create the image. No I/O.
//!
//! The planner needs the configurations of the base images, but their names depend on variables.
//! [`plan`] therefore returns the images that are missing, until it has all of them.

mod evaluate;
mod history;
mod names;
mod ports;
mod scope;

use std::collections::BTreeMap;

use dockerfile::{CheckOptions, Dockerfile, Error, Lines, Rule, Warning};
use image::{ImageConfig, ImageParts};
use types::similar::proposal;

use crate::step::{HistoryText, ImageRequest, PlanOptions, Source, Step};
use evaluate::Planner;
pub(crate) use scope::proxies;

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
    /// Entries after those of the base image.
    pub(crate) history: Vec<HistoryText>,
    /// Value of [`EPOCH`].
    pub(crate) epoch: Option<String>,
}

/// The next state of planning.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Planned {
    /// Planning must be repeated with these further images. Each has the lines that need it.
    Needs(Vec<(ImageRequest, Lines)>),
    Complete(Box<Plan>),
}

/// Plans the steps for the target. `images` are the known base images. `warnings` is filled even if
/// planning fails.
///
/// # Errors
/// If an instruction that the target needs is invalid.
pub(crate) fn plan(
    file: &Dockerfile,
    options: &PlanOptions,
    images: &BTreeMap<ImageRequest, ImageParts>,
    warnings: &mut Vec<Warning>,
) -> Result<Planned, Error> {
    let mut planner = Planner::new(file, options, images);
    let evaluated = target_stage(file, &options.target).and_then(|target| {
        planner.evaluate_global_args()?;
        if options.checks_all_stages {
            for stage in 0..file.stages.len() {
                planner.evaluate_stage(stage)?;
            }
        }
        planner.evaluate_stage(target)
    });
    // While an image is missing, an error may only be caused by its unknown configuration.
    if !planner.missing.is_empty() {
        return Ok(Planned::Needs(planner.missing));
    }
    *warnings = dockerfile::check(file);
    warnings.append(&mut planner.warnings);
    warnings.sort_by_key(|warning| warning.lines.first);
    let stage = evaluated?;
    check_warnings(&file.check, warnings)?;
    planner.number_steps();
    let mut config = stage.config.clone();
    config.labels.extend(options.labels.clone());
    Ok(Planned::Complete(Box::new(Plan {
        epoch: options.args.get(EPOCH).or(planner.global_args.get(EPOCH)).cloned(),
        steps: planner.steps,
        result: stage.files.clone(),
        config,
        author: stage.author.clone(),
        history: stage.history.clone(),
    })))
}

/// The index of the stage with this name, or of the last stage if the name is empty.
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
    let mut rules: Vec<Rule> = Vec::new();
    for warning in warnings {
        if !rules.contains(&warning.rule) {
            rules.push(warning.rule);
        }
    }
    let names: Vec<String> = rules.into_iter().map(Rule::name).collect();
    Err(Error {
        message: format!("lint violation found for rules: {}", names.join(", ")),
        lines: None,
    })
}

#[cfg(test)]
mod tests;
