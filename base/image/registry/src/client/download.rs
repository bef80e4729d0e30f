//! Downloads of large blobs that continue after interruptions.

use bytes::Bytes;
use http::header::{CONTENT_RANGE, HeaderValue, RANGE};
use http::{Method, StatusCode};
use oci::Digest;
use oci::manifest::Descriptor;

use super::Client;
use super::access::Access;
use super::failure::Failure;
use super::hosts::{Host, Purpose};
use super::retry::{ServerSelection, reject_mirror};
use super::transport::{Request, Response};
use crate::Error;

/// A download of a blob. After an interruption, it continues at a mirror or the registry. It never
/// delivers more bytes than the descriptor has. The caller verifies the digest.
#[derive(derive_more::Debug)]
#[debug("Download {{ digest: {digest:?}, size: {size}, offset: {offset}, .. }}")]
pub struct Download {
    client: Client,
    access: Access,
    digest: Digest,
    size: u64,
    /// Position of the next byte to deliver.
    offset: u64,
    /// The mirrors and the registry. Loaded at the first request, so that `new` cannot fail.
    servers: Option<ServerSelection>,
    transfer: Option<Transfer>,
    was_resumed: bool,
    /// IDs of the mirrors that sent a part.
    used_mirrors: Vec<String>,
}

/// A response with a part of the blob.
struct Transfer {
    response: Response,
    /// Number of bytes to drop first, because the response starts before the requested offset.
    skip: u64,
    /// ID of the mirror that responds. It moves to `Download::used_mirrors` with the first bytes.
    mirror: Option<String>,
}

impl Download {
    pub(super) fn new(client: Client, access: Access, descriptor: &Descriptor) -> Self {
        Self {
            client,
            access,
            digest: descriptor.digest,
            size: descriptor.size,
            offset: 0,
            servers: None,
            transfer: None,
            was_resumed: false,
            used_mirrors: Vec::new(),
        }
    }

    /// The next bytes, or `None` at the end.
    pub async fn chunk(&mut self) -> Result<Option<Bytes>, Error> {
        while self.offset < self.size {
            match self.advance().await {
                Ok(Some(bytes)) => return Ok(Some(bytes)),
                Ok(None) => {}
                Err(error) => {
                    self.transfer = None;
                    // No server is selected if the settings could not be loaded.
                    let Some(servers) = &mut self.servers else { return Err(error) };
                    servers.retry_or_fail(error).await?;
                }
            }
        }
        self.transfer = None;
        Ok(None)
    }

    /// Reports that the received bytes have a wrong digest. For a while, mirrors that sent some of
    /// them are only tried after the registry. Returns whether a second download can succeed: if a
    /// mirror took part, or if this download continued after an interruption.
    #[must_use]
    pub fn reject(self) -> bool {
        for mirror in &self.used_mirrors {
            reject_mirror(&self.client.inner.session.transport, mirror);
        }
        self.was_resumed || !self.used_mirrors.is_empty()
    }

    /// Returns the next bytes of the current transfer. Returns `None` if it has only opened a
    /// transfer or skipped bytes; the caller then calls again.
    async fn advance(&mut self) -> Result<Option<Bytes>, Error> {
        let servers = match &mut self.servers {
            Some(servers) => servers,
            unset => unset.insert(self.client.select_servers(&self.access, Purpose::Pull)?),
        };
        let host = servers.host();
        let Some(transfer) = &mut self.transfer else {
            let request = BlobRequest {
                access: &self.access,
                digest: self.digest,
                size: self.size,
                offset: self.offset,
            };
            self.transfer = Some(request.open(&self.client, host).await?);
            self.was_resumed |= self.offset > 0;
            return Ok(None);
        };
        let server = transfer.response.url.origin.to_string();
        let interrupted = |failure| self.access.unreachable(&server, failure);
        let chunk = transfer.response.chunk().await.map_err(interrupted)?;
        let Some(mut bytes) = chunk else {
            let reason = format!("the transfer ended after {} of {} bytes", self.offset, self.size);
            return Err(interrupted(Failure::temporary(reason)));
        };
        // Drop the bytes before the offset, and those beyond the size of the blob.
        let skipped = usize::try_from(transfer.skip).unwrap_or(usize::MAX).min(bytes.len());
        transfer.skip -= skipped as u64;
        bytes = bytes.slice(skipped..);
        bytes.truncate(usize::try_from(self.size - self.offset).unwrap_or(usize::MAX));
        if bytes.is_empty() {
            return Ok(None);
        }
        self.used_mirrors.extend(transfer.mirror.take());
        self.offset += bytes.len() as u64;
        servers.on_progress();
        Ok(Some(bytes))
    }
}

