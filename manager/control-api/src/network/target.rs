//! Resolves the networks of a service: specs contain IDs instead of names.

use std::sync::Arc;

use store::State;
use types::ServiceSpec;
use types::network::NetworkTarget;

use crate::{Error, Invalid, key};

/// Replaces network names in a spec by IDs. Predefined networks, such as `host`, keep their names.
pub(crate) fn resolve(state: &State, spec: &mut ServiceSpec) -> Result<(), Error> {
    let networks = &spec.task.networks;
    let mut resolved = Vec::with_capacity(networks.len());
    for (index, attachment) in networks.iter().enumerate() {
        if let Some((key, value)) = attachment.driver_options.iter().next() {
            let field = format!("Networks[{index}].DriverOpts");
            let problem = format!(
                "{key}={value} is not supported: set options with network create --opt instead"
            );
            return Err(Invalid::new(field, problem).into());
        }
        let requested = attachment.target.to_string();
        let target = match super::predefined(&requested) {
            Some(driver) => driver.to_string().into(),
            None => {
                let network = key::network(state, &requested).map_err(|error| match error {
                    Error::NotFound { key, .. } => Error::NoNetwork { key },
                    other => other,
                })?;
                let invalid_target = |problem: String| {
                    Invalid::new(format!("Networks[{index}].Target"), problem).into()
                };
                if network.spec.ingress {
                    return Err(invalid_target(format!(
                        "service cannot be explicitly attached to the ingress network {}: publish \
                         a port instead, which attaches it",
                        network.spec.name
                    )));
                }
                if network.spec.config_only {
                    return Err(invalid_target(format!(
                        "network {} is configuration-only: create a network with --config-from {} \
                         and use it",
                        network.spec.name, network.spec.name
                    )));
                }
                NetworkTarget::Id(network.id)
            }
        };
        resolved.push(target);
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
