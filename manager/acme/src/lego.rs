//! Orders a certificate with the DNS-01 challenge, through [lego](https://go-acme.github.io/lego)
//! in a container, which knows the APIs of DNS providers.
//!
//! lego receives a certificate request, so the private key stays in the manager. It also receives a
//! registered account, so it needs no mail address, and keeps nothing between two runs:
//!
//! ```text
//! /swarm/accounts/ca.example.com_443/swarm/account.json     in memory, read-only
//! /swarm/accounts/ca.example.com_443/swarm/swarm.key        keys/swarm.key for version 4
//! /swarm/accounts/request.pem, root.pem, files/VARIABLE
//! /swarm/certificates/_.preview.example.com.crt             the result, which is public
//! ```
//!
//! The versions 4 and 5 differ in their command lines and in the files of an account, as lego's
//! `docs/content/migration/cli.md` describes. The set-up asks the image which one it has.

mod output;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use http::Uri;
use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256};
use seal::{Plain, StoreKey};
use types::certificate::{LEGO_DIR, LEGO_FILES_DIR, LegoCall, LegoOutcome};
use types::image::Reference;
use types::route::{DnsSettings, RouteSettings, host_and_path};
use types::{SecretBytes, System};

use self::output::{last_message, major_version};
use crate::authority::Authority;
use crate::chain::certificate_request;
use crate::credentials::is_file_content;
use crate::error::shortened;
use crate::{Chain, Credentials, Error, Internet, register};

/// lego has a shorter limit for each provider, which is up to an hour.
const RUN_TIMEOUT: Duration = Duration::from_mins(70);
/// The value of `--email`. For a registered account, it only names a directory.
const USER: &str = "swarm";
const NAME_BYTES_MAX: usize = 64;
const RESOLVERS_MAX: usize = 8;
const DNS_PORT: u16 = 53;

/// All that lego needs for an order.
pub(crate) struct Lego<'a> {
    pub(crate) internet: &'a dyn Internet,
    pub(crate) authority: &'a Authority,
    pub(crate) dns: &'a DnsSettings,
    pub(crate) credentials: &'a Credentials,
}

/// Checks the form of the settings. Only [`prove_dns`] shows whether they work.
pub(crate) fn check_settings(dns: &DnsSettings) -> Result<(), Error> {
    let is_provider = (1..=NAME_BYTES_MAX).contains(&dns.provider.len())
        && dns.provider.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
    let is_host =
        |text: &str| host_and_path(text).is_ok_and(|(host, _)| host == text && host.contains('.'));
    let problem = if !is_provider {
        "--acme-dns needs the code of a DNS provider in lego, such as cloudflare"
    } else if dns.secret.is_empty() {
        "add --acme-dns-secret with the name of a secret that has the variables of the provider"
    } else if dns.image.parse::<Reference>().is_err() {
        "--acme-dns-image must be the name of an image, such as goacme/lego:v5"
    } else if !dns.domain.is_empty() && !is_host(&dns.domain) {
        "--acme-dns-domain must be a host name such as example.com or *.example.com"
    } else if dns.resolvers.len() > RESOLVERS_MAX {
        return Err(Error::Invalid(format!("there can be at most {RESOLVERS_MAX} resolvers")));
    } else {
        return Ok(());
    };
    Err(Error::invalid(problem))
}

/// Adds the digest to `dns.image`, and sets the version of its program. One that names no version
/// counts as 4, so that a build from source and a script around lego 4 can be used.
#[boxed::future]
pub async fn identify_lego(internet: &dyn Internet, dns: &mut DnsSettings) -> Result<(), Error> {
    let call = LegoCall {
        image: dns.image.clone(),
        args: vec!["--version".to_owned()],
        variables: [].into(),
        files: [].into(),
        chain_file: String::new(),
    };
    let outcome = run(internet, call).await?;
    dns.is_lego_5 = major_version(&outcome.output).is_some_and(|major| major >= 5);
    dns.image = outcome.image;
    Ok(())
}

