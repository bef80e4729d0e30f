//! Arguments of `RUN`.

use std::str::FromStr;

use types::similar::proposal;

use super::{Command, Problem};
use crate::Heredoc;
use crate::flags::{Flags, Takes};
use crate::scanner::RawInstruction;

/// Directory for here-documents that start with `#!` and are executed as scripts.
const SCRIPTS_DIR: &str = "/dev/pipes";

/// A program that changes the files of the image.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Run {
    pub command: Command,
    pub documents: Vec<Heredoc>,
    pub mounts: Vec<MountOptions>,
    /// The value of `--network`. By default, the program uses the network mode of the build.
    pub network: Network,
    /// Whether it requests all privileges (`--security=insecure`).
    pub is_insecure: bool,
}

/// The options of a mount as written, whose values can have variables.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MountOptions {
    /// The whole value of `--mount`, for error messages.
    text: String,
    /// Keys in lower case, with their values.
    fields: Vec<(String, Option<String>)>,
}

/// A mount of `RUN --mount`. It exists while the program runs, and is not part of the image.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Mount {
    pub kind: MountKind,
    /// Empty for the working directory, or for the default path of a secret or SSH agent socket.
    pub target: String,
    /// For a bind mount, the path in `from`.
    pub source: String,
    /// Stage, image or named context. Empty for the context of the build.
    pub from: String,
    /// Identifies a cache, secret or SSH agent.
    pub id: String,
    /// The environment variable that receives a secret.
    pub env: String,
    /// `None` for the default: only bind mounts are read-only.
    pub is_read_only: Option<bool>,
    /// Whether a missing secret is an error.
    pub is_required: bool,
    /// `None` has the effect of [`Sharing::Shared`].
    pub sharing: Option<Sharing>,
    pub size_bytes: Option<u64>,
    pub mode: Option<u32>,
    pub uid: u32,
    pub gid: u32,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MountKind {
    #[default]
    Bind,
    Cache,
    Tmpfs,
    Secret,
    Ssh,
}

/// How steps that run at the same time use a cache. `Private` and `Locked` both make its use
/// exclusive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sharing {
    Shared,
    Private,
    Locked,
}

/// The network of a program.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Network {
    #[default]
    Default,
    /// Only a loopback interface.
    None,
    Host,
}

impl Run {
    pub(super) fn parse(raw: &RawInstruction) -> Result<Self, Problem> {
        let (flags, rest) = Flags::split(&raw.arguments);
        flags.check(&[
            ("mount", Takes::Values),
            ("network", Takes::Value),
            ("security", Takes::Value),
            ("device", Takes::Values),
        ])?;
        if flags.has("device") {
            let reason = "use a service with generic resources for programs that need a device";
            return Err(format!("--device is not supported: {reason}").into());
        }
        let rest = super::required("RUN", rest)?;
        let network = flags.value("network").to_lowercase().parse::<Network>()?;
        let security = flags.value("security").to_lowercase();
        if !["", "sandbox", "insecure"].contains(&security.as_str()) {
            return Err(
                format!("security {security:?} is not valid: use sandbox or insecure").into()
            );
        }
        let mounts = flags.values("mount").into_iter();
        let command = Command::parse(rest);
        if let Command::Exec(words) = &command
            && words.is_empty()
        {
            return Err("RUN requires at least one argument".to_owned().into());
        }
        Ok(Self {
            command,
            documents: raw.heredocs.clone(),
            mounts: mounts
                .map(|text| MountOptions::parse(&text).map_err(Problem::Syntax))
                .collect::<Result<_, _>>()?,
            network,
            is_insecure: security == "insecure",
        })
    }

    /// Returns the program with its arguments. If the command is only a here-document that starts
    /// with `#!`, also returns the path and content of that script, which the caller must provide.
    #[must_use]
    pub fn program(&self, shell: &[String]) -> (Vec<String>, Option<(String, String)>) {
        let Command::Shell(text) = &self.command else {
            return (self.command.with_shell(shell), None);
        };
        let (text, script) = match self.documents.as_slice() {
            // The command is only `<<EOF`, so the here-document itself is the script.
            [only] if only.word == text.split_whitespace().collect::<String>() => {
                let content = only.content();
                if content.starts_with("#!") {
                    let path = format!("{SCRIPTS_DIR}/{}", only.name);
                    (path.clone(), Some((path, content)))
                } else {
                    (content, None)
                }
            }
            // The shell receives the command with its here-documents, and interprets them itself.
            documents => {
                let mut text = text.clone();
                for document in documents {
                    text.push_str(&format!("\n{}{}", document.text, document.name));
                }
                (text, None)
            }
        };
        (Command::Shell(text).with_shell(shell), script)
    }
}

impl MountOptions {
    /// Parses `type=cache,target=/root/.cache`, and checks the values without variables.
    fn parse(text: &str) -> Result<Self, String> {
        let mut is_quoted = false;
        let fields = text
            .split(|char: char| {
                is_quoted ^= char == '"';
                char == ',' && !is_quoted
            })
            .map(|field| {
                let unquoted = field.strip_prefix('"').and_then(|rest| rest.strip_suffix('"'));
                let field = unquoted.unwrap_or(field);
                match field.split_once('=') {
                    Some((key, value)) => (key.trim().to_lowercase(), Some(value.to_owned())),
                    None => (field.trim().to_lowercase(), None),
                }
            });
        let options = Self { text: text.to_owned(), fields: fields.collect() };
        if options.source_name().contains('$') {
            let problem = "'from' doesn't support variable expansion, define alias stage instead";
            return Err(problem.to_owned());
        }
        for (key, value) in &options.fields {
            if !value.as_ref().is_some_and(|value| value.contains('$')) {
                Mount::default().set(key, value.as_deref(), text)?;
            }
        }
        Ok(options)
    }

