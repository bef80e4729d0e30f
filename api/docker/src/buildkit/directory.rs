//! Receives the files of a directory of the client.
//!
//! A call of BuildKit's `DiffCopy` transfers one directory. The *ID* of a file is its index in the
//! client's list, and its *position* is its index in the builder's list, which omits special files.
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
//!
//! In error messages, "it" is the client, which the builder names before them.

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
/// Maximum size of the buffered chunks. Files that grow meanwhile can exceed [`AHEAD_BYTES_MAX`].
const BUFFERED_BYTES_MAX: usize = 64 << 20;
/// Maximum size of a Dockerfile or `.dockerignore` file in bytes.
const TEXT_BYTES_MAX: usize = 8 << 20;

/// An open call of `DiffCopy` whose list is complete.
pub(crate) struct Directory {
    requests: UnboundedSender<Packet>,
    packets: Streaming<Packet>,
    /// The ID and size of each file, by position.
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
        let (requests, outgoing) = unbounded();
        let call = session.call("/moby.filesync.v1.FileSync/DiffCopy", &headers, outgoing);
        let packets = call.await.map_err(|status| text_of(&status))?;
        let mut directory = Self { requests, packets, files: vec![] };
        let mut listed = vec![];
        let mut list_bytes = 0;
        for id in 0.. {
            let Some(stat) = directory.receive(Packet::STAT).await?.stat else { break };
            list_bytes += OVERHEAD_BYTES + stat.path.len() + stat.link.len();
            if list_bytes > LIST_BYTES_MAX {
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

    /// Reads a small file in the directory with this `name`; `None` if it does not exist.
    pub(crate) async fn read_file(
        session: &Session,
        name: &str,
        path: &str,
    ) -> Result<Option<Vec<u8>>, String> {
        // The filter `followpaths` lists only `path` and, if it is a symbolic link, its target.
        let (mut directory, listed) = Self::list(session, name, &[("followpaths", path)]).await?;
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

    /// Sends the content of the files at these `positions` to `chunks`, in this order.
    pub(crate) async fn read(
        mut self,
        positions: Vec<u32>,
        chunks: &mpsc::Sender<Result<FileChunk, String>>,
    ) -> Result<(), String> {
        let file_at = |position: &u32| self.files.get(*position as usize).copied();
        let listed: Option<Vec<_>> = positions.iter().map(file_at).collect();
        let files = listed.ok_or("the file is not listed")?;
        // The received chunks of each file that is requested but not yet passed on, by its ID.
        let mut buffered: BTreeMap<u32, VecDeque<Bytes>> = BTreeMap::new();
        let mut unrequested = files.iter().peekable();
        let mut ahead_bytes = 0_u64;
        let mut buffered_bytes = 0;
        for (&position, (id, size)) in positions.iter().zip(&files) {
            // Requests the current file if necessary, and as many later ones as the limits allow.
            while let Some((next_id, next_size)) = unrequested.next_if(|(_, next_size)| {
                let fits = ahead_bytes.saturating_add(*next_size) <= AHEAD_BYTES_MAX;
                buffered.is_empty() || (fits && buffered.len() < AHEAD_FILES_MAX)
            }) {
                ahead_bytes += next_size;
                buffered.insert(*next_id, VecDeque::new());
                self.send(Packet::REQUEST, *next_id);
            }
            loop {
                if let Some(data) = buffered.get_mut(id).and_then(VecDeque::pop_front) {
                    buffered_bytes -= OVERHEAD_BYTES + data.len();
                    let is_last = data.is_empty();
                    let chunk = FileChunk { file: position, data, is_last };
                    chunks.send(Ok(chunk)).await.map_err(|_| "the build has ended")?;
                    if is_last {
                        break;
                    }
                    continue;
                }
                let packet = self.receive(Packet::DATA).await?;
                buffered_bytes += OVERHEAD_BYTES + packet.data.len();
                if buffered_bytes > BUFFERED_BYTES_MAX {
                    return Err("files of the context grow during the build".to_owned());
                }
                let queue = buffered.get_mut(&packet.id);
                queue.ok_or("it sent a file that was not requested")?.push_back(packet.data);
            }
            let rest = buffered.remove(id).unwrap_or_default();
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
        match self.packets.message().await.map_err(|status| text_of(&status))? {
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
        self.send(Packet::FINISH, 0); // This packet concerns no file, so its ID is unused.
    }
}

pub(super) fn text_of(status: &Status) -> String {
    status.message().to_owned()
}

/// `None` for devices, pipes and sockets, which no context has.
fn context_file(stat: Stat) -> Option<ContextFile> {
    // A hard link names the first path of its file. The hash of that path stands for the inode.
    let first_name = if stat.link.is_empty() { &stat.path } else { &stat.link };
    let inode = BuildHasherDefault::<DefaultHasher>::default().hash_one(first_name);
    let kind = match stat.mode & Stat::TYPE {
        Stat::REGULAR => FileKind::File { size: stat.size_bytes },
        Stat::DIRECTORY => FileKind::Directory,
        Stat::SYMLINK => FileKind::Symlink { target: stat.link },
        _ => return None,
    };
    // Go has other bits for setuid, setgid and sticky than Linux.
    let special_bits = Stat::SPECIAL.iter().filter(|(go_bit, _)| stat.mode & go_bit != 0);
    Some(ContextFile {
        path: stat.path,
        kind,
        mode: special_bits.fold(stat.mode & 0o777, |mode, (_, linux_bit)| mode | linux_bit),
        modified_ns: u64::try_from(stat.modified_ns).unwrap_or(0), // Not before 1970.
        // The protocol has no ctime to detect changes, so each build transfers all files.
        changed_ns: 0,
        inode,
    })
}
