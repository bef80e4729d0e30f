//! Arguments of `RUN`.

use std::str::FromStr;

use types::similar::proposal;
use types::size;

use super::{Command, Problem};
use crate::Heredoc;
use crate::flags::{FlagKind, Flags};
use crate::scanner::RawInstruction;

/// Directory for here-documents that start with `#!` and are executed as scripts.
const SCRIPTS_DIR: &str = "/dev/pipes";

/// A program that changes the files of the image.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Run {
    pub command: Command,
    /// The here-documents of the command.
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
    /// For a cache. `None` if it is not written, which has the effect of [`Sharing::Shared`].
    pub sharing: Option<Sharing>,
    /// For a tmpfs.
    pub size_bytes: Option<u64>,
    /// The permissions of a cache, tmpfs, secret or socket. The owner does not apply to a tmpfs.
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
            ("mount", FlagKind::Repeated),
            ("network", FlagKind::Single),
            ("security", FlagKind::Single),
            ("device", FlagKind::Repeated),
        ])?;
        if flags.has("device") {
            let reason = "use a service with generic resources for programs that need a device";
            return Err(format!("--device is not supported: {reason}").into());
        }
        let command = Command::parse(super::required("RUN", rest)?);
        let network = flags.value("network").to_lowercase().parse::<Network>()?;
        let security = flags.value("security").to_lowercase();
        if !["", "sandbox", "insecure"].contains(&security.as_str()) {
            let problem = format!("security {security:?} is not valid: use sandbox or insecure");
            return Err(problem.into());
        }
        if command == Command::Exec(Vec::new()) {
            return Err("RUN requires at least one argument".into());
        }
        let parse_mount = |text: &String| MountOptions::parse(text).map_err(Problem::Syntax);
        Ok(Self {
            command,
            documents: raw.heredocs.clone(),
            mounts: flags.values("mount").iter().map(parse_mount).collect::<Result<_, _>>()?,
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
            // The command is only `<<EOF` or `<< EOF`, so the here-document itself is the script.
            [only] if only.word == text.replace(char::is_whitespace, "") => {
                let content = only.content();
                if content.starts_with("#!") {
                    let path = format!("{SCRIPTS_DIR}/{}", only.name);
                    (path.clone(), Some((path, content)))
                } else {
                    (content, None)
                }
            }
            // The shell receives the command with its here-documents, and interprets them itself.
            heredocs => (super::with_heredocs(text, heredocs), None),
        };
        (Command::Shell(text).with_shell(shell), script)
    }
}

impl MountOptions {
    /// Parses `type=cache,target=/root/.cache`, and checks the values without variables.
    fn parse(text: &str) -> Result<Self, String> {
        let fields = split_outside_quotes(text).map(|field| match field.split_once('=') {
            Some((key, value)) => (key.trim().to_lowercase(), Some(value.to_owned())),
            None => (field.trim().to_lowercase(), None),
        });
        let options = Self { text: text.to_owned(), fields: fields.collect() };
        if options.source_name().contains('$') {
            let problem = "'from' doesn't support variable expansion, define alias stage instead";
            return Err(problem.to_owned());
        }
        for (key, value) in &options.fields {
            if value.as_ref().is_none_or(|value| !value.contains('$')) {
                // The mount is discarded, because this only validates the option.
                Mount::default().set(key, value.as_deref(), text)?;
            }
        }
        Ok(options)
    }

    /// The stage, image or context in `from`, which has no variables. Empty if there is none.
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

/// Splits at the commas outside of double quotes, and removes the quotes around each field.
fn split_outside_quotes(text: &str) -> impl Iterator<Item = &str> {
    let mut is_quoted = false;
    let fields = text.split(move |character: char| {
        if character == '"' {
            is_quoted = !is_quoted;
        }
        character == ',' && !is_quoted
    });
    fields.map(|field| {
        field.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')).unwrap_or(field)
    })
}

impl Mount {
    /// Applies one option. `text` is the whole value of `--mount`, for error messages.
    fn set(&mut self, key: &str, value: Option<&str>, text: &str) -> Result<(), String> {
        let boolean = || match value.map(str::to_lowercase).as_deref() {
            None | Some("true" | "1") => Ok(true),
            Some("false" | "0") => Ok(false),
            Some(other) => Err(format!("invalid value for {key}: {other}")),
        };
        match (key, value) {
            ("readonly" | "ro", _) => self.is_read_only = Some(boolean()?),
            ("readwrite" | "rw", _) => self.is_read_only = Some(!boolean()?),
            ("required", _) => self.is_required = boolean()?,
            (_, Some(value)) => self.set_value(key, value, text)?,
            (_, None) => return Err(format!("invalid field '{key}' must be a key=value pair")),
        }
        Ok(())
    }

    /// Applies an option that is not a boolean.
    fn set_value(&mut self, key: &str, value: &str, text: &str) -> Result<(), String> {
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
        let invalid = || format!("invalid value {value:?} for {key} in the mount {text:?}");
        match key {
            "type" => self.kind = MountKind::parse(&value.to_lowercase())?,
            "target" | "dst" | "destination" => self.target = value.to_owned(),
            "source" | "src" => self.source = value.to_owned(),
            "from" => self.from = value.to_owned(),
            "id" => self.id = value.to_owned(),
            "env" => self.env = value.to_owned(),
            "sharing" => self.sharing = Some(Sharing::parse(value).ok_or_else(invalid)?),
            "size" => self.size_bytes = Some(size::bytes(value).map_err(|_| invalid())?),
            "mode" => {
                let mode = u32::from_str_radix(value, 8).ok().filter(|mode| *mode <= 0o7777);
                self.mode = Some(mode.ok_or_else(invalid)?);
            }
            "uid" => self.uid = value.parse().map_err(|_| invalid())?,
            "gid" => self.gid = value.parse().map_err(|_| invalid())?,
            _ => {
                let suggestion = proposal(key, KEYS);
                return Err(format!("unexpected key '{key}' in '{text}'{suggestion}"));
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
        let all = [Self::Shared, Self::Private, Self::Locked];
        all.into_iter().find(|sharing| sharing.name().eq_ignore_ascii_case(name))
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
        // This also parses the network option of a build, which can be the ID of a predefined
        // network. `canonical_key` turns that into its name.
        match types::network::predefined::canonical_key(text) {
            "" | "default" => Ok(Self::Default),
            "none" => Ok(Self::None),
            "host" => Ok(Self::Host),
            _ => Err(format!("invalid network mode {text:?}: use default, none or host")),
        }
    }
}
