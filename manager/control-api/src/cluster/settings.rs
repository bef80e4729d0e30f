//! Updates the settings of the cluster, the data keys and the unlock key. Data keys encrypt the
//! Raft logs. With autolock, the unlock key encrypts the data keys, and is needed after a restart.

use types::certificate::AcmeAccount;
use types::cluster::Notifications;
use types::feature_level::FEATURE_LEVEL;
use types::{Cluster, ClusterSpec, Version};
use zeroize::Zeroizing;

use super::encryption;
use crate::{ClusterView, ControlApi, Error, validate};

/// Changes to the cluster.
#[derive(Clone, Debug, Default)]
pub struct ClusterUpdate {
    /// New settings, and the version of the settings that they are based on.
    pub spec: Option<(ClusterSpec, Version)>,
    /// Replaces the unlock key. A manager that is offline now needs the old key at its next start.
    pub rotate_unlock_key: bool,
    /// Replaces the data keys of all managers.
    pub rotate_data_keys: bool,
}

impl ControlApi {
    /// Updates the settings, the unlock key or the data keys.
    ///
    /// # Errors
    /// Fails if a setting is out of range, the settings changed since they were read, or there is
    /// no unlock key to replace.
    pub async fn update_cluster(&self, mut update: ClusterUpdate) -> Result<ClusterView, Error> {
        let mut account = None;
        let mut notifications = None;
        if let Some((spec, version)) = &mut update.spec {
            validate::cluster_spec(spec, self.cert_expiry_min)?;
            self.check_tunnels(&spec.network, *version).await?;
            account = self.register_acme_account(spec, version).await?;
            self.try_heartbeat(spec).await?;
            self.set_up_dns(spec, version).await?;
            notifications = self.change_receiver(spec, *version).await?;
        }
        // The key is generated even if it stays unused, so that `updated_cluster` is pure.
        let new_key = new_unlock_key()?;
        self.change_cluster(|cluster| {
            *cluster = updated_cluster(cluster, &update, &new_key)?;
            if account.is_some() {
                cluster.acme_account.clone_from(&account);
            }
            if let Some(new) = &notifications {
                cluster.notifications.clone_from(new);
            }
            Ok(())
        })
        .await?;
        self.encrypt_networks().await?;
        self.cluster()
    }

    /// If `spec` names another URL for the heartbeat, requests it, so that a wrong one is refused.
    async fn try_heartbeat(&self, spec: &ClusterSpec) -> Result<(), Error> {
        let before = self.stored_cluster()?;
        match spec.beats_through().filter(|secret| before.spec.beats_through() != Some(secret)) {
            Some(secret) => self.send_heartbeat(secret).await,
            None => Ok(()),
        }
    }

    /// If `spec` names another receiver of notifications or none, returns their new state.
    async fn change_receiver(
        &self,
        spec: &ClusterSpec,
        version: Version,
    ) -> Result<Option<Notifications>, Error> {
        let before = self.stored_cluster()?;
        let is_kept = spec.notify_secret.is_none()
            || spec.notifies_through() == before.spec.notifies_through();
        // `updated_cluster` rejects a stale version, and the client would send a second greeting.
        if is_kept || before.meta.version != version {
            return Ok(None);
        }
        match spec.notifies_through() {
            Some(secret) => self.greet_receiver(secret, spec.name()).await.map(Some),
            None => Ok(Some(Notifications::default())),
        }
    }

