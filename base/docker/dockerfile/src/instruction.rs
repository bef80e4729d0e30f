//! The instructions of a stage and their arguments.

mod copy;
mod healthcheck;
mod run;

use types::container_spec::Healthcheck;
use types::similar::proposal;

use crate::Heredoc;
use crate::flags::Flags;
use crate::scanner::RawInstruction;
use crate::words::{Pairs, pairs, split_words};

pub use copy::Copy;
pub use run::{Mount, MountKind, MountOptions, Network, Run, Sharing};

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
/// The instructions that parse their flags themselves. The others accept none.
const NAMES_WITH_FLAGS: [&str; 5] = ["ADD", "COPY", "RUN", "HEALTHCHECK", "ONBUILD"];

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

/// The reason why an instruction is invalid. `into` converts a text to `Arguments`.
#[derive(Debug)]
pub(crate) enum Problem {
    /// Reported with the prefix `dockerfile parse error on line N`, as in Docker.
    Arguments(String),
    /// Malformed pairs or mount options, which are reported without a prefix.
    Syntax(String),
}

impl From<String> for Problem {
    fn from(text: String) -> Self {
        Self::Arguments(text)
    }
}

impl From<&str> for Problem {
    fn from(text: &str) -> Self {
        Self::Arguments(text.to_owned())
    }
}

impl Instruction {
    /// Interprets any instruction except `FROM`. `escape` is the escape character of the file.
    pub(crate) fn parse(raw: &RawInstruction, escape: char) -> Result<Self, Problem> {
        let name = raw.name.to_uppercase();
        let rest = if NAMES_WITH_FLAGS.contains(&name.as_str()) {
            raw.arguments.as_str()
        } else {
            reject_flags(&raw.arguments)?
        };
        Ok(match name.as_str() {
            "ADD" => Self::Add(Box::new(Copy::parse(&name, raw, escape)?)),
            "COPY" => Self::Copy(Box::new(Copy::parse(&name, raw, escape)?)),
            "RUN" => Self::Run(Box::new(Run::parse(raw)?)),
            "HEALTHCHECK" => Self::Healthcheck(Box::new(healthcheck::parse(rest)?)),
            "ONBUILD" => Self::OnBuild(trigger(raw)?),
            "ARG" => Self::Arg(arg_definitions(required("ARG", rest)?, escape)?),
            "CMD" => Self::Cmd(Command::parse(rest)),
            "ENTRYPOINT" => Self::Entrypoint(Command::parse(rest)),
            "ENV" => {
                let Pairs { pairs, is_legacy } = required_pairs("ENV", rest, escape)?;
                Self::Env { pairs, is_legacy }
            }
            "LABEL" => {
                let Pairs { pairs, is_legacy } = required_pairs("LABEL", rest, escape)?;
                Self::Label { pairs, is_legacy }
            }
            "EXPOSE" => Self::Expose(split_at_spaces(required("EXPOSE", rest)?)),
            "VOLUME" => Self::Volume(volume_paths(required("VOLUME", rest)?)?),
            "MAINTAINER" => Self::Maintainer(single_argument("MAINTAINER", rest)?),
            "STOPSIGNAL" => Self::StopSignal(single_argument("STOPSIGNAL", rest)?),
            "USER" => Self::User(single_argument("USER", rest)?),
            "WORKDIR" => Self::WorkDir(single_argument("WORKDIR", rest)?),
            "SHELL" => Self::Shell(shell_words(rest)?),
            _ => {
                let did_you_mean = proposal(&name, NAMES);
                return Err(format!("unknown instruction: {}{did_you_mean}", raw.name).into());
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
            // `CMD` or `ENTRYPOINT` without a text sets no command, not a shell without a script.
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

/// Returns the arguments of an instruction that accepts no flags, without a leading `--`.
fn reject_flags(arguments: &str) -> Result<&str, String> {
    let (flags, rest) = Flags::split(arguments);
    flags.check(&[]).map(|()| rest)
}

/// Rejects missing arguments.
fn required<'a>(name: &str, text: &'a str) -> Result<&'a str, Problem> {
    match text {
        "" => Err(format!("{name} requires at least one argument").into()),
        text => Ok(text),
    }
}

/// The whole text is the argument, even if it has spaces.
fn single_argument(name: &str, text: &str) -> Result<String, Problem> {
    match text {
        "" => Err(format!("{name} requires exactly one argument").into()),
        text => Ok(text.to_owned()),
    }
}

fn required_pairs(name: &str, text: &str, escape: char) -> Result<Pairs, Problem> {
    let parsed = pairs(name, required(name, text)?, escape).map_err(Problem::Syntax)?;
    if parsed.pairs.iter().any(|(key, _)| key.is_empty()) {
        return Err(format!("{name} names can not be blank").into());
    }
    Ok(parsed)
}

fn volume_paths(text: &str) -> Result<Vec<String>, Problem> {
    let paths = json_list(text).unwrap_or_else(|| split_at_spaces(text));
    if paths.iter().any(|path| path.trim().is_empty()) {
        return Err("VOLUME specified can not be an empty string".into());
    }
    Ok(paths)
}

fn shell_words(text: &str) -> Result<Vec<String>, Problem> {
    match json_list(text) {
        Some(words) if words.is_empty() => Err("SHELL requires at least one argument".into()),
        Some(words) => Ok(words),
        None => Err("SHELL requires the arguments to be in JSON form".into()),
    }
}

/// Parses `NAME` and `NAME=default`.
fn arg_definitions(text: &str, escape: char) -> Result<Vec<(String, Option<String>)>, Problem> {
    let words = split_words(text, escape).into_iter();
    let definitions = words.map(|word| match word.split_once('=') {
        Some(("", _)) => Err("ARG names can not be blank".into()),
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
        "ONBUILD" => return Err("Chaining ONBUILD via `ONBUILD ONBUILD` isn't allowed".into()),
        name @ ("FROM" | "MAINTAINER") => {
            return Err(format!("{name} isn't allowed as an ONBUILD trigger").into());
        }
        _ => {}
    }
    Ok(with_heredocs(text, &raw.heredocs))
}

/// Appends each here-document to the text of its instruction: its lines, and then its delimiter.
fn with_heredocs(text: &str, heredocs: &[Heredoc]) -> String {
    let mut joined = text.to_owned();
    for heredoc in heredocs {
        joined.push_str(&format!("\n{}{}", heredoc.text, heredoc.name));
    }
    joined
}

#[cfg(test)]
mod tests;
