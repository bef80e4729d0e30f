//! `swarmctl compose images`, and the removal of the images of an application.

use std::collections::BTreeSet;

use clap::{Args, ValueEnum};
use compose::{Project, Service};
use ctl_client::connection::connect::{Connection, Host};
use ctl_client::error::Error;
use ctl_client::output;
use ctl_client::output::format::{Column, Format, row, shown};
use ctl_client::output::human;
use ctl_client::output::task_list::without_digest;
use proto::daemon::{ListImagesRequest, RemoveImageRequest};
use tonic::Code;
use types::image::Reference;

use super::existing::Existing;
use super::ls::print_compose_list;
use super::project::ProjectFlags;
use crate::cells::{short_digest, split_tag};

const COLUMNS: [Column; 5] = [
    shown("ContainerName", "CONTAINER"),
    shown("Repository", "REPOSITORY"),
    shown("Tag", "TAG"),
    shown("ID", "IMAGE ID"),
    shown("Size", "SIZE"),
];

/// List the images of the containers of an application
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl compose images")]
pub(super) struct Images {
    /// Services [default: all]
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
    /// Format output as table, json or a Go template such as {{.Repository}}
    #[arg(long)]
    format: Option<Format>,
    /// Only display IDs
    #[arg(short, long)]
    quiet: bool,
}

impl Images {
    pub(super) async fn run(self, host: &Host, flags: &ProjectFlags) -> Result<(), Error> {
        let existing = Existing::find(host, flags, &self.services).await?;
        let client = existing.connection.images()?;
        let images = client.list(ListImagesRequest {}).await?.images;
        let mut rows = vec![];
        let mut seen = BTreeSet::new();
        for container in existing.containers() {
            let id = &container.image_id;
            // `--quiet` prints only IDs, so each image appears once.
            if self.quiet && !seen.insert(id) {
                continue;
            }
            // If the tag has moved to another image, the daemon lists the ID instead of a name.
            let name = if container.image == *id {
                "<none>:<none>"
            } else {
                without_digest(&container.image)
            };
            let (repository, tag) = split_tag(name).unwrap_or((name, "latest"));
            let image = images.iter().find(|image| image.id == *id);
            let size = image.map(|image| human::size(image.size_bytes));
            let cells = [
                container.name.clone().into(),
                repository.into(),
                tag.into(),
                short_digest(id).into(),
                size.unwrap_or_default().into(),
            ];
            rows.push(row(&COLUMNS, cells));
        }
        print_compose_list(&COLUMNS, rows, self.format.as_ref(), self.quiet)
    }
}

/// The images that `down` removes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Removed {
    // Images that are built for services without the key `image`.
    Local,
    All,
}

/// Removes the images of the enabled services. Those that other containers use remain.
pub(super) async fn remove(
    connection: &Connection,
    project: &Project,
    removed: Removed,
) -> Result<(), Error> {
    let services =
        project.services.iter().filter(|service| removed == Removed::All || !service.names_image);
    let names: BTreeSet<&str> = services.map(Service::image).collect();
    let client = connection.images()?;
    for name in names {
        // Without its tag, a name such as `db` could be the start of the ID of another image.
        let tagged = name.parse().map(Reference::with_default_tag);
        let request = RemoveImageRequest {
            key: tagged.map_or_else(|_| name.to_owned(), |tagged| tagged.to_string()),
            force: false,
        };
        match client.remove(request).await {
            Ok(_) => output::note(format_args!("Image {name} removed")),
            Err(status) if status.code() == Code::NotFound => {}
            Err(status) if status.code() == Code::FailedPrecondition => {
                output::note(format_args!("Image {name} remains: {}", status.message()));
            }
            Err(status) => return Err(status.into()),
        }
    }
    Ok(())
}
