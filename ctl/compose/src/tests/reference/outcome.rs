//! The effect of a key of a compose file on `compose up` or `stack deploy`, for the generated page
//! `docs/reference/compose.md`. The samples are the values of the keys in `samples.txt`.

use std::sync::Arc;

use serde_json::Value;
use types::network::PublishMode;

use crate::tests::{FIRST_REPLICA, FakeSource};
use crate::{Container, Errors, Problem, Project, Target};

/// A key counts as supported if it changes the objects that the command creates.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Supported,
    NoEffect,
    /// The key has no effect, and causes this warning.
    Warning(String),
    SupportedWithWarning(String),
    Refused(String),
}

impl Outcome {
    /// Compares a file that has the key at `path`, such as `services.NAME.image`, with a baseline
    /// that lacks it or has another value. If only the baseline is invalid, the key has an effect.
    pub(super) fn of(path: &str, file: &Value, baseline: &Value, target: Target) -> Self {
        let project = match load(file, target) {
            Ok(project) => project,
            Err(Errors(errors)) => return Self::Refused(reason(path, &errors)),
        };
        let result = fingerprint(&project, target);
        let is_same = load(baseline, target).is_ok_and(|base| fingerprint(&base, target) == result);
        match (is_same, &project.warnings[..]) {
            (true, []) => Self::NoEffect,
            (false, []) => Self::Supported,
            (true, warnings) => Self::Warning(reason(path, warnings)),
            (false, warnings) => Self::SupportedWithWarning(reason(path, warnings)),
        }
    }

    pub(super) fn cell_text(&self) -> &'static str {
        match self {
            Self::Supported => "yes",
            Self::NoEffect => "no effect",
            Self::Warning(_) => "warning",
            Self::SupportedWithWarning(_) => "yes, with a warning",
            Self::Refused(_) => "refused",
        }
    }
}

/// Loads a file from a source that has the other files and variables to which the samples refer.
fn load(file: &Value, target: Target) -> Result<Project, Errors> {
    let included = "services: {third: {image: 'cache:${A:-0}', build: .}}";
    FakeSource::new(&file.to_string())
        .with_file("a.env", "A=1\n")
        .with_file("quoted.env", "A='1'\n")
        .with_file("b.env", "A=2\n")
        .with_file("included.yaml", included)
        .with_file("base.yaml", "services: {other: {user: base}}")
        .with_variable("VARIABLE", "value")
        .load(target)
}

/// The reason for the reference page: from the problem at `path`, or else from the first problem.
fn reason(path: &str, problems: &[Problem]) -> String {
    let about_key = problems.iter().find(|problem| problem.path == path);
    let message = &about_key.unwrap_or(&problems[0]).message;
    // These messages are about a wrong value, and not about the key.
    assert!(
        !message.contains("it must be") && !message.contains("is required"),
        "the sample of {path} is not valid: {message}"
    );
    if message.starts_with("unknown key") {
        return "not implemented".to_owned();
    }
    // The page omits the hint at the end, such as "(--ignore uts skips it)".
    let text = message.split_once(" (--ignore ").map_or(message.as_str(), |(before, _)| before);
    text.trim_start_matches("it has no effect: ").to_owned()
}

/// The debug text of all parts of a project that the command uses, for comparisons.
fn fingerprint(project: &Project, target: Target) -> String {
    let mut text = match target {
        Target::Stack(_) => format!("{:?}", project.stack()),
        Target::Containers => format!("{:?}", (project.local_networks(), project.local_volumes())),
    };
    for service in &project.services {
        if let Some(build) = &service.build {
            let secrets = project.build_secrets(build);
            text += &format!("{:?}", (&build.context, &build.flags, &build.dockerfile, secrets));
        }
        text += if service.pull == crate::Pull::Always { "always" } else { "" };
        if target == Target::Containers {
            let container = without_cluster_settings(project.container(service, FIRST_REPLICA));
            let start_settings = (service.pull, service.is_attached, service.dependencies());
            text += &format!("{:?}", (container, service.scale(), start_settings, &service.hooks));
        }
    }
    text
}

/// Removes the settings that a local container carries, but that only managers read.
fn without_cluster_settings(mut container: Container) -> Container {
    let task = Arc::make_mut(&mut container.spec.task);
    task.placement = Default::default();
    task.restart_policy = Default::default();
    task.resources.reservations.nano_cpus = 0;
    for port in &mut container.spec.ports {
        port.name.clear();
        port.mode = PublishMode::Host;
    }
    container
}
