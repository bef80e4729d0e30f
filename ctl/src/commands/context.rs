//! `swarmctl context`: manages the named daemons and clusters to which `swarmctl` can connect.

use std::io::Read as _;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::{Args, Subcommand};
use ctl_client::connection::context::{
    ContextStore, DEFAULT, Document, Endpoint, LEN_MAX, read_bounded, write_new,
};
use ctl_client::error::Error;
use ctl_client::output;
use ctl_client::output::format::{
    Column, Format, hidden, print_list, print_objects, row, shown, table_only,
};
use serde_json::{Value, json};

/// The subcommands of `swarmctl context`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    Create(Create),
    #[command(alias = "list")]
    Ls(Ls),
    Use(Use),
    Show(Show),
    Inspect(Inspect),
    Update(Update),
    #[command(alias = "remove")]
    Rm(Rm),
    Export(Export),
    Import(Import),
}

impl Command {
    /// Runs the command. `current` is the context that other commands use, or empty with `--host`.
    pub(crate) fn run(self, current: &str) -> Result<(), Error> {
        let store = ContextStore::of_user()?;
        match self {
            Self::Create(command) => command.run(&store),
            Self::Ls(command) => command.run(&store, current),
            Self::Use(command) => command.run(&store),
            Self::Show(_) => Ok(output::line(current)?),
            Self::Inspect(command) => command.run(&store, current),
            Self::Update(command) => command.run(&store),
            Self::Rm(command) => command.run(&store),
            Self::Export(command) => command.run(&store),
            Self::Import(command) => command.run(&store),
        }
    }
}

/// Create a context
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl context create lab --host ssh://root@10.0.0.1
  swarmctl context create prod --manager 10.0.0.1:2377 --manager 10.0.0.2:2377 \\
    --root ca.pem --cert cert.pem --key key.pem

`swarmctl client create` writes a file for `swarmctl context import`.")]
pub(crate) struct Create {
    /// Context name
    name: String,
    /// Description of the context
    #[arg(long, default_value = "", hide_default_value = true)]
    description: String,
    /// Daemon to connect to: unix:///PATH or ssh://[USER@]HOST
    #[arg(long, alias = "docker", value_name = "HOST", value_parser = parse_address)]
    #[arg(required_unless_present_any = ["managers", "from"])]
    host: Option<String>,
    /// Copy the address and the keys of this context
    #[arg(long, value_name = "NAME", conflicts_with_all = ["host", "managers"])]
    from: Option<String>,
    /// Address of a remote manager; repeatable
    #[arg(long = "manager", value_name = "HOST:PORT", conflicts_with = "host", requires_all = ["root", "cert", "key"])]
    managers: Vec<String>,
    /// PEM file with the root CA certificates
    #[arg(long, value_name = "FILE")]
    root: Option<PathBuf>,
    /// PEM file with the client certificate
    #[arg(long, value_name = "FILE")]
    cert: Option<PathBuf>,
    /// PEM file with the private key
    #[arg(long, value_name = "FILE")]
    key: Option<PathBuf>,
}

impl Create {
    fn run(self, store: &ContextStore) -> Result<(), Error> {
        let endpoint = match (self.host, &self.from) {
            (Some(host), _) => Endpoint::Socket { host },
            (None, Some(name)) => store.read(name)?.endpoint,
            (None, None) => Endpoint::Remote {
                managers: self.managers,
                root: read_pem(self.root.as_deref())?,
                certificate: read_pem(self.cert.as_deref())?,
                key: read_pem(self.key.as_deref())?,
            },
        };
        let document = Document {
            version: types::FormatVersion,
            name: self.name,
            description: self.description,
            endpoint,
        };
        document.check()?;
        store.create(&document)?;
        Ok(output::line(document.name)?)
    }
}

/// Update a context
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl context update lab --host ssh://root@10.0.0.2")]
pub(crate) struct Update {
    /// Context name
    name: String,
    /// Description of the context
    #[arg(long)]
    description: Option<String>,
    /// Daemon to connect to: unix:///PATH or ssh://[USER@]HOST
    #[arg(long, alias = "docker", value_name = "HOST", value_parser = parse_address)]
    host: Option<String>,
}

