//! Reads the objects of a Docker daemon through its socket.

use std::io;
use std::path::Path;
use std::time::Duration;

use ctl_client::error::Error;
use ctl_client::output;
use serde_json::Value;
use tokio::net::UnixStream;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
const RESPONSE_BYTES_MAX: usize = 256 << 20;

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
    let stream = UnixStream::connect(socket).await?;
    let request = http::Request::get(format!("http://docker{path}"))
        .body(Default::default())
        .map_err(io::Error::other)?;
    let response = http_once::send(Box::new(stream), request, RESPONSE_BYTES_MAX).await?;
    let body = String::from_utf8_lossy(response.body());
    match response.status() {
        http::StatusCode::OK => Ok(serde_json::from_str(&body)?),
        // `.300` cuts the text to that many characters: a response can have any length.
        status => Err(io::Error::other(format!("{} {:.300}", status.as_u16(), body.trim()))),
    }
}