/// A request for the rest of a blob.
struct BlobRequest<'a> {
    access: &'a Access,
    digest: Digest,
    size: u64,
    offset: u64,
}

impl BlobRequest<'_> {
    async fn open(&self, client: &Client, host: &Host) -> Result<Transfer, Error> {
        let url = host.object_url(&self.access.repository, &format!("blobs/{}", self.digest));
        let mut request = Request { is_blob: true, ..Request::new(Method::GET, url) };
        if self.offset > 0 {
            request.headers.insert(RANGE, range_from(self.offset));
            let response = client.send(host, self.access, &request).await?;
            let answer = RangeAnswer::in_response(&response, self.offset);
            if answer != Some(RangeAnswer::Refused) {
                return self.accept(host, response, answer).await;
            }
            // The registry does not support ranges: request the whole blob, and skip its start.
            response.discard().await;
            request.headers.remove(RANGE);
        }
        let response = client.send(host, self.access, &request).await?;
        let answer = RangeAnswer::in_response(&response, 0);
        self.accept(host, response, answer).await
    }

    async fn accept(
        &self,
        host: &Host,
        response: Response,
        answer: Option<RangeAnswer>,
    ) -> Result<Transfer, Error> {
        let response = self.access.require_success(host, response).await?;
        let Some(RangeAnswer::Content { start, total }) = answer else {
            let reason = format!("unexpected status {}", response.status);
            return Err(self.access.invalid(host, reason));
        };
        match total {
            Some(total) if total != self.size => Err(Error::WrongSize {
                subject: self.access.subject.clone(),
                registry: host.url.origin.to_string(),
                digest: self.digest,
                expected: self.size,
                actual: total,
            }),
            Some(_) | None => Ok(Transfer {
                response,
                skip: self.offset - start,
                mirror: host.is_mirror.then(|| host.id()),
            }),
        }
    }
}

fn range_from(offset: u64) -> HeaderValue {
    let range = format!("bytes={offset}-");
    range.parse().expect("digits are valid in headers")
}

/// The part of the blob that a response contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RangeAnswer {
    /// The blob from the byte `start` on. `total` is its complete size, if the response states it.
    Content { start: u64, total: Option<u64> },
    /// The registry does not support the range, or starts too late. Some respond with 500.
    Refused,
}

impl RangeAnswer {
    /// Interprets the response to a request for the bytes from `offset` on. `None` for a status
    /// that is unrelated to ranges, such as 404.
    fn in_response(response: &Response, offset: u64) -> Option<Self> {
        let range = response.header(CONTENT_RANGE);
        Self::new(response.status, range, response.content_length(), offset)
    }

    fn new(status: StatusCode, range: Option<&str>, len: Option<u64>, offset: u64) -> Option<Self> {
        match status {
            StatusCode::OK => Some(Self::Content { start: 0, total: len }),
            StatusCode::PARTIAL_CONTENT => {
                let from = range.and_then(parse_range).filter(|(start, _)| *start <= offset);
                Some(from.map_or(Self::Refused, |(start, total)| Self::Content { start, total }))
            }
            StatusCode::RANGE_NOT_SATISFIABLE | StatusCode::INTERNAL_SERVER_ERROR => {
                Some(Self::Refused)
            }
            _ => None,
        }
    }
}

/// Start and complete size in `bytes 5-9/10`. The size can be `*`.
fn parse_range(range: &str) -> Option<(u64, Option<u64>)> {
    let (span, total) = range.trim().strip_prefix("bytes ")?.split_once('/')?;
    let (start, _end) = span.split_once('-')?;
    Some((start.trim().parse().ok()?, total.trim().parse().ok()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn content_is_usable_if_it_starts_at_or_before_the_offset() {
        let requested_offset = 50;
        let from = |start, total| Some(RangeAnswer::Content { start, total });
        for (status, range, len, expected) in [
            (206, Some("bytes 50-99/100"), Some(50), from(50, Some(100))),
            (206, Some("bytes 40-99/*"), Some(60), from(40, None)),
            (206, Some("bytes 60-99/100"), Some(40), Some(RangeAnswer::Refused)),
            (206, None, Some(50), Some(RangeAnswer::Refused)),
            (200, None, Some(100), from(0, Some(100))),
            (200, None, None, from(0, None)),
            (416, Some("bytes */100"), None, Some(RangeAnswer::Refused)),
            (500, None, None, Some(RangeAnswer::Refused)),
            (503, None, None, None),
            (404, None, None, None),
        ] {
            let status = StatusCode::from_u16(status).expect("valid");
            let answer = RangeAnswer::new(status, range, len, requested_offset);
            assert_eq!(answer, expected, "{status} {range:?}");
        }
    }
}
