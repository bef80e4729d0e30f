//! Obtains and renews the certificate of one host from an ACME certificate authority.
//!
//! An order is stored with its key as soon as it exists, so that another attempt or another leader
//! continues it. The proxies answer the authority's HTTP-01 challenge on their own, from the
//! hash of the cluster's account key; the leader only checks that they are ready.
//! [`Attempt::await_chain`] follows the status that the authority reports:
//!
//! ```text
//! no order     create a key and an order, and store both
//! pending      wait until the proxies answer for the host, then accept the challenge
//! ready        send the certificate request for the stored key
//! processing   poll
//! valid        download the chain, check it, and store it with the key
//! invalid      record the failure; `schedule` decides when a new order starts
//! ```
//!
//! With `tls=dns`, one run of [`Lego`] replaces these steps. Its order is not stored, so the next
//! leader starts another one.

use std::net::SocketAddr;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use http::header::HOST;
use instant_acme::{
    Account, CertificateIdentifier, ChallengeStatus, ChallengeType, Identifier, NewOrder, Order,
    OrderStatus,
};
use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256};
use seal::{Plain, StoreKey};
use store::{Action, State};
use tokio::time::{sleep, timeout};
use types::certificate::{Failures, Issued, OpenOrder, key_context};
use types::node::NodeState;
use types::route::DnsSettings;
use types::{Certificate, CertificateId, SecretBytes, Timestamp};

use crate::authority::Authority;
use crate::chain::{certificate_request, from_unix};
use crate::error::detail;
use crate::issuer::{is_needed, needs_lego};
use crate::lego::Lego;
use crate::{Chain, Credentials, Error, Issuer, schedule};

/// Time limit for an attempt. The next one continues its order.
const ATTEMPT_TIMEOUT: Duration = Duration::from_mins(3);
/// Delay between two polls of the proxies or an order. For an order, it doubles up to `POLL_MAX`.
const POLL_MIN: Duration = Duration::from_millis(100);
const POLL_MAX: Duration = Duration::from_secs(3);
/// Time that proxies have to learn of a new route.
const ROUTE_PROPAGATION_TIMEOUT: Duration = Duration::from_secs(10);
/// Time for the response of one proxy.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of proxies that are checked before a challenge.
const PROXIES_MAX: usize = 16;
/// After so many failures, an order is given up even if the authority has not refused it.
const FAILURES_PER_ORDER: u32 = 8;
/// Maximum number of addresses of a host that are stored.
const ADDRESSES_MAX: usize = 16;
/// The stored error of a host without addresses.
const NO_ADDRESS: &str = "the host has no address in DNS, or the manager's resolver fails";

/// One attempt to order the certificate of a host, or to update the time of its renewal.
pub(crate) struct Attempt<'a> {
    issuer: &'a Issuer,
    authority: Authority,
    store_key: StoreKey,
    /// The hash of the account's key, with which every answer to a challenge ends.
    thumbprint: String,
    http_port: u16,
    /// Only set for a host with `tls=dns`.
    dns: Option<DnsSettings>,
    /// The certificate object with the changes of this attempt.
    certificate: Certificate,
    /// The object as it was last read or stored.
    saved: Option<Certificate>,
}

impl<'a> Attempt<'a> {
    pub(crate) fn new(issuer: &'a Issuer, state: &State, host: &str) -> Result<Self, Error> {
        let no_authority = || Error::invalid("the swarm has no authority");
        let cluster = state.cluster().ok_or_else(no_authority)?;
        let settings = cluster.acme().ok_or_else(no_authority)?;
        let account = cluster.acme_account.as_ref().ok_or_else(no_authority)?;
        let store_key = StoreKey::try_from(cluster.content_key.bytes())?;
        let certificate = match state.certificate(host) {
            Some(stored) if stored.directory == settings.acme_directory => {
                schedule::redated(stored, issuer.system.now())
                    .unwrap_or_else(|| Certificate::clone(stored))
            }
            // A new host, or one whose authority has changed, starts without an order and failures.
            // A certificate of the previous authority serves until it is replaced.
            stored => Certificate {
                id: stored.map_or_else(
                    || CertificateId::generate(&mut issuer.system.random()),
                    |stored| stored.id,
                ),
                meta: stored.map(|stored| stored.meta).unwrap_or_default(),
                host: host.to_owned(),
                directory: settings.acme_directory.clone(),
                addresses: [].into(),
                issued: stored.and_then(|stored| stored.issued.clone()),
                order: None,
                failures: Failures::default(),
            },
        };
        Ok(Self {
            issuer,
            authority: Authority::new(
                issuer.internet.clone(),
                issuer.system.clone(),
                settings,
                &account.key,
                &store_key,
            )?,
            store_key,
            thumbprint: account.thumbprint.clone(),
            http_port: settings.proxy.http_port,
            dns: cluster.spec.acme_dns().filter(|_| needs_lego(state, host)).cloned(),
            certificate,
            saved: state.certificate(host).map(|certificate| Certificate::clone(certificate)),
        })
    }