    /// The value of `from`, which has no variables.
    #[must_use]
    pub fn source_name(&self) -> &str {
        let last = self.fields.iter().rfind(|(key, _)| key == "from");
        last.and_then(|(_, value)| value.as_deref()).unwrap_or_default()
    }

    /// The values, for replacing their variables.
    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut String> {
        self.fields.iter_mut().filter_map(|(_, value)| value.as_mut())
    }

    /// Converts the values, whose variables must have been replaced.
    ///
    /// # Errors
    /// If a value is invalid, or a secret has no name.
    pub fn mount(&self) -> Result<Mount, String> {
        let mut mount = Mount::default();
        for (key, value) in &self.fields {
            mount.set(key, value.as_deref(), &self.text)?;
        }
        let names = [&mount.id, &mount.source, &mount.target];
        if mount.kind == MountKind::Secret && names.iter().all(|name| name.is_empty()) {
            return Err("the secret mount needs an id or a target".to_owned());
        }
        Ok(mount)
    }
}

impl Mount {
    /// Applies one option. `text` is the whole value of `--mount`, for error messages.
    fn set(&mut self, key: &str, value: Option<&str>, text: &str) -> Result<(), String> {
        // Only for suggestions after a misspelled key.
        const KEYS: [&str; 15] = [
            "type",
            "target",
            "source",
            "from",
            "id",
            "env",
            "readonly",
            "ro",
            "readwrite",
            "rw",
            "required",
            "sharing",
            "size",
            "mode",
            "uid",
        ];
        let switch = || match value.map(str::to_lowercase).as_deref() {
            None | Some("true" | "1") => Ok(true),
            Some("false" | "0") => Ok(false),
            Some(other) => Err(format!("invalid value for {key}: {other}")),
        };
        match key {
            "readonly" | "ro" => self.is_read_only = Some(switch()?),
            "readwrite" | "rw" => self.is_read_only = Some(!switch()?),
            "required" => self.is_required = switch()?,
            _ => {
                let Some(value) = value else {
                    return Err(format!("invalid field '{key}' must be a key=value pair"));
                };
                let invalid = || format!("invalid value {value:?} for {key} in the mount {text:?}");
                match key {
                    "type" => self.kind = MountKind::parse(&value.to_lowercase())?,
                    "target" | "dst" | "destination" => self.target = value.to_owned(),
                    "source" | "src" => self.source = value.to_owned(),
                    "from" => self.from = value.to_owned(),
                    "id" => self.id = value.to_owned(),
                    "env" => self.env = value.to_owned(),
                    "sharing" => self.sharing = Some(Sharing::parse(value).ok_or_else(invalid)?),
                    "size" => {
                        self.size_bytes = Some(types::size::bytes(value).map_err(|_| invalid())?)
                    }
                    "mode" => {
                        let mode =
                            u32::from_str_radix(value, 8).ok().filter(|mode| *mode <= 0o7777);
                        self.mode = Some(mode.ok_or_else(invalid)?);
                    }
                    "uid" => self.uid = value.parse().map_err(|_| invalid())?,
                    "gid" => self.gid = value.parse().map_err(|_| invalid())?,
                    _unknown => {
                        let suggestion = proposal(key, KEYS);
                        return Err(format!("unexpected key '{key}' in '{text}'{suggestion}"));
                    }
                }
            }
        }
        Ok(())
    }
}

impl MountKind {
    const ALL: [Self; 5] = [Self::Bind, Self::Cache, Self::Tmpfs, Self::Secret, Self::Ssh];

    fn parse(name: &str) -> Result<Self, String> {
        let found = Self::ALL.iter().find(|kind| kind.name() == name);
        found.copied().ok_or_else(|| {
            let suggestion = proposal(name, Self::ALL.map(Self::name));
            format!("unsupported mount type {name:?}{suggestion}")
        })
    }

    /// Its name in a Dockerfile.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Bind => "bind",
            Self::Cache => "cache",
            Self::Tmpfs => "tmpfs",
            Self::Secret => "secret",
            Self::Ssh => "ssh",
        }
    }
}

impl Sharing {
    fn parse(name: &str) -> Option<Self> {
        [Self::Shared, Self::Private, Self::Locked]
            .into_iter()
            .find(|sharing| sharing.name().eq_ignore_ascii_case(name))
    }

    /// Its name in a Dockerfile.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Shared => "shared",
            Self::Private => "private",
            Self::Locked => "locked",
        }
    }
}

impl FromStr for Network {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        // `canonical_key` turns the ID of a predefined network into its name.
        match types::network::predefined::canonical_key(text) {
            "" | "default" => Ok(Self::Default),
            "none" => Ok(Self::None),
            "host" => Ok(Self::Host),
            _ => Err(format!("invalid network mode {text:?}: use default, none or host")),
        }
    }
}
