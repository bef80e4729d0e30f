//! Checks whether the services and networks of a Docker daemon would be accepted by swarmd.

use control_api::validate;
use serde_json::{Map, Value, json};
use types::container_spec::MountKind;
use types::docker_names::VXLAN_IDS_OPTION;

use crate::wire::network::NewNetwork;
use crate::wire::service::ServiceSpec;
use crate::{Error, refused, request};

/// Checks `{"Service": SPEC}` or `{"Network": NETWORK}` from Docker's answers. Returns
/// `{"Refused": REASON}`, or `{"Differences": [TEXT]}` for an accepted object.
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

fn check_service(wire: Map<String, Value>) -> Result<Vec<String>, Error> {
    let mut spec = types::ServiceSpec::default();
    refused::decode::<ServiceSpec>(wire, refused::SERVICE)?.apply(&mut spec)?;
    validate::service_spec(&spec).map_err(|error| Error::invalid(error.to_string()))?;
    let mut differences = validate::warnings(&spec);
    for mount in &spec.task.container.mounts {
        let source = &mount.source;
        match mount.kind {
            MountKind::Volume if !source.is_empty() => {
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

fn check_network(mut wire: Map<String, Value>) -> Result<Vec<String>, Error> {
    // Docker's answers include the VXLAN IDs that it has allocated, which need not be kept.
    if let Some(Value::Object(options)) = wire.get_mut("Options") {
        options.remove(VXLAN_IDS_OPTION);
    }
    let (spec, _) = request::decode::<NewNetwork>(wire)?.into_spec()?;
    validate::network_spec(&spec).map_err(|error| Error::invalid(error.to_string()))?;
    let encryption = "it is encrypted with WireGuard: allow 51820/udp between nodes instead of ESP";
    Ok(if spec.encrypted { vec![encryption.to_owned()] } else { Vec::new() })
}
