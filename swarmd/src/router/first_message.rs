//! Reads the subject of a request, such as its command, from its first message for the audit log.

use futures::StreamExt as _;
use http_body_util::{BodyExt as _, BodyStream, StreamBody};
use hyper::body::Frame;
use prost::Message as _;
use proto::builds::BuildRequest;
use proto::builds::build_request::Request as Build;
use proto::containers::exec_request::Request as Exec;
use proto::containers::forward_request::Request as Forward;
use proto::containers::write_files_request::Part;
use proto::containers::{
    ExecRequest, ForwardRequest, ReadFilesRequest, StartExec, WriteFilesRequest,
};
use tonic::Status;
use tonic::body::Body;
use types::container_request::shortened;

/// Length of the header of a gRPC message: whether it is compressed, and its size.
pub(crate) const HEADER_BYTES: usize = 5;
/// Maximum size of a message. The service rejects larger ones.
const MESSAGE_BYTES_MAX: usize = 4 << 20;

/// Returns the image names, command, path or port of a request, and its unchanged body. The text is
/// truncated for the audit log, and is empty for other methods.
pub(super) async fn subject(method: &str, body: Body) -> Result<(String, Body), Status> {
    let decode = match method {
        "Build" => image_names,
        "Exec" => command,
        "Forward" => port,
        "ReadFiles" => read_path,
        "WriteFiles" => write_path,
        _ => return Ok((String::new(), body)),
    };
    let (message, body) = peek(body).await?;
    // An invalid message has no subject here. The service rejects it later.
    let subject = decode(&message).unwrap_or_default();
    Ok((shortened(subject), body))
}

/// Refuses an `Exec` that a deployer may not start, and otherwise returns its unchanged body. The
/// complete pattern makes sure that a new option is classified here.
pub(super) async fn confine_exec(body: Body) -> Result<Body, Status> {
    let (message, body) = peek(body).await?;
    match ExecRequest::decode(&*message).ok().and_then(|message| message.request) {
        Some(Exec::Start(StartExec {
            args: _,
            env: _,
            cwd: _,
            user: _,
            privileged: false,
            terminal: _,
            has_input: _,
            is_detached: _,
        })) => Ok(body),
        _ => Err(Status::failed_precondition("a deployer cannot use --privileged")),
    }
}

/// Returns the first gRPC message of a body, and a body that still has all its bytes. The message
/// is empty if it is incomplete or too large.
pub(crate) async fn peek(mut body: Body) -> Result<(Vec<u8>, Body), Status> {
    let mut buffer = Vec::new();
    let message = loop {
        match message_length(&buffer) {
            Some(length) if length > MESSAGE_BYTES_MAX => break vec![],
            Some(length) if buffer.len() >= HEADER_BYTES + length => {
                break buffer[HEADER_BYTES..][..length].to_vec();
            }
            Some(_) | None => {}
        }
        match body.frame().await.transpose()?.map(Frame::into_data) {
            Some(Ok(data)) => buffer.extend_from_slice(&data),
            // Trailers, or the end of the body.
            Some(Err(_)) | None => break vec![],
        }
    };
    let buffered = futures::stream::iter([Ok(Frame::data(buffer.into()))]);
    let frames = buffered.chain(BodyStream::new(body));
    Ok((message, Body::new(StreamBody::new(frames))))
}

pub(super) fn message_length(buffer: &[u8]) -> Option<usize> {
    let [_is_compressed, length @ ..] = *buffer.first_chunk::<HEADER_BYTES>()?;
    usize::try_from(u32::from_be_bytes(length)).ok()
}

/// The program and the arguments in the first message of `Exec`.
pub(super) fn arguments(message: &[u8]) -> Option<Vec<String>> {
    let Exec::Start(start) = ExecRequest::decode(message).ok()?.request? else { return None };
    Some(start.args)
}

