//! Receives the files of a directory of the client.
//!
//! In error messages, "it" is the client. A call of BuildKit's `DiffCopy` transfers one directory,
//! and the ID of a file is its position in the client's list:
//!
//! ```text
//! client                       daemon
//! STAT for each file      ->
//! STAT without a file     ->                the list is complete
//!                         <-   REQUEST 3
//! DATA 3 ...              ->                parts of different files can alternate
//! DATA 3 without data     ->                the file is complete
//!                         <-   FINISH
//! ```

use std::collections::{BTreeMap, VecDeque};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

use bytes::Bytes;
use futures::channel::mpsc::{UnboundedSender, unbounded};
use tokio::sync::mpsc;
use tonic::{Status, Streaming};
use worker_api::builds::{ContextFile, FileChunk, FileKind};

use super::messages::{Packet, Stat};
use super::session::Session;

/// Maximum size of the list of files. Each file counts with its paths and [`OVERHEAD_BYTES`].
const LIST_BYTES_MAX: usize = 256 << 20;
/// Estimated memory of a list entry or a queued chunk, besides its content.
const OVERHEAD_BYTES: usize = 100;
/// Clients interleave the requested files, but the builder reads them in order, so later ones are
/// buffered. These limits bound the number and size of the files that are requested ahead.
const AHEAD_FILES_MAX: usize = 256;
const AHEAD_BYTES_MAX: u64 = 8 << 20;
/// Maximum size of the buffered chunks. Files that grow after the listing exceed the limit above.
const WAITING_BYTES_MAX: usize = 64 << 20;
/// Maximum size of a Dockerfile or `.dockerignore` file in bytes.
const TEXT_BYTES_MAX: usize = 8 << 20;

/// An open call of `DiffCopy` whose list is complete.
pub(crate) struct Directory {
    requests: UnboundedSender<Packet>,
    packets: Streaming<Packet>,
    /// The ID and size of each file that [`Self::list`] has returned, which skips special files.
    files: Vec<(u32, u64)>,
}