async fn run(internet: &dyn Internet, call: LegoCall) -> Result<LegoOutcome, Error> {
    tokio::time::timeout(RUN_TIMEOUT, internet.run_lego(call))
        .await
        .map_err(|_| Error::Unavailable("lego did not finish in time".to_owned()))?
        .map_err(|problem| Error::Unavailable(shortened(&problem)))
}

/// Orders a certificate for `dns.domain`, and discards it.
///
/// The order uses an account of its own: an authority remembers for weeks that an account has
/// validated a name, and would then issue a certificate despite wrong credentials.
#[boxed::future]
pub async fn prove_dns(
    internet: Arc<dyn Internet>,
    system: System,
    settings: &RouteSettings,
    dns: &DnsSettings,
    credentials: &Credentials,
    store_key: &StoreKey,
) -> Result<(), Error> {
    let (account, _terms) =
        register(internet.clone(), system.clone(), settings, None, store_key).await?;
    let authority = Authority::new(internet.clone(), system, settings, &account.key, store_key)?;
    let lego = Lego { internet: &*internet, authority: &authority, dns, credentials };
    lego.order(&dns.domain).await.map(drop)
}

impl Lego<'_> {
    /// Returns the checked chain with its key.
    pub(crate) async fn order(&self, host: &str) -> Result<Plain, Error> {
        let account_url = self.authority.account().await?.id().to_owned();
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let call = self.call(host, &account_url, certificate_request(host, &key)?.pem()?)?;
        let private_key = Plain::new(key.serialize_pem().into_bytes());
        let outcome = run(self.internet, call).await?;
        if outcome.code != 0 || outcome.chain.is_empty() {
            let summary = match outcome.code {
                0 => "the program in the image has written no certificate".to_owned(),
                code => format!("lego has exited with {code}"),
            };
            let cause = self.credentials.hide_in(&last_message(&outcome.output));
            let separator = if cause.is_empty() { "" } else { ": " };
            return Err(Error::Refused(shortened(&format!("{summary}{separator}{cause}"))));
        }
        let pem = Plain::new([&outcome.chain[..], b"\n", &private_key[..]].concat());
        Chain::check(&pem, host)?;
        Ok(pem)
    }

    /// Uses only options that all releases of lego 4, or of lego 5, have.
    fn arguments(&self) -> Vec<String> {
        let mut options = vec![
            format!("--server={}", self.authority.directory_url),
            format!("--path={LEGO_DIR}"),
            format!("--email={USER}"),
            format!("--csr={LEGO_FILES_DIR}/request.pem"),
            format!("--dns={}", self.dns.provider),
            "--accept-tos".to_owned(),
        ];
        for resolver in &self.dns.resolvers {
            options.push(format!("--dns.resolvers={}", SocketAddr::new(*resolver, DNS_PORT)));
        }
        if self.dns.is_lego_5 {
            // Like version 4, it only waits for the servers of the zone. A resolver can remember
            // for an hour that the record was missing, and the authority does not ask it.
            let start = ["--log.format=json", "run", "--dns.propagation.disable-rns"];
            options.splice(..0, start.map(str::to_owned));
        } else {
            options.push("run".to_owned());
        }
        options
    }

    /// The account and its key, by their paths.
    fn account_files(&self, account_url: &str) -> Result<[(String, SecretBytes); 2], Error> {
        let Authority { directory_url, account_key, .. } = self.authority;
        let url: Uri = directory_url.parse().map_err(Error::invalid)?;
        let server = url.authority().and_then(|server| server.as_str().rsplit('@').next());
        let dir = format!("{}/{USER}", server.unwrap_or_default().replace(':', "_"));
        let (account, key_path) = if self.dns.is_lego_5 {
            let account = serde_json::json!({
                "id": USER,
                "email": USER,
                "keyType": "EC256",
                "server": directory_url,
                "registration": {"status": "valid", "accountURL": account_url},
            });
            (account, format!("{dir}/{USER}.key"))
        } else {
            let account = serde_json::json!({
                "email": USER,
                "registration": {"body": {"status": "valid"}, "uri": account_url},
            });
            (account, format!("{dir}/keys/{USER}.key"))
        };
        Ok([
            (format!("{dir}/account.json"), SecretBytes::new(account.to_string().into_bytes())),
            (key_path, ec_private_key(account_key)?),
        ])
    }

    fn call(&self, host: &str, account_url: &str, request_pem: String) -> Result<LegoCall, Error> {
        let text = |content: String| SecretBytes::new(content.into_bytes());
        let mut call = LegoCall {
            image: self.dns.image.clone(),
            args: self.arguments(),
            variables: [].into(),
            files: self.account_files(account_url)?.into(),
            chain_file: format!("certificates/{}.crt", host.replace('*', "_")),
        };
        call.files.insert("request.pem".to_owned(), text(request_pem));
        let root = self.authority.root_pem.clone().map(text);
        let mut add_file = |name: &str, path: String, content: SecretBytes| {
            call.variables.insert(name.to_owned(), text(format!("{LEGO_FILES_DIR}/{path}")));
            call.files.insert(path, content);
        };
        let (files, plain): (Vec<_>, Vec<_>) =
            self.credentials.iter().partition(|(name, value)| is_file_content(name, value));
        for (name, content) in files {
            add_file(name, format!("files/{name}"), content.clone());
        }
        if let Some(root) = root {
            add_file("LEGO_CA_CERTIFICATES", "root.pem".to_owned(), root);
        }
        for (name, value) in plain {
            call.variables.entry(name.to_owned()).or_insert_with(|| value.clone());
        }
        Ok(call)
    }
}

