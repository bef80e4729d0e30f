//! Removes the values of variables and arguments from a node's answers to a reader. The manager does
//! that, so it holds for the nodes of every release.

use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Frame;
use prost::Message;
use proto::containers::{InspectResponse, ListProcessesResponse};
use proto::rpcs::containers::{INSPECT, LIST_PROCESSES};
use tonic::Status;
use tonic::body::Body;
use types::hidden::hide_in_document;
use types::task::HIDDEN;

use super::first_message::HEADER_BYTES;

/// The titles of the columns of `ps` that can have a command line.
const COMMAND_TITLES: [&str; 2] = ["CMD", "COMMAND"];

/// The response to the RPC with this path, as a reader may see it.
pub(super) async fn without_values(
    path: &str,
    response: http::Response<Body>,
) -> Result<http::Response<Body>, Status> {
    if path == INSPECT.path {
        rewrite(response, hide_in_description).await
    } else if path == LIST_PROCESSES.path {
        rewrite(response, hide_arguments).await
    } else {
        Ok(response)
    }
}

fn hide_in_description(response: &mut InspectResponse) {
    let mut document = serde_json::from_str(&response.json).unwrap_or_default();
    hide_in_document(&mut document);
    response.json = document.to_string();
}

/// Only the program of each process stays.
fn hide_arguments(list: &mut ListProcessesResponse) {
    for process in &mut list.processes {
        for (title, value) in list.titles.iter().zip(&mut process.values) {
            if COMMAND_TITLES.contains(&title.as_str())
                && let Some(space) = value.find(' ')
            {
                value.replace_range(space + 1.., HIDDEN);
            }
        }
    }
}

/// Changes the one message of a response. A failure has none.
async fn rewrite<M: Message + Default>(
    response: http::Response<Body>,
    change: fn(&mut M),
) -> Result<http::Response<Body>, Status> {
    let (parts, body) = response.into_parts();
    let collected = body.collect().await?;
    let trailers = collected.trailers().cloned();
    let mut frames = vec![];
    if let Some(encoded) = collected.to_bytes().get(HEADER_BYTES..) {
        let invalid = || Status::internal("the answer of the node is invalid");
        let mut message = M::decode(encoded).map_err(|_| invalid())?;
        change(&mut message);
        let length = u32::try_from(message.encoded_len()).map_err(|_| invalid())?;
        let is_compressed = 0;
        let data = [&[is_compressed][..], &length.to_be_bytes(), &message.encode_to_vec()].concat();
        frames.push(Frame::data(bytes::Bytes::from(data)));
    }
    frames.extend(trailers.map(Frame::trailers));
    let body = if frames.is_empty() {
        Body::empty()
    } else {
        Body::new(StreamBody::new(futures::stream::iter(frames.into_iter().map(Ok::<_, Status>))))
    };
    Ok(http::Response::from_parts(parts, body))
}