    /// If `spec` names a new ACME authority, registers there, so that a wrong address fails the
    /// request, and returns the new account. Writes the terms of service of the new or unchanged
    /// authority into `spec`, and advances `version` past its own change of the cluster. Does
    /// nothing if `version` is stale, because [`updated_cluster`] then rejects the update.
    async fn register_acme_account(
        &self,
        spec: &mut ClusterSpec,
        version: &mut Version,
    ) -> Result<Option<AcmeAccount>, Error> {
        let before = self.stored_cluster()?;
        if before.meta.version != *version {
            return Ok(None);
        }
        let Some(settings) = spec.routes.as_mut() else { return Ok(None) };
        let unchanged = before.acme().filter(|stored| {
            stored.acme_directory == settings.acme_directory
                && stored.acme_root == settings.acme_root
        });
        settings.acme_terms = unchanged.map(|stored| stored.acme_terms.clone()).unwrap_or_default();
        if unchanged.is_some() || settings.acme_directory.is_empty() {
            return Ok(None);
        }
        // The account is stored encrypted with the cluster's key for secrets.
        let key = self.store_key().await?;
        let registered = acme::register(
            self.internet.clone(),
            self.system.clone(),
            settings,
            before.acme_account.as_ref(),
            &key,
        )
        .await;
        let (account, terms) = registered.map_err(|error| {
            Error::Precondition(format!(
                "failed to register at {}: {error}",
                settings.acme_directory
            ))
        })?;
        settings.acme_terms = terms;
        // `store_key` may have created that key, and thereby changed the version of the cluster.
        // That must not make the user's update stale, unless the settings changed too.
        let after = self.stored_cluster()?;
        if after.spec == before.spec {
            *version = after.meta.version;
        }
        Ok(Some(account))
    }

    /// The key that unlocks restarted managers. Empty if autolock is disabled.
    pub fn unlock_key(&self) -> Result<Zeroizing<String>, Error> {
        let cluster = self.stored_cluster()?;
        Ok(Zeroizing::new(cluster.lock.unlock_key.clone()))
    }
}

fn new_unlock_key() -> Result<Zeroizing<String>, Error> {
    identity::UnlockKey::generate()
        .map(|key| key.reveal())
        .map_err(|error| Error::Token(error.to_string()))
}

/// A request without a name keeps the stored one, and an empty name removes it.
fn secret_name(requested: Option<String>, stored: Option<String>) -> Option<String> {
    requested.or(stored).filter(|name| !name.is_empty())
}

/// Returns the updated cluster. Uses `new_key` if a new unlock key is necessary.
fn updated_cluster(
    cluster: &Cluster,
    update: &ClusterUpdate,
    new_key: &str,
) -> Result<Cluster, Error> {
    let mut cluster = cluster.clone();
    if let Some((spec, version)) = &update.spec {
        if cluster.meta.version != *version {
            return Err(Error::Stale { object: "the swarm".to_owned() });
        }
        let network = encryption::updated(&cluster.spec.network, &spec.network)?;
        if network != cluster.spec.network {
            // Nodes of the previous release would neither learn of a new port, nor adapt their
            // running containers to the smaller packets.
            cluster.feature_level = FEATURE_LEVEL;
        }
        cluster.spec = ClusterSpec {
            // Settings that the request omits keep their values.
            replace_after: spec.replace_after.or(cluster.spec.replace_after),
            log_retention: spec.log_retention.or(cluster.spec.log_retention),
            verify_local_images: spec.verify_local_images.or(cluster.spec.verify_local_images),
            routes: spec.routes.clone().or(cluster.spec.routes),
            notify_secret: secret_name(spec.notify_secret.clone(), cluster.spec.notify_secret),
            heartbeat_secret: secret_name(
                spec.heartbeat_secret.clone(),
                cluster.spec.heartbeat_secret,
            ),
            network,
            ..spec.clone()
        };
    }
    let has_autolock = cluster.spec.autolock_managers;
    if update.rotate_unlock_key && !has_autolock {
        return Err(Error::Precondition(
            "cannot rotate because autolock is not turned on".to_owned(),
        ));
    }
    let lock = &mut cluster.lock;
    let has_key = !lock.unlock_key.is_empty();
    if has_autolock && (!has_key || update.rotate_unlock_key) {
        new_key.clone_into(&mut lock.unlock_key);
        lock.key_version += 1;
        // The data keys were in plaintext or under the old unlock key, so they are always rotated.
        lock.data_key_epoch += 1;
    } else if !has_autolock && has_key {
        lock.unlock_key.clear();
        lock.key_version += 1;
        lock.data_key_epoch += u64::from(update.rotate_data_keys);
    } else if update.rotate_data_keys {
        lock.data_key_epoch += 1;
    }
    Ok(cluster)
}

