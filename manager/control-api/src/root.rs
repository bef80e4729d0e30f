//! Rotates the root CA of the cluster.
//!
//! This module only stores the new root CA, cross-signed by the current one so that nodes can trust
//! it. The same request also continues or cancels a rotation:
//!
//! ```text
//! current A, no rotation       request B   starts the rotation to B
//! current A, rotation to B     request B   continues it, and can add the key of B
//! current A, rotation to B     request A   cancels it
//! ```

use std::time::Duration;

use identity::{PrivateKey, RootBundle, RootCa, check_next_root};
use transport::Tls;
use transport::external_ca::ExternalCa as ExternalCaClient;
use types::cluster::{ExternalCa, RootCaState, RootRotation};
use types::{Cluster, ClusterSpec, Timestamp};

use crate::{ClusterView, ControlApi, Error, Invalid, validate};

/// Request for a root rotation.
#[derive(Clone, Default)]
pub struct RotateRoot {
    /// New root CA certificate in PEM format. Generated if empty.
    pub cert_pem: String,
    /// Private key of the new root CA in PEM format. Empty if only an external CA has the key.
    pub key_pem: String,
    /// New external CAs. Empty keeps the current ones.
    pub external_cas: Vec<ExternalCa>,
    /// New validity of node certificates, if any.
    pub node_cert_expiry: Option<Duration>,
    /// Whether the rotation completes without waiting for nodes that are down.
    pub skip_unreachable: bool,
}

/// The root CA that the user requests, and the step that leads to it.
struct NextRoot {
    cert_pem: String,
    /// Empty if only an external CA has the key.
    key_pem: String,
    step: Step,
}

/// The step that leads to the requested root CA.
enum Step {
    /// It is the current root CA: cancel the rotation.
    Cancel,
    /// The rotation to this root CA is already in progress.
    Continue,
    /// Start a rotation. The current root CA has cross-signed the new one.
    Start { cross_signed_pem: String },
}

impl ControlApi {
    /// Starts, continues or cancels a root rotation.
    pub async fn rotate_root(&self, request: RotateRoot) -> Result<ClusterView, Error> {
        let stored = self.stored_cluster()?;
        let spec = updated_spec(&stored.spec, &request);
        validate::cluster_spec(&spec, self.cert_expiry_min)?;
        let next = self.next_root(&stored.root_ca, &spec, &request).await?;
        let now = self.system.now();
        self.change_cluster(|cluster| {
            // The cross-signature, the step and the new spec are all derived from the earlier read.
            if cluster.root_ca.cert_pem != stored.root_ca.cert_pem
                || cluster.root_ca.rotation != stored.root_ca.rotation
                || cluster.spec != stored.spec
            {
                return Err(Error::Precondition(
                    "the root CA or the swarm settings changed concurrently: try again".to_owned(),
                ));
            }
            cluster.spec = spec.clone();
            apply_step(cluster, &next, request.skip_unreachable, now);
            Ok(())
        })
        .await?;
        self.cluster()
    }

    /// Lets the root rotation complete without waiting for nodes that are down. These nodes renew
    /// their certificates when they reconnect.
    pub async fn skip_unreachable(&self) -> Result<ClusterView, Error> {
        self.change_cluster(|cluster| match &mut cluster.root_ca.rotation {
            Some(rotation) => {
                rotation.skip_unreachable = true;
                Ok(())
            }
            None => Err(Error::Precondition("no root rotation is in progress".to_owned())),
        })
        .await?;
        self.cluster()
    }

    /// Validates or generates the requested root CA, and cross-signs it if a rotation must start.
    async fn next_root(
        &self,
        current: &RootCaState,
        spec: &ClusterSpec,
        request: &RotateRoot,
    ) -> Result<NextRoot, Error> {
        let now = self.system.now();
        let (cert_pem, key_pem) = if request.cert_pem.is_empty() {
            if !request.key_pem.is_empty() {
                return Err(invalid("SigningCAKey", "a certificate is required for the key"));
            }
            let generated = RootCa::generate(now).map_err(invalid_cert)?;
            (pem_text(generated.bundle()), generated.key_pem().to_string())
        } else {
            check_next_root(&request.cert_pem, &request.key_pem, now).map_err(invalid_cert)?;
            (request.cert_pem.clone(), as_pkcs8(&request.key_pem)?)
        };
        let next_roots = RootBundle::from_pem(cert_pem.clone()).map_err(invalid_cert)?;
        let parse = |pem: &str| RootBundle::from_pem(pem.to_owned()).map_err(invalid_root);
        let current_roots = parse(&current.cert_pem)?;
        if next_roots.is_same_as(&current_roots) {
            return Ok(NextRoot { cert_pem, key_pem, step: Step::Cancel });
        }
        if let Some(rotation) = &current.rotation
            && next_roots.is_same_as(&parse(&rotation.cert_pem)?)
        {
            return Ok(NextRoot { cert_pem, key_pem, step: Step::Continue });
        }
        if next_roots.has_key_of(&current_roots) {
            return Err(invalid_cert(
                "the certificate has the key of the current root CA: a new root CA requires a new \
                 key",
            ));
        }
        if key_pem.is_empty() {
            if current.key_pem.is_empty() {
                let problem = "cannot rotate from one external CA to another directly: provide the \
                               new key, or rotate to a root CA of the swarm first";
                return Err(Error::Precondition(problem.to_owned()));
            }
            self.check_external_ca(spec, &cert_pem, &current_roots, &next_roots).await?;
        }
        let cross_signed_pem =
            self.cross_sign(current, spec, &cert_pem, &key_pem, &current_roots).await?;
        // Checks that nodes which trust the current root CA will accept the new one.
        current_roots
            .follow(std::slice::from_ref(&cross_signed_pem), next_roots, now)
            .map_err(invalid_cert)?;
        Ok(NextRoot { cert_pem, key_pem, step: Step::Start { cross_signed_pem } })
    }

