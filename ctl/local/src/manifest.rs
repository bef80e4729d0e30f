//! `swarmctl manifest`: manifests of images in a registry, and lists that combine their platforms.

mod edit;
mod inspect;
mod list;
mod push;
mod remote;

use clap::Subcommand;
use ctl_client::error::Error;
use types::image::Reference;

/// The subcommands of `swarmctl manifest`.
#[derive(Debug, Subcommand)]
pub enum Command {
    Annotate(edit::Annotate),
    Create(edit::Create),
    Inspect(inspect::Inspect),
    Push(push::Push),
    Rm(edit::Rm),
}

impl Command {
    #[boxed::local_future]
    pub async fn run(self) -> Result<(), Error> {
        match self {
            Self::Annotate(command) => command.run(),
            Self::Create(command) => Box::pin(command.run()).await,
            Self::Inspect(command) => Box::pin(command.run()).await,
            Self::Push(command) => Box::pin(command.run()).await,
            Self::Rm(command) => command.run(),
        }
    }
}

/// Parses an image name, and adds the default tag if it needs one.
fn parse_reference(text: &str) -> Result<Reference, Error> {
    let invalid = |error| Error::Usage(format!("{text:?} is not an image: {error}"));
    let image: Reference = text.parse().map_err(invalid)?;
    Ok(image.with_default_tag())
}

/// Converts the errors of registries for the submodules.
fn registry_error(error: impl std::fmt::Display) -> Error {
    Error::Failed(error.to_string())
}
