//! `swarmctl secret`: data that only the tasks of selected services can read.

use std::path::PathBuf;

use clap::Args;
use ctl_client::connection::connect::Connection;
use ctl_client::error::Error;
use ctl_client::flags::parse::key_value;
use ctl_client::output;
use proto::control as wire;
use seal::{Plain, SealKey};
use types::secret::Driver;
use types::{Secret, SecretId, SecretSpec, Service};

use crate::commands::content::commands::{self, ContentKind};
use crate::commands::content::{self, template_driver};

pub(crate) type Command = commands::Command<SecretId>;

/// Create a secret from a file or standard input
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl secret create db-password password.txt
  pwgen 32 1 | swarmctl secret create db-password -
  swarmctl secret create --template-driver golang app.conf app.conf.tmpl
  swarmctl secret create --driver vault --driver-opt path=kv/db db-password")]
pub(crate) struct Create {
    /// Secret name
    name: String,
    /// Secret file, or - for standard input; omit it with --driver
    file: Option<PathBuf>,
    /// Secret driver
    #[arg(short, long, value_name = "NAME")]
    driver: Option<String>,
    /// Secret driver option
    #[arg(long, value_name = "KEY=VALUE", value_parser = key_value, requires = "driver")]
    driver_opt: Vec<(String, String)>,
    /// Secret label
    #[arg(short, long, value_name = "KEY=VALUE", value_parser = key_value)]
    label: Vec<(String, String)>,
    // The parsed value is whether the content is a template.
    /// Template driver: golang
    #[arg(long, value_name = "DRIVER", value_parser = template_driver)]
    template_driver: Option<bool>,
}

impl ContentKind for SecretId {
    type Create = Create;

    // These texts appear in the help of the subcommands that secrets and configs share.
    const COMMAND: &'static str = "secret";
    const VALUE_NAME: &'static str = "SECRET";
    const EXAMPLE: &'static str = "db-password";

    fn describe(arguments: Create) -> Result<(SecretSpec, Option<Vec<u8>>), Error> {
        let data = match (&arguments.file, &arguments.driver) {
            (Some(file), None) => Some(content::read(file)?),
            (None, Some(_)) => None,
            (Some(_), Some(_)) => {
                return Err(Error::Usage(
                    "FILE cannot be used with --driver: the driver provides the content".to_owned(),
                ));
            }
            (None, None) => {
                return Err(Error::Usage("FILE is required: use - for standard input".to_owned()));
            }
        };
        let options = arguments.driver_opt.into_iter().collect();
        let spec = SecretSpec {
            name: arguments.name,
            labels: arguments.label.into_iter().collect(),
            driver: arguments.driver.map(|name| Driver { name, options }),
            templated: arguments.template_driver.unwrap_or_default(),
        };
        Ok((spec, data))
    }

    async fn create(
        connection: &Connection,
        spec: &SecretSpec,
        data: Option<Vec<u8>>,
    ) -> Result<String, Error> {
        let sealed = seal_for_manager(connection, &spec.name, data).await?;
        let request = wire::CreateSecretRequest { spec: Some(spec.into()), sealed };
        let response = connection.control().create_secret(request).await?;
        Ok(response.secret.unwrap_or_default().id)
    }

    async fn list(
        connection: &Connection,
        filters: Vec<wire::Filter>,
    ) -> Result<Vec<Secret>, Error> {
        let request = wire::ListSecretsRequest { filters };
        Ok(connection.control().list_secrets(request).await?.into_secrets()?)
    }

    async fn get(connection: &Connection, key: &str) -> Result<Secret, Error> {
        let request = wire::GetSecretRequest { key: key.to_owned() };
        Ok(connection.control().get_secret(request).await?.into_secret()?)
    }

    async fn update(
        connection: &Connection,
        changed: &Secret,
        data: Option<Vec<u8>>,
        services: Option<wire::ServiceSelection>,
    ) -> Result<Vec<Service>, Error> {
        let sealed = seal_for_manager(connection, &changed.spec.name, data).await?;
        let request = wire::UpdateSecretRequest {
            id: changed.id.to_string(),
            version: changed.meta.version.index,
            spec: Some((&changed.spec).into()),
            sealed,
            services,
        };
        let response = connection.control().update_secret(request).await?;
        output::warnings(&response.warnings);
        Ok(response.into_services()?)
    }

    async fn remove(connection: &Connection, key: String) -> Result<(), tonic::Status> {
        let request = wire::RemoveSecretRequest { key };
        connection.control().remove_secret(request).await.map(drop)
    }
}

/// Encrypts the data for the manager that handles the request, so that nothing that relays it
/// can read it. The result can only be decrypted together with the same `name`.
pub(crate) async fn seal_for_manager(
    connection: &Connection,
    name: &str,
    data: Option<Vec<u8>>,
) -> Result<Option<Vec<u8>>, Error> {
    match data {
        Some(data) => seal_with(seal_key(connection).await?, name, data).map(Some),
        None => Ok(None),
    }
}

/// Requests the public key with which data is sealed for the connected manager.
pub(crate) async fn seal_key(connection: &Connection) -> Result<SealKey, Error> {
    let request = wire::GetSealKeyRequest {};
    let response = connection.control().get_seal_key(request).await?;
    SealKey::try_from(&response.seal_key[..]).map_err(seal_error)
}

pub(crate) fn seal_with(key: SealKey, name: &str, data: Vec<u8>) -> Result<Vec<u8>, Error> {
    key.seal(name.as_bytes(), Plain::new(data)).map_err(seal_error)
}

fn seal_error(error: seal::Error) -> Error {
    Error::Failed(format!("failed to seal the secret: {error}"))
}
