//! The subcommands that `swarmctl secret` and `swarmctl config` share.

use std::fmt::{Debug, Display};
use std::path::PathBuf;

use clap::{Args, Subcommand};
use ctl_client::connection::connect::{Connection, Host};
use ctl_client::error::{Error, retry_if_stale};
use ctl_client::flags::filter::checked;
use ctl_client::flags::list::{ListFlags, help};
use ctl_client::flags::parse::key_value;
use ctl_client::objections::StopAnyway;
use ctl_client::output;
use ctl_client::output::format::Format;
use ctl_client::output::object::find_each;
use proto::control::{Filter as WireFilter, ServiceSelection};
use types::secret::{Content, ContentId, ContentSpec};
use types::{Service, Timestamp, filter};

use super::{COLUMNS, RestartFlags, change_labels, read, rows, show, wait_for_services};
use crate::commands::service::WaitFlags;

/// The differences between secrets and configs. `SecretId` and `ConfigId` implement it.
pub(crate) trait ContentKind: Copy + Display + Into<ContentId> {
    /// The arguments of `create`.
    type Create: Args + Debug;

    /// Name of the command.
    const COMMAND: &'static str;
    /// Placeholder for an object in the help.
    const VALUE_NAME: &'static str;
    /// Name of an object in the examples.
    const EXAMPLE: &'static str;

    /// The spec and the data that the arguments of `create` describe. A secret with a driver has no
    /// data.
    fn describe(arguments: Self::Create) -> Result<(ContentSpec, Option<Vec<u8>>), Error>;

    /// Stores a new object, and returns its ID.
    async fn create(
        connection: &Connection,
        spec: &ContentSpec,
        data: Option<Vec<u8>>,
    ) -> Result<String, Error>;

    async fn list(
        connection: &Connection,
        filters: Vec<WireFilter>,
    ) -> Result<Vec<Content<Self>>, Error>;

    async fn get(connection: &Connection, key: &str) -> Result<Content<Self>, Error>;

    /// Writes the labels and the new data, if any. `services` limits which services restart; `None`
    /// means all that use the object. Returns the services that receive the data.
    async fn update(
        connection: &Connection,
        changed: &Content<Self>,
        data: Option<Vec<u8>>,
        services: Option<ServiceSelection>,
    ) -> Result<Vec<Service>, Error>;

    async fn remove(connection: &Connection, key: String) -> Result<(), tonic::Status>;
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command<Id: ContentKind> {
    Create(Id::Create),
    #[command(
        about = help_text::<Id>("Display detailed information on one or more {kind}s"),
        mut_arg("keys", |keys| keys.value_name(Id::VALUE_NAME)),
        after_help = help_text::<Id>("Examples:
  swarmctl {kind} inspect {name}
  swarmctl {kind} inspect --pretty {name}
  swarmctl {kind} inspect --format '{{.Spec.Labels}}' {name}")
    )]
    Inspect(Inspect),
    #[command(
        about = help_text::<Id>("List {kind}s"),
        alias = "list",
        after_help = help_text::<Id>("Examples:
  swarmctl {kind} ls
  swarmctl {kind} ls --filter label=owner=ops
  swarmctl {kind} ls --format '{{.Name}} {{.Version}}'")
    )]
    Ls(Ls),
    #[command(
        about = help_text::<Id>("Remove one or more {kind}s"),
        alias = "remove",
        mut_arg("keys", |keys| keys.value_name(Id::VALUE_NAME)),
        after_help = help_text::<Id>("Examples:
  swarmctl {kind} rm {name}
  swarmctl {kind} rm one two")
    )]
    Rm(Rm),
    #[command(
        about = help_text::<Id>("Update a {kind}'s labels, or its content and the services that use it"),
        mut_arg("key", |key| key.value_name(Id::VALUE_NAME)),
        after_help = help_text::<Id>("Examples:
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
            Self::Create(arguments) => {
                let (spec, data) = Id::describe(arguments)?;
                let id = Id::create(&host.connect().await?, &spec, data).await?;
                Ok(output::line(id)?)
            }
            Self::Inspect(command) => command.run::<Id>(host).await,
            Self::Ls(command) => command.run::<Id>(host).await,
            Self::Rm(command) => command.run::<Id>(host).await,
            Self::Update(command) => command.run::<Id>(host).await,
        }
    }
}

/// Fills `{kind}` and `{name}` in a help text with the words for secrets or for configs.
fn help_text<Id: ContentKind>(template: &str) -> String {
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
        let (contents, errors) =
            find_each(self.keys, async |key| Id::get(&connection, &key).await).await;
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
        let contents = Id::list(&host.connect().await?, filters).await?;
        self.list.print(&COLUMNS, rows(contents, Timestamp::now()))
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
    objections: StopAnyway,
    #[command(flatten)]
    wait: WaitFlags,
}

impl Update {
    async fn run<Id: ContentKind>(self, host: &Host) -> Result<(), Error> {
        let restarts_services = self.file.is_some() || self.restart.has_services();
        if !restarts_services && self.label_add.is_empty() && self.label_rm.is_empty() {
            return Err(Error::Usage(format!(
                "nothing to change: see 'swarmctl {} update --help'",
                Id::COMMAND
            )));
        }
        let data = self.file.as_deref().map(read).transpose()?;
        let connection = host.connect().await?;
        let stored = Id::get(&connection, &self.key).await?;
        if restarts_services && !self.restart.confirm(&connection, stored.id.into()).await? {
            return Ok(());
        }
        // If another client changes the object in between, it is read and written again.
        let mut services = retry_if_stale(async || {
            let mut content = Id::get(&connection, &self.key).await?;
            change_labels(&mut content.spec.labels, &self.label_rm, &self.label_add)?;
            Id::update(&connection, &content, data.clone(), self.restart.selection()).await
        })
        .await?;
        if restarts_services {
            // A repetition changes no service, but the updates of the first command may still wait.
            let mut waiting = self.restart.unfinished(&connection, stored.id.into()).await?;
            waiting.retain(|other| services.iter().all(|service| service.id != other.id));
            services.extend(waiting);
        }
        self.objections.apply(&connection, services.iter().map(|user| user.id.as_str())).await?;
        output::line(&self.key)?;
        if data.is_some() {
            crate::commands::route::warn_of_old_passwords(&connection, &stored.spec.name).await;
        }
        wait_for_services(&connection, self.wait, services).await
    }
}
