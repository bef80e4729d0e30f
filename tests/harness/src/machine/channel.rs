//! Requests to QEMU and to its guest agent. Both exchange JSON objects, one per line.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use base64::Engine as _;
use parking_lot::Mutex;
use serde_json::{Value, json};

/// The ID for the next `guest-sync` request, which the agent echoes in its response.
static NEXT_SYNC_ID: AtomicU32 = AtomicU32::new(0);

/// A connection to QEMU or to the guest agent.
pub(super) struct Channel(Mutex<BufReader<UnixStream>>);

impl Channel {
    pub(super) fn open(path: &Path) -> Result<Self> {
        let stream = UnixStream::connect(path).with_context(|| path.display().to_string())?;
        Ok(Self(Mutex::new(BufReader::new(stream))))
    }

    pub(super) fn request(
        &self,
        command: &str,
        arguments: &Value,
        timeout: Duration,
    ) -> Result<Value> {
        self.exchange(command, arguments, timeout, |_| true)
    }

    /// Waits until the agent responds. Discards responses to requests from before a reboot.
    pub(super) fn wait_responding(&self, timeout: Duration) -> Result<()> {
        let id = NEXT_SYNC_ID.fetch_add(1, Ordering::Relaxed);
        let arguments = json!({ "id": id });
        self.exchange("guest-sync", &arguments, timeout, |value| *value == id).map(drop)
    }

    pub(super) fn wait_event(&self, event: &str, timeout: Duration) -> Result<()> {
        let mut stream = self.0.lock();
        while receive(&mut stream, event, timeout)?["event"] != event {}
        Ok(())
    }

    /// Sends a command and returns the first result that is accepted.
    fn exchange(
        &self,
        command: &str,
        arguments: &Value,
        timeout: Duration,
        is_accepted: impl Fn(&Value) -> bool,
    ) -> Result<Value> {
        let mut stream = self.0.lock();
        let request = json!({ "execute": command, "arguments": arguments });
        writeln!(stream.get_mut(), "{request}").with_context(|| format!("sending {command}"))?;
        loop {
            let mut message = receive(&mut stream, command, timeout)?;
            if let Some(error) = message.get("error") {
                bail!("{command}: {error}");
            }
            // Events, which have no `return`, and results that are not accepted are skipped.
            match message.get_mut("return").map(Value::take) {
                Some(value) if is_accepted(&value) => return Ok(value),
                _ => {}
            }
        }
    }
}

/// Reads the next message, which `what` describes in errors. Invalid JSON yields null, because a
/// reboot can cut a line short.
fn receive(stream: &mut BufReader<UnixStream>, what: &str, timeout: Duration) -> Result<Value> {
    stream.get_ref().set_read_timeout(Some(timeout))?;
    let mut line = String::new();
    let length = stream
        .read_line(&mut line)
        .with_context(|| format!("no response to {what} in {timeout:?}"))?;
    if length == 0 {
        bail!("QEMU has exited");
    }
    Ok(serde_json::from_str(&line).unwrap_or_default())
}

/// Decodes a base64 field of `guest-exec-status`, which is absent if the command printed nothing.
pub(super) fn decode_output(field: &Value) -> Result<String> {
    let encoded = field.as_str().unwrap_or_default();
    let bytes = base64::engine::general_purpose::STANDARD.decode(encoded)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
