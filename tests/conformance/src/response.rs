//! Turns the responses of Docker's API and the output of commands into JSON documents.

use std::io::Read as _;

use anyhow::Result;
use harness::http::Response;
use serde_json::{Map, Value, json};

use crate::facts::{MESSAGE, plain, unique};

/// Longer output is recorded by its length and its number of lines.
const TEXT_BYTES_MAX: usize = 2000;
/// The position of the text `ustar`, which identifies a tar archive.
const TAR_MAGIC_RANGE: std::ops::Range<usize> = 257..262;

/// The result of a step: an HTTP response, or the exit code and output of a program.
#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) status: i32,
    pub(crate) document: Value,
    pub(crate) headers: Vec<(String, String)>,
    pub(crate) is_failure: bool,
}

impl Answer {
    pub(crate) fn of_response(target: &str, response: &Response) -> Result<Self> {
        let headers = response
            .head
            .lines()
            .filter_map(|line| line.split_once(": "))
            .map(|(name, value)| (name.to_lowercase(), value.to_owned()));
        let is_failure = response.status >= 400;
        let document = if is_failure {
            let error = response.json().unwrap_or_default();
            json!({ MESSAGE: error[MESSAGE].as_str().unwrap_or(&response.text()) })
        } else if target.contains("/events?") {
            parse_events(&response.body)?
        } else if response.body.get(TAR_MAGIC_RANGE) == Some(b"ustar") {
            parse_archive(&response.body)?
        } else if let Some([stdout, stderr]) = split_streams(&response.body) {
            parse_output(&stdout, &stderr)
        } else {
            parse_output(&response.body, &[])
        };
        Ok(Self {
            status: response.status.into(),
            document,
            headers: headers.collect(),
            is_failure,
        })
    }

    /// A connection that ends without a response, as when Docker panics. Its status is 0.
    pub(crate) fn without_response() -> Self {
        Self {
            status: 0,
            document: json!({ MESSAGE: "the engine closed the connection" }),
            headers: vec![],
            is_failure: true,
        }
    }

    pub(crate) fn of_program(code: i32, document: Value) -> Self {
        Self { status: code, document, headers: vec![], is_failure: code != 0 }
    }
}

/// The JSON object or array that a program or a call has written, or otherwise its texts.
pub(crate) fn parse_output(stdout: &[u8], stderr: &[u8]) -> Value {
    if let Ok(json @ (Value::Object(_) | Value::Array(_))) = serde_json::from_slice(stdout) {
        return json;
    }
    let texts =
        [("stdout", stdout), ("stderr", stderr)].into_iter().filter(|(_, bytes)| !bytes.is_empty());
    let fields: Map<_, _> =
        texts.map(|(name, bytes)| (name.to_owned(), to_text(bytes).into())).collect();
    if fields.is_empty() { Value::Null } else { fields.into() }
}

fn to_text(bytes: &[u8]) -> String {
    if bytes.len() > TEXT_BYTES_MAX {
        let lines = bytes.split_inclusive(|byte| *byte == b'\n').count();
        return format!("<{} bytes in {lines} lines>", bytes.len());
    }
    String::from_utf8(bytes.to_vec()).unwrap_or_else(|_| bytes.escape_ascii().to_string())
}

/// Standard output and standard error, if the bytes are Docker's multiplexed stream. Each frame has
/// its stream (1 output, 2 error, 3 engine error), three zeros, a 32-bit length, and the data.
pub(crate) fn split_streams(mut bytes: &[u8]) -> Option<[Vec<u8>; 2]> {
    let mut stdout: Vec<u8> = vec![];
    let mut stderr: Vec<u8> = vec![];
    while !bytes.is_empty() {
        let ([stream @ 1..=3, 0, 0, 0, length @ ..], rest) = bytes.split_first_chunk::<8>()? else {
            return None;
        };
        let (frame, rest) = rest.split_at_checked(u32::from_be_bytes(*length) as usize)?;
        let destination = if *stream == 1 { &mut stdout } else { &mut stderr };
        destination.extend_from_slice(frame);
        bytes = rest;
    }
    Some([stdout, stderr])
}

fn parse_archive(bytes: &[u8]) -> Result<Value> {
    let mut entries = Map::new();
    for entry in tar::Archive::new(bytes).entries()? {
        let mut entry = entry?;
        let header = entry.header().clone();
        let mut content = entry.link_name_bytes().unwrap_or_default().into_owned();
        entry.read_to_end(&mut content)?;
        let kind = header.entry_type();
        let mode = header.mode()? & 0o7777;
        let user = header.uid()?;
        let group = header.gid()?;
        let described = format!("{kind:?} {mode:o} {user}:{group} {}", to_text(&content));
        entries.insert(to_text(&entry.path_bytes()), described.trim_end().into());
    }
    Ok(entries.into())
}

/// Events as `{TYPE: {ID: {ACTION: ATTRIBUTES, "order": ACTIONS}}}`. The order is only kept for
/// each ID, because it varies between objects in Docker. A repeated action gets `#2` and so on.
fn parse_events(bytes: &[u8]) -> Result<Value> {
    let mut all = json!({});
    for event in serde_json::Deserializer::from_slice(bytes).into_iter::<Value>() {
        let event = event?;
        let actor = &event["Actor"];
        let action = plain(&event["Action"]);
        let actions = &mut all[plain(&event["Type"])][plain(&actor["ID"])];
        let mut attributes: Vec<_> =
            actor["Attributes"].as_object().into_iter().flatten().collect();
        attributes.sort_by_key(|(name, _)| *name);
        let attribute_texts = attributes.into_iter().map(|(name, value)| match name.as_str() {
            // Its value differs between runs.
            "execDuration" => name.clone(),
            _ => format!("{name}={}", plain(value)),
        });
        let described: Vec<_> =
            [plain(&event["scope"])].into_iter().chain(attribute_texts).collect();
        // Some actions include a command, as in `exec_start: sh`.
        let (name, detail) = action.split_once(": ").unwrap_or((&action, ""));
        let key = unique(name.to_owned(), |taken| actions.get(taken).is_some());
        actions[key] = format!("{} {detail}", described.join(" ")).trim_end().into();
        let earlier = actions["order"].as_str().unwrap_or_default();
        actions["order"] = format!("{earlier} {name}").trim_start().into();
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_are_divided_into_streams() {
        let frames = b"\x01\0\0\0\0\0\0\x01a\x02\0\0\0\0\0\0\x01b\x01\0\0\0\0\0\0\x01c";
        assert_eq!(split_streams(frames), Some([b"ac".to_vec(), b"b".to_vec()]));
        assert_eq!(split_streams(&frames[..10]), None, "the second frame is incomplete");
        assert_eq!(split_streams(b"plain text"), None);
    }

    #[test]
    fn events_keep_their_order_for_each_object() {
        let event = |action| {
            let actor = json!({"ID": "v", "Attributes": {"b": "2", "a": "1"}});
            json!({"Type": "volume", "Action": action, "Actor": actor, "scope": "local"})
        };
        let lines = ["mount", "unmount", "mount"].map(|action| event(action).to_string());
        let volume = &parse_events(lines.join("\n").as_bytes()).unwrap()["volume"]["v"];
        assert_eq!(volume["order"], "mount unmount mount");
        assert_eq!(volume["mount#2"], "local a=1 b=2");
    }
}