    /// Orders the certificate if that is due, or else updates its renewal time. Stores the result.
    pub(crate) async fn run(mut self) -> Result<(), Error> {
        if self.issued().is_some_and(|issued| issued.renew_at > self.now()) {
            self.request_window().await;
            return self.save().await;
        }
        if self.dns.is_some() {
            self.forget_http_attempts();
        }
        let can_order = self.dns.is_some() || self.refresh_addresses().await;
        if can_order && self.certificate.failures.next_at <= self.now() {
            let too_slow = "the authority did not finish the order in time";
            let result = match self.dns.clone() {
                Some(dns) => Box::pin(self.order_by_dns(&dns)).await,
                None => timeout(ATTEMPT_TIMEOUT, Box::pin(self.order()))
                    .await
                    .unwrap_or_else(|_| Err(Error::Unavailable(too_slow.to_owned()))),
            };
            match result {
                Ok(()) => tracing::info!(host = self.certificate.host, "received a certificate"),
                // Recording this failure would need the store, too.
                Err(error @ Error::Store(_)) => return Err(error),
                Err(error) => self.record_failure(&error),
            }
        }
        self.save().await
    }

    fn now(&self) -> Timestamp {
        self.issuer.system.now()
    }

    /// The issued certificate, unless it is from another authority than the configured one.
    fn issued(&self) -> Option<&Issued> {
        self.certificate
            .issued
            .as_ref()
            .filter(|issued| issued.directory == self.certificate.directory)
    }