impl Directory {
    /// Lists a directory, as far as the filters in `headers` select its files.
    pub(crate) async fn list(
        session: &Session,
        name: &str,
        headers: &[(&'static str, &str)],
    ) -> Result<(Self, Vec<ContextFile>), String> {
        let headers = [headers, &[("dir-name", name)]].concat();
        let (requests, sent) = unbounded();
        let packets = session.call("/moby.filesync.v1.FileSync/DiffCopy", &headers, sent);
        let mut directory = Self {
            requests,
            packets: packets.await.map_err(|status| reason(&status))?,
            files: vec![],
        };
        let mut listed = vec![];
        let mut bytes = 0;
        for id in 0.. {
            let Some(stat) = directory.receive(Packet::STAT).await?.stat else { break };
            bytes += OVERHEAD_BYTES + stat.path.len() + stat.link.len();
            if bytes > LIST_BYTES_MAX {
                return Err("the context has too many files: add a .dockerignore file".to_owned());
            }
            let size = stat.size_bytes;
            if let Some(file) = context_file(stat) {
                directory.files.push((id, size));
                listed.push(file);
            }
        }
        Ok((directory, listed))
    }

    /// Reads a small file; `None` if it does not exist.
    pub(crate) async fn text(
        session: &Session,
        name: &str,
        path: &str,
    ) -> Result<Option<Vec<u8>>, String> {
        let (mut directory, listed) = Self::list(session, name, &[("followpaths", path)]).await?;
        // If `path` is a symbolic link, the list also has its target, which is the file to read.
        let is_file = |file: &ContextFile| matches!(file.kind, FileKind::File { .. });
        let is_directory =
            |file: &ContextFile| file.path == path && file.kind == FileKind::Directory;
        if listed.iter().any(is_directory) {
            return Ok(None);
        }
        let Some(position) = listed.iter().position(is_file) else { return Ok(None) };
        let (id, _) = directory.files[position];
        directory.send(Packet::REQUEST, id);
        let mut text = vec![];
        loop {
            let data = directory.receive(Packet::DATA).await?.data;
            if data.is_empty() {
                return Ok(Some(text));
            }
            text.extend(data);
            if text.len() > TEXT_BYTES_MAX {
                return Err(format!("{path} exceeds {TEXT_BYTES_MAX} bytes"));
            }
        }
    }

    /// Sends the content of files to `chunks`, in the order of `positions`, which are indexes into
    /// the result of [`Self::list`].
    pub(crate) async fn read(
        mut self,
        positions: Vec<u32>,
        chunks: &mpsc::Sender<Result<FileChunk, String>>,
    ) -> Result<(), String> {
        let files = positions.iter().map(|position| self.files.get(*position as usize).copied());
        let files: Vec<_> = files.collect::<Option<Vec<_>>>().ok_or("the file is not listed")?;
        // The received chunks of each file that is requested but not yet passed on, by its ID.
        let mut waiting: BTreeMap<u32, VecDeque<Bytes>> = BTreeMap::new();
        let mut unrequested = files.iter().peekable();
        let mut ahead_bytes = 0_u64;
        let mut waiting_bytes = 0;
        for (&file, (id, size)) in positions.iter().zip(&files) {
            while let Some((id, size)) = unrequested.next_if(|(_, size)| {
                let fits = ahead_bytes.saturating_add(*size) <= AHEAD_BYTES_MAX;
                waiting.is_empty() || fits && waiting.len() < AHEAD_FILES_MAX
            }) {
                ahead_bytes += size;
                waiting.insert(*id, VecDeque::new());
                self.send(Packet::REQUEST, *id);
            }
            loop {
                if let Some(data) = waiting.get_mut(id).and_then(VecDeque::pop_front) {
                    waiting_bytes -= OVERHEAD_BYTES + data.len();
                    let is_last = data.is_empty();
                    let sent = chunks.send(Ok(FileChunk { file, data, is_last })).await;
                    sent.map_err(|_| "the build has ended")?;
                    if is_last {
                        break;
                    }
                    continue;
                }
                let packet = self.receive(Packet::DATA).await?;
                waiting_bytes += OVERHEAD_BYTES + packet.data.len();
                if waiting_bytes > WAITING_BYTES_MAX {
                    return Err("files of the context grow during the build".to_owned());
                }
                let queue = waiting.get_mut(&packet.id);
                queue.ok_or("it sent a file that was not requested")?.push_back(packet.data);
            }
            let rest = waiting.remove(id).unwrap_or_default();
            if !rest.is_empty() {
                return Err("it sent data after the end of a file".to_owned());
            }
            ahead_bytes -= size;
        }
        Ok(())
    }

    fn send(&self, kind: i32, id: u32) {
        // If the call has ended, the next read of a packet reports that.
        drop(self.requests.unbounded_send(Packet::new(kind, id)));
    }

    async fn receive(&mut self, kind: i32) -> Result<Packet, String> {
        match self.packets.message().await.map_err(|status| reason(&status))? {
            Some(packet) if packet.kind == kind => Ok(packet),
            Some(packet) if packet.kind == Packet::ERROR => {
                Err(String::from_utf8_lossy(&packet.data).into_owned())
            }
            Some(_) | None => Err("it has ended the transfer of its files".to_owned()),
        }
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        self.send(Packet::FINISH, 0);
    }
}

pub(super) fn reason(status: &Status) -> String {
    status.message().to_owned()
}

/// `None` for devices, pipes and sockets, which no context has.
fn context_file(stat: Stat) -> Option<ContextFile> {
    // A hard link names the first path of its file. The hash of that path stands for the inode.
    let first_name = if stat.link.is_empty() { &stat.path } else { &stat.link };
    let inode = BuildHasherDefault::<DefaultHasher>::default().hash_one(first_name);
    let kind = match stat.mode & Stat::TYPE {
        0 => FileKind::File { size: stat.size_bytes },
        Stat::DIRECTORY => FileKind::Directory,
        Stat::SYMLINK => FileKind::Symlink { target: stat.link },
        _ => return None,
    };
    let special = Stat::SPECIAL.iter().filter(|(go, _)| stat.mode & go != 0);
    Some(ContextFile {
        path: stat.path,
        kind,
        mode: special.fold(stat.mode & 0o777, |mode, (_, linux)| mode | linux),
        modified_ns: u64::try_from(stat.modified_ns).unwrap_or_default(),
        // The protocol has no ctime to detect changes, so each build transfers all files.
        changed_ns: 0,
        inode,
    })
}
