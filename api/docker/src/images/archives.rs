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

use super::{image_error, name};
use crate::request::Request;
use crate::response::{self, Answer, ok};
use crate::{Error, progress, upload};

const CHUNK_BYTES: usize = 256 << 10;
/// Maximum number of chunks that wait for the client.
const CHUNKS_MAX: usize = 4;

/// `GET /images/get` and `GET /images/{name}/get`
pub(crate) async fn save(request: Request) -> Answer {
    let images = &request.api.machine.images;
    let mut keys = vec![];
    // The names or IDs of the images are in the path or in the parameter `names`.
    for key in request.params.iter().map(String::as_str).chain(request.query.all("names")) {
        // A repository without a tag stands for all of its tags.
        let repository = key.parse().ok().filter(name::is_repository);
        let tagged = repository.map(|repository| images.names_in(&repository)).unwrap_or_default();
        if tagged.is_empty() {
            keys.push(key.to_owned());
        } else {
            keys.extend(tagged.iter().map(Reference::canonical));
        }
    }
    if keys.is_empty() {
        return Err(Error::field("names", "at least one image is required"));
    }
    for key in &keys {
        let image = images.inspect(key.clone()).await.map_err(|cause| image_error(key, cause))?;
        name::require_image_platform(&request.query, &image)?;
    }
    let (sender, mut receiver) = mpsc::channel(CHUNKS_MAX);
    // `save` starts its thread at once, so its future need not be polled until the chunks end.
    let saving = images.save(keys, BufWriter::with_capacity(CHUNK_BYTES, ChunkWriter(sender)));
    let chunks = stream::poll_fn(move |context| receiver.poll_recv(context)).map(Ok);
    // An error closes the connection, so that the client does not take the archive for complete.
    let end = stream::once(saving).map(|saved| match saved {
        Ok(()) => Ok(Bytes::new()),
        Err(error) => Err(io::Error::other(error)),
    });
    Ok(response::stream(Some("application/x-tar"), chunks.chain(end)))
}

/// A blocking writer whose chunks become the body of the response.
struct ChunkWriter(mpsc::Sender<Bytes>);

impl Write for ChunkWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let chunk = Bytes::copy_from_slice(bytes);
        self.0.blocking_send(chunk).map_err(|_| io::ErrorKind::BrokenPipe)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// `POST /images/load`. The answer names the loaded images, and the skipped ones with the reason.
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
    progress::answer(|progress| async move {
        for line in lines {
            progress.send(json!({"stream": line})).await;
        }
        Ok(())
    })
    .await
}

/// `POST /images/create?fromSrc=-`
pub(super) async fn import(request: Request) -> Answer {
    let query = &request.query;
    let reference = match query.get("repo") {
        "" => None,
        repository => Some(name::parse(repository, query.get("tag"))?),
    };
    let mut changes = ImportChanges {
        created: Timestamp::now(),
        message: match query.get("message") {
            "" => "Imported from -".to_owned(), // Docker's default for standard input.
            message => message.to_owned(),
        },
        ..ImportChanges::default()
    };
    let instructions = query.all("changes").flat_map(str::lines);
    for instruction in instructions.filter(|line| !line.trim().is_empty()) {
        changes.config.apply(instruction).map_err(|problem| Error::field("changes", problem))?;
    }
    let images = request.api.machine.images.clone();
    let importing = upload::receive(request.body.into_data_stream(), |archive| {
        images.import(archive, reference, changes)
    });
    let image_id = importing.await?;
    ok(&json!({"status": image_id.to_string()}))
}
