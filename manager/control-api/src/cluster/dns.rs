//! Changes the settings for certificates by DNS. New ones must order a certificate before they are
//! stored.

use acme::Credentials;
use store::State;
use types::route::{DnsSettings, Tls};
use types::{ClusterSpec, Version};

use crate::route::check::NO_AUTHORITY;
use crate::{ControlApi, Error};

impl ControlApi {
    /// Replaces the DNS settings of a user in `spec` by those to store. Advances `version` past
    /// changes during the test order that leave the settings alone. Does nothing if `version` is
    /// stale, because the update is then rejected.
    pub(super) async fn set_up_dns(
        &self,
        spec: &mut ClusterSpec,
        version: &mut Version,
    ) -> Result<(), Error> {
        let before = self.stored_cluster()?;
        let Some(settings) = spec.routes.as_mut().filter(|_| before.meta.version == *version)
        else {
            return Ok(());
        };
        let stored = before.spec.acme_dns();
        let mut dns = match settings.acme_dns.take() {
            Some(dns) if dns.is_off() => return Ok(()),
            Some(dns) if Some(&dns) != stored => dns,
            // Settings that the request omits or repeats need no test order.
            Some(_) | None => {
                settings.acme_dns = stored.cloned();
                return Ok(());
            }
        };
        if settings.acme_directory.is_empty() {
            return Err(Error::Precondition(NO_AUTHORITY.to_owned()));
        }
        let key = self.store_key().await?;
        let credentials = Credentials::read(&self.store.state(), &dns.secret, &key)
            .map_err(|error| Error::Precondition(error.to_string()))?;
        if dns.domain.is_empty() {
            dns.domain = host_for_proof(&self.store.state())?;
        }
        let identified = acme::identify_lego(&*self.internet, &mut dns).await;
        identified.map_err(|error| {
            Error::Precondition(format!("failed to run lego (--acme-dns-image): {error}"))
        })?;
        let internet = self.internet.clone();
        let system = self.system.clone();
        let proof = acme::prove_dns(internet, system, settings, &dns, &credentials, &key).await;
        proof.map_err(|error| {
            Error::Precondition(format!(
                "failed to order a test certificate for {} (--acme-dns-domain): {error}",
                dns.domain
            ))
        })?;
        if self.store.state().secret_by_name(&dns.secret).is_none() {
            return Err(Error::Precondition(format!("secret {} was removed", dns.secret)));
        }
        settings.acme_dns = Some(DnsSettings { is_proven: true, ..dns });
        let after = self.stored_cluster()?;
        if after.spec == before.spec {
            *version = after.meta.version;
        }
        Ok(())
    }
}

/// The host of a route, preferably one with `tls=dns`. Authorities publish the names of all
/// certificates, so hosts without automatic ones are left out.
fn host_for_proof(state: &State) -> Result<String, Error> {
    let ordered = state.routes().filter(|(route, _)| route.tls.is_ordered());
    let best = ordered.min_by_key(|(route, _)| route.tls != Tls::Dns);
    best.map(|(route, _)| route.host.clone()).ok_or_else(|| {
        Error::Precondition(
            "the set-up orders a test certificate, and no route has a name for it: add one of your \
             DNS zone, as in --acme-dns-domain example.com"
                .to_owned(),
        )
    })
}

#[cfg(test)]
mod tests;
