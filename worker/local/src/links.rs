//! Links (`--link NAME:ALIAS`), with which their *owner* reaches the *target* `NAME` by an alias.
//!
//! On all networks, DNS resolves the alias of a link. As in Docker, a link on the default bridge
//! also follows a renamed target, and appears in `/etc/hosts` and in environment variables.

mod variables;

use std::collections::BTreeMap;
use std::sync::Arc;

use containers::LinkSettings;
use network_services::{ContainerNetworks, split_link};
use runtime::spec::HostEntry;
use types::id::SHORT_ID_LEN;
use types::local::{LocalSpec, NetworkMode};

use crate::container::LocalContainer;
use crate::containers::register_with_executor;
use crate::{Error, LocalContainers, hosts};

impl LocalContainer {
    fn has_links_on_default_bridge(&self) -> bool {
        let is_on_bridge = |networks: ContainerNetworks| networks.is_on_default_bridge();
        !self.spec.links.is_empty() && self.networks().is_ok_and(is_on_bridge)
    }
}

impl LocalContainers {
    /// Checks that linked containers can be reached, and replaces their IDs by their names. On
    /// user-defined networks, the linked containers may be created later.
    pub(crate) fn resolve_links(&self, spec: &mut LocalSpec) -> Result<(), Error> {
        // Only the kinds of its networks matter here, so names and image ports are left empty.
        let own_networks = ContainerNetworks::new(vec![], spec, &[])?;
        for link in &mut spec.links {
            let (key, alias) = split_link(link);
            // A name such as `db` can mean a container that does not exist yet, although it also
            // matches the start of an existing ID. So only a key of ID length counts as an ID.
            let may_be_created_later =
                own_networks.has_user_defined_network() && key.len() < SHORT_ID_LEN;
            if may_be_created_later && self.find_by_name(key).is_none() {
                *link = format!("{key}:{alias}");
                continue;
            }
            let target = match self.get(key) {
                Ok(target) => target,
                Err(Error::NoSuchContainer(_)) if own_networks.has_user_defined_network() => {
                    *link = format!("{key}:{alias}");
                    continue;
                }
                Err(error) => {
                    let problem = format!("could not get container for {key}: {error}");
                    return Err(Error::Invalid(problem));
                }
            };
            let target_networks = self.namespace_holder(&target).networks()?;
            if !own_networks.has_user_defined_network() && !target_networks.is_on_default_bridge() {
                return Err(Error::Invalid(format!(
                    "Cannot link to /{}, as it does not belong to the default network",
                    target.name
                )));
            }
            *link = format!("{}:{alias}", target.name);
        }
        Ok(())
    }

    /// The additional names that links on the default bridge give to containers, as `OWNER/ALIAS`.
    pub fn link_names(&self) -> BTreeMap<String, Arc<LocalContainer>> {
        let mut names = BTreeMap::new();
        for entry in self.entries() {
            let owner = entry.get();
            for (alias, target) in self.bridge_links(&owner) {
                names.insert(format!("{}/{alias}", owner.name), target);
            }
        }
        names
    }

