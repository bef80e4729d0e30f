//! Finds what a name in a Dockerfile refers to.

use dockerfile::Dockerfile;

use crate::step::{NamedContext, PlanOptions};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Resolved {
    /// A directory of the client, by the name of its context; empty for the main context.
    Context(String),
    /// A context that `--build-context` defines as a URL.
    Url(String),
    Stage(usize),
    Scratch,
    /// Anything else is the name of an image.
    Image(String),
}

/// Finds the base of a stage. Only earlier stages count.
pub(super) fn base(file: &Dockerfile, options: &PlanOptions, stage: usize, name: &str) -> Resolved {
    if let Some(context) = named_context(options, name) {
        return context;
    }
    match earlier_stage(file, stage, name) {
        Some(found) => Resolved::Stage(found),
        None if name == "scratch" => Resolved::Scratch,
        None => Resolved::Image(name.to_owned()),
    }
}

/// Resolves the `from` of a copy or mount: a name, a stage number, or empty for the main context.
///
/// # Errors
/// If it is the name of a later stage, or of the stage itself.
pub(super) fn source(
    file: &Dockerfile,
    options: &PlanOptions,
    stage: usize,
    name: &str,
) -> Result<Resolved, String> {
    if name.is_empty() {
        return Ok(Resolved::Context(String::new()));
    }
    if let Some(context) = named_context(options, name) {
        return Ok(context);
    }
    if let Some(found) = earlier_stage(file, stage, name) {
        return Ok(Resolved::Stage(found));
    }
    if let Ok(number) = name.parse::<usize>() {
        return if number < stage {
            Ok(Resolved::Stage(number))
        } else {
            Err(format!("invalid stage {number}: it must be an earlier one"))
        };
    }
    let written_name = &file.stages[stage].from.value.written_name;
    let mut later = file.stages[stage..].iter();
    if later.any(|later| later.from.value.name.as_deref() == Some(&name.to_lowercase())) {
        let current = match written_name.as_str() {
            "" => format!("stage-{stage}"),
            written => written.to_owned(),
        };
        return Err(format!(
            "cannot copy from stage {name:?}, it needs to be defined before current stage {current:?}"
        ));
    }
    Ok(match name {
        "scratch" => Resolved::Scratch,
        name => Resolved::Image(name.to_owned()),
    })
}

fn earlier_stage(file: &Dockerfile, stage: usize, name: &str) -> Option<usize> {
    let name = name.to_lowercase();
    let mut stages = file.stages[..stage].iter();
    stages.rposition(|stage| stage.from.value.name.as_deref() == Some(&name))
}

fn named_context(options: &PlanOptions, name: &str) -> Option<Resolved> {
    match options.contexts.get(name)? {
        NamedContext::Files => Some(Resolved::Context(name.to_owned())),
        NamedContext::Url(url) => Some(Resolved::Url(url.clone())),
        NamedContext::Image(image) => Some(Resolved::Image(image.clone())),
    }
}
