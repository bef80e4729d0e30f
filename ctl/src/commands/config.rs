//! `swarmctl config`: data that tasks can read, such as configuration files.

use std::path::PathBuf;

use clap::Args;
use ctl_client::connection::connect::Connection;
use ctl_client::error::Error;
use ctl_client::flags::parse::key_value;
use ctl_client::output;
use proto::control as wire;
use types::{Config, ConfigId, ConfigSpec, Service};

use crate::commands::content::commands::{self, ContentKind};
use crate::commands::content::{self, template_driver};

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

impl ContentKind for ConfigId {
    type Create = Create;

    const COMMAND: &'static str = "config";
    const VALUE_NAME: &'static str = "CONFIG";
    const EXAMPLE: &'static str = "app.conf";

    fn describe(arguments: Create) -> Result<(ConfigSpec, Option<Vec<u8>>), Error> {
        let spec = ConfigSpec {
            name: arguments.name,
            labels: arguments.label.into_iter().collect(),
            driver: None,
            // The parser of the flag yields true for `golang`, and false for an empty value.
            templated: arguments.template_driver.unwrap_or_default(),
        };
        Ok((spec, Some(content::read(&arguments.file)?)))
    }

    async fn create(
        connection: &Connection,
        spec: &ConfigSpec,
        data: Option<Vec<u8>>,
    ) -> Result<String, Error> {
        let data = data.unwrap_or_default();
        let request = wire::CreateConfigRequest { spec: Some(spec.into()), data };
        Ok(connection.control().create_config(request).await?.config.unwrap_or_default().id)
    }

    async fn list(
        connection: &Connection,
        filters: Vec<wire::Filter>,
    ) -> Result<Vec<Config>, Error> {
        let request = wire::ListConfigsRequest { filters };
        Ok(connection.control().list_configs(request).await?.into_configs()?)
    }

    async fn get(connection: &Connection, key: &str) -> Result<Config, Error> {
        let request = wire::GetConfigRequest { key: key.to_owned() };
        Ok(connection.control().get_config(request).await?.into_config()?)
    }

    async fn update(
        connection: &Connection,
        changed: &Config,
        data: Option<Vec<u8>>,
        services: Option<wire::ServiceSelection>,
    ) -> Result<Vec<Service>, Error> {
        let request = wire::UpdateConfigRequest {
            id: changed.id.to_string(),
            version: changed.meta.version.index,
            spec: Some((&changed.spec).into()),
            data,
            services,
        };
        let response = connection.control().update_config(request).await?;
        output::warnings(&response.warnings);
        Ok(response.into_services()?)
    }

    async fn remove(connection: &Connection, key: String) -> Result<(), tonic::Status> {
        let request = wire::RemoveConfigRequest { key };
        connection.control().remove_config(request).await.map(drop)
    }
}
