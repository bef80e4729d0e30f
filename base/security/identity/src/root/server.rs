//! Issues certificates for servers whose clients verify host names, as Docker's clients do.

use std::time::Duration;

use rcgen::{
    CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, KeyUsagePurpose,
};
use rustls::pki_types::CertificateDer;
use types::Timestamp;

use super::{BACKDATE, RootCa, random_serial, validity_period};
use crate::{Error, PrivateKey};

/// Validity period after the time of issue. A certificate is issued for each handshake, so it needs
/// only a margin for fast clocks. `BACKDATE` is the same margin before that time, for slow clocks.
const VALIDITY: Duration = BACKDATE;

/// A server certificate with its key.
#[derive(Debug)]
pub struct ServerCredential {
    pub key: PrivateKey,
    pub certificate: CertificateDer<'static>,
}

impl RootCa {
    /// Generates a key and a certificate for these host names and IP addresses. It identifies
    /// neither a node nor a client.
    ///
    /// # Errors
    /// A name is not ASCII, or generating the key or signing fails.
    pub fn issue_server(
        &self,
        names: &[String],
        now: Timestamp,
    ) -> Result<ServerCredential, Error> {
        let key = PrivateKey::generate()?;
        let mut params = CertificateParams::new(names).map_err(Error::Sign)?;
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, "swarm-server");
        params.is_ca = IsCa::ExplicitNoCa;
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        params.serial_number = Some(random_serial()?);
        (params.not_before, params.not_after) = validity_period(now, VALIDITY, self.not_after);
        let certificate = params.signed_by(&key, &self.issuer).map_err(Error::Sign)?.into();
        Ok(ServerCredential { key, certificate })
    }
}