    /// Checks that an external CA can sign with the new root CA, because the managers do not have
    /// its key.
    async fn check_external_ca(
        &self,
        spec: &ClusterSpec,
        cert_pem: &str,
        current_roots: &RootBundle,
        next_roots: &RootBundle,
    ) -> Result<(), Error> {
        let tls = self.own_tls()?;
        let mut reason = "use --external-ca with cacert=FILE".to_owned();
        let both_pem = [current_roots.pem(), b"\n", next_roots.pem()].concat();
        let roots = RootBundle::from_pem(both_pem).map_err(invalid_root)?;
        for external_ca in &spec.external_cas {
            if external_ca.ca_cert_pem.trim() != cert_pem.trim() {
                continue;
            }
            match external_client(external_ca, roots.clone()).check_reachable(tls).await {
                Ok(()) => return Ok(()),
                Err(error) => reason = failure::chain(&error),
            }
        }
        Err(Error::Precondition(format!(
            "the new root CA has no key, and no external CA for it is reachable: {reason}"
        )))
    }

    /// Returns the certificate of the next root CA, signed by the current one: with its key if the
    /// managers have that, and otherwise by an external CA.
    async fn cross_sign(
        &self,
        current: &RootCaState,
        spec: &ClusterSpec,
        next_cert: &str,
        next_key: &str,
        current_roots: &RootBundle,
    ) -> Result<String, Error> {
        if !current.key_pem.is_empty() {
            let ca = RootCa::from_pem(&current.cert_pem, &current.key_pem).map_err(invalid_root)?;
            return ca.cross_sign(next_cert, self.system.now()).map_err(invalid_cert);
        }
        let next_ca = RootCa::from_pem(next_cert, next_key).map_err(invalid_root)?;
        let request = next_ca.request_pem().map_err(invalid_root)?;
        let tls = self.own_tls()?;
        let mut reason = "no external CA is configured for the current root CA".to_owned();
        for external_ca in &spec.external_cas {
            // An external CA without a certificate of its own signs for the current root CA.
            let serves_current_root = external_ca.ca_cert_pem.trim().is_empty()
                || external_ca.ca_cert_pem.trim() == current.cert_pem.trim();
            if !serves_current_root {
                continue;
            }
            match external_client(external_ca, current_roots.clone())
                .cross_sign(tls, &request)
                .await
            {
                Ok(pem) => return Ok(pem),
                Err(error) => reason = failure::chain(&error),
            }
        }
        Err(Error::Precondition(format!(
            "cannot cross-sign the new root CA: an external CA has the current key: {reason}"
        )))
    }

    fn own_tls(&self) -> Result<&Tls, Error> {
        self.tls.as_ref().ok_or(Error::NotReady)
    }
}

fn updated_spec(spec: &ClusterSpec, request: &RotateRoot) -> ClusterSpec {
    let mut spec = spec.clone();
    if !request.external_cas.is_empty() {
        spec.external_cas.clone_from(&request.external_cas);
    }
    if let Some(expiry) = request.node_cert_expiry {
        spec.node_cert_expiry = expiry;
    }
    spec
}

fn apply_step(cluster: &mut Cluster, next: &NextRoot, skip_unreachable: bool, now: Timestamp) {
    let root = &mut cluster.root_ca;
    match (&next.step, &mut root.rotation) {
        (Step::Cancel, rotation) => {
            *rotation = None;
            // The request can bring the key of a root CA that only an external CA had so far.
            if root.key_pem.is_empty() {
                root.key_pem.clone_from(&next.key_pem);
            }
        }
        (Step::Continue, Some(rotation)) => {
            if rotation.key_pem.is_empty() {
                rotation.key_pem.clone_from(&next.key_pem);
            }
            rotation.skip_unreachable |= skip_unreachable;
        }
        // This cannot happen, because `rotate_root` fails if the rotation has changed.
        (Step::Continue, None) => {}
        (Step::Start { cross_signed_pem }, rotation) => {
            *rotation = Some(RootRotation {
                cert_pem: next.cert_pem.clone(),
                key_pem: next.key_pem.clone(),
                cross_signed_pem: cross_signed_pem.clone(),
                skip_unreachable,
                started_at: now,
            });
        }
    }
}

/// The client for an external CA. An empty profile selects the CA's default settings for signing.
fn external_client(external_ca: &ExternalCa, roots: RootBundle) -> ExternalCaClient<'_> {
    ExternalCaClient {
        url: &external_ca.url,
        profile: external_ca.options.get("profile").map_or("", String::as_str),
        roots,
    }
}

fn pem_text(bundle: &RootBundle) -> String {
    String::from_utf8_lossy(bundle.pem()).into_owned()
}

fn invalid(field: &str, problem: impl std::fmt::Display) -> Error {
    Error::Invalid(Invalid::new(format!("CAConfig.{field}"), problem))
}

fn invalid_cert(problem: impl std::fmt::Display) -> Error {
    invalid("SigningCACert", problem)
}

/// Converts the key of a root CA to the one format in which the store keeps it.
fn as_pkcs8(key_pem: &str) -> Result<String, Error> {
    if key_pem.is_empty() {
        return Ok(String::new());
    }
    let key = PrivateKey::from_pem(key_pem).map_err(|error| invalid("SigningCAKey", error))?;
    Ok(key.to_pem().to_string())
}

/// The error for a root CA that is stored or was validated before, and still cannot be used.
fn invalid_root(error: identity::Error) -> Error {
    Error::Precondition(format!("invalid current root CA: {error}"))
}