/// Converts a P-256 key from PKCS #8 to the PEM format of RFC 5915, the only one that lego reads in
/// all releases. The former contains the latter, but without the name of the curve.
fn ec_private_key(pkcs8: &[u8]) -> Result<SecretBytes, Error> {
    /// In DER: a sequence of 49 bytes; version 1 and a string of 32 bytes; the curve `prime256v1`.
    const SEQUENCE: &[u8] = b"\x30\x31";
    const START: &[u8] = b"\x02\x01\x01\x04\x20";
    const CURVE: &[u8] = b"\xa0\x0a\x06\x08\x2a\x86\x48\xce\x3d\x03\x01\x07";
    const SCALAR_BYTES: usize = 32;
    let version_and_scalar = pkcs8
        .windows(START.len() + SCALAR_BYTES)
        .find(|window| window.starts_with(START))
        .ok_or_else(|| Error::invalid("the key of the account is not a P-256 key"))?;
    let der = Plain::new([SEQUENCE, version_and_scalar, CURVE].concat());
    let body = Plain::new(BASE64_STANDARD.encode(&der[..]).into_bytes());
    let lines: [&[u8]; 3] =
        [b"-----BEGIN EC PRIVATE KEY-----\n", &body[..], b"\n-----END EC PRIVATE KEY-----\n"];
    Ok(SecretBytes::new(lines.concat()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_settings_name_their_option() {
        let many = vec![[192, 0, 2, 1].into(); RESOLVERS_MAX + 1];
        let valid = || DnsSettings {
            provider: "acme-dns".to_owned(),
            image: "goacme/lego:v4".to_owned(),
            secret: "dns".to_owned(),
            domain: "*.example.com".to_owned(),
            ..DnsSettings::default()
        };
        check_settings(&valid()).unwrap();
        for (dns, problem) in [
            (DnsSettings { provider: String::new(), ..valid() }, "--acme-dns needs"),
            (DnsSettings { provider: "a b".to_owned(), ..valid() }, "--acme-dns needs"),
            (DnsSettings { secret: String::new(), ..valid() }, "--acme-dns-secret"),
            (DnsSettings { image: "a b".to_owned(), ..valid() }, "--acme-dns-image"),
            (DnsSettings { domain: "a.test/b".to_owned(), ..valid() }, "--acme-dns-domain"),
            (DnsSettings { domain: "*".to_owned(), ..valid() }, "--acme-dns-domain"),
            (DnsSettings { resolvers: many, ..valid() }, "at most 8"),
        ] {
            let error = check_settings(&dns).unwrap_err().to_string();
            assert!(error.contains(problem), "{error}");
        }
    }
}
