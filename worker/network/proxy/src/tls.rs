//! The certificates of hosts, and their selection in handshakes. The passwords and error pages of
//! routes arrive with them.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use passwords::Users;
use proxy_client::{Certificate, Keys};
use rustls::ServerConfig;
use rustls::crypto::ring::Ticketer;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use tls_client::PemFile;
use tokio_rustls::TlsAcceptor;

use crate::state::State;

/// An immutable snapshot of all certificates with their private keys.
#[derive(Default)]
pub(crate) struct Keyring {
    /// Thumbprint of the ACME account; empty without one.
    pub(crate) thumbprint: String,
    hosts: HashMap<String, Arc<Entry>>,
    /// The alphabetically first host. Its certificate serves handshakes without SNI.
    default_host: Option<String>,
}

struct Entry {
    content: Bytes,
    /// For a file of passwords. It remembers who has logged in, as long as the file is unchanged.
    users: OnceLock<Result<Arc<Users>, passwords::Error>>,
    /// Filled at the first use: thousands of keys would delay the start by seconds.
    parsed: OnceLock<Result<Arc<CertifiedKey>, String>>,
}

#[derive(derive_more::Debug)]
#[debug("Resolver")] // rustls requires `Debug`, which `State` does not have.
struct Resolver {
    state: &'static State,
}

impl Keyring {
    /// Returns a keyring with only these hosts. The daemon sends an empty PEM for an unchanged one.
    pub(crate) fn updated(&self, keys: Keys) -> Self {
        let host_and_entry = |Certificate { host, pem }| match self.hosts.get(&host) {
            Some(known) if pem.is_empty() => (host, Arc::clone(known)),
            _ => (
                host,
                Arc::new(Entry {
                    content: pem.into(),
                    users: OnceLock::new(),
                    parsed: OnceLock::new(),
                }),
            ),
        };
        let hosts = keys.certificates.iter().map(|certificate| &certificate.host);
        Self {
            default_host: hosts.filter(|host| !host.contains(':')).min().cloned(),
            thumbprint: keys.thumbprint,
            hosts: keys.certificates.into_iter().map(host_and_entry).collect(),
        }
    }

    /// The keys for a restarted daemon, which passes them to the successor of this process.
    pub(crate) fn export(&self) -> Keys {
        let certificates = self
            .hosts
            .iter()
            .map(|(host, entry)| Certificate { host: host.clone(), pem: entry.content.to_vec() });
        Keys { thumbprint: self.thumbprint.clone(), certificates: certificates.collect() }
    }

    /// Whether two hosts have the same certificate, so that one connection may serve both.
    pub(crate) fn share_certificate(&self, host: &str, other_host: &str, state: &State) -> bool {
        let keys = self.get(host, state).zip(self.get(other_host, state));
        keys.is_some_and(|(key, other_key)| key.cert.first() == other_key.cert.first())
    }

    /// `None` for an unknown file, and with a warning in `state` for an invalid one.
    pub(crate) fn users(&self, name: &str, state: &State) -> Option<&Arc<Users>> {
        let entry = self.hosts.get(name)?;
        let parsed = entry.users.get_or_init(|| passwords::parse(&entry.content).map(Arc::new));
        parsed.as_ref().inspect_err(|error| state.warn(format_args!("{name}: {error}"))).ok()
    }

    pub(crate) fn page(&self, name: &str) -> Option<Bytes> {
        self.hosts.get(name).map(|entry| entry.content.clone())
    }

    /// `None` for an unknown host, and with a warning in `state` for an invalid certificate.
    pub(crate) fn get(&self, host: &str, state: &State) -> Option<Arc<CertifiedKey>> {
        let entry = self.hosts.get(host)?;
        let parsed = entry.parsed.get_or_init(|| parse(&entry.content)).clone();
        let warn = |reason: &String| state.warn(format_args!("certificate of {host}: {reason}"));
        parsed.inspect_err(warn).ok()
    }
}

/// Reads a chain and its key, with the same reader that managers use to check certificates.
fn parse(pem: &[u8]) -> Result<Arc<CertifiedKey>, String> {
    // One text has both the chain and the key, so error messages call it by this name.
    let file = PemFile::new("the same file", pem);
    tls_client::certified_key(&file, &file).map(Arc::new).map_err(|error| error.reason)
}

pub(crate) fn acceptor(state: &'static State) -> Result<TlsAcceptor, rustls::Error> {
    let mut config = ServerConfig::builder_with_provider(tls_client::server_crypto_provider())
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(Resolver { state }));
    config.alpn_protocols = ["h2", "http/1.1", "http/1.0"].map(Vec::from).into();
    config.ticketer = Ticketer::new()?;
    Ok(Arc::new(config).into())
}

impl ResolvesServerCert for Resolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let keyring = self.state.keys.load();
        let Some(name) = hello.server_name() else {
            return keyring.get(keyring.default_host.as_ref()?, self.state);
        };
        let routes = self.state.routes.load();
        let tls_host = routes.host(name.trim_end_matches('.')).filter(|host| host.has_tls)?;
        keyring.get(&tls_host.name, self.state)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chain_and_key_may_have_any_order() {
        let unrelated = rcgen::generate_simple_self_signed([]).unwrap().cert.pem();
        for algorithm in [&rcgen::PKCS_ED25519, &rcgen::PKCS_ECDSA_P384_SHA384] {
            let key = rcgen::KeyPair::generate_for(algorithm).unwrap();
            let leaf = rcgen::CertificateParams::default().self_signed(&key).unwrap();
            // A certificate of another key, a byte order mark and the key: the leaf is missing.
            let without_leaf = format!("{unrelated}\u{feff}{}", key.serialize_pem());
            assert!(parse(without_leaf.as_bytes()).is_err());
            let complete_with_crlf = (without_leaf + &leaf.pem()).replace('\n', "\r\n");
            assert_eq!(&parse(complete_with_crlf.as_bytes()).unwrap().cert[0], leaf.der());
        }
    }
}
