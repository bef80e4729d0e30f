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

use crate::certificate::{ROOT_CERTIFICATE, parse, parse_authority, parse_pem_certificates};
use crate::issuer::has_signed;
use crate::{Error, RootBundle};

/// Maximum number of links. It limits the signature checks that an unauthenticated peer can cause.
pub const LINEAGE_MAX: usize = 16;

const NAME_IN_ERRORS: &str = "the lineage of the root";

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
        let own: Vec<_> = self.certs().iter().map(parse_certificate).collect::<Result<_, _>>()?;
        let parsed_links = links.iter().map(parse_certificate).collect::<Result<_, _>>()?;
        let trusted = with_reachable_links(own, parsed_links);
        for der in offered.certs() {
            let root = parse_certificate(der)?;
            let is_trusted = trusted.iter().any(|cert| {
                cert.subject().as_raw() == root.subject().as_raw()
                    && cert.public_key().raw == root.public_key().raw
            });
            if !is_trusted {
                return Err(Error::Certificate {
                    what: NAME_IN_ERRORS,
                    why: "the new root CA is not cross-signed by a trusted root CA".to_owned(),
                });
            }
        }
        Ok(offered)
    }
}

/// Extends `trusted` by all links to which a sequence of signatures leads.
fn with_reachable_links<'a>(
    mut trusted: Vec<X509Certificate<'a>>,
    mut unreached: Vec<X509Certificate<'a>>,
) -> Vec<X509Certificate<'a>> {
    loop {
        let (reached, rest): (Vec<_>, Vec<_>) = unreached
            .into_iter()
            .partition(|link| trusted.iter().any(|cert| has_signed(cert, link)));
        if reached.is_empty() {
            return trusted;
        }
        trusted.extend(reached);
        unreached = rest;
    }
}

fn parse_certificate<'a>(der: &'a CertificateDer<'_>) -> Result<X509Certificate<'a>, Error> {
    parse(der).map_err(|why| Error::Certificate { what: ROOT_CERTIFICATE, why })
}

/// The certificates that can be followed: unexpired CA certificates.
fn valid_links(lineage: &[String], now: Timestamp) -> Result<Vec<CertificateDer<'static>>, Error> {
    let mut links = vec![];
    for pem in lineage {
        links.extend(parse_pem_certificates(NAME_IN_ERRORS, pem.as_bytes())?);
        if links.len() > LINEAGE_MAX {
            return Err(Error::Certificate {
                what: NAME_IN_ERRORS,
                why: format!("it contains more than {LINEAGE_MAX} certificates"),
            });
        }
    }
    links.retain(|der| parse_authority(der).is_ok_and(|authority| now < authority.not_after));
    Ok(links)
}
