//! The networks in the description of a container, as they were requested.

use serde_json::Value;
use types::id::SHORT_ID_LEN;
use types::local::{LocalSpec, NetworkMode};
use types::network::predefined;

use super::ContainerDocument;
use crate::some;

const MODE: &str = "NetworkMode";

/// Records the network mode of a new container, which its description keeps when its networks
/// change.
pub fn keep_network_mode(spec: &mut LocalSpec) {
    // The creation replaces the name of another container with its ID.
    if !matches!(spec.network_mode, NetworkMode::Container(_)) {
        let mode = present_mode(spec);
        spec.requested.entry(MODE).or_insert(mode.into());
    }
}

fn present_mode(spec: &LocalSpec) -> String {
    match (&spec.network_mode, spec.networks.first()) {
        (NetworkMode::Listed, Some(first)) => first.network.clone(),
        (NetworkMode::Listed, None) => NetworkMode::Bridge.to_string(),
        (mode, _) => mode.to_string(),
    }
}

impl ContainerDocument {
    /// Adds the requested settings, and the networks if the container has no addresses at the
    /// moment.
    pub(super) fn add_networks(&mut self, spec: &LocalSpec) {
        let mode = spec.requested.get(MODE).and_then(Value::as_str);
        self.host_config.network_mode = mode.map_or_else(|| present_mode(spec), str::to_owned);
        // A container that has left its last network has this mode too.
        let is_disconnected = spec.network_mode == NetworkMode::None
            && mode.is_some_and(|mode| NetworkMode::new(mode) != NetworkMode::None);
        if is_disconnected || matches!(spec.network_mode, NetworkMode::Container(_)) {
            return;
        }
        let networks = &mut self.network_settings.networks;
        if networks.is_empty()
            && (spec.network_mode != NetworkMode::Listed || spec.networks.is_empty())
        {
            networks.entry(present_mode(spec)).or_default();
        }
        for endpoint in &spec.networks {
            let settings = networks.entry(endpoint.network.clone()).or_default();
            settings.requested = some(endpoint.into());
            settings.aliases = some(endpoint.aliases.clone());
            settings.driver_opts = some(endpoint.driver_options.clone());
            settings.gw_priority = endpoint.gateway_priority;
            if settings.addresses.mac_address.is_empty() {
                let mac = &mut settings.addresses.mac_address;
                mac.clone_from(&endpoint.mac_address);
            }
        }
        let mac = spec.networks.first().map(|first| first.mac_address.as_str());
        if let Some(mac) = mac.filter(|mac| !mac.is_empty()) {
            // Older clients only know the MAC address of the first network.
            self.requested.insert("MacAddress".to_owned(), mac.into());
        }
        self.add_links(spec);
    }

    /// On the default bridge, links are a setting of the container. Elsewhere, they belong to its
    /// networks.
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
                settings.links = some(spec.links.clone());
            }
        }
    }

    /// Adds the names that the container has on its networks since its first start, and on those
    /// that were `added` while it did not run.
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
