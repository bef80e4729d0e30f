//! `swarmctl secret`: data that only the tasks of selected services can read.

use std::path::PathBuf;

use clap::Args;
use proto::control as wire;
use seal::{Plain, SealKey};
use types::secret::Driver;
use types::{Secret, SecretId, SecretSpec, Service};

use crate::commands::content::commands::{self, ContentKind};
use crate::commands::content::{self, template_driver};
use crate::connection::connect::Connection;
use crate::error::Error;
use crate::flags::parse::key_value;

/// The subcommands of `swarmctl secret`.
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
        let sealed = seal(connection, &spec.name, data).await?;
        let request = wire::CreateSecretRequest { spec: Some(spec.into()), sealed };
        Ok(connection.control().create_secret(request).await?.secret.unwrap_or_default().id)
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
        let sealed = seal(connection, &changed.spec.name, data).await?;
        let request = wire::UpdateSecretRequest {
            id: changed.id.to_string(),
            version: changed.meta.version.index,
            spec: Some((&changed.spec).into()),
            sealed,
            services,
        };
        Ok(connection.control().update_secret(request).await?.into_services()?)
    }

    async fn remove(connection: &Connection, key: String) -> Result<(), tonic::Status> {
        let request = wire::RemoveSecretRequest { key };
        connection.control().remove_secret(request).await.map(drop)
    }
}

/// Encrypts the content for the manager that handles the request, so that nothing that relays it
/// can read it. The result can only be decrypted together with the same `name`.
pub(crate) async fn seal(
    connection: &Connection,
    name: &str,
    content: Option<Vec<u8>>,
) -> Result<Option<Vec<u8>>, Error> {
    match content {
        Some(content) => seal_with(seal_key(connection).await?, name, content).map(Some),
        None => Ok(None),
    }
}

/// Requests the key with which content is sealed for the connected manager.
pub(crate) async fn seal_key(connection: &Connection) -> Result<SealKey, Error> {
    let request = wire::GetSealKeyRequest {};
    let key = connection.control().get_seal_key(request).await?;
    SealKey::try_from(&key.seal_key[..]).map_err(failed)
}

/// Seals the content of a secret with this name.
pub(crate) fn seal_with(key: SealKey, name: &str, content: Vec<u8>) -> Result<Vec<u8>, Error> {
    key.seal(name.as_bytes(), Plain::new(content)).map_err(failed)
}

fn failed(error: seal::Error) -> Error {
    Error::Failed(format!("failed to seal the secret: {error}"))
}
