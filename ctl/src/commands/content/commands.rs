//! The subcommands that `swarmctl secret` and `swarmctl config` share.

use std::fmt::{Debug, Display};
use std::path::PathBuf;

use clap::{Args, Subcommand};
use proto::control::{Filter as WireFilter, ServiceSelection};
use types::secret::{Content, ContentId};
use types::{Timestamp, filter};

use super::{COLUMNS, RestartFlags, change_labels, read, rows, show, wait};
use crate::commands::service::WaitFlags;
use crate::connection::connect::{Connection, Host};
use crate::error::{Error, STALE_RETRIES_MAX};
use crate::flags::filter::checked;
use crate::flags::list::{ListFlags, help};
use crate::flags::parse::key_value;
use crate::output;
use crate::output::format::Format;

/// The ID of a secret or config, and the requests for them.
pub(crate) trait ContentKind: Copy + Display + Into<ContentId> {
    /// The arguments of `create`.
    type Create: Args + Debug;

    /// Name of the command.
    const COMMAND: &'static str;
    /// Placeholder for an object in the help.
    const VALUE_NAME: &'static str;
    /// Name of an object in the examples.
    const EXAMPLE: &'static str;

    async fn create(command: Self::Create, host: &Host) -> Result<(), Error>;

    async fn list(
        connection: &Connection,
        filters: Vec<WireFilter>,
    ) -> Result<Vec<Content<Self>>, Error>;

    async fn get(connection: &Connection, key: &str) -> Result<Content<Self>, Error>;

    /// Writes the labels and the new data, if any. Returns the services that receive it.
    async fn update(
        connection: &Connection,
        changed: &Content<Self>,
        data: Option<Vec<u8>>,
        services: Option<ServiceSelection>,
    ) -> Result<Vec<proto::objects::Service>, Error>;

    async fn remove(connection: &Connection, key: String) -> Result<(), tonic::Status>;
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command<Id: ContentKind> {
    Create(Id::Create),
    #[command(
        about = text::<Id>("Display detailed information on one or more {kind}s"),
        mut_arg("keys", |keys| keys.value_name(Id::VALUE_NAME)),
        after_help = text::<Id>("Examples:
  swarmctl {kind} inspect {name}
  swarmctl {kind} inspect --pretty {name}
  swarmctl {kind} inspect --format '{{.Spec.Labels}}' {name}")
    )]
    Inspect(Inspect),
    #[command(
        about = text::<Id>("List {kind}s"),
        alias = "list",
        after_help = text::<Id>("Examples:
  swarmctl {kind} ls
  swarmctl {kind} ls --filter label=owner=ops
  swarmctl {kind} ls --format '{{.Name}} {{.Version}}'")
    )]
    Ls(Ls),
    #[command(
        about = text::<Id>("Remove one or more {kind}s"),
        alias = "remove",
        mut_arg("keys", |keys| keys.value_name(Id::VALUE_NAME)),
        after_help = text::<Id>("Examples:
  swarmctl {kind} rm {name}
  swarmctl {kind} rm one two")
    )]
    Rm(Rm),
    #[command(
        about = text::<Id>("Update a {kind}'s labels, or its content and the services that use it"),
        mut_arg("key", |key| key.value_name(Id::VALUE_NAME)),
        after_help = text::<Id>("Examples:
  swarmctl {kind} update {name} new.txt         Create a version and restart the services
  swarmctl {kind} update --detach {name} -      Read standard input and do not wait
  swarmctl {kind} update --no-restart {name} new.txt
  swarmctl {kind} update --service web {name}   Restart one service with the newest version
  swarmctl {kind} update --label-add owner=ops {name}")
    )]
    Update(Update),
}

impl<Id: ContentKind> Command<Id> {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        match self {
            Self::Create(command) => Id::create(command, host).await,
            Self::Inspect(command) => command.run::<Id>(host).await,
            Self::Ls(command) => command.run::<Id>(host).await,
            Self::Rm(command) => command.run::<Id>(host).await,
            Self::Update(command) => command.run::<Id>(host).await,
        }
    }
}

