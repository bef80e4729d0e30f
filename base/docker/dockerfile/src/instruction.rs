//! The instructions of a stage and their arguments.

mod copy;
mod healthcheck;
mod run;

use types::similar::proposal;

use crate::flags::{Flags, Takes};
use crate::scanner::RawInstruction;
use crate::words::{Pairs, pairs};
pub use copy::Copy;
pub use run::{Mount, MountKind, MountOptions, Network, Run, Sharing};
use types::container_spec::Healthcheck;

/// Names of all instructions.
pub(crate) const NAMES: [&str; 18] = [
    "ADD",
    "ARG",
    "CMD",
    "COPY",
    "ENTRYPOINT",
    "ENV",
    "EXPOSE",
    "FROM",
    "HEALTHCHECK",
    "LABEL",
    "MAINTAINER",
    "ONBUILD",
    "RUN",
    "SHELL",
    "STOPSIGNAL",
    "USER",
    "VOLUME",
    "WORKDIR",
];

/// An instruction of a stage. Texts contain variables and quotes as written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Instruction {
    Add(Box<Copy>),
    /// Names with their defaults.
    Arg(Vec<(String, Option<String>)>),
    Cmd(Command),
    Copy(Box<Copy>),
    Entrypoint(Command),
    /// Here and in `Label`, `is_legacy` is set for the form without `=`: `ENV NAME value`.
    Env {
        pairs: Vec<(String, String)>,
        is_legacy: bool,
    },
    Expose(Vec<String>),
    Healthcheck(Box<Healthcheck>),
    Label {
        pairs: Vec<(String, String)>,
        is_legacy: bool,
    },
    Maintainer(String),
    /// The trigger, as written: an instruction for builds that use this image as their base.
    OnBuild(String),
    Run(Box<Run>),
    Shell(Vec<String>),
    StopSignal(String),
    User(String),
    Volume(Vec<String>),
    WorkDir(String),
}

/// The exec form (a JSON list of a program and its arguments), or the shell form of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    Exec(Vec<String>),
    Shell(String),
}

/// The reason why an instruction is invalid.
#[derive(Debug)]
pub(crate) enum Problem {
    /// Reported with the prefix `dockerfile parse error on line N`, as in Docker.
    Arguments(String),
    /// Reported without a prefix.
    Syntax(String),
}

impl From<String> for Problem {
    fn from(text: String) -> Self {
        Self::Arguments(text)
    }
}

impl Instruction {
    /// Interprets the arguments of any instruction except `FROM`.
    pub(crate) fn parse(raw: &RawInstruction, escape: char) -> Result<Self, Problem> {
        let name = raw.name.to_uppercase();
        let text = raw.arguments.as_str();
        // These instructions handle their flags themselves. The others accept none.
        let with_flags = ["ADD", "COPY", "RUN", "HEALTHCHECK", "ONBUILD"];
        let (flags, rest) = if with_flags.contains(&name.as_str()) {
            (Flags::default(), text)
        } else {
            Flags::split(text)
        };
        flags.check(&[])?;
        let command = || Command::parse(rest);
        Ok(match name.as_str() {
            "ADD" => Self::Add(Box::new(Copy::parse(&name, raw, escape)?)),
            "COPY" => Self::Copy(Box::new(Copy::parse(&name, raw, escape)?)),
            "RUN" => Self::Run(Box::new(Run::parse(raw)?)),
            "HEALTHCHECK" => Self::Healthcheck(Box::new(healthcheck::parse(text)?)),
            "ONBUILD" => Self::OnBuild(trigger(raw)?),
            "ARG" => Self::Arg(arg_definitions(required("ARG", rest)?, escape)?),
            "CMD" => Self::Cmd(command()),
            "ENTRYPOINT" => Self::Entrypoint(command()),
            "ENV" | "LABEL" => {
                let found = pairs(&name, rest, escape).map_err(Problem::Syntax)?;
                required(&name, rest)?;
                if found.pairs.iter().any(|(key, _)| key.is_empty()) {
                    return Err(format!("{name} names can not be blank").into());
                }
                let Pairs { pairs, is_legacy } = found;
                match name.as_str() {
                    "ENV" => Self::Env { pairs, is_legacy },
                    _label => Self::Label { pairs, is_legacy },
                }
            }
            "EXPOSE" => Self::Expose(split_at_spaces(required("EXPOSE", rest)?)),
            "VOLUME" => {
                let text = required("VOLUME", rest)?;
                let paths = json_list(text).unwrap_or_else(|| split_at_spaces(text));
                if paths.iter().any(|path| path.trim().is_empty()) {
                    return Err("VOLUME specified can not be an empty string".to_owned().into());
                }
                Self::Volume(paths)
            }
            "MAINTAINER" => Self::Maintainer(single_argument("MAINTAINER", rest)?),
            "STOPSIGNAL" => Self::StopSignal(single_argument("STOPSIGNAL", rest)?),
            "USER" => Self::User(single_argument("USER", rest)?),
            "WORKDIR" => Self::WorkDir(single_argument("WORKDIR", rest)?),
            "SHELL" => match command() {
                Command::Exec(shell) if !shell.is_empty() => Self::Shell(shell),
                Command::Exec(_) => {
                    return Err("SHELL requires at least one argument".to_owned().into());
                }
                Command::Shell(_) => {
                    let problem = "SHELL requires the arguments to be in JSON form";
                    return Err(problem.to_owned().into());
                }
            },
            _unknown => {
                let suggestion = proposal(&name, NAMES);
                return Err(format!("unknown instruction: {}{suggestion}", raw.name).into());
            }
        })
    }
}