fn command(message: &[u8]) -> Option<String> {
    let quote = |word: &String| {
        if word.is_empty() || word.contains(char::is_whitespace) {
            format!("{word:?}")
        } else {
            word.clone()
        }
    };
    let words: Vec<String> = arguments(message)?.iter().map(quote).collect();
    Some(words.join(" "))
}

fn image_names(message: &[u8]) -> Option<String> {
    let Build::Start(start) = BuildRequest::decode(message).ok()?.request? else { return None };
    Some(start.names.join(" "))
}

fn port(message: &[u8]) -> Option<String> {
    let request = ForwardRequest::decode(message).ok()?.request?;
    let Forward::Start(start) = request else { return None };
    let protocol = if start.is_udp { "udp" } else { "tcp" };
    Some(format!("{}/{protocol}", start.port))
}

fn read_path(message: &[u8]) -> Option<String> {
    Some(ReadFilesRequest::decode(message).ok()?.path)
}

fn write_path(message: &[u8]) -> Option<String> {
    match WriteFilesRequest::decode(message).ok()?.part? {
        Part::Options(options) => Some(options.path),
        Part::Data(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proto::containers::{StartExec, StartForward, WriteFilesOptions};

    use super::*;

    fn framed(message: &impl prost::Message) -> Vec<u8> {
        let length = u32::try_from(message.encoded_len()).unwrap();
        let uncompressed = [0];
        [&uncompressed[..], &length.to_be_bytes(), &message.encode_to_vec()].concat()
    }

    #[tokio::test]
    async fn subjects_are_read_without_changing_the_body() {
        // The secrets in the environment and in the input must not appear in a subject.
        let start = StartExec {
            args: ["sh", "-c", "echo a"].map(str::to_owned).to_vec(),
            env: vec!["PASSWORD=secret".to_owned()],
            ..StartExec::default()
        };
        let exec = framed(&ExecRequest { request: Some(Exec::Start(start)) });
        let input = framed(&ExecRequest { request: Some(Exec::Input(b"secret".to_vec())) });
        let forward = framed(&ForwardRequest {
            request: Some(Forward::Start(StartForward { is_udp: true, port: 53 })),
        });
        let read =
            framed(&ReadFilesRequest { path: "/etc".to_owned(), ..ReadFilesRequest::default() });
        let write = framed(&WriteFilesRequest {
            part: Some(Part::Options(WriteFilesOptions {
                path: "/srv".to_owned(),
                ..WriteFilesOptions::default()
            })),
        });
        // The header announces a message of 4 GiB, of which one byte follows.
        let oversized = [0, 0xff, 0xff, 0xff, 0xff, 7].to_vec();
        let truncated = exec[..HEADER_BYTES + 4].to_vec();
        for (method, first, expected) in [
            ("Exec", &exec, r#"sh -c "echo a""#),
            ("Exec", &input, ""),
            ("Exec", &oversized, ""),
            ("Exec", &truncated, ""),
            ("Exec", &vec![], ""),
            ("Forward", &forward, "53/udp"),
            ("ReadFiles", &read, "/etc"),
            ("WriteFiles", &write, "/srv"),
            ("Attach", &input, ""),
        ] {
            // A second message follows, unless its bytes would be read as the rest of the first.
            let is_incomplete = first.is_empty() || [&oversized, &truncated].contains(&first);
            let sent = if is_incomplete { first.clone() } else { [&first[..], &input].concat() };
            // The body arrives in chunks that do not align with its messages.
            for size in [1, 7, 1000] {
                let parts: Vec<_> = sent
                    .chunks(size)
                    .map(Bytes::copy_from_slice)
                    .map(|bytes| Ok::<_, Status>(Frame::data(bytes)))
                    .collect();
                let body = Body::new(StreamBody::new(futures::stream::iter(parts)));
                let (found, body) = subject(method, body).await.unwrap();
                assert_eq!(found, expected, "{method}");
                assert_eq!(body.collect().await.unwrap().to_bytes(), sent, "{method}");
            }
        }
    }
}
