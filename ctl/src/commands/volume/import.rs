//! `swarmctl volume import`

use std::path::PathBuf;

use bytes::Bytes;
use clap::Args;
use proto::daemon::ImportVolumeRequest;

use super::progress::Progress;
use crate::commands::image::upload::Upload;
use crate::connection::connect::Host;
use crate::error::Error;
use crate::output;

/// Create a volume from a tar archive
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl volume import db db.tar
  gunzip < uploads.tar.gz | swarmctl volume import --replace uploads -

A task that waits for a volume with this name then starts on this node.")]
pub(crate) struct Import {
    /// Volume name
    #[arg(value_name = "VOLUME")]
    name: String,
    /// Archive file, or - for standard input
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Replace the files of an existing volume
    #[arg(long)]
    replace: bool,
}

impl Import {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let upload = Upload::open(&self.file).await?;
        let mut volumes = host.connect().await?.volumes()?;
        let (progress, activity) = (Progress::new(), format!("importing volume {}", self.name));
        let message = |chunk: Option<Bytes>| match chunk {
            None => ImportVolumeRequest {
                name: self.name.clone(),
                replace: self.replace,
                chunk: vec![],
            },
            Some(chunk) => {
                progress.count(&activity, chunk.len());
                ImportVolumeRequest {
                    chunk: chunk.into(),
                    ..ImportVolumeRequest::default()
                }
            }
        };
        upload
            .run(message, async |messages| volumes.import(messages).await)
            .await?;
        drop(progress);
        Ok(output::line(&self.name)?)
    }
}
