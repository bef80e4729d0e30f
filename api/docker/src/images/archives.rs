//! Images in archives: save, load and import.

use std::io::{self, BufWriter, Write};

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use http_body_util::BodyExt as _;
use serde_json::json;
use tokio::sync::mpsc;
use types::Timestamp;
use types::image::Reference;
use worker_api::images::ImportChanges;

use super::{error, name};
use crate::request::Request;
use crate::response::{self, Answer, ok};
use crate::{Error, progress, upload};

/// Size of a chunk of a saved archive in bytes.
const CHUNK_BYTES: usize = 256 << 10;
/// Maximum number of chunks that wait for the client.
const CHUNKS_MAX: usize = 4;

/// `GET /images/get` and `GET /images/{name}/get`
pub(crate) async fn save(request: Request) -> Answer {
    let images = &request.api.machine.images;
    let path_keys = request.params.iter().map(String::as_str);
    let mut keys = vec![]; // Names or IDs of images.
    for key in path_keys.chain(request.query.all("names")) {
        // A repository without a tag stands for all of its tags.
        let repository = key.parse().ok().filter(name::is_repository);
        let names = repository.map(|repository| images.names_in(&repository));
        match names.filter(|names| !names.is_empty()) {
            Some(names) => keys.extend(names.iter().map(Reference::canonical)),
            None => keys.push(key.to_owned()),
        }
    }
    if keys.is_empty() {
        return Err(Error::field("names", "at least one image is required"));
    }
    for key in &keys {
        let found = images.inspect(key.clone()).await;
        name::require_platform(&request.query, &found.map_err(|cause| error(key, cause))?)?;
    }
    let (sender, mut chunks) = mpsc::channel(CHUNKS_MAX);
    let saving = images.save(keys, BufWriter::with_capacity(CHUNK_BYTES, Chunks(sender)));
    let chunks = stream::poll_fn(move |context| chunks.poll_recv(context)).map(Ok);
    // An error closes the connection, so that the client does not take the archive for complete.
    let end = stream::once(saving).map(|saved| match saved {
        Ok(()) => Ok(Bytes::new()),
        Err(error) => Err(io::Error::other(error)),
    });
    Ok(response::stream(Some("application/x-tar"), chunks.chain(end)))
}

/// A blocking writer whose chunks become the body of the response.
struct Chunks(mpsc::Sender<Bytes>);

impl Write for Chunks {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let sent = self.0.blocking_send(Bytes::copy_from_slice(bytes));
        sent.map_err(|_| io::ErrorKind::BrokenPipe)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

pub(crate) async fn load(request: Request) -> Answer {
    name::require_own_platform(&request.query)?;
    let images = request.api.machine.images.clone();
    let loading = upload::receive(request.body.into_data_stream(), |archive| images.load(archive));
    let (loaded, skipped) = loading.await?;
    let mut lines: Vec<_> = skipped.iter().map(|text| format!("Skipped {text}\n")).collect();
    for image in loaded {
        lines.extend(image.names.iter().map(|name| format!("Loaded image: {name}\n")));
        if image.names.is_empty() {
            lines.push(format!("Loaded image ID: {}\n", image.id));
        }
    }
    let reporting = progress::answer(|progress| async move {
        for line in lines {
            progress.send(json!({"stream": line})).await;
        }
        Ok(())
    });
    reporting.await
}

pub(super) async fn import(request: Request) -> Answer {
    let query = &request.query;
    let name = match query.get("repo") {
        "" => None,
        repository => Some(name::parse(repository, query.get("tag"))?),
    };
    let mut changes = ImportChanges {
        created: Timestamp::now(),
        message: match query.get("message") {
            "" => "Imported from -".to_owned(),
            message => message.to_owned(),
        },
        ..ImportChanges::default()
    };
    let instructions = query.all("changes").flat_map(str::lines);
    for instruction in instructions.filter(|line| !line.trim().is_empty()) {
        let applied = changes.config.apply(instruction);
        applied.map_err(|problem| Error::field("changes", problem))?;
    }
    let images = request.api.machine.images.clone();
    let importing = upload::receive(request.body.into_data_stream(), |archive| {
        images.import(archive, name, changes)
    });
    ok(&json!({"status": importing.await?.to_string()}))
}
