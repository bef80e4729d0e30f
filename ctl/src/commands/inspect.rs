//! `swarmctl inspect`: objects of any type.

use clap::{Args, ValueEnum};
use ctl_client::connection::connect::{Connection, Host};
use ctl_client::error::Error;
use ctl_client::output::format::{Format, json};
use ctl_client::output::object::{container as container_json, print_each};
use ctl_local::{image, network, volume};
use itertools::Itertools as _;
use proto::control::GetTaskRequest;
use serde_json::Value;
use tonic::Code;
use types::docker_names::SERVICE_NAME_LABEL;
use types::{ConfigId, SecretId};

use crate::commands::{content, node, service};

/// Return low-level information on objects of any type
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl inspect web.1
  swarmctl inspect --format '{{.State.Status}}' web.1
  swarmctl inspect --type network web

Several objects can have the same name: --type selects one of them.")]
pub(crate) struct Inspect {
    /// Name, ID or unique ID prefix
    #[arg(required = true, value_name = "OBJECT")]
    keys: Vec<String>,
    /// Format output as json or a Go template such as {{.State.Status}}
    #[arg(short, long)]
    format: Option<Format>,
    /// Display total file sizes if the type is container
    #[arg(short, long)]
    size: bool,
    /// Only inspect objects of the given type
    #[arg(long = "type", value_enum, value_name = "TYPE")]
    kind: Option<Kind>,
}

/// Types of objects, in the order in which they are looked up, as in Docker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Kind {
    Container,
    Image,
    Network,
    Volume,
    Service,
    Task,
    Node,
    Secret,
    Config,
}

impl Inspect {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let connection = host.connect().await?;
        let only_kind = self.kind;
        let with_size = self.size;
        print_each(self.keys, self.format.as_ref(), async |key| match only_kind {
            Some(kind) => kind.find(&connection, key, with_size).await,
            None => find_any(&connection, key, with_size).await,
        })
        .await
    }
}

/// Finds the only object of any type that has `key` as its name, ID or ID prefix.
async fn find_any(connection: &Connection, key: String, with_size: bool) -> Result<Value, Error> {
    let mut found = vec![];
    let mut ambiguity = None;
    for kind in Kind::value_variants() {
        match kind.find(connection, key.clone(), with_size).await {
            // A service's name also selects its only container, but here it means the service.
            Ok(object) if *kind == Kind::Container && is_of_service(&object, &key) => {}
            Ok(object) => found.push((*kind, object)),
            // No object of this type matches, or the node is a worker and cannot look it up.
            Err(error) if error.is_missing() || error.needs_manager() => {}
            // A remote manager does not offer the local objects of a node.
            Err(Error::Usage(_) | Error::Connect(_)) if connection.is_remote() => {}
            // The key matches several objects of this type, which matters if no other type has it.
            Err(Error::Refused(status)) if status.code() == Code::FailedPrecondition => {
                ambiguity.get_or_insert(Error::Refused(status));
            }
            // A failed lookup is ignored if an earlier type has already matched.
            Err(_) if !found.is_empty() => {}
            Err(error) => return Err(error),
        }
    }
    match select(&key, found)? {
        Some(object) => Ok(object),
        None => Err(ambiguity.unwrap_or_else(|| Error::Failed(format!("No such object: {key}")))),
    }
}

/// Selects the only object, or the only one with this complete name or ID. `None` if there is none.
fn select(key: &str, mut found: Vec<(Kind, Value)>) -> Result<Option<Value>, Error> {
    // A task and its container have the same names.
    if found.iter().any(|(kind, _)| *kind == Kind::Container) {
        found.retain(|(kind, _)| *kind != Kind::Task);
    }
    // An exact name or ID wins over ID prefixes.
    if found.iter().any(|(_, object)| !is_id_prefix(object, key)) {
        found.retain(|(_, object)| !is_id_prefix(object, key));
    }
    if found.len() < 2 {
        return Ok(found.pop().map(|(_, object)| object));
    }
    let kinds = found.iter().filter_map(|(kind, _)| kind.to_possible_value());
    Err(Error::Failed(format!(
        "{key} is ambiguous, because several objects have this name: use --type with one of {}",
        kinds.map(|value| value.get_name().to_owned()).join(", ")
    )))
}

/// Whether the key is only the start of the object's ID, which Docker calls `Id` or `ID` by type.
fn is_id_prefix(object: &Value, key: &str) -> bool {
    let id = object["Id"]
        .as_str()
        .or_else(|| object["ID"].as_str())
        .map(|id| id.trim_start_matches("sha256:"));
    let key = key.trim_start_matches("sha256:");
    id.is_some_and(|id| id != key && id.starts_with(key))
}

fn is_of_service(container: &Value, service_name: &str) -> bool {
    container["Config"]["Labels"][SERVICE_NAME_LABEL] == service_name
}

impl Kind {
    async fn find(
        self,
        connection: &Connection,
        key: String,
        with_size: bool,
    ) -> Result<Value, Error> {
        match self {
            Self::Container => container_json(&connection.container(&key)?, with_size).await,
            Self::Image => image::inspect::find(connection, key).await,
            Self::Network => {
                let verbose = false;
                network::inspect::find(connection, key, verbose).await
            }
            Self::Volume => volume::inspect::find(connection, key).await,
            Self::Service => service::inspect::find(connection, key).await,
            Self::Task => {
                let response = connection.control().get_task(GetTaskRequest { key }).await?;
                Ok(json(response.into_task()?))
            }
            Self::Node => node::inspect::find(connection, key).await,
            Self::Secret => content::inspect_json::<SecretId>(connection, &key).await,
            Self::Config => content::inspect_json::<ConfigId>(connection, &key).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn names_of_several_objects_need_a_type() {
        let object = |kind, id: &str| (kind, json!({ "Id": id }));
        let container = object(Kind::Container, "ab12");
        let network = object(Kind::Network, "cd34");
        let task = object(Kind::Task, "ef56");
        for (key, found, expected) in [
            ("web", vec![], Ok(None)),
            ("web", vec![network.clone()], Ok(Some("cd34"))),
            ("web", vec![container.clone(), task], Ok(Some("ab12"))),
            // "ab" stands for the name of the network, which wins over the container's ID prefix.
            ("ab", vec![container.clone(), network.clone()], Ok(Some("cd34"))),
            ("web", vec![container, network], Err("one of container, network")),
        ] {
            match (select(key, found), expected) {
                (Ok(selected), Ok(id)) => {
                    let selected_id =
                        selected.as_ref().map(|object| object["Id"].as_str().unwrap());
                    assert_eq!(selected_id, id, "{key}");
                }
                (Err(error), Err(words)) => assert!(error.to_string().contains(words), "{error}"),
                (result, _) => panic!("{key}: {result:?}"),
            }
        }
    }
}
