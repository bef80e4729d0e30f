//! Networks that belong to this node only, one file each.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use files::failed_to;
use ipnet::IpNet;
use types::{Network, NetworkId};

use crate::{Error, saved_file};

/// Networks of a node by their ID.
pub type NodeOnlyNetworks = BTreeMap<NetworkId, Arc<Network>>;

/// The saved networks, which survive a reboot.
#[derive(Debug)]
pub(crate) struct NetworkFiles {
    dir: PathBuf,
    networks: NodeOnlyNetworks,
}

impl NetworkFiles {
    /// Reads the networks in `dir`, which is created if missing. Invalid files are logged and kept.
    pub(crate) fn open(dir: &Path) -> Result<Self, Error> {
        files::create_private_dir(dir).map_err(failed_to("create", dir))?;
        let mut networks = BTreeMap::new();
        for entry in std::fs::read_dir(dir).map_err(failed_to("read", dir))? {
            let path = entry.map_err(failed_to("read", dir))?.path();
            // A crash can leave temporary files.
            if path.extension().is_some_and(|extension| extension == "json")
                && let Some(network) = saved_file::read::<Network>(&path)
            {
                networks.insert(network.id, Arc::new(network));
            }
        }
        Ok(Self { dir: dir.to_owned(), networks })
    }

    pub(crate) fn all(&self) -> &NodeOnlyNetworks {
        &self.networks
    }

    /// The subnets that the networks occupy, even if unused. `config_only` ones are just templates.
    pub(crate) fn subnets(&self) -> impl Iterator<Item = IpNet> {
        let networks = self.networks.values().filter(|network| !network.spec.config_only);
        networks.flat_map(|network| &network.spec.pools).map(|pool| pool.subnet)
    }

    pub(crate) fn put(&mut self, network: Network) -> Result<Arc<Network>, Error> {
        let path = self.path(network.id);
        let encoded = serde_json::to_vec(&network).map_err(std::io::Error::other);
        encoded.and_then(|json| files::replace(&path, &json)).map_err(failed_to("write", &path))?;
        let network = Arc::new(network);
        self.networks.insert(network.id, Arc::clone(&network));
        Ok(network)
    }

    pub(crate) fn remove(&mut self, id: NetworkId) -> Result<(), Error> {
        let path = self.path(id);
        files::remove(&path)
            .and_then(|()| files::sync_dir(&self.dir))
            .map_err(failed_to("remove", &path))?;
        self.networks.remove(&id);
        Ok(())
    }

    fn path(&self, id: NetworkId) -> PathBuf {
        self.dir.join(format!("{id}.json"))
    }
}