impl Update {
    fn run(self, store: &ContextStore) -> Result<(), Error> {
        let mut document = store.read(&self.name)?;
        if let Some(description) = self.description {
            document.description = description;
        }
        if let Some(host) = self.host {
            if matches!(document.endpoint, Endpoint::Remote { .. }) {
                return Err(Error::Usage(format!(
                    "context {:?} has the key for remote managers, which --host would delete: \
                     create another context",
                    self.name
                )));
            }
            document.endpoint = Endpoint::Socket { host };
        }
        document.check()?;
        store.update(&document)?;
        Ok(output::line(document.name)?)
    }
}

/// Reads the address of a daemon, also in the form of Docker's flag: `--docker host=ADDRESS`.
fn parse_address(text: &str) -> Result<String, String> {
    match text.strip_prefix("host=") {
        Some(host) if host.contains(',') => {
            Err("only host=ADDRESS is supported: use --manager for certificates".to_owned())
        }
        Some(host) => Ok(host.to_owned()),
        None => Ok(text.to_owned()),
    }
}

/// Reads the file of `--root`, `--cert` or `--key`.
fn read_pem(path: Option<&Path>) -> Result<String, Error> {
    let path = path.expect("clap requires it with --manager");
    read_bounded(path).map_err(Error::at(path))
}

const COLUMNS: [Column; 7] = [
    // An asterisk marks the current context.
    table_only("MarkedName", "NAME"),
    shown("Role", "ROLE"),
    shown("Expires", "EXPIRES"),
    shown("Endpoint", "ENDPOINT"),
    shown("Description", "DESCRIPTION"),
    hidden("Name", "NAME"),
    hidden("Current", "CURRENT"),
];

/// List contexts
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl context ls
  swarmctl context ls --format '{{.Name}} {{.Endpoint}}'")]
pub(crate) struct Ls {
    /// Format output as table, json or a Go template such as {{.Name}} {{.Endpoint}}
    #[arg(long)]
    format: Option<Format>,
    /// Only display names
    #[arg(short, long)]
    quiet: bool,
}

impl Ls {
    fn run(self, store: &ContextStore, current: &str) -> Result<(), Error> {
        let mut names = vec![DEFAULT.to_owned()];
        names.extend(store.names()?);
        let rows = names.iter().map(|name| {
            let is_current = name == current;
            let mark = if is_current { " *" } else { "" };
            // Damaged contexts are listed, too, so that users can remove them.
            let (role, expires, endpoint, description) = match store.read(name) {
                Ok(document) => {
                    // Only a context for remote managers has an identity: its client certificate.
                    let identity = document.identity();
                    let role =
                        identity.map(|identity| identity.role.to_string()).unwrap_or_default();
                    let expires = identity.map(|identity| identity.cert_not_after.to_string());
                    let endpoint = document.address();
                    (role, expires.unwrap_or_default(), endpoint, document.description)
                }
                Err(error) => (String::new(), String::new(), String::new(), error.to_string()),
            };
            let values = [
                format!("{name}{mark}").into(),
                role.into(),
                expires.into(),
                endpoint.into(),
                description.into(),
                name.as_str().into(),
                Value::from(is_current),
            ];
            row(&COLUMNS, values)
        });
        print_list(&COLUMNS, rows.collect(), self.format.as_ref(), self.quiet)
    }
}

/// Set the current context
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl context use prod
  swarmctl context use default      Use the daemon on this host")]
pub(crate) struct Use {
    /// Context name
    name: String,
}

impl Use {
    fn run(self, store: &ContextStore) -> Result<(), Error> {
        store.use_context(&self.name)?;
        Ok(output::line(self.name)?)
    }
}

/// Print the name of the current context
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl context show")]
pub(crate) struct Show {}

/// Display contexts without their private keys
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl context inspect
  swarmctl context inspect prod --format '{{.Expires}}'")]