    /// The alias and the target of each link that `owner` has on the default bridge. Links to
    /// containers that no longer exist are left out.
    fn bridge_links<'a>(&self, owner: &'a LocalContainer) -> Vec<(&'a str, Arc<LocalContainer>)> {
        if !owner.has_links_on_default_bridge() {
            return vec![];
        }
        let links = owner.spec.links.iter().map(|link| split_link(link));
        links.filter_map(|(name, alias)| Some((alias, self.find_by_name(name)?))).collect()
    }

    /// The container whose network namespace `container` uses through `--network container:NAME`,
    /// or else `container` itself.
    fn namespace_holder(&self, container: &Arc<LocalContainer>) -> Arc<LocalContainer> {
        let mut holder = Arc::clone(container);
        // Each step leads to an older container, so that no cycle is followed.
        while let NetworkMode::Container(key) = &holder.spec.network_mode
            && let Ok(next) = self.get(key)
            && next.created_at < holder.created_at
        {
            holder = next;
        }
        holder
    }

    /// The container with exactly this name. Unlike `get`, it matches no ID prefix, which would let
    /// a link to a removed container such as `db` point to an unrelated one.
    fn find_by_name(&self, name: &str) -> Option<Arc<LocalContainer>> {
        self.get(name).ok().filter(|found| found.name == name)
    }

    /// The line of `/etc/hosts` for a link; `None` unless its container runs on the default bridge.
    fn host_entry(&self, alias: &str, target: &Arc<LocalContainer>) -> Option<HostEntry> {
        let networks = self.shared.executor.networks();
        let address = networks.default_bridge_address(self.namespace_holder(target).id)?;
        let mut names = vec![alias.to_owned(), self.hostname(target)];
        if target.name != alias {
            names.push(target.name.clone());
        }
        Some(HostEntry { address, names })
    }

    /// The `/etc/hosts` entries and environment variables for links to running containers.
    pub(crate) async fn link_settings(&self, container: &LocalContainer) -> LinkSettings {
        let mut settings = LinkSettings::default();
        // A link for a user-defined network must not reveal the variables of the other container.
        let has_variables =
            container.networks().is_ok_and(|own_networks| !own_networks.has_user_defined_network());
        for (alias, target) in self.bridge_links(container) {
            let Some(host_entry) = self.host_entry(alias, &target) else { continue };
            if has_variables {
                let config = self.image_config(target.image).await;
                let link =
                    variables::Link { owner: &container.name, alias, address: host_entry.address };
                settings.env.extend(link.variables(&target.spec, &config.unwrap_or_default().env));
            }
            settings.hosts.push(host_entry);
        }
        settings
    }

    /// Writes the address of `started` into `/etc/hosts` of each container that links to it.
    pub(crate) async fn announce_address(&self, started: &LocalContainer) {
        for entry in self.entries() {
            let container = entry.get();
            for (alias, target) in self.bridge_links(&container) {
                if target.id == started.id || self.namespace_holder(&target).id == started.id {
                    let host_entry = self.host_entry(alias, &target);
                    self.set_hosts_line(&container, alias, host_entry).await;
                }
            }
        }
    }

    /// Replaces or removes the line of a link in `/etc/hosts`, if the container runs.
    pub(crate) async fn set_hosts_line(
        &self,
        container: &LocalContainer,
        alias: &str,
        host_entry: Option<HostEntry>,
    ) {
        let alias = alias.to_owned();
        let change = move |hosts: &str| with_line(hosts, &alias, host_entry.as_ref());
        self.change_hosts(container, change).await;
    }

    /// Makes the links on the default bridge follow a container that was renamed.
    pub(crate) async fn rename_links(&self, old: &str, new: &str) -> Result<(), Error> {
        let is_old = |link: &String| matches!(split_link(link), (name, _) if name == old);
        for entry in self.entries() {
            let container = entry.get();
            if !container.spec.links.iter().any(is_old) || !container.has_links_on_default_bridge()
            {
                continue;
            }
            // `operation_lock` is not locked: two containers with links to each other can be
            // renamed at the same time, and would wait for each other.
            let rename = |container: &mut LocalContainer| {
                for link in &mut container.spec.links {
                    if is_old(link) {
                        let (_, alias) = split_link(link);
                        *link = format!("{new}:{alias}");
                    }
                }
            };
            entry.record(rename).await;
            if !entry.get().is_removed() {
                register_with_executor(&self.shared.executor, &entry.get())?;
            }
        }
        Ok(())
    }
}

/// Replaces the line of a link. Lines of `--add-host` have only one name, and stay.
fn with_line(content: &str, alias: &str, new_entry: Option<&HostEntry>) -> String {
    let is_link_line = |line: &str| {
        let mut names = line.split_ascii_whitespace().skip(1);
        names.next() == Some(alias) && names.next().is_some()
    };
    let kept = content.lines().filter(|line| !is_link_line(line)).map(str::to_owned);
    let added = new_entry.map(hosts::format_line);
    kept.chain(added).map(|line| line + "\n").collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_line_of_the_link_changes() {
        let hosts = "10.0.0.1\tsql\n172.17.0.2\tsql 4fb8 db\n172.17.0.3\tapp\n";
        let kept = "10.0.0.1\tsql\n172.17.0.3\tapp\n";
        assert_eq!(with_line(hosts, "sql", None), kept);
        let moved = HostEntry {
            address: [172, 17, 0, 9].into(),
            names: vec!["sql".to_owned(), "4fb8".to_owned()],
        };
        let expected = format!("{kept}172.17.0.9\tsql 4fb8\n");
        assert_eq!(with_line(hosts, "sql", Some(&moved)), expected);
    }
}
