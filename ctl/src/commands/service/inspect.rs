//! `swarmctl service inspect`

use clap::Args;
use ctl_client::connection::connect::{Connection, Host};
use ctl_client::error::Error;
use ctl_client::output;
use ctl_client::output::format::{self, Format, print_objects};
use ctl_client::output::object::find_each;
use proto::control::ListNetworksRequest;
use serde_json::{Map, Value, json};
use types::{Service, Timestamp};

use super::pretty::{NetworkNames, pretty};
use super::update_spec;

/// Display detailed information on one or more services
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl service inspect web
  swarmctl service inspect --pretty web
  swarmctl service inspect --format '{{json .Spec.TaskTemplate.ContainerSpec.Env}}' web")]
pub(crate) struct Inspect {
    /// Name, ID or unique ID prefix
    #[arg(required = true, value_name = "SERVICE")]
    services: Vec<String>,
    /// Format output as json or a Go template such as {{.Spec.Name}}
    #[arg(short, long)]
    format: Option<Format>,
    /// Print the information in a human-friendly format
    #[arg(long, conflicts_with = "format")]
    pretty: bool,
}

impl Inspect {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let connection = host.connect().await?;
        let networks =
            if self.pretty { network_names(&connection).await? } else { NetworkNames::new() };
        let read = async |key: String| update_spec::read(&connection, &key).await;
        let (services, errors) = find_each(self.services, read).await;
        if self.pretty {
            let now = Timestamp::now();
            let pages = services.iter().map(|service| pretty(service, &networks, now));
            output::write(&pages.collect::<Vec<_>>().join("\n"))?;
        } else {
            let objects: Vec<Value> = services.iter().map(docker_json).collect();
            print_objects(&objects, self.format.as_ref())?;
        }
        Error::join(errors)
    }
}

pub(crate) async fn find(connection: &Connection, key: String) -> Result<Value, Error> {
    Ok(docker_json(&update_spec::read(connection, &key).await?))
}

async fn network_names(connection: &Connection) -> Result<NetworkNames, Error> {
    let request = ListNetworksRequest::default();
    let list = match connection.control().list_networks(request).await {
        // A deployer sees the IDs instead.
        Err(status) if status.code() == tonic::Code::PermissionDenied => {
            return Ok(NetworkNames::default());
        }
        list => list?,
    };
    let named = list.networks.into_iter().filter_map(|view| {
        let network = view.network?;
        Some((network.id, network.spec?.name))
    });
    Ok(named.collect())
}

fn docker_json(service: &Service) -> Value {
    let mut value = format::json(service);
    for field in ["Spec", "PreviousSpec"] {
        if value[field].is_object() {
            reshape_spec(&mut value[field]);
        }
    }
    let status = service.update_status.as_ref();
    // An unfinished update has no end. Its unset timestamp would be printed as a date.
    if status.is_some_and(|status| !status.completed_at.is_set()) {
        value["UpdateStatus"]["CompletedAt"] = Value::Null;
    }
    value
}

/// Gives placement preferences and tmpfs options the nested form that they have in Docker's API.
fn reshape_spec(spec: &mut Value) {
    let task = &mut spec["TaskTemplate"];
    if let Value::Array(preferences) = &mut task["Placement"]["Preferences"] {
        for preference in preferences {
            *preference = json!({ "Spread": { "SpreadDescriptor": preference.take() } });
        }
    }
    if let Value::Array(mounts) = &mut task["ContainerSpec"]["Mounts"] {
        mounts.iter_mut().filter_map(Value::as_object_mut).for_each(reshape_mount);
    }
}

/// Nests the two tmpfs fields in a tmpfs mount, and drops them from mounts of other types.
fn reshape_mount(mount: &mut Map<String, Value>) {
    let size = mount.shift_remove("TmpfsSizeBytes").unwrap_or_default();
    let mode = mount.shift_remove("TmpfsMode").unwrap_or_default();
    if mount.get("Type").and_then(Value::as_str) == Some("tmpfs") {
        mount.insert("TmpfsOptions".to_owned(), json!({ "SizeBytes": size, "Mode": mode }));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use types::container_spec::{Mount, MountKind};
    use types::update::UpdateStatus;
    use types::{ServiceId, ServiceSpec};

    use super::*;

    #[test]
    fn unfinished_update_has_no_end() {
        for (completed_at, expected) in [
            (Timestamp::default(), Value::Null),
            (Timestamp::from_secs(60), json!("1970-01-01T00:01:00Z")),
        ] {
            let service = Service {
                update_status: Some(UpdateStatus { completed_at, ..UpdateStatus::default() }),
                ..Service::new(ServiceId::from_number(1), ServiceSpec::default())
            };
            assert_eq!(docker_json(&service)["UpdateStatus"]["CompletedAt"], expected);
        }
    }

    #[test]
    fn object_matches_docker() {
        let mut spec = ServiceSpec { name: "web".into(), ..ServiceSpec::default() };
        let task = Arc::make_mut(&mut spec.task);
        task.placement.preferences = vec!["node.labels.zone".into()];
        task.container.mounts = vec![Mount {
            kind: MountKind::Tmpfs,
            target: "/t".into(),
            tmpfs_size_bytes: 5,
            ..Mount::default()
        }];
        let value = docker_json(&Service {
            previous_spec: Some(spec.clone()),
            ..Service::new(ServiceId::from_number(1), spec)
        });
        let keys: Vec<_> = value.as_object().unwrap().keys().take(5).collect();
        assert_eq!(keys, ["ID", "Version", "CreatedAt", "UpdatedAt", "Spec"]);
        for spec in [&value["Spec"], &value["PreviousSpec"]] {
            assert_eq!(spec["Name"], "web");
            assert_eq!(spec["Mode"]["Replicated"]["Replicas"], 1);
            let task = &spec["TaskTemplate"];
            let preference = &task["Placement"]["Preferences"][0];
            assert_eq!(preference["Spread"]["SpreadDescriptor"], "node.labels.zone");
            let mount = &task["ContainerSpec"]["Mounts"][0];
            assert_eq!(mount["TmpfsOptions"], json!({ "SizeBytes": 5, "Mode": 0 }));
            assert!(mount.get("TmpfsMode").is_none());
        }
    }
}
