//! The effect of a key on the result of `compose up` or of `stack deploy`.

use std::sync::Arc;

use serde_json::Value;
use types::network::PublishMode;

use crate::tests::Machine;
use crate::{Container, Dialect, Errors, Problem, Project};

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
    /// Compares a file that has the key at `path` with one that lacks it or has another value.
    pub(super) fn of(path: &str, file: &Value, baseline: &Value, dialect: Dialect) -> Self {
        let project = match load(file, dialect) {
            Ok(project) => project,
            Err(Errors(errors)) => return Self::Refused(reason(path, &errors)),
        };
        let baseline_project = load(baseline, dialect);
        let is_same = baseline_project
            .is_ok_and(|other| fingerprint(&other, dialect) == fingerprint(&project, dialect));
        match (is_same, &project.warnings[..]) {
            (true, []) => Self::NoEffect,
            (false, []) => Self::Supported,
            (true, warnings) => Self::Warning(reason(path, warnings)),
            (false, warnings) => Self::SupportedWithWarning(reason(path, warnings)),
        }
    }

    pub(super) fn name(&self) -> &'static str {
        match self {
            Self::Supported => "yes",
            Self::NoEffect => "no effect",
            Self::Warning(_) => "warning",
            Self::SupportedWithWarning(_) => "yes, with a warning",
            Self::Refused(_) => "refused",
        }
    }
}

/// Loads a file on a machine that has the other files and variables to which the samples refer.
fn load(file: &Value, dialect: Dialect) -> Result<Project, Errors> {
    let included = "services: {third: {image: 'cache:${A:-0}', volumes: [./data:/data]}}";
    Machine::new(&file.to_string())
        .file("a.env", "A='1'\n")
        .file("b.env", "A=2\n")
        .file("included.yaml", included)
        .file("base.yaml", "services: {other: {user: base}}")
        .variable("VARIABLE", "value")
        .load(dialect)
}

/// The reason for the reference page: from the problem at `path`, or else from the first problem.
fn reason(path: &str, problems: &[Problem]) -> String {
    let about_key = problems.iter().find(|problem| problem.path == path);
    let message = &about_key.unwrap_or(&problems[0]).message;
    assert!(
        !message.contains("it must be") && !message.contains("is required"),
        "the sample of {path} is not valid: {message}"
    );
    if message.starts_with("unknown key") {
        return "not implemented".to_owned();
    }
    let text = message.split(" (--ignore ").next().unwrap_or(message);
    text.trim_start_matches("it has no effect: ").to_owned()
}

/// The debug text of all parts of a project that the command uses, for comparisons.
fn fingerprint(project: &Project, dialect: Dialect) -> String {
    let mut text = match dialect {
        Dialect::Stack => format!("{:?}", project.stack()),
        Dialect::Compose => format!("{:?}", (project.local_networks(), project.local_volumes())),
    };
    for service in &project.services {
        if let Some(build) = &service.build {
            let secrets = project.build_secrets(build);
            let parts = (&build.context, &build.flags, &build.dockerfile, secrets);
            text += &format!("{parts:?}");
        }
        if dialect == Dialect::Compose {
            let first_replica = 1;
            let container = without_cluster_settings(project.container(service, first_replica));
            let start = (service.pull, service.is_attached, service.dependencies());
            text += &format!("{:?}", (container, service.scale(), start));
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
