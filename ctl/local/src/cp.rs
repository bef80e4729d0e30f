//! `swarmctl cp`: copies files between containers and this machine.

mod chunks;
mod local;
mod location;
mod plan;
#[cfg(any(test, not(target_os = "linux")))]
mod portable;
mod transfer;

use std::ffi::OsString;
use std::io::IsTerminal as _;
use std::time::Duration;

use clap::Args;
use ctl_client::connection::connect::{Connection, Host};
use ctl_client::error::Error;
use ctl_client::output;
use ctl_client::output::human;
use proto::Reason;
use proto::containers::GetFileRequest;
use proto::containers::containers_client::ContainersClient;
use rustix::fs::FileType;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::Notify;
use tonic::Code;

use chunks::channel;
use local::LocalFile;
use location::Location;
use plan::{Destination, Existing, SourceKind};
pub(crate) use transfer::send_files;
use transfer::{Sink, Source};

const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
/// The progress line is short, so it is never cut to the width of the terminal.
const UNLIMITED_WIDTH: usize = usize::MAX;

/// Copy files/folders between a container and the local filesystem
#[derive(Args, Clone, Debug)]
#[command(after_help = "Examples:
  swarmctl cp web.3:/etc/nginx/nginx.conf .
  swarmctl cp conf/. web.3:/etc/nginx
  swarmctl cp web.1:/data web.2:/tmp
  swarmctl cp web.3:/var/log - | tar t

A local path with a colon needs a directory: ./a:b. Existing files are replaced when the copy is
complete. Files belong to root of the container, or to the local user.")]
pub struct Cp {
    /// CONTAINER:PATH, a local path, or - for an archive on standard input
    #[arg(value_name = "SRC_PATH")]
    pub(crate) source: OsString,
    /// CONTAINER:PATH, a local path, or - for an archive on standard output
    #[arg(value_name = "DEST_PATH")]
    pub(crate) destination: OsString,
    /// Archive mode (copy all uid/gid information)
    #[arg(short, long)]
    archive: bool,
    /// Always follow symlinks in SRC_PATH
    #[arg(short = 'L', long)]
    follow_link: bool,
    /// Suppress progress output during copy. Progress output is automatically suppressed if no terminal
    /// is attached
    #[arg(short, long)]
    quiet: bool,
}

impl Cp {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let source = Location::parse(&self.source, "source")?;
        let destination = Location::parse(&self.destination, "destination")?;
        if !source.is_container() && !destination.is_container() {
            let problem = "must specify at least one container source";
            return Err(Error::Usage(problem.to_owned()));
        }
        // As in Docker, a local destination is checked before the daemon is contacted.
        let local_status = match &destination {
            Location::Local(path) => Some(local::destination(path)?),
            Location::Stream if std::io::stdout().is_terminal() => {
                let problem = "the archive is not shown on a terminal: redirect it";
                return Err(Error::Usage(problem.to_owned()));
            }
            Location::Container { .. } | Location::Stream => None,
        };
        let connection = host.connect().await?;
        let source_kind = self.examine(&connection, &source).await?;
        let destination_status = match (local_status, &destination) {
            (Some(destination_status), _) => destination_status,
            (None, Location::Container { key, path }) => {
                stat_destination(&connection.container(key)?, key, path).await?
            }
            (None, _) => Destination::stdout(),
        };
        // The directory that receives the copy, and the name that the copy gets there.
        let target = plan::plan(&source_kind, &destination_status)
            .map_err(|problem| Error::Failed(format!("{destination}: {problem}")))?;
        let opened_source = match &source {
            Location::Stream => Source::Stdin,
            Location::Local(path) => {
                Source::Local { file: LocalFile::open(path, self.follow_link)?, name: target.name }
            }
            Location::Container { key, path } => Source::Container {
                client: connection.container(key)?,
                path: path.clone(),
                follow_link: self.follow_link,
                name: target.name,
            },
        };
        let sink = match &destination {
            Location::Stream => Sink::Stdout,
            Location::Local(_) => {
                Sink::Local { directory: target.directory.into(), keep_owners: self.archive }
            }
            Location::Container { key, .. } => Sink::Container {
                client: connection.container(key)?,
                path: target.directory,
                keep_owners: self.archive,
            },
        };
        let shows_progress = !self.quiet && std::io::stderr().is_terminal();
        let bytes = copy(opened_source, sink, shows_progress)
            .await
            .map_err(|error| with_container_key(error, &destination))?;
        if shows_progress {
            let size = human::size(bytes);
            output::note(format!("Successfully copied {size} to {destination}"));
        }
        Ok(())
    }

    /// Finds out what [`plan::plan`] needs to know about the source: its kind and its name.
    async fn examine(
        &self,
        connection: &Connection,
        source: &Location,
    ) -> Result<SourceKind, Error> {
        Ok(match source {
            Location::Stream => SourceKind::Archive,
            Location::Local(path) => {
                let file = LocalFile::open(path, self.follow_link)?;
                SourceKind::new(file.is_directory(), &local::source_text(path)?)
            }
            Location::Container { key, path } => {
                let client = connection.container(key)?;
                let request_for = |path: String| GetFileRequest { path };
                let mut file = client
                    .get_file(request_for(path.clone()))
                    .await
                    .map_err(|status| with_container_key(status.into(), source))?;
                if self.follow_link && !file.link_target.is_empty() {
                    file = client.get_file(request_for(file.link_target)).await?;
                }
                let is_directory = file_type(file.mode) == FileType::Directory;
                SourceKind::new(is_directory, path)
            }
        })
    }
}

