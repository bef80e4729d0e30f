//! `swarmctl volume export`

use std::path::{Path, PathBuf};

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::output::archive::ArchiveOutput;
use ctl_client::output::progress::Progress;
use proto::Reason;
use proto::daemon::ExportVolumeRequest;

/// Export the files of a volume as a tar archive
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl volume export db --output db.tar
  swarmctl volume export --node worker-1 db --output db.tar
  swarmctl volume export --pause=false uploads | gzip > uploads.tar.gz")]
pub struct Export {
    /// Volume name
    #[arg(value_name = "VOLUME")]
    name: String,
    /// Write to a file [default: -, standard output]
    #[arg(short, long, value_name = "FILE")]
    output: Option<PathBuf>,
    // `cli::command_line` lets every boolean flag accept a value, such as `=false`.
    /// Pause the containers of the volume during the export, unless you give --pause=false
    #[arg(long, default_value = "true")]
    pause: bool,
}

impl Export {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        // `None` stands for standard output.
        match self.output.as_deref().filter(|path| path.as_os_str() != "-") {
            Some(path) if is_replaceable(path) => self.write_atomically(host, path).await,
            destination => self.write(host, destination.map(Path::to_owned)).await,
        }
    }

    /// Writes the file under a temporary name and renames it at the end, so that a failed export
    /// does not destroy an earlier archive.
    async fn write_atomically(&self, host: &Host, path: &Path) -> Result<(), Error> {
        let file_error = |source| Error::File { path: path.to_owned(), source };
        let mut partial_path = path.as_os_str().to_owned();
        partial_path.push(format!(".{}.partial", std::process::id()));
        let partial = files::RemoveOnDrop::new(partial_path.into());
        // Creates the empty file with permissions for its owner only, to protect the data.
        files::create(partial.path(), b"").map_err(file_error)?;
        // Ctrl-C is caught so that `partial` is removed. The line break ends the progress line.
        tokio::select! {
            written = self.write(host, Some(partial.path().to_owned())) => written?,
            _ = tokio::signal::ctrl_c() => return Err(Error::Interrupted("\ncanceled".to_owned())),
        }
        let file = std::fs::File::open(partial.path());
        file.and_then(|file| file.sync_all()).map_err(file_error)?;
        std::fs::rename(partial.path(), path).map_err(file_error)?;
        // A bare file name has an empty parent.
        let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
        files::sync_dir(parent.unwrap_or(Path::new("."))).map_err(file_error)
    }

    async fn write(&self, host: &Host, path: Option<PathBuf>) -> Result<(), Error> {
        let output = ArchiveOutput::new(path)?;
        let volumes = host.connect().await?.volumes()?;
        let request = ExportVolumeRequest { name: self.name.clone(), no_pause: !self.pause };
        let mut chunks = match volumes.export(request).await.map_err(Error::from) {
            Err(error) if error.reason() == Some(Reason::NoVolume) => {
                return Err(Error::Failed(format!(
                    "{error}: find its node with `swarmctl volume ls --all-nodes`, and select that \
                     with --node"
                )));
            }
            response => response?,
        };
        let progress = Progress::default();
        let activity = format!("exporting volume {}", self.name);
        let next_chunk = async || -> Result<Option<Vec<u8>>, Error> {
            let chunk = chunks.message().await?.map(|message| message.chunk);
            progress.count(&activity, chunk.as_ref().map_or(0, Vec::len));
            Ok(chunk)
        };
        output.write(next_chunk).await
    }
}

/// Whether the path is missing or a regular file. Devices, pipes and symbolic links must not be
/// replaced by a rename, so the archive is written into them directly.
fn is_replaceable(path: &Path) -> bool {
    path.symlink_metadata().ok().is_none_or(|metadata| metadata.is_file())
}
