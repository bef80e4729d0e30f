//! `swarmctl cp`: copies files between containers and this machine.

mod chunks;
mod local;
mod location;
mod plan;
mod transfer;

use std::ffi::OsString;
use std::io::IsTerminal as _;
use std::time::Duration;

use clap::Args;
use proto::Reason;
use proto::containers::GetFileRequest;
use proto::containers::containers_client::ContainersClient;
use rustix::fs::FileType;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::Notify;
use tonic::Code;

use crate::connection::connect::{Connection, Host};
use crate::error::Error;
use crate::output;
use crate::output::human;
use chunks::channel;
use location::Location;
use plan::{Copied, Destination, Existing};
use transfer::{Sink, Source};

/// Time between two updates of the progress.
const PROGRESS_EVERY: Duration = Duration::from_millis(100);

/// Copy files/folders between a container and the local filesystem
#[derive(Args, Clone, Debug)]
#[command(after_help = "Examples:
  swarmctl cp web.3:/etc/nginx/nginx.conf .
  swarmctl cp conf/. web.3:/etc/nginx
  swarmctl cp web.1:/data web.2:/tmp
  swarmctl cp web.3:/var/log - | tar t

A local path with a colon needs a directory: ./a:b. Existing files are replaced when the copy is
complete. Files belong to root of the container, or to the local user.")]
pub(crate) struct Cp {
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
        let existing = match &destination {
            Location::Local(path) => Some(local::destination(path)?),
            Location::Stream if std::io::stdout().is_terminal() => {
                let problem = "the archive is not shown on a terminal: redirect it";
                return Err(Error::Usage(problem.to_owned()));
            }
            Location::Container { .. } | Location::Stream => None,
        };
        let connection = host.connect().await?;
        let copied = self.describe(&connection, &source).await?;
        let existing = match (existing, &destination) {
            (Some(existing), _) => existing,
            (None, Location::Container { key, path }) => {
                find(&connection.container(key)?, key, path).await?
            }
            (None, _) => Destination::stream(),
        };
        let target = plan::plan(&copied, &existing)
            .map_err(|problem| Error::Failed(format!("{destination}: {problem}")))?;
        let source = match &source {
            Location::Stream => Source::Stdin,
            Location::Local(path) => {
                Source::Local { file: local::open(path, self.follow_link)?, name: target.name }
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
        let is_shown = !self.quiet && std::io::stderr().is_terminal();
        let bytes =
            copy(source, sink, is_shown).await.map_err(|error| named(error, &destination))?;
        if is_shown {
            let size = human::size(bytes);
            output::note(format!("Successfully copied {size} to {destination}"));
        }
        Ok(())
    }

    /// Describes the source as far as the decision about the target needs it.
    async fn describe(&self, connection: &Connection, source: &Location) -> Result<Copied, Error> {
        Ok(match source {
            Location::Stream => Copied::Archive,
            Location::Local(path) => {
                let file = local::open(path, self.follow_link)?;
                Copied::new(file.is_directory(), &local::name(path)?)
            }
            Location::Container { key, path } => {
                let client = connection.container(key)?;
                let get = |path: String| GetFileRequest { path };
                let mut file = client
                    .get_file(get(path.clone()))
                    .await
                    .map_err(|status| named(status.into(), source))?;
                if self.follow_link && !file.link_target.is_empty() {
                    file = client.get_file(get(file.link_target)).await?;
                }
                let is_directory = FileType::from_raw_mode(file.mode) == FileType::Directory;
                Copied::new(is_directory, path)
            }
        })
    }
}

/// Names the container of a missing file as the user does. A manager requests files by ID.
fn named(error: Error, location: &Location) -> Error {
    let Location::Container { key, .. } = location else {
        return error;
    };
    match error.to_string().rsplit_once(" in container ") {
        Some((start, _)) if error.reason() == Some(Reason::NoFile) => {
            Error::Failed(format!("{start} in container {key}"))
        }
        _ => error,
    }
}

/// Finds out what exists at the destination in a container.
async fn find(client: &ContainersClient, key: &str, path: &str) -> Result<Destination, Error> {
    let mut found = path.to_owned();
    // The second request is for the target of a symbolic link.
    for _ in 0..2 {
        let request = GetFileRequest { path: found.clone() };
        let file = match client.get_file(request).await.map_err(Error::from) {
            Ok(file) => file,
            Err(error) if error.reason() == Some(Reason::NoFile) => break,
            // The daemon also rejects a file with a slash behind its name. Other problems of the
            // path appear when the files are copied.
            Err(Error::Refused(status)) if status.code() == Code::InvalidArgument => break,
            Err(error) => return Err(error),
        };
        let existing = match FileType::from_raw_mode(file.mode) {
            FileType::Directory => Existing::Directory,
            FileType::Symlink => {
                found = file.link_target;
                continue;
            }
            FileType::CharacterDevice | FileType::BlockDevice => {
                return Err(Error::Failed(format!(
                    "destination \"{key}:{path}\" must be a directory or a regular file: got a device"
                )));
            }
            _ => Existing::File,
        };
        return Ok(Destination::new(existing, found, path));
    }
    Ok(Destination::new(Existing::Missing, found, path))
}

/// Copies an archive. Returns its size in bytes.
async fn copy(source: Source, sink: Sink, is_shown: bool) -> Result<u64, Error> {
    let header = match &sink {
        Sink::Container { .. } => "Copying to container",
        Sink::Local { .. } | Sink::Stdout => "Copying from container",
    };
    let (feed, chunks) = channel();
    let copied = feed.copied();
    let interrupted = Notify::new();
    let copying = async {
        let reading = transfer::read(source, feed, &interrupted);
        let (read, written) = tokio::join!(reading, sink.write(chunks));
        // A source that fails ends the archive too early, which is also an error of the sink.
        read.and(written)
    };
    tokio::pin!(copying);
    let mut interrupts =
        signal(SignalKind::interrupt()).map_err(|error| Error::Failed(error.to_string()))?;
    let mut ticks = tokio::time::interval(PROGRESS_EVERY);
    let mut drawn = 0;
    let mut is_interrupted = false;
    let result = loop {
        tokio::select! {
            result = &mut copying => break result,
            // After the first Ctrl-C, the destination removes incomplete files. A second Ctrl-C
            // does not wait for that.
            _ = interrupts.recv() => {
                if std::mem::replace(&mut is_interrupted, true) {
                    break Err(transfer::interrupted());
                }
                interrupted.notify_one();
            }
            _ = ticks.tick(), if is_shown => {
                let line = format!("{header} - {}", human::size(copied.bytes()));
                output::redraw(output::Stream::Stderr, drawn, &[line], usize::MAX);
                drawn = 1;
            }
        }
    };
    if drawn > 0 {
        output::redraw(output::Stream::Stderr, drawn, &[], usize::MAX);
    }
    result.map(|()| copied.bytes())
}
