//! Keeps the file of a release that passes this manager, so that a client with a slow link does not
//! upload it for each node. The node verifies its checksum either way.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use futures::stream;
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Frame;
use prost::Message as _;
use proto::maintenance::InstallRequest;
use tonic::Status;
use tonic::body::Body;

use crate::router::{HEADER_BYTES, peek};

/// A larger file is not kept, because it stays in memory until the client ends its claim.
const KEPT_BYTES_MAX: usize = 100 << 20;

/// The checksum of the file, and the encoded messages with its chunks. Clones share all state.
#[derive(Clone, Default)]
pub(crate) struct LatestUpload(Arc<parking_lot::Mutex<Option<(String, Bytes)>>>);

impl LatestUpload {
    /// Takes the body of an `Install`. It keeps the chunks, or adds the kept ones if there are none.
    pub(crate) async fn complete(&self, body: Body) -> Result<Body, Status> {
        let (options, body) = peek(body).await?;
        let sha256 = InstallRequest::decode(&*options).unwrap_or_default().sha256;
        if sha256.is_empty() {
            return Ok(body);
        }
        let chunks_start = HEADER_BYTES + options.len();
        let state = Some((body, BytesMut::new(), self.clone(), sha256));
        let frames = stream::try_unfold(state, move |state| async move {
            let Some((mut body, mut seen, latest, sha256)) = state else { return Ok(None) };
            let Some(frame) = body.frame().await.transpose()? else {
                let added = latest.exchange(sha256, seen.split_off(chunks_start).freeze());
                return Ok::<_, Status>(added.map(|chunks| (Frame::data(chunks), None)));
            };
            if let Some(data) = frame.data_ref().filter(|_| seen.len() <= KEPT_BYTES_MAX) {
                seen.extend_from_slice(data);
            }
            let is_kept = seen.len() <= KEPT_BYTES_MAX;
            let sha256 = if is_kept { sha256 } else { String::new() };
            Ok(Some((frame, Some((body, seen, latest, sha256)))))
        });
        Ok(Body::new(StreamBody::new(frames)))
    }

    /// Returns the chunks that a request lacks. The checksum of a file that is too large is empty.
    fn exchange(&self, sha256: String, chunks: Bytes) -> Option<Bytes> {
        let mut kept = self.0.lock();
        if chunks.is_empty() {
            return kept.clone().filter(|(digest, _)| *digest == sha256).map(|(_, chunks)| chunks);
        }
        *kept = (!sha256.is_empty()).then_some((sha256, chunks));
        None
    }

    pub(super) fn forget(&self) {
        self.0.lock().take();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encode(request: &InstallRequest) -> Vec<u8> {
        let length = u32::try_from(request.encoded_len()).unwrap().to_be_bytes();
        [&[0], &length[..], &request.encode_to_vec()].concat()
    }

    #[tokio::test]
    async fn request_without_chunks_gets_those_with_the_same_checksum() {
        let latest = LatestUpload::default();
        let options = |sha256: &str| {
            encode(&InstallRequest { sha256: sha256.to_owned(), ..InstallRequest::default() })
        };
        let with_file = |sha256: &str, size: usize| {
            let chunk = InstallRequest { chunk: vec![7; size], ..InstallRequest::default() };
            [options(sha256), encode(&chunk)].concat()
        };
        let pass = async |bytes: Vec<u8>| {
            let body = Body::new(http_body_util::Full::new(Bytes::from(bytes)));
            latest.complete(body).await.unwrap().collect().await.unwrap().to_bytes()
        };
        assert_eq!(pass(options("a")).await, options("a"));
        assert_eq!(pass(with_file("a", 9)).await, with_file("a", 9));
        assert_eq!(pass(options("a")).await, with_file("a", 9));
        assert_eq!(pass(options("b")).await, options("b"));
        assert_eq!(pass(options("")).await, options(""), "a rollback has no file");
        latest.forget();
        assert_eq!(pass(options("a")).await, options("a"));
        assert!(pass(with_file("a", KEPT_BYTES_MAX)).await.len() > KEPT_BYTES_MAX);
        assert_eq!(pass(options("a")).await, options("a"));
    }
}
