//! The requested networks in the *description* of a container, the answer of `docker inspect`.

use serde_json::Value;
use types::id::SHORT_ID_LEN;
use types::local::{LocalSpec, NetworkMode};
use types::network::predefined;

use super::ContainerDocument;
use crate::non_default;

const MODE_FIELD: &str = "NetworkMode";

/// Records the network mode of a new container in `spec.requested`, whose fields descriptions show
/// as they were at creation. Connecting or disconnecting networks then leaves the mode as it is.
pub fn keep_network_mode(spec: &mut LocalSpec) {
    // `container:NAME` is not recorded, because descriptions must show the other container's ID.
    if !matches!(spec.network_mode, NetworkMode::Container(_)) {
        let mode = current_mode(spec);
        spec.requested.entry(MODE_FIELD).or_insert(mode.into());
    }
}

/// The mode as Docker names it: for a list of networks, the first one.
fn current_mode(spec: &LocalSpec) -> String {
    match (&spec.network_mode, spec.networks.first()) {
        (NetworkMode::Listed, Some(first)) => first.network.clone(),
        (NetworkMode::Listed, None) => NetworkMode::Bridge.to_string(),
        (mode, _) => mode.to_string(),
    }
}

fn is_user_defined(network: &str) -> bool {
    predefined::id(network).is_none()
}

impl ContainerDocument {
    /// Adds the network mode, the MAC address, the links and the settings of each network. Also
    /// lists the networks of a container that has no addresses at the moment.
    pub(super) fn add_networks(&mut self, spec: &LocalSpec) {
        let initial_mode = spec.requested.get(MODE_FIELD).and_then(Value::as_str);
        self.host_config.network_mode =
            initial_mode.map_or_else(|| current_mode(spec), str::to_owned);
        // After leaving its last network, a container has the mode `None`. Unlike one that was
        // created with it, it does not list the network `none`.
        let is_disconnected = spec.network_mode == NetworkMode::None
            && initial_mode.is_some_and(|mode| NetworkMode::new(mode) != NetworkMode::None);
        if is_disconnected || matches!(spec.network_mode, NetworkMode::Container(_)) {
            return;
        }
        let networks = &mut self.network_settings.networks;
        let has_only_a_mode = spec.network_mode != NetworkMode::Listed || spec.networks.is_empty();
        if networks.is_empty() && has_only_a_mode {
            networks.entry(current_mode(spec)).or_default();
        }
        for endpoint in &spec.networks {
            let settings = networks.entry(endpoint.network.clone()).or_default();
            settings.requested = non_default(endpoint.into());
            settings.aliases = non_default(endpoint.aliases.clone());
            settings.driver_opts = non_default(endpoint.driver_options.clone());
            settings.gw_priority = endpoint.gateway_priority;
            if settings.addresses.mac_address.is_empty() {
                settings.addresses.mac_address.clone_from(&endpoint.mac_address);
            }
        }
        if let Some(first) = spec.networks.first().filter(|first| !first.mac_address.is_empty()) {
            // Clients of old API versions only know the MAC address of the first network.
            self.requested.insert("MacAddress".to_owned(), first.mac_address.as_str().into());
        }
        self.add_links(spec);
    }

    /// On the default bridge, links are a setting of the container, in which `db:alias` becomes
    /// `/db:/web/alias`. Each user-defined network shows them as its own setting.
    fn add_links(&mut self, spec: &LocalSpec) {
        let networks = &mut self.network_settings.networks;
        if NetworkMode::new(&self.host_config.network_mode) == NetworkMode::Bridge {
            let links = spec.links.iter().map(|link| {
                let (container, alias) = link.split_once(':').unwrap_or((link, link));
                format!("/{container}:{}/{alias}", self.name)
            });
            self.host_config.links = links.collect();
        }
        for (name, settings) in networks {
            if is_user_defined(name) {
                settings.links = non_default(spec.links.clone());
            }
        }
    }

    /// Adds the container's DNS names on user-defined networks. They appear with its first start,
    /// or at once on the networks that were connected while it did not run.
    pub fn add_dns_names(&mut self, connected_while_stopped: &[String]) {
        let short_id = self.id.get(..SHORT_ID_LEN).unwrap_or_default();
        for (network, settings) in &mut self.network_settings.networks {
            let has_started = !settings.network_id.is_empty();
            let has_names = has_started || connected_while_stopped.contains(network);
            if !has_names || !is_user_defined(network) {
                continue;
            }
            let mut names = vec![self.name.trim_start_matches('/').to_owned()];
            let aliases = settings.aliases.iter().flatten().map(String::as_str);
            for name in aliases.chain([short_id, self.config.hostname.as_str()]) {
                if names.iter().all(|known| known != name) {
                    names.push(name.to_owned());
                }
            }
            settings.dns_names = Some(names);
        }
    }
}
