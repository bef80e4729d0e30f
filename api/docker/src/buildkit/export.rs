//! Sends a new image or its files to the client: `docker build --output`.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufReader, BufWriter, Seek as _};
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;

use background::blocking;
use futures::channel::mpsc;
use futures::{SinkExt as _, StreamExt as _, stream};
use tar::EntryType;
use tonic::Status;
use types::image::Reference;
use worker_api::images::ImageId;

use super::directory::text_of;
use super::messages::{Data, Packet, Stat};
use super::session::Session;
use crate::api::Parts;

const CALL: &str = "/moby.filesync.v1.FileSend/DiffCopy";
/// Header with the position of the output in the client's list.
const OUTPUT_HEADER: &str = "buildkit-attachable-exporter-id";
const CHUNK_BYTES: u64 = 256 << 10;

/// Sends the output at position `number` of the client's list. The kinds `local` and `tar` are the
/// image's files, as a directory and an archive; `oci` and `docker` are the image with `names`.
pub(super) async fn send(
    api: &Parts,
    session: &Session,
    image: ImageId,
    number: usize,
    kind: &str,
    names: &[Reference],
) -> Result<(), String> {
    // The output is written to a temporary archive first, because a client requests the files of a
    // directory in any order.
    let builder = api.builder()?.clone();
    let state_dir = api.state_dir.clone();
    let images = api.machine.images.clone();
    let is_image = matches!(kind, "oci" | "docker");
    let mut names_or_id: Vec<String> = names.iter().map(Reference::canonical).collect();
    if names_or_id.is_empty() {
        names_or_id.push(image.to_string());
    }
    let archive = blocking(move || {
        let file = tempfile::tempfile_in(state_dir).map_err(|error| error.to_string())?;
        if is_image {
            let written = images.write_archive(&names_or_id, &file);
            written.map_err(|error| error.message)?;
        } else {
            let written = builder.write_files(image, &mut BufWriter::new(&file));
            written.map_err(|error| failure::chain(&error))?;
        }
        Ok::<_, String>(Arc::new(file))
    })
    .await?;
    let number = number.to_string();
    let sent = if kind == "local" {
        send_directory(session, &number, archive).await
    } else {
        send_archive(session, &number, archive).await
    };
    sent.map_err(|status| text_of(&status))
}

async fn send_archive(session: &Session, number: &str, archive: Arc<File>) -> Result<(), Status> {
    let (mut sender, messages) = mpsc::channel(1);
    let sending = async move {
        let mut chunks = chunks(&archive, 0, archive.metadata()?.len());
        while let Some(data) = chunks.next().await.transpose()? {
            // Failures to send are ignored, because the call itself reports why it has ended.
            drop(sender.send(Data { data }).await);
        }
        Ok(())
    };
    let calling = async {
        session.call::<_, ()>(CALL, &[(OUTPUT_HEADER, number)], messages).await?.message().await
    };
    tokio::try_join!(sending, calling).map(drop)
}

async fn send_directory(session: &Session, number: &str, archive: Arc<File>) -> Result<(), Status> {
    let listed = Arc::clone(&archive);
    let files = blocking(move || index_archive(&listed)).await?;
    let (mut sender, packets) = mpsc::channel(1);
    // The daemon lists the files in STAT packets. One without a file ends the list.
    let stats: Vec<_> = files
        .iter()
        .map(|(stat, _)| Some(stat.clone()))
        .chain([None])
        .map(|stat| Packet { stat, ..Packet::new(Packet::STAT, 0) })
        .collect();
    let headers = [(OUTPUT_HEADER, number)];
    let mut requests = session.call(CALL, &headers, stream::iter(stats).chain(packets)).await?;
    // Failures to send are ignored, because the call itself reports why it has ended.
    while let Some(Packet { kind, id, data, .. }) = requests.message().await? {
        match (kind, files.get(id as usize)) {
            (Packet::REQUEST, Some((stat, start))) => {
                let mut chunks = chunks(&archive, *start, stat.size_bytes);
                while let Some(data) = chunks.next().await.transpose()? {
                    let data = data.into();
                    drop(sender.send(Packet { data, ..Packet::new(Packet::DATA, id) }).await);
                }
                drop(sender.send(Packet::new(Packet::DATA, id)).await);
            }
            (Packet::FINISH, _) => {
                drop(sender.send(Packet::new(Packet::FINISH, 0)).await);
                sender.close_channel();
            }
            (Packet::ERROR, _) => return Err(Status::unknown(String::from_utf8_lossy(&data))),
            _ => {
                return Err(Status::unknown("the client requests a file that is not listed"));
            }
        }
    }
    Ok(())
}

/// Reads `bytes` bytes of a file from the offset `start`.
fn chunks(
    file: &Arc<File>,
    start: u64,
    bytes: u64,
) -> stream::BoxStream<'static, io::Result<Vec<u8>>> {
    let file = Arc::clone(file);
    let chunks = stream::iter(0..bytes.div_ceil(CHUNK_BYTES)).then(move |number| {
        let file = Arc::clone(&file);
        let offset = number * CHUNK_BYTES;
        let length = usize::try_from(CHUNK_BYTES.min(bytes - offset)).expect("a chunk is small");
        blocking(move || {
            let mut data = vec![0; length];
            file.read_exact_at(&mut data, start + offset).map(|()| data)
        })
    });
    chunks.boxed()
}

/// The files of an archive with the offsets of their content, sorted by path components as clients
/// require. Devices and pipes are left out. Blocks.
fn index_archive(mut archive: &File) -> io::Result<Vec<(Stat, u64)>> {
    archive.rewind()?;
    let components = |path: &[u8]| -> Vec<String> {
        let path = String::from_utf8_lossy(path);
        let components = path.split('/').filter(|name| !matches!(*name, "" | "."));
        components.map(str::to_owned).collect()
    };
    let mut files: BTreeMap<Vec<String>, (Stat, u64)> = BTreeMap::new();
    for entry in tar::Archive::new(BufReader::new(archive)).entries_with_seek()? {
        let entry = entry?;
        let header = entry.header();
        let path = components(&entry.path_bytes());
        let link = entry.link_name_bytes().unwrap_or_default();
        let mode = header.mode()?;
        let special_bits = Stat::SPECIAL.iter().filter(|(_, linux_bit)| mode & linux_bit != 0);
        let mut stat = Stat {
            path: path.join("/"),
            mode: special_bits.fold(mode & 0o777, |mode, (go_bit, _)| mode | go_bit),
            size_bytes: entry.size(),
            modified_ns: header.mtime()?.cast_signed().saturating_mul(1_000_000_000),
            link: String::new(),
        };
        let mut start = entry.raw_file_position();
        match (header.entry_type(), files.get(&components(&link))) {
            _ if path.is_empty() => continue,
            (EntryType::Regular, _) => {}
            (EntryType::Directory, _) => stat.mode |= Stat::DIRECTORY,
            (EntryType::Symlink, _) => {
                stat.mode |= Stat::SYMLINK;
                stat.link = String::from_utf8_lossy(&link).into_owned();
            }
            // A hard link is exported as a copy of its target.
            (EntryType::Link, Some((target, target_start))) => {
                stat = Stat { path: stat.path, ..target.clone() };
                start = *target_start;
            }
            _ => continue,
        }
        files.insert(path, (stat, start));
    }
    Ok(files.into_values().collect())
}
