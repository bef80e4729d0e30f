//! `swarmctl export`: the files of a container as an archive.

use std::path::PathBuf;

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::output::archive::ArchiveOutput;
use proto::local::ExportRequest;
use proto::local::local_containers_client::LocalContainersClient;

use crate::container::task::on_its_node;

/// Export a container's filesystem as a tar archive
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl export --output web.tar web
  swarmctl export web | tar t

Files in volumes are not part of the archive.")]
pub struct Export {
    /// Name, ID or unique ID prefix
    #[arg(value_name = "CONTAINER")]
    container: String,
    /// Write to a file, instead of STDOUT
    #[arg(short, long, value_name = "FILE")]
    output: Option<PathBuf>,
}

impl Export {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let output = ArchiveOutput::new(self.output)?;
        let connection = host.connect().await?;
        let key = self.container;
        let export = async |client: LocalContainersClient| {
            client.export(ExportRequest { key: key.clone() }).await
        };
        // If `key` names a task of another node, the request is repeated on that node.
        let (mut chunks, _is_on_this_node) = on_its_node(&connection, &key, export).await?;
        output.write(async || Ok(chunks.message().await?.map(|message| message.data))).await
    }
}
