//! Reads the objects of a Docker daemon through its socket.

use std::io;
use std::path::Path;
use std::time::Duration;

use ctl_client::error::Error;
use ctl_client::output;
use serde_json::Value;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
const RESPONSE_BYTES_MAX: u64 = 256 << 20;

/// Objects as Docker's API lists them. All except `networks` are empty unless Docker is a manager.
#[derive(Default)]
pub(super) struct Objects {
    pub(super) networks: Vec<Value>,
    pub(super) services: Vec<Value>,
    pub(super) secrets: Vec<Value>,
    pub(super) configs: Vec<Value>,
}

pub(super) async fn read(socket: &Path) -> Result<Objects, Error> {
    let failed = |path: &str, problem: &dyn std::fmt::Display| {
        Error::Failed(format!("GET {path} on {}: {problem}", socket.display()))
    };
    let fetch = async |path: &str| {
        let response = tokio::time::timeout(RESPONSE_TIMEOUT, get(socket, path))
            .await
            .unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        response.map_err(|error| failed(path, &error))
    };
    let list = async |path: &str| match fetch(path).await? {
        Value::Array(objects) => Ok(objects),
        _ => Err(failed(path, &"the response is not a list")),
    };
    let mut objects = Objects { networks: list("/networks").await?, ..Objects::default() };
    let info = fetch("/info").await?;
    let swarm = &info["Swarm"];
    let is_manager = swarm["ControlAvailable"] == true;
    if is_manager {
        objects.services = list("/services").await?;
        objects.secrets = list("/secrets").await?;
        objects.configs = list("/configs").await?;
    } else if swarm["LocalNodeState"] != "inactive" {
        output::note("This Docker is not a running manager: check the services on one.");
    }
    Ok(objects)
}

async fn get(socket: &Path, path: &str) -> io::Result<Value> {
    let mut stream = UnixStream::connect(socket).await?;
    // In HTTP/1.0, the body is everything until the end of the connection.
    let request = format!("GET {path} HTTP/1.0\r\nHost: docker\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut response = vec![];
    stream.take(RESPONSE_BYTES_MAX).read_to_end(&mut response).await?;
    if response.len() as u64 == RESPONSE_BYTES_MAX {
        let text = format!("the response exceeds {RESPONSE_BYTES_MAX} bytes");
        return Err(io::Error::other(text));
    }
    let text = String::from_utf8_lossy(&response);
    let (head, body) =
        text.split_once("\r\n\r\n").ok_or_else(|| io::Error::other("the response is not HTTP"))?;
    // The head begins like `HTTP/1.0 200 OK`.
    let status = head.split(' ').nth(1).unwrap_or_default();
    match status {
        "200" => Ok(serde_json::from_str(body)?),
        // `.3` and `.300` cut the texts to that many characters: a response can have any length.
        _ => Err(io::Error::other(format!("{status:.3} {:.300}", body.trim()))),
    }
}
