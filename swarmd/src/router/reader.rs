//! Removes from a node's answers what a reader or deployer may not see: values of variables,
//! arguments, visitors and other stacks. The manager does that, so it holds for nodes of any release.

use futures::{StreamExt as _, TryStreamExt as _};
use http_body_util::{BodyStream, StreamBody};
use hyper::body::Frame;
use manager::control_api::ControlApi;
use prost::Message;
use proto::containers::{InspectResponse, ListProcessesResponse, WatchRequestsResponse};
use proto::rpcs::containers::{INSPECT, LIST_PROCESSES};
use tonic::Status;
use tonic::body::Body;
use types::Timestamp;
use types::deployer::VISITORS;
use types::hidden::hide_in_document;
use types::task::HIDDEN;

use super::first_message::{HEADER_BYTES, message_length};

/// The titles of the columns of `ps` that can have a command line.
const COMMAND_TITLES: [&str; 2] = ["CMD", "COMMAND"];

/// The response to the RPC with this path, as a reader may see it.
pub(super) fn without_values(path: &str, response: http::Response<Body>) -> http::Response<Body> {
    if path == INSPECT.path {
        rewrite(response, hide_in_description)
    } else if path == LIST_PROCESSES.path {
        rewrite(response, hide_arguments)
    } else {
        response
    }
}

/// The access log as the caller of `api`, a reader or a deployer, may see it.
pub(super) fn visible_requests(api: ControlApi, log: http::Response<Body>) -> http::Response<Body> {
    rewrite(log, move |batch: &mut WatchRequestsResponse| {
        if api.confinement().is_some() {
            // Only a filter can make the list fail.
            let views = api.list_services(&[]).unwrap_or_default();
            batch.requests.retain(|request| {
                let time = Timestamp(request.time);
                views.iter().any(|view| view.service.had_name(&request.service, time))
            });
        }
        if !api.confinement().is_some_and(|key| key.has(VISITORS)) {
            batch.requests.iter_mut().for_each(|request| "-".clone_into(&mut request.client));
        }
    })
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

/// Changes each message of a response. An immediate failure has none.
fn rewrite<M: Message + Default + 'static>(
    response: http::Response<Body>,
    change: impl Fn(&mut M) + Send + 'static,
) -> http::Response<Body> {
    if response.headers().contains_key(Status::GRPC_STATUS) {
        return response;
    }
    let (parts, body) = response.into_parts();
    let invalid = || Status::internal("the answer of the node is invalid");
    // The frames of HTTP can end within a message.
    let mut pending: Vec<u8> = vec![];
    let mut is_first = true;
    let frames = BodyStream::new(body).map(move |frame| -> Result<Frame<bytes::Bytes>, Status> {
        match frame?.into_data() {
            Ok(data) => pending.extend_from_slice(&data),
            Err(trailers) => return Ok(trailers),
        }
        let mut data: Vec<u8> = vec![];
        while let Some(length) = message_length(&pending)
            && let Some(encoded) = pending[HEADER_BYTES..].get(..length)
        {
            let mut message = M::decode(encoded).map_err(|_| invalid())?;
            pending.drain(..HEADER_BYTES + length);
            change(&mut message);
            let new_length = u32::try_from(message.encoded_len()).map_err(|_| invalid())?;
            // A later message without content would show when something has been removed.
            if std::mem::take(&mut is_first) || new_length > 0 {
                let is_compressed = 0;
                data.push(is_compressed);
                data.extend(new_length.to_be_bytes());
                data.extend(message.encode_to_vec());
            }
        }
        Ok(Frame::data(data.into()))
    });
    let filled = frames.try_filter(|frame| {
        std::future::ready(frame.data_ref().is_none_or(|data| !data.is_empty()))
    });
    http::Response::from_parts(parts, Body::new(StreamBody::new(filled)))
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt as _;
    use proto::containers::LoggedRequest;

    use super::*;

    fn encoded(batches: &[&[&str]]) -> Vec<u8> {
        let request =
            |service: &&str| LoggedRequest { service: (*service).to_owned(), ..Default::default() };
        let framed = batches.iter().flat_map(|services| {
            let requests = services.iter().map(request).collect();
            let message = WatchRequestsResponse { requests, missed: 0 }.encode_to_vec();
            let length = u32::try_from(message.len()).unwrap().to_be_bytes();
            [&[0][..], &length, &message].concat()
        });
        framed.collect()
    }

    #[tokio::test]
    async fn messages_are_changed_wherever_their_frames_end() {
        let sent = encoded(&[&["other"], &["own", "other"], &["other"], &["own"]]);
        for size in 1..=sent.len() {
            let frame = |part| Ok::<_, Status>(Frame::data(bytes::Bytes::copy_from_slice(part)));
            let frames = Vec::from_iter(sent.chunks(size).map(frame));
            let body = Body::new(StreamBody::new(futures::stream::iter(frames)));
            let response =
                rewrite(http::Response::new(body), |batch: &mut WatchRequestsResponse| {
                    batch.requests.retain(|request| request.service == "own");
                });
            let received = response.into_body().collect().await.unwrap().to_bytes();
            assert_eq!(received, encoded(&[&[], &["own"], &["own"]]), "{size}");
        }
    }
}