pub(crate) struct Inspect {
    /// Context name [default: the current context]
    #[arg(value_name = "NAME")]
    names: Vec<String>,
    /// Format output as json or a Go template such as {{.Endpoint}}
    #[arg(short, long)]
    format: Option<Format>,
}

impl Inspect {
    fn run(self, store: &ContextStore, current: &str) -> Result<(), Error> {
        let names = if self.names.is_empty() { vec![current.to_owned()] } else { self.names };
        let mut objects = vec![];
        for name in names {
            let document = store.read(&name)?;
            let identity = document.identity();
            objects.push(json!({
                "Name": document.name,
                "Description": document.description,
                "Endpoint": document.address(),
                "ClientID": identity.map(|identity| identity.client_id.to_string()),
                "ClusterID": identity.map(|identity| identity.cluster_id.to_string()),
                "Role": identity.map(|identity| identity.role.to_string()),
                "Expires": identity.map(|identity| identity.cert_not_after.to_string()),
            }));
        }
        print_objects(&objects, self.format.as_ref())
    }
}

/// Remove contexts; does not revoke client certificates
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl context rm lab
  swarmctl context rm --force prod      Remove the current context")]
pub(crate) struct Rm {
    /// Context name
    #[arg(required = true, value_name = "NAME")]
    names: Vec<String>,
    /// Remove a context that is in use
    #[arg(short, long)]
    force: bool,
}

impl Rm {
    fn run(self, store: &ContextStore) -> Result<(), Error> {
        let mut errors = vec![];
        for name in self.names {
            match store.remove(&name, self.force) {
                Ok(()) => output::line(name)?,
                Err(error) => errors.push(error),
            }
        }
        Error::join(errors)
    }
}

/// Export a context, including its private key
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl context export prod
  swarmctl context export prod - | ssh laptop swarmctl context import prod -")]
pub(crate) struct Export {
    /// Context name
    name: String,
    /// Output file, or - for standard output [default: NAME.context]
    file: Option<PathBuf>,
}

impl Export {
    fn run(self, store: &ContextStore) -> Result<(), Error> {
        let document = store.read(&self.name)?;
        let file = self.file.unwrap_or_else(|| PathBuf::from(format!("{}.context", self.name)));
        save(&document.text(), &file)
    }
}

/// The text of a context as one word of Base64, which a CI system can mask in its logs.
pub(crate) fn to_one_line(text: &str) -> String {
    STANDARD.encode(text) + "\n"
}

/// `None` for any other text, such as the usual form, whose braces Base64 lacks. A terminal may have
/// wrapped the word.
fn from_one_line(line: &str) -> Option<String> {
    let word: String = line.split_whitespace().collect();
    String::from_utf8(STANDARD.decode(word).ok()?).ok()
}

/// Writes a context to a new file, or to standard output for `-`.
pub(crate) fn save(text: &str, file: &Path) -> Result<(), Error> {
    if file == Path::new("-") {
        return Ok(output::write(text)?);
    }
    write_new(file, text.as_bytes()).map_err(Error::at(file))?;
    output::note(format!("Written to {}. The file contains a private key.", file.display()));
    Ok(())
}

/// Import a context from a file
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl context import prod prod.context
  ssh manager swarmctl client create laptop --role operator -o - | swarmctl context import prod -")]
pub(crate) struct Import {
    /// Context name
    name: String,
    /// Context file, or - for standard input
    file: PathBuf,
}

impl Import {
    fn run(self, store: &ContextStore) -> Result<(), Error> {
        let text_or_error = if self.file == Path::new("-") {
            types::text_file::read(std::io::stdin().take(LEN_MAX))
        } else {
            read_bounded(&self.file)
        };
        let text = text_or_error.map_err(|source| Error::File { path: self.file, source })?;
        let mut document = Document::parse(&from_one_line(&text).unwrap_or(text))?;
        document.name = self.name;
        store.create(&document)?;
        Ok(output::line(document.name)?)
    }
}
