//! Checks, before a migration from Docker, whether swarmd would accept its services and networks.

use control_api::validate;
use serde_json::{Map, Value, json};
use types::container_spec::MountKind;
use types::docker_names::VXLAN_IDS_OPTION;

use crate::wire::network::NewNetwork;
use crate::wire::service::ServiceSpec;
use crate::{Error, refused, request};

/// Checks `{"Service": SPEC}` or `{"Network": NETWORK}` from Docker's answers. Returns
/// `{"Refused": REASON}`, or `{"Differences": [TEXT]}` with what changes for an accepted object.
#[must_use]
pub fn check_object(mut object: Value) -> Value {
    let mut take = |kind| object.as_object_mut()?.remove(kind);
    let checked = match (take("Service"), take("Network")) {
        (Some(Value::Object(service)), None) => check_service(service),
        (None, Some(Value::Object(network))) => check_network(network),
        _ => Err(Error::invalid("it is not a service or a network")),
    };
    match checked {
        Ok(differences) => json!({"Differences": differences}),
        Err(error) => json!({"Refused": error.message}),
    }
}

fn check_service(object: Map<String, Value>) -> Result<Vec<String>, Error> {
    let mut spec = types::ServiceSpec::default();
    refused::reject_or_decode::<ServiceSpec>(object, refused::SERVICE)?.apply(&mut spec)?;
    validate::service_spec(&spec).map_err(|error| Error::invalid(error.to_string()))?;
    let mut differences = validate::warnings(&spec);
    for mount in &spec.task.container.mounts {
        let source = &mount.source;
        let is_anonymous = source.is_empty();
        match mount.kind {
            MountKind::Volume if !is_anonymous => {
                differences.push(format!("the files of volume {source} are not copied"));
            }
            MountKind::Bind if source.ends_with("/docker.sock") => {
                differences.push(format!("{source} needs swarmd --docker-socket {source}"));
            }
            MountKind::Bind if source.starts_with("/var/lib/docker") => {
                differences.push(format!("{source} contains files that only Docker writes"));
            }
            _ => {}
        }
    }
    Ok(differences)
}

fn check_network(mut object: Map<String, Value>) -> Result<Vec<String>, Error> {
    // Docker's answers include the VXLAN IDs that it has allocated, which need not be kept.
    if let Some(Value::Object(options)) = object.get_mut("Options") {
        options.remove(VXLAN_IDS_OPTION);
    }
    let (spec, _is_for_cluster) = request::decode::<NewNetwork>(object)?.into_spec()?;
    validate::network_spec(&spec).map_err(|error| Error::invalid(error.to_string()))?;
    let encryption = "it is encrypted with WireGuard: allow 51820/udp between nodes instead of ESP";
    Ok(if spec.encrypted { vec![encryption.to_owned()] } else { Vec::new() })
}
