//! `swarmctl config`: data that tasks can read, such as configuration files.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use proto::control as wire;
use types::{Config, ConfigId, ConfigSpec};

use crate::commands::content::commands::{ContentKind, Inspect, Ls, Rm, Update};
use crate::commands::content::{self, template_driver};
use crate::connection::connect::{Connection, Host};
use crate::error::Error;
use crate::flags::parse::key_value;
use crate::output;

/// The subcommands of `swarmctl config`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    Create(Create),
    /// Display detailed information on one or more configs
    #[command(mut_arg("keys", |it| it.value_name("CONFIG")), after_help = "Examples:
  swarmctl config inspect app.conf
  swarmctl config inspect --pretty app.conf
  swarmctl config inspect --format '{{.Spec.Labels}}' app.conf")]
    Inspect(Inspect),
    /// List configs
    #[command(
        alias = "list",
        after_help = "Examples:
  swarmctl config ls
  swarmctl config ls --filter label=owner=ops
  swarmctl config ls --format '{{.Name}} {{.Version}}'"
    )]
    Ls(Ls),
    /// Remove one or more configs
    #[command(alias = "remove", mut_arg("keys", |it| it.value_name("CONFIG")), after_help = "Examples:
  swarmctl config rm app.conf
  swarmctl config rm one two")]
    Rm(Rm),
    /// Update a config's labels, or its content and the services that use it
    #[command(mut_arg("key", |it| it.value_name("CONFIG")), after_help = "Examples:
  swarmctl config update app.conf new.txt         Create a version and restart the services
  swarmctl config update --detach app.conf -      Read standard input and do not wait
  swarmctl config update --no-restart app.conf new.txt
  swarmctl config update --service web app.conf   Restart one service with the newest version
  swarmctl config update --label-add owner=ops app.conf")]
    Update(Update),
}

impl Command {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        match self {
            Self::Create(command) => command.run(host).await,
            Self::Inspect(command) => command.run::<ConfigId>(host).await,
            Self::Ls(command) => command.run::<ConfigId>(host).await,
            Self::Rm(command) => command.run::<ConfigId>(host).await,
            Self::Update(command) => command.run::<ConfigId>(host).await,
        }
    }
}

/// Create a config from a file or standard input
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl config create nginx.conf ./nginx.conf
  swarmctl config create --template-driver golang app.conf app.conf.tmpl")]
pub(crate) struct Create {
    /// Config name
    name: String,
    /// Config file, or - for standard input
    file: PathBuf,
    /// Config label
    #[arg(short, long, value_name = "KEY=VALUE", value_parser = key_value)]
    label: Vec<(String, String)>,
    /// Template driver: golang
    #[arg(long, value_name = "DRIVER", value_parser = template_driver)]
    template_driver: Option<bool>,
}

impl Create {
    async fn run(self, host: &Host) -> Result<(), Error> {
        let spec = ConfigSpec {
            name: self.name,
            labels: self.label.into_iter().collect(),
            driver: None,
            templated: self.template_driver.unwrap_or_default(),
        };
        let request = wire::CreateConfigRequest {
            spec: Some((&spec).into()),
            data: content::read(&self.file)?,
        };
        let connection = host.connect().await?;
        let response = connection
            .control()
            .create_config(request)
            .await?
            .into_inner();
        Ok(output::line(response.config.unwrap_or_default().id)?)
    }
}

impl ContentKind for ConfigId {
    const COMMAND: &'static str = "config";

    async fn list(
        connection: &Connection,
        filters: Vec<wire::Filter>,
    ) -> Result<Vec<Config>, Error> {
        let request = wire::ListConfigsRequest { filters };
        let list = connection.control().list_configs(request).await?;
        let found = list.into_inner().configs.into_iter();
        Ok(found.map(Config::try_from).collect::<Result<_, _>>()?)
    }

    async fn get(connection: &Connection, key: &str) -> Result<Config, Error> {
        let key = key.to_owned();
        let request = wire::GetConfigRequest { key };
        let found = connection.control().get_config(request).await?.into_inner();
        Ok(Config::try_from(found.config.unwrap_or_default())?)
    }

    async fn update(
        connection: &Connection,
        changed: &Config,
        data: Option<Vec<u8>>,
        services: Option<wire::ServiceSelection>,
    ) -> Result<Vec<proto::objects::Service>, Error> {
        let request = wire::UpdateConfigRequest {
            id: changed.id.to_string(),
            version: changed.meta.version.index,
            spec: Some((&changed.spec).into()),
            data,
            services,
        };
        let updated = connection.control().update_config(request).await?;
        Ok(updated.into_inner().services)
    }

    async fn remove(connection: &Connection, key: String) -> Result<(), tonic::Status> {
        let request = wire::RemoveConfigRequest { key };
        connection.control().remove_config(request).await.map(drop)
    }
}
