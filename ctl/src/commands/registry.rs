//! `swarmctl registry`, which manages the credentials that the nodes use, and the flags that
//! send the user's own credentials with a service.

pub(crate) mod login;
pub(crate) mod logout;

use clap::{Args, Subcommand};
use ctl_client::connection::connect::{Connection, Host};
use ctl_client::credentials::{DOCKER_HUB, credentials, json, read_credentials};
use ctl_client::error::Error;
use ctl_client::output;
use ctl_client::output::format::{Column, Format, print_list, row, shown};
use ctl_client::output::human;
use proto::control as wire;
use seal::CREDENTIALS_CONTEXT;
use types::image::ImageName;
use types::{ServiceSpec, Timestamp};

use crate::commands::secret::{seal_for_manager, seal_key, seal_with};

const COLUMNS: [Column; 3] = [
    shown("Registry", "REGISTRY"),
    shown("Username", "USERNAME"),
    shown("UpdatedSince", "UPDATED"),
];

/// Flags for the image of a service.
#[derive(Args, Clone, Copy, Debug, Default)]
pub(crate) struct ImageFlags {
    /// Do not query the registry to resolve image digest and supported platforms
    #[arg(long)]
    no_resolve_image: bool,
    /// Send registry authentication details to the nodes that run the service
    #[arg(long)]
    with_registry_auth: bool,
}

impl ImageFlags {
    /// The options for a request. Includes the user's credentials for the registry of the image.
    pub(crate) async fn options(
        self,
        connection: &Connection,
        spec: &ServiceSpec,
    ) -> Result<wire::ImageOptions, Error> {
        let image = &spec.task.container.image;
        let user_credentials = match image.value() {
            Ok(ImageName::Reference(image)) if self.with_registry_auth => {
                read_credentials(image.domain())?
            }
            // The manager only contacts the registry, and needs credentials, to resolve a tag.
            Ok(ImageName::Reference(image)) if image.digest().is_none() => {
                credentials(image.domain())
            }
            Ok(_) | Err(_) => None,
        };
        let plaintext = user_credentials.as_ref().map(json);
        Ok(wire::ImageOptions {
            no_resolve: self.no_resolve_image,
            credentials: seal_for_manager(connection, CREDENTIALS_CONTEXT, plaintext).await?,
            store_credentials: self.with_registry_auth,
        })
    }
}

/// The subcommands of `swarmctl registry`.
#[boxed::subcommands]
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    Login(SwarmLogin),
    Logout(SwarmLogout),
    #[command(alias = "list")]
    Ls(Ls),
}

/// Log in all nodes of the swarm to a registry
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl registry login --username ci registry.example.com
  swarmctl registry login -u ci --password-stdin registry.example.com < password")]
pub(crate) struct SwarmLogin {
    #[command(flatten)]
    user: login::LoginFlags,
}

impl SwarmLogin {
    async fn run(self, host: &Host) -> Result<(), Error> {
        let (registry, credentials) = self.user.read()?;
        let connection = host.connect().await?;
        let key = seal_key(&connection).await?;
        let sealed = seal_with(key, CREDENTIALS_CONTEXT, json(&credentials))?;
        let request = wire::LoginRegistryRequest { registry, credentials: sealed };
        connection.control().login_registry(request).await?;
        output::line("Login Succeeded")?;
        Ok(())
    }
}

/// Log out all nodes of the swarm from a registry
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl registry logout registry.example.com")]
pub(crate) struct SwarmLogout {
    /// Host and port of the registry
    #[arg(value_name = "SERVER", default_value = DOCKER_HUB)]
    server: String,
}

impl SwarmLogout {
    async fn run(self, host: &Host) -> Result<(), Error> {
        let connection = host.connect().await?;
        let registry = login::registry_of_server(&self.server);
        let request = wire::LogoutRegistryRequest { registry };
        connection.control().logout_registry(request).await?;
        output::line(format!("Removed the credentials for {}", self.server))?;
        Ok(())
    }
}

/// List registries to which the nodes of the swarm are logged in
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl registry ls
  swarmctl registry ls --format '{{.Registry}} {{.Username}}'")]
pub(crate) struct Ls {
    /// Format output as table, json or a Go template such as {{.Registry}}
    #[arg(long)]
    format: Option<Format>,
    /// Only display registries
    #[arg(short, long)]
    quiet: bool,
}

impl Ls {
    async fn run(self, host: &Host) -> Result<(), Error> {
        let connection = host.connect().await?;
        let request = wire::ListRegistriesRequest::default();
        let list = connection.control().list_registries(request).await?;
        let now = Timestamp::now();
        let rows = list.registries.into_iter().map(|login| {
            let updated = human::ago(now, Timestamp(login.updated_at));
            let cells = [login.registry.into(), login.username.into(), updated.into()];
            row(&COLUMNS, cells)
        });
        print_list(&COLUMNS, rows.collect(), self.format.as_ref(), self.quiet)
    }
}
