//! Repairs the addresses that a node has stored: its own list, and those of its managers.

use std::time::Duration;

use proto::ca::GetRootCertificateResponse;
use proto::daemon::AdvertiseResponse;
use transport::identity::RootBundle;
use types::Timestamp;

use crate::address::advertise::{machine_addresses, manager_port};
use crate::address::list::{self, OwnAddresses};
use crate::address::manager_choice;
use crate::membership::Membership;
use crate::node::SettingsChange;
use crate::state_dir::Settings;
use crate::{Error, address};

/// Time limit for a session with managers that respond, which may first have to elect a leader.
const SESSION_TIMEOUT: Duration = Duration::from_secs(20);

impl Membership {
    /// Replaces the list of this node's addresses. Containers keep running.
    #[boxed::future]
    pub(crate) async fn advertise(
        &self,
        texts: Vec<String>,
        own: OwnAddresses,
    ) -> Result<AdvertiseResponse, Error> {
        if self.environment.files.is_locked()? {
            return Err(Error::Locked);
        }
        let machine = machine_addresses()?;
        let change = {
            let texts = texts.clone();
            let machine = machine.clone();
            move |old: &Settings| list::replaced(old, &texts, own, &machine)
        };
        let settings = self.change_settings(Box::new(change)).await?;
        self.wait_until_ready().await?;
        let port = manager_port(&settings);
        let named = list::parse(&texts, port, &machine)?;
        let foreign = named
            .iter()
            .filter(|addr| addr.port() != port || address::is_foreign(addr.ip(), &machine));
        let listed = list::current(&settings, &machine);
        Ok(AdvertiseResponse {
            listed_addrs: listed.iter().map(ToString::to_string).collect(),
            foreign_addrs: foreign.map(ToString::to_string).collect(),
        })
    }

    /// Makes this node look for its managers at one of these addresses too, and waits for a session.
    /// The node keeps its identity, and TLS only accepts managers of its own swarm.
    #[boxed::future]
    pub(crate) async fn reconnect(&self, texts: Vec<String>) -> Result<(), Error> {
        if self.environment.files.is_locked()? {
            return Err(Error::Locked);
        }
        let identity = self.environment.files.load()?.ok_or(Error::NotMember)?;
        let addrs = manager_choice::resolve_all(&texts).await?;
        let tried = manager_choice::describe(&addrs);
        // The root CA may have been replaced while this node was lost.
        let is_own_swarm = |introduction: &GetRootCertificateResponse| {
            let offered = RootBundle::from_pem(introduction.bundle_pem.clone());
            let follow =
                |roots| identity.roots().follow(&introduction.lineage, roots, Timestamp::now());
            offered.and_then(follow).is_ok()
        };
        if manager_choice::responding(&addrs, &is_own_swarm).await.is_none() {
            return Err(Error::NoManagerAt(tried));
        }
        let change = move |old: &Settings| {
            let mut managers: Vec<String> = addrs.iter().map(ToString::to_string).collect();
            let earlier: Vec<_> =
                old.managers.iter().filter(|known| !managers.contains(known)).cloned().collect();
            managers.extend(earlier);
            Ok(Settings { managers, ..old.clone() })
        };
        self.change_settings(Box::new(change)).await?;
        let mut connected = self.environment.connected.subscribe();
        let session = connected.wait_for(|is_connected| *is_connected);
        let has_session = tokio::time::timeout(SESSION_TIMEOUT, session).await.is_ok();
        if has_session {
            Ok(())
        } else {
            Err(Error::NoSession { addr: tried, after: SESSION_TIMEOUT })
        }
    }

    async fn change_settings(&self, change: SettingsChange) -> Result<Settings, Error> {
        match self.node.lock().await.as_ref() {
            Some(node) => node.change_settings(change).await,
            None => Err(Error::NotMember),
        }
    }
}
