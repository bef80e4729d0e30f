//! Resolves the networks of a service: specs contain IDs instead of names.

use std::sync::Arc;

use store::State;
use types::ServiceSpec;
use types::network::{NetworkAttachmentSpec, NetworkTarget};

use crate::{Error, Invalid, key};

/// Replaces network names in a spec by IDs. Predefined networks, such as `host`, keep their names.
pub(crate) fn resolve(state: &State, spec: &mut ServiceSpec) -> Result<(), Error> {
    let networks = &spec.task.networks;
    let mut resolved = Vec::with_capacity(networks.len());
    for (index, attachment) in networks.iter().enumerate() {
        resolved.push(resolve_target(state, index, attachment)?);
    }
    // `make_mut` copies a shared task spec, which is only necessary if a target changes.
    let is_unchanged = networks.iter().map(|attachment| &attachment.target).eq(resolved.iter());
    if !is_unchanged {
        let networks = &mut Arc::make_mut(&mut spec.task).networks;
        for (attachment, target) in networks.iter_mut().zip(resolved) {
            attachment.target = target;
        }
    }
    Ok(())
}

/// Rejects driver options, and networks to which tasks cannot attach. `index` is for messages.
fn resolve_target(
    state: &State,
    index: usize,
    attachment: &NetworkAttachmentSpec,
) -> Result<NetworkTarget, Error> {
    if let Some((option, value)) = attachment.driver_options.iter().next() {
        let problem = format!(
            "{option}={value} is not supported: set options with network create --opt instead"
        );
        return Err(Invalid::new(format!("Networks[{index}].DriverOpts"), problem).into());
    }
    let requested = attachment.target.to_string();
    if let Some(driver) = super::predefined_driver(&requested) {
        // A predefined network is named after its driver.
        return Ok(NetworkTarget::from(driver.to_string()));
    }
    let network = key::network(state, &requested).map_err(|error| match error {
        // The user may mean a local network of a node. This error explains why that cannot work.
        Error::NotFound { key, .. } => Error::NoNetwork { key },
        other => other,
    })?;
    let name = &network.spec.name;
    let problem = if network.spec.ingress {
        format!(
            "service cannot be explicitly attached to the ingress network {name}: publish a port \
             instead, which attaches it"
        )
    } else if network.spec.config_only {
        format!(
            "network {name} is configuration-only: create a network with --config-from {name} and \
             use it"
        )
    } else {
        return Ok(NetworkTarget::Id(network.id));
    };
    Err(Invalid::new(format!("Networks[{index}].Target"), problem).into())
}
