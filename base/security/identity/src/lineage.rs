//! Lets a node that was offline while the root CA was replaced verify the current one.
//!
//! At each replacement, the old root CA signs a certificate for the key of the new one: a *link*.
//! All links form the *lineage*. A node that trusts an old root CA follows the links, and accepts
//! nothing else.
//!
//! ```text
//! trusted: A    lineage: B signed by A, C signed by B    offered: C    accepted
//! trusted: A    lineage: C signed by B                   offered: C    rejected
//! ```

use rustls::pki_types::CertificateDer;
use types::Timestamp;
use x509_parser::prelude::X509Certificate;

use crate::certificate::{ROOT, certificates, parse, parse_authority};
use crate::issuer::has_signed;
use crate::{Error, RootBundle};

/// Maximum number of certificates to follow, because they come from an unauthenticated peer.
pub const LINEAGE_MAX: usize = 16;

/// The name of a lineage in error messages.
const WHAT: &str = "the lineage of the root";

impl RootBundle {
    /// Accepts the root CAs in `offered` as successors of this bundle. Each must be part of this
    /// bundle or be reachable through `lineage`: PEM certificates, each for the key of a newer root
    /// CA, signed by an older one.
    pub fn follow(
        &self,
        lineage: &[String],
        offered: RootBundle,
        now: Timestamp,
    ) -> Result<RootBundle, Error> {
        let links = valid_links(lineage, now)?;
        let mut trusted: Vec<X509Certificate<'_>> =
            self.certs().iter().map(parse_ca).collect::<Result<_, _>>()?;
        let mut unreached: Vec<X509Certificate<'_>> =
            links.iter().map(parse_ca).collect::<Result<_, _>>()?;
        // Each iteration follows the certificates that are signed by a key known so far.
        loop {
            let (reached, rest): (Vec<_>, Vec<_>) = unreached
                .into_iter()
                .partition(|link| trusted.iter().any(|root| has_signed(root, link)));
            unreached = rest;
            if reached.is_empty() {
                break;
            }
            trusted.extend(reached);
        }
        for root in offered.certs() {
            let root = parse_ca(root)?;
            let is_known = trusted.iter().any(|known| {
                known.subject().as_raw() == root.subject().as_raw()
                    && known.public_key().raw == root.public_key().raw
            });
            if !is_known {
                return Err(Error::Certificate {
                    what: WHAT,
                    why: "the new root CA is not cross-signed by a trusted root CA".to_owned(),
                });
            }
        }
        Ok(offered)
    }
}

fn parse_ca<'a>(der: &'a CertificateDer<'_>) -> Result<X509Certificate<'a>, Error> {
    parse(der).map_err(|why| Error::Certificate { what: ROOT, why })
}

/// The certificates that can be followed: unexpired CA certificates.
fn valid_links(lineage: &[String], now: Timestamp) -> Result<Vec<CertificateDer<'static>>, Error> {
    let mut links = vec![];
    for pem in lineage {
        links.extend(certificates(WHAT, pem.as_bytes())?);
        if links.len() > LINEAGE_MAX {
            return Err(Error::Certificate {
                what: WHAT,
                why: format!("it contains more than {LINEAGE_MAX} certificates"),
            });
        }
    }
    links.retain(|link| parse_authority(link).is_ok_and(|link| now < link.not_after));
    Ok(links)
}