#[cfg(test)]
mod tests {
    use types::cluster::ClusterLock;

    use super::*;
    use crate::testing;

    const AUTOLOCK: bool = true;
    const NO_AUTOLOCK: bool = false;

    fn cluster(has_autolock: bool, key: &str) -> Cluster {
        let mut cluster = testing::cluster();
        cluster.spec.autolock_managers = has_autolock;
        cluster.lock =
            ClusterLock { unlock_key: key.to_owned(), key_version: 3, data_key_epoch: 5 };
        cluster
    }

    #[test]
    fn keys_depend_on_autolock_setting() {
        let unlocked = cluster(NO_AUTOLOCK, "");
        let locked = cluster(AUTOLOCK, "old");
        let no_rotation = ClusterUpdate::default();
        let unlock_rotation = ClusterUpdate { rotate_unlock_key: true, ..ClusterUpdate::default() };
        let data_rotation = ClusterUpdate { rotate_data_keys: true, ..ClusterUpdate::default() };
        // Expected: the unlock key, its version (3 before), the epoch of the data keys (5 before).
        for (before, autolock, rotation, expected) in [
            (&unlocked, NO_AUTOLOCK, &no_rotation, ("", 3, 5)),
            (&unlocked, NO_AUTOLOCK, &data_rotation, ("", 3, 6)),
            (&unlocked, AUTOLOCK, &no_rotation, ("new_key", 4, 6)),
            (&locked, AUTOLOCK, &no_rotation, ("old", 3, 5)),
            (&locked, AUTOLOCK, &unlock_rotation, ("new_key", 4, 6)),
            (&locked, AUTOLOCK, &data_rotation, ("old", 3, 6)),
            (&locked, NO_AUTOLOCK, &no_rotation, ("", 4, 5)),
            (&locked, NO_AUTOLOCK, &data_rotation, ("", 4, 6)),
        ] {
            let spec = ClusterSpec { autolock_managers: autolock, ..before.spec.clone() };
            let update = ClusterUpdate { spec: Some((spec, before.meta.version)), ..*rotation };
            let after = updated_cluster(before, &update, "new_key").unwrap().lock;
            let found = (after.unlock_key.as_str(), after.key_version, after.data_key_epoch);
            assert_eq!(found, expected, "{autolock} {rotation:?}");
        }
    }

    #[test]
    fn unlock_key_rotation_requires_autolock() {
        let update = ClusterUpdate { rotate_unlock_key: true, ..ClusterUpdate::default() };
        let error = updated_cluster(&cluster(NO_AUTOLOCK, ""), &update, "new_key").unwrap_err();
        assert!(error.to_string().contains("not turned on"), "{error}");
    }

    #[test]
    fn log_retention_survives_an_update_that_omits_it() {
        let update = |before: &Cluster, log_retention| {
            let spec = ClusterSpec { log_retention, ..before.spec.clone() };
            let spec = Some((spec, before.meta.version));
            updated_cluster(before, &ClusterUpdate { spec, ..ClusterUpdate::default() }, "")
                .unwrap()
        };
        let zero = Some(std::time::Duration::ZERO);
        let set = update(&cluster(NO_AUTOLOCK, ""), zero);
        assert_eq!(update(&set, None).spec.log_retention, zero);
    }

    #[test]
    fn stale_settings_are_rejected() {
        let before = cluster(NO_AUTOLOCK, "");
        let update = ClusterUpdate {
            spec: Some((before.spec.clone(), Version { index: before.meta.version.index + 1 })),
            ..ClusterUpdate::default()
        };
        assert!(matches!(updated_cluster(&before, &update, "new_key"), Err(Error::Stale { .. })));
    }
}