/// The type in an `st_mode`, which has only 16 bits on macOS.
fn file_type(mode: u32) -> FileType {
    u16::try_from(mode).map_or(FileType::Unknown, |mode| FileType::from_raw_mode(mode.into()))
}

/// Replaces the container ID in a "no such file" error by the key that the user typed. The error
/// has the ID because a manager forwards requests by ID.
fn with_container_key(error: Error, location: &Location) -> Error {
    let Location::Container { key, .. } = location else { return error };
    match error.to_string().rsplit_once(" in container ") {
        Some((start, _)) if error.reason() == Some(Reason::NoFile) => {
            Error::Failed(format!("{start} in container {key}"))
        }
        _ => error,
    }
}

/// Finds out what exists at the destination in a container.
async fn stat_destination(
    client: &ContainersClient,
    key: &str,
    path: &str,
) -> Result<Destination, Error> {
    let mut resolved_path = path.to_owned();
    // A link is followed once, with a second request. A link to a link counts as missing.
    for _ in 0..2 {
        let request = GetFileRequest { path: resolved_path.clone() };
        let file = match client.get_file(request).await.map_err(Error::from) {
            Ok(file) => file,
            Err(error) if error.reason() == Some(Reason::NoFile) => break,
            // The daemon rejects paths such as `file/` as invalid. They count as missing here, and
            // a real problem of the path is reported when the files are copied.
            Err(Error::Refused(status)) if status.code() == Code::InvalidArgument => break,
            Err(error) => return Err(error),
        };
        let existing = match file_type(file.mode) {
            FileType::Directory => Existing::Directory,
            FileType::Symlink => {
                resolved_path = file.link_target;
                continue;
            }
            FileType::CharacterDevice | FileType::BlockDevice => {
                return Err(Error::Failed(format!(
                    "destination \"{key}:{path}\" must be a directory or a regular file: got a device"
                )));
            }
            _ => Existing::File,
        };
        return Ok(Destination::new(existing, resolved_path, path));
    }
    Ok(Destination::new(Existing::Missing, resolved_path, path))
}

/// Copies an archive. Returns its size in bytes.
async fn copy(source: Source, sink: Sink, shows_progress: bool) -> Result<u64, Error> {
    let header = match &sink {
        Sink::Container { .. } => "Copying to container",
        Sink::Local { .. } | Sink::Stdout => "Copying from container",
    };
    let (sender, receiver) = channel();
    let counter = sender.counter.clone();
    let cancellation = Notify::new();
    let interrupted = || Error::Interrupted("interrupted: the copy is incomplete".to_owned());
    let copying = async {
        let reading = async {
            tokio::select! {
                result = source.read(sender) => result,
                () = cancellation.notified() => Err(interrupted()),
            }
        };
        let (read, written) = tokio::join!(reading, sink.write(receiver));
        // A failed source truncates the archive, so the sink fails too. Report the source's error.
        read.and(written)
    };
    tokio::pin!(copying);
    let mut ctrl_c =
        signal(SignalKind::interrupt()).map_err(|error| Error::Failed(error.to_string()))?;
    let mut ticks = tokio::time::interval(PROGRESS_INTERVAL);
    let mut drawn_lines = 0;
    let mut is_interrupted = false;
    let result = loop {
        tokio::select! {
            result = &mut copying => break result,
            // After the first Ctrl-C, the destination removes incomplete files. A second Ctrl-C
            // does not wait for that.
            _ = ctrl_c.recv() => {
                if is_interrupted {
                    break Err(interrupted());
                }
                is_interrupted = true;
                cancellation.notify_one();
            }
            _ = ticks.tick(), if shows_progress => {
                let line = format!("{header} - {}", human::size(counter.bytes()));
                output::redraw(output::Stream::Stderr, drawn_lines, &[line], UNLIMITED_WIDTH);
                drawn_lines = 1;
            }
        }
    };
    if drawn_lines > 0 {
        output::redraw(output::Stream::Stderr, drawn_lines, &[], UNLIMITED_WIDTH);
    }
    result.map(|()| counter.bytes())
}
