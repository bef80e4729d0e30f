//! Finds what a name in a Dockerfile refers to.

use dockerfile::{Dockerfile, Stage};

use crate::step::{NamedContext, PlanOptions};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Resolved {
    /// A directory of the client, by the name of its context; empty for the main context.
    Context(String),
    /// A context that `--build-context` defines as a URL.
    Url(String),
    /// A stage, by its index in the file.
    Stage(usize),
    Scratch,
    /// Anything else is the name of an image.
    Image(String),
}

/// Finds the base of the stage with this index. Only earlier stages count.
pub(super) fn base(file: &Dockerfile, options: &PlanOptions, index: usize, name: &str) -> Resolved {
    let earlier_stage = || position_of(&file.stages[..index], name).map(Resolved::Stage);
    named_context(options, name).or_else(earlier_stage).unwrap_or_else(|| scratch_or_image(name))
}

/// Resolves the `from` of a copy or mount: a name, a stage number, or empty for the main context.
///
/// # Errors
/// If it is the name of a later stage, or of the stage itself.
pub(super) fn source(
    file: &Dockerfile,
    options: &PlanOptions,
    index: usize,
    name: &str,
) -> Result<Resolved, String> {
    if name.is_empty() {
        return Ok(Resolved::Context(String::new()));
    }
    if let Some(context) = named_context(options, name) {
        return Ok(context);
    }
    if let Some(found) = position_of(&file.stages[..index], name) {
        return Ok(Resolved::Stage(found));
    }
    if let Ok(number) = name.parse::<usize>() {
        return if number < index {
            Ok(Resolved::Stage(number))
        } else {
            Err(format!("invalid stage {number}: it must be an earlier one"))
        };
    }
    if position_of(&file.stages[index..], name).is_some() {
        let current = match file.stages[index].from.value.written_name.as_str() {
            "" => format!("stage-{index}"),
            written => written.to_owned(),
        };
        return Err(format!(
            "cannot copy from stage {name:?}, it needs to be defined before current stage {current:?}"
        ));
    }
    Ok(scratch_or_image(name))
}

fn scratch_or_image(name: &str) -> Resolved {
    if name == "scratch" { Resolved::Scratch } else { Resolved::Image(name.to_owned()) }
}

/// The position of the last stage with this name. The parser stores names in lower case.
fn position_of(stages: &[Stage], name: &str) -> Option<usize> {
    let name = name.to_lowercase();
    stages.iter().rposition(|stage| stage.from.value.name.as_deref() == Some(&name))
}

fn named_context(options: &PlanOptions, name: &str) -> Option<Resolved> {
    match options.contexts.get(name)? {
        NamedContext::Files => Some(Resolved::Context(name.to_owned())),
        NamedContext::Url(url) => Some(Resolved::Url(url.clone())),
        NamedContext::Image(image) => Some(Resolved::Image(image.clone())),
    }
}
