//! Reads and prints objects in the format of Docker's API.

use docker_wire::inspect::ContainerDocument;
use proto::containers::InspectRequest;
use proto::containers::containers_client::ContainersClient;
use serde_json::Value;

use crate::error::Error;
use crate::output::format::{Format, print_objects};

/// Prints the objects with these keys. A missing one does not hide the others.
pub async fn print_each(
    keys: Vec<String>,
    format: Option<&Format>,
    find: impl AsyncFnMut(String) -> Result<Value, Error>,
) -> Result<(), Error> {
    let (objects, errors) = find_each(keys, find).await;
    print_objects(&objects, format)?;
    Error::join(errors)
}

/// Looks up the keys one after the other. Returns what was found, and the errors of the others.
pub async fn find_each<T>(
    keys: Vec<String>,
    mut find: impl AsyncFnMut(String) -> Result<T, Error>,
) -> (Vec<T>, Vec<Error>) {
    let mut objects = vec![];
    let mut errors = vec![];
    for key in keys {
        match find(key).await {
            Ok(object) => objects.push(object),
            Err(error) => errors.push(error),
        }
    }
    (objects, errors)
}

/// Inspects the container to which the client is bound, and returns the typed document.
pub async fn described(containers: &ContainersClient) -> Result<ContainerDocument, Error> {
    let with_size = false;
    let json = container(containers, with_size).await?;
    docker_wire::json::convert(json).map_err(|error| {
        Error::Failed(format!(
            "invalid description of a container in the daemon's response: {error}"
        ))
    })
}

/// Like [`described`], but returns untyped JSON, which keeps the fields of newer daemons.
pub async fn container(containers: &ContainersClient, with_size: bool) -> Result<Value, Error> {
    let response = containers.inspect(InspectRequest { with_size }).await?;
    parse(&response.json)
}

/// Parses an object that the daemon describes in the format of Docker's API.
pub fn parse(json: &str) -> Result<Value, Error> {
    let invalid = |error| Error::Failed(format!("invalid JSON in the daemon's response: {error}"));
    serde_json::from_str(json).map_err(invalid)
}
