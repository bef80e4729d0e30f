//! The requested networks in the *description* of a container, the answer of `docker inspect`.

use serde_json::Value;
use types::id::SHORT_ID_LEN;
use types::local::{LocalSpec, NetworkMode};
use types::network::predefined;

use super::ContainerDocument;
use crate::non_default;

const MODE_FIELD: &str = "NetworkMode";

/// Records the network mode of a new container in `spec.requested`, the fields that descriptions
/// repeat. So they still show this mode after networks are connected or disconnected.
pub fn keep_network_mode(spec: &mut LocalSpec) {
    // `container:NAME` is not recorded, because descriptions must show the other container's ID.
    if !matches!(spec.network_mode, NetworkMode::Container(_)) {
        let mode = current_mode(spec);
        spec.requested.entry(MODE_FIELD).or_insert(mode.into());
    }
}

fn current_mode(spec: &LocalSpec) -> String {
    match (&spec.network_mode, spec.networks.first()) {
        (NetworkMode::Listed, Some(first)) => first.network.clone(),
        (NetworkMode::Listed, None) => NetworkMode::Bridge.to_string(),
        (mode, _) => mode.to_string(),
    }
}

impl ContainerDocument {
    /// Adds the requested settings of each network, and lists the networks of a container that has
    /// no addresses at the moment.
    pub(super) fn add_networks(&mut self, spec: &LocalSpec) {
        let initial_mode = spec.requested.get(MODE_FIELD).and_then(Value::as_str);
        self.host_config.network_mode =
            initial_mode.map_or_else(|| current_mode(spec), str::to_owned);
        // A container that has left its last network has the mode `None`, but lists no network.
        let is_disconnected = spec.network_mode == NetworkMode::None
            && initial_mode.is_some_and(|mode| NetworkMode::new(mode) != NetworkMode::None);
        if is_disconnected || matches!(spec.network_mode, NetworkMode::Container(_)) {
            return;
        }
        let networks = &mut self.network_settings.networks;
        let lists_networks = spec.network_mode == NetworkMode::Listed && !spec.networks.is_empty();
        if networks.is_empty() && !lists_networks {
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
        let mac = spec.networks.first().map(|first| first.mac_address.as_str());
        if let Some(mac) = mac.filter(|mac| !mac.is_empty()) {
            // Older clients only know the MAC address of the first network.
            self.requested.insert("MacAddress".to_owned(), mac.into());
        }
        self.add_links(spec);
    }

    /// On the default bridge, links are a setting of the container. Each user-defined network,
    /// that is any except `bridge`, `host` and `none`, shows them as its own setting.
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
            if predefined::id(name).is_none() {
                settings.links = non_default(spec.links.clone());
            }
        }
    }

    /// Adds the container's DNS names on user-defined networks. They appear with its first start,
    /// or at once on the networks in `added`, which were connected while it did not run.
    pub fn add_dns_names(&mut self, added: &[String]) {
        let short_id = self.id.get(..SHORT_ID_LEN).unwrap_or_default();
        for (network, settings) in &mut self.network_settings.networks {
            let has_names = !settings.network_id.is_empty() || added.contains(network);
            if !has_names || predefined::id(network).is_some() {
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
