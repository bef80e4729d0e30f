//! `swarmctl export`: the files of a container as an archive.

use std::path::PathBuf;

use clap::Args;
use proto::local::ExportRequest;

use crate::commands::container::task::not_here;
use crate::connection::connect::Host;
use crate::error::Error;
use crate::output::archive::ArchiveOutput;

/// Export a container's filesystem as a tar archive
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl export --output web.tar web
  swarmctl export web | tar t

Files in volumes are not part of the archive.")]
pub(crate) struct Export {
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
        let (connection, key) = (host.connect().await?, self.container);
        let request = ExportRequest { key: key.clone() };
        let mut chunks = match connection.local_containers()?.export(request).await {
            Ok(chunks) => chunks.into_inner(),
            Err(status) => return Err(not_here(&connection, &key, status.into()).await),
        };
        output
            .write(async || Ok(chunks.message().await?.map(|it| it.data)))
            .await
    }
}
