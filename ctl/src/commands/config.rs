//! `swarmctl config`: data that tasks can read, such as configuration files.

use std::path::PathBuf;

use clap::Args;
use proto::control as wire;
use types::{Config, ConfigId, ConfigSpec};

use crate::commands::content::commands::{self, ContentKind};
use crate::commands::content::{self, template_driver};
use crate::connection::connect::{Connection, Host};
use crate::error::Error;
use crate::flags::parse::key_value;
use crate::output;

/// The subcommands of `swarmctl config`.
pub(crate) type Command = commands::Command<ConfigId>;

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
        let response = connection.control().create_config(request).await?;
        Ok(output::line(response.config.unwrap_or_default().id)?)
    }
}

impl ContentKind for ConfigId {
    type Create = Create;

    const COMMAND: &'static str = "config";
    const VALUE_NAME: &'static str = "CONFIG";
    const EXAMPLE: &'static str = "app.conf";

    async fn create(command: Create, host: &Host) -> Result<(), Error> {
        command.run(host).await
    }

    async fn list(
        connection: &Connection,
        filters: Vec<wire::Filter>,
    ) -> Result<Vec<Config>, Error> {
        let request = wire::ListConfigsRequest { filters };
        let list = connection.control().list_configs(request).await?;
        let found = list.configs.into_iter();
        Ok(found.map(Config::try_from).collect::<Result<_, _>>()?)
    }

    async fn get(connection: &Connection, key: &str) -> Result<Config, Error> {
        let key = key.to_owned();
        let request = wire::GetConfigRequest { key };
        let found = connection.control().get_config(request).await?;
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
        Ok(updated.services)
    }

    async fn remove(connection: &Connection, key: String) -> Result<(), tonic::Status> {
        let request = wire::RemoveConfigRequest { key };
        connection.control().remove_config(request).await.map(drop)
    }
}