/// A text of the help for secrets or for configs.
fn text<Id: ContentKind>(template: &str) -> String {
    template.replace("{kind}", Id::COMMAND).replace("{name}", Id::EXAMPLE)
}

#[derive(Args, Debug)]
pub(crate) struct Inspect {
    /// Name, ID or unique ID prefix
    #[arg(required = true, value_name = "NAME")]
    keys: Vec<String>,
    /// Format output as json or a Go template such as {{.Spec.Name}}
    #[arg(short, long)]
    format: Option<Format>,
    /// Print the information in a human-friendly format
    #[arg(long, conflicts_with = "format")]
    pretty: bool,
}

impl Inspect {
    async fn run<Id: ContentKind>(self, host: &Host) -> Result<(), Error> {
        let connection = host.connect().await?;
        let mut contents: Vec<Content<Id>> = vec![];
        let mut errors = vec![];
        for key in &self.keys {
            match Id::get(&connection, key).await {
                Ok(found) => contents.push(found),
                Err(error) => errors.push(error),
            }
        }
        show(&contents, self.pretty, self.format.as_ref())?;
        Error::join(errors)
    }
}

#[derive(Args, Debug)]
#[command(mut_args(help("id, name or label", "{{.ID}} {{.Name}}")))]
pub(crate) struct Ls {
    #[command(flatten)]
    list: ListFlags,
}

impl Ls {
    async fn run<Id: ContentKind>(self, host: &Host) -> Result<(), Error> {
        let filters = checked(&self.list.filters, filter::CONTENT)?;
        let list = Id::list(&host.connect().await?, filters).await?;
        self.list.print(&COLUMNS, rows(list, Timestamp::now()))
    }
}

#[derive(Args, Debug)]
pub(crate) struct Rm {
    /// Name, ID or unique ID prefix
    #[arg(required = true, value_name = "NAME")]
    keys: Vec<String>,
}

impl Rm {
    async fn run<Id: ContentKind>(self, host: &Host) -> Result<(), Error> {
        let connection = host.connect().await?;
        output::each(self.keys, async |key| Id::remove(&connection, key).await).await
    }
}

#[derive(Args, Debug)]
pub(crate) struct Update {
    /// Name, ID or unique ID prefix
    #[arg(index = 1, value_name = "NAME")]
    key: String,
    /// File with new content, or - for standard input
    #[arg(index = 2)]
    file: Option<PathBuf>,
    /// Add or update a label
    #[arg(long, value_name = "KEY=VALUE", value_parser = key_value)]
    label_add: Vec<(String, String)>,
    /// Remove a label
    #[arg(long, value_name = "KEY")]
    label_rm: Vec<String>,
    #[command(flatten)]
    restart: RestartFlags,
    #[command(flatten)]
    wait: WaitFlags,
}

impl Update {
    async fn run<Id: ContentKind>(self, host: &Host) -> Result<(), Error> {
        let changes_services = self.file.is_some() || self.restart.has_services();
        if !changes_services && self.label_add.is_empty() && self.label_rm.is_empty() {
            return Err(Error::Usage(format!(
                "nothing to change: see 'swarmctl {} update --help'",
                Id::COMMAND
            )));
        }
        let data = self.file.as_deref().map(read).transpose()?;
        let connection = host.connect().await?;
        let id = Id::get(&connection, &self.key).await?.id.into();
        if changes_services && !self.restart.confirm(&connection, id).await? {
            return Ok(());
        }
        let mut tries = 0;
        loop {
            let mut found = Id::get(&connection, &self.key).await?;
            change_labels(&mut found.spec.labels, &self.label_rm, &self.label_add)?;
            let services = self.restart.selection();
            match Id::update(&connection, &found, data.clone(), services).await {
                Ok(services) => {
                    output::line(&self.key)?;
                    return wait(&connection, self.wait, services).await;
                }
                Err(error) if error.is_stale() && tries < STALE_RETRIES_MAX => tries += 1,
                Err(error) => return Err(error),
            }
        }
    }
}