    /// The identifier of the issued certificate, for requests about its renewal (RFC 9773). Those
    /// are optional, so an unreadable certificate only gives `None`.
    fn identifier(&self) -> Option<CertificateIdentifier<'static>> {
        let pem = self.unseal(&self.issued()?.pem).ok()?;
        let chain = Chain::check(&pem, &self.certificate.host).ok()?;
        CertificateIdentifier::try_from(&chain.leaf).ok()
    }

    /// Requests the window in which the authority suggests a renewal. Without an answer, the time
    /// of the renewal stays.
    async fn request_window(&mut self) {
        let window = self.fetch_window().await;
        let now = self.now();
        if let Some(issued) = &mut self.certificate.issued {
            let random = self.issuer.system.random_u32();
            schedule::record_window(issued, window, self.authority.retry_after(), random, now);
        }
    }

    async fn fetch_window(&self) -> Option<Range<Timestamp>> {
        let client = self.authority.anonymous_account().await.ok()?;
        let (info, _) = client.renewal_info(&self.identifier()?).await.ok()?;
        let window = info.suggested_window;
        Some(from_unix(window.start.unix_timestamp())..from_unix(window.end.unix_timestamp()))
    }

    /// Looks up the host in DNS, and returns whether it has an address. New addresses bring the
    /// next attempt forward, because they may have solved the problem.
    async fn refresh_addresses(&mut self) -> bool {
        let Certificate { host, addresses, failures, .. } = &mut self.certificate;
        let found = self.issuer.internet.resolve(host.clone()).await;
        if found.is_empty() {
            NO_ADDRESS.clone_into(&mut failures.error);
            // When DNS answers again, even the same addresses are new.
            addresses.clear();
            return false;
        }
        let new_addresses = found.into_iter().take(ADDRESSES_MAX).collect();
        if new_addresses != *addresses {
            *addresses = new_addresses;
            schedule::record_new_addresses(failures);
        }
        true
    }

    /// After a change from `tls=auto` to `tls=dns`, brings the next attempt forward. The addresses
    /// are removed, because a certificate would no longer show that they lead to a proxy.
    fn forget_http_attempts(&mut self) {
        self.certificate.order = None;
        if !std::mem::take(&mut self.certificate.addresses).is_empty() {
            schedule::record_new_addresses(&mut self.certificate.failures);
        }
    }

    async fn order_by_dns(&mut self, dns: &DnsSettings) -> Result<(), Error> {
        let credentials =
            Credentials::read(&self.issuer.store.state(), &dns.secret, &self.store_key)?;
        let lego = Lego {
            internet: &*self.issuer.internet,
            authority: &self.authority,
            dns,
            credentials: &credentials,
        };
        let pem = lego.order(&self.certificate.host).await?;
        self.record_issued(pem)
    }

    fn record_failure(&mut self, error: &Error) {
        let text = failure::chain(error);
        let now = self.now();
        tracing::warn!(host = self.certificate.host, error = ?text, "failed to order a certificate");
        schedule::record_failure(&mut self.certificate, text, self.authority.retry_after(), now);
        let is_temporary = matches!(error, Error::Unavailable(_));
        let has_failed_too_often =
            self.certificate.failures.count.is_multiple_of(FAILURES_PER_ORDER);
        if !is_temporary || has_failed_too_often {
            self.certificate.order = None;
        }
    }

    /// Continues the open order, or starts one.
    async fn order(&mut self) -> Result<(), Error> {
        let account = self.authority.account().await?;
        let (mut order, private_key) = match &self.certificate.order {
            Some(open) => (account.order(open.url.clone()).await?, self.unseal(&open.key)?),
            None => {
                let private_key = Plain::new(
                    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?.serialize_pem().into_bytes(),
                );
                let order = self.new_order(&account).await?;
                let key = self.seal(private_key.clone())?;
                self.certificate.order = Some(OpenOrder { url: order.url().to_owned(), key });
                self.save().await?;
                (order, private_key)
            }
        };
        let chain_pem = self.await_chain(&mut order, &private_key).await?;
        self.record_issued(Plain::new([chain_pem.as_bytes(), b"\n", &private_key].concat()))
    }

    /// Checks a new chain with its key, and schedules its renewal.
    fn record_issued(&mut self, pem: Plain) -> Result<(), Error> {
        let Chain { not_before, not_after, .. } = Chain::check(&pem, &self.certificate.host)?;
        self.certificate.issued = Some(Issued {
            pem: self.seal(pem)?,
            not_before,
            not_after,
            renew_at: schedule::default_renewal(not_before..not_after, self.now()),
            ask_at: self.now().plus(schedule::WINDOW_INTERVAL_MIN),
            directory: self.certificate.directory.clone(),
        });
        self.certificate.order = None;
        self.certificate.failures = Failures::default();
        Ok(())
    }

    async fn new_order(&self, account: &Account) -> Result<Order, Error> {
        let names = [Identifier::Dns(self.certificate.host.clone())];
        if let Some(old) = self.identifier() {
            match account.new_order(&NewOrder::new(&names).replaces(old)).await {
                // Falls back to an order that replaces nothing: the authority lacks renewal
                // information, or knows of another replacement, as after the restore of a backup.
                // After `Retry-After`, however, it wants no further request yet.
                Err(_) if self.authority.retry_after().is_none() => {}
                result => return Ok(result?),
            }
        }
        Ok(account.new_order(&NewOrder::new(&names)).await?)
    }

    /// Advances an order until it is valid, and acts on each status only once. Returns the
    /// certificate chain, which the caller must check: it can even be empty.
    async fn await_chain(&self, order: &mut Order, key: &[u8]) -> Result<String, Error> {
        let mut acted_on = None;
        let mut pause = POLL_MIN;
        loop {
            let status = order.state().status;
            let step_result = match status {
                OrderStatus::Valid => return Ok(order.certificate().await?.unwrap_or_default()),
                OrderStatus::Invalid => return Err(Error::Refused(failure_reason(order).await)),
                OrderStatus::Pending if acted_on != Some(status) => {
                    self.accept_challenges(order).await
                }
                OrderStatus::Ready if acted_on != Some(status) => self.finalize(order, key).await,
                _ => Ok(()),
            };
            if let Err(error @ Error::Unavailable(_)) = step_result {
                return Err(error);
            }
            let requested_pause = self.authority.retry_after().map(|time| time.since(self.now()));
            sleep(requested_pause.unwrap_or_default().max(pause)).await;
            acted_on = Some(status);
            pause = POLL_MAX.min(2 * pause);
            // The error of a step only counts if the status stays: the authority also refuses a
            // step that the previous leader has just taken.
            if order.refresh().await?.status == status {
                step_result?;
            }
        }
    }

    async fn accept_challenges(&self, order: &mut Order) -> Result<(), Error> {
        // The order continues after the timeout: the authority only contacts the proxies that DNS
        // names, and a proxy that has not answered may not be among them.
        drop(timeout(ROUTE_PROPAGATION_TIMEOUT, self.until_proxies_answer()).await);
        if !is_needed(&self.issuer.store.state(), &self.certificate.host) {
            return Err(Error::Unavailable("the route was removed during the order".to_owned()));
        }
        let mut authorizations = order.authorizations();
        while let Some(authorization) = authorizations.next().await {
            let mut authorization = authorization?;
            let mut challenge = authorization
                .challenge(ChallengeType::Http01)
                .ok_or_else(|| Error::invalid("the authority offers no HTTP-01 challenge"))?;
            if challenge.status == ChallengeStatus::Pending {
                challenge.set_ready().await?;
            }
        }
        Ok(())
    }

    /// Waits until the proxies answer challenges for the host. The authority tries only once, and a
    /// new route takes a moment to reach the proxies.
    async fn until_proxies_answer(&self) {
        loop {
            let state = self.issuer.store.state();
            let ready = state.proxy_nodes().filter(|node| node.status.state == NodeState::Ready);
            let addrs =
                ready.filter_map(|node| Some(SocketAddr::new(node.status.addr?, self.http_port)));
            let probes: Vec<_> =
                addrs.take(PROXIES_MAX).map(|addr| self.does_proxy_answer(addr)).collect();
            let answers = futures::future::join_all(probes).await;
            if !answers.is_empty() && answers.iter().all(|has_answered| *has_answered) {
                return;
            }
            sleep(POLL_MIN).await;
        }
    }

    /// Whether a proxy answers challenges for the host. A timeout also counts, because a firewall
    /// between the nodes can hide the answer.
    async fn does_proxy_answer(&self, proxy: SocketAddr) -> bool {
        let url = format!("http://{proxy}/.well-known/acme-challenge/check-of-the-swarm-leader");
        let builder = http::Request::get(url).header(HOST, &self.certificate.host);
        let Ok(request) = builder.body(Bytes::new()) else {
            // Waiting would not make the request valid.
            return true;
        };
        let root_pem = None;
        match timeout(PROBE_TIMEOUT, self.issuer.internet.request(request, root_pem)).await {
            Ok(Ok(response)) => response.body().trim_ascii().ends_with(self.thumbprint.as_bytes()),
            Ok(Err(_)) => false,
            Err(_timed_out) => true,
        }
    }

    async fn finalize(&self, order: &mut Order, key: &[u8]) -> Result<(), Error> {
        let key = KeyPair::from_pem(str::from_utf8(key).map_err(Error::invalid)?)?;
        let request = certificate_request(&self.certificate.host, &key)?;
        Ok(order.finalize_csr(request.der()).await?)
    }

    fn seal(&self, plain: Plain) -> Result<SecretBytes, Error> {
        Ok(SecretBytes::new(self.store_key.seal(&key_context(&self.certificate.host), plain)?))
    }

    fn unseal(&self, sealed: &SecretBytes) -> Result<Plain, Error> {
        Ok(self.store_key.open(&key_context(&self.certificate.host), sealed.bytes())?)
    }

    /// Stores the certificate object if this attempt has changed it. That can only overwrite a
    /// concurrent `swarmctl route retry`, which requests an attempt like this one.
    async fn save(&mut self) -> Result<(), Error> {
        if self.saved.as_ref() == Some(&self.certificate) {
            return Ok(());
        }
        let stored = self.issuer.store.state().certificate(&self.certificate.host).cloned();
        let new = self.certificate.clone();
        let action = match stored {
            Some(stored) => Action::Update(Certificate { meta: stored.meta, ..new }.into()),
            None => Action::Create(new.into()),
        };
        self.issuer.proposer.propose(vec![action]).await?;
        self.saved = Some(self.certificate.clone());
        Ok(())
    }
}

/// Why an order is invalid. It is for one host, and so has only one authorization.
async fn failure_reason(order: &mut Order) -> String {
    let order_error = order.state().error.as_ref().map(detail);
    let challenge_error = order.authorizations().next().await.and_then(|authorization| {
        authorization
            .ok()?
            .challenges
            .iter()
            .find_map(|challenge| challenge.error.as_ref().map(detail))
    });
    challenge_error
        .or(order_error)
        .unwrap_or_else(|| "the order has expired or was refused".to_owned())
}