impl Command {
    pub(crate) fn parse(text: &str) -> Self {
        match json_list(text) {
            Some(words) => Self::Exec(words),
            None => Self::Shell(text.to_owned()),
        }
    }

    /// The program with its arguments. The shell form becomes the last argument of `shell`.
    #[must_use]
    pub fn with_shell(&self, shell: &[String]) -> Vec<String> {
        match self {
            Self::Exec(words) => words.clone(),
            Self::Shell(text) if text.is_empty() => Vec::new(),
            Self::Shell(text) => [shell, std::slice::from_ref(text)].concat(),
        }
    }
}

/// Parses the JSON form. `None` for anything but a list of strings.
fn json_list(text: &str) -> Option<Vec<String>> {
    if text.trim_start().starts_with('[') { serde_json::from_str(text).ok() } else { None }
}

fn split_at_spaces(text: &str) -> Vec<String> {
    text.split_whitespace().map(str::to_owned).collect()
}

/// Rejects missing arguments.
fn required<'a>(name: &str, text: &'a str) -> Result<&'a str, Problem> {
    match text {
        "" => Err(format!("{name} requires at least one argument").into()),
        text => Ok(text),
    }
}

fn single_argument(name: &str, text: &str) -> Result<String, Problem> {
    match text {
        "" => Err(format!("{name} requires exactly one argument").into()),
        text => Ok(text.to_owned()),
    }
}

/// Parses `NAME` and `NAME=default`.
fn arg_definitions(text: &str, escape: char) -> Result<Vec<(String, Option<String>)>, Problem> {
    let words = crate::words::words(text, escape).into_iter();
    let definitions = words.map(|word| match word.split_once('=') {
        Some(("", _)) => Err("ARG names can not be blank".to_owned().into()),
        Some((name, value)) => Ok((name.to_owned(), Some(value.to_owned()))),
        None => Ok((word.to_owned(), None)),
    });
    definitions.collect()
}

/// The text of the instruction after `ONBUILD`, followed by its here-documents.
fn trigger(raw: &RawInstruction) -> Result<String, Problem> {
    let text = required("ONBUILD", &raw.arguments)?;
    let name = text.split_whitespace().next().unwrap_or_default();
    match name.to_uppercase().as_str() {
        "ONBUILD" => {
            let problem = "Chaining ONBUILD via `ONBUILD ONBUILD` isn't allowed";
            return Err(problem.to_owned().into());
        }
        name @ ("FROM" | "MAINTAINER") => {
            return Err(format!("{name} isn't allowed as an ONBUILD trigger").into());
        }
        _ => {}
    }
    let mut trigger = text.to_owned();
    for heredoc in &raw.heredocs {
        trigger.push_str(&format!("\n{}{}", heredoc.text, heredoc.name));
    }
    Ok(trigger)
}

/// The flag `--from`, which names the source of files.
const FROM_FLAG: (&str, Takes) = ("from", Takes::Value);

/// Rejects variables, which `--from` cannot have.
fn check_from(from: &str) -> Result<(), Problem> {
    if from.contains('$') {
        let problem = "variable expansion is not supported for --from, define a new stage with FROM \
                       using ARG from global scope as a workaround";
        return Err(problem.to_owned().into());
    }
    Ok(())
}

#[cfg(test)]
mod tests;
