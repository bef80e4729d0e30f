//! The connection to an ACME authority: its directory, the account of the cluster, and
//! `Retry-After`.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use futures::future::BoxFuture;
use http::header::{RETRY_AFTER, USER_AGENT};
use http::{Request, Response, Uri};
use http_body_util::{BodyExt as _, Full};
use instant_acme::{Account, BodyWrapper, BytesResponse, HttpClient, Key};
use rustls::pki_types::PrivatePkcs8KeyDer;
use seal::{Plain, StoreKey};
use types::certificate::AcmeAccount;
use types::route::RouteSettings;
use types::{SecretBytes, System, Timestamp};

use crate::{Error, Internet, internet, lego};

/// Binds the encrypted key of the account to its purpose.
const ACCOUNT_CONTEXT: &[u8] = b"ACME account";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
const URL_BYTES_MAX: usize = 2048;
const ROOT_BYTES_MAX: usize = 64 << 10;
/// Longest accepted `Retry-After`. The longest quota of Let's Encrypt is that of a week.
const RETRY_AFTER_MAX: Duration = Duration::from_hours(7 * 24);

/// Checks the directory URL and the root certificate of an authority, and the settings for DNS,
/// without contacting anybody. An empty URL turns ACME off.
pub fn check_settings(settings: &RouteSettings) -> Result<(), Error> {
    let url = &settings.acme_directory;
    let is_https = url.parse::<Uri>().is_ok_and(|uri| uri.scheme_str() == Some("https"));
    if !url.is_empty() && (!is_https || url.len() > URL_BYTES_MAX) {
        return Err(Error::invalid("the directory must be an https:// URL"));
    }
    let root = &settings.acme_root;
    if root.len() > ROOT_BYTES_MAX || root.contains("PRIVATE KEY") {
        return Err(Error::Invalid(format!(
            "the root must have at most {ROOT_BYTES_MAX} bytes, and no private key"
        )));
    }
    if !root.is_empty() {
        internet::trust_anchors(Some(root.as_str())).map_err(Error::invalid)?;
    }
    settings.acme_dns.as_ref().filter(|dns| !dns.is_off()).map_or(Ok(()), lego::check_settings)
}

/// Registers the `existing` account or a new one, and so accepts the terms of service. Returns the
/// account and the URL of the terms, which is empty if the authority names none.
#[boxed::future]
pub async fn register(
    internet: Arc<dyn Internet>,
    system: System,
    settings: &RouteSettings,
    existing: Option<&AcmeAccount>,
    store_key: &StoreKey,
) -> Result<(AcmeAccount, String), Error> {
    let key = match existing {
        Some(existing) => existing.key.clone(),
        None => {
            let (_, der) = Key::generate_pkcs8()?;
            let plain_key = Plain::new(der.secret_pkcs8_der().to_vec());
            SecretBytes::new(store_key.seal(ACCOUNT_CONTEXT, plain_key)?)
        }
    };
    let authority = Authority::new(internet, system, settings, &key, store_key)?;
    let terms_url = authority.terms_url().await?.unwrap_or_default();
    let thumbprint = authority.account().await?.key_thumbprint().to_owned();
    Ok((AcmeAccount { key, thumbprint }, terms_url))
}

/// The HTTP client for an authority, with the key of the account. Clones share the last
/// `Retry-After`.
#[derive(Clone)]
pub(crate) struct Authority {
    internet: Arc<dyn Internet>,
    system: System,
    pub(crate) directory_url: String,
    /// The certificates to trust instead of those of the system.
    pub(crate) root_pem: Option<String>,
    pub(crate) account_key: Arc<Plain>,
    /// The [`Timestamp`] from the last `Retry-After`, in nanoseconds; 0 if there was none.
    retry_after: Arc<AtomicU64>,
}

impl Authority {
    pub(crate) fn new(
        internet: Arc<dyn Internet>,
        system: System,
        settings: &RouteSettings,
        key: &SecretBytes,
        store_key: &StoreKey,
    ) -> Result<Self, Error> {
        Ok(Self {
            internet,
            system,
            directory_url: settings.acme_directory.clone(),
            root_pem: Some(settings.acme_root.clone()).filter(|pem| !pem.is_empty()),
            account_key: Arc::new(store_key.open(ACCOUNT_CONTEXT, key.bytes())?),
            retry_after: Arc::default(),
        })
    }

    /// Finds the account by its key. An authority that has lost it registers it again.
    pub(crate) async fn account(&self) -> Result<Account, Error> {
        let der = PrivatePkcs8KeyDer::from(self.account_key.as_slice());
        // `instant_acme` takes the key twice: parsed for signing, and encoded for its credentials.
        let key = (Key::from_pkcs8_der(der.clone_key())?, der.clone_key().into());
        let builder = Account::builder_with_http(Box::new(self.clone()));
        let (account, _) = builder.create_from_key(key, self.directory_url.clone()).await?;
        Ok(account)
    }

    /// An account without an ID, for requests that are not signed.
    pub(crate) async fn anonymous_account(&self) -> Result<Account, Error> {
        let builder = Account::builder_with_http(Box::new(self.clone()));
        let no_account_id = String::new();
        let key = self.account_key.as_slice().into();
        Ok(builder.from_parts(no_account_id, key, self.directory_url.clone()).await?)
    }

    /// The time that `Retry-After` in the last response names.
    pub(crate) fn retry_after(&self) -> Option<Timestamp> {
        Some(Timestamp(self.retry_after.load(Ordering::Relaxed))).filter(|time| time.is_set())
    }

    /// The URL of the terms of service. It is only informative, so `None` also stands for an
    /// invalid directory or an overlong URL.
    async fn terms_url(&self) -> Result<Option<String>, Error> {
        let request =
            Request::get(&self.directory_url).header(USER_AGENT, "swarmd").body(Bytes::new());
        let response = self
            .send(request.map_err(Error::invalid)?)
            .await
            .map_err(|error| Error::Unavailable(error.to_string()))?;
        let directory: serde_json::Value =
            serde_json::from_slice(response.body()).unwrap_or_default();
        let url = directory["meta"]["termsOfService"].as_str();
        Ok(url.filter(|url| url.len() <= URL_BYTES_MAX).map(str::to_owned))
    }

    async fn send(&self, request: Request<Bytes>) -> io::Result<Response<Bytes>> {
        let server = request.uri().authority().map(ToString::to_string).unwrap_or_default();
        let failed =
            |problem: String| io::Error::other(format!("request to {server} failed: {problem}"));
        if request.uri().scheme_str() != Some("https") {
            return Err(failed("the authority names a URL without https".to_owned()));
        }
        let exchange = self.internet.request(request, self.root_pem.clone());
        let mut response = tokio::time::timeout(REQUEST_TIMEOUT, exchange)
            .await
            .unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
            .map_err(|error| failed(failure::chain(&error)))?;
        // `instant_acme` always gets `Retry-After: 0`. It would add the original value to the real
        // clock without a limit, and it rejects a suggested renewal window that lacks the header.
        let original = response.headers_mut().insert(RETRY_AFTER, 0.into());
        let time = original.and_then(|value| retry_time(value.to_str().ok()?, self.system.now()));
        self.retry_after.store(time.unwrap_or_default().0, Ordering::Relaxed);
        match response.status() {
            // An error with a JSON body is an ACME problem document, which `instant_acme` parses.
            status if status.is_success() || response.body().starts_with(b"{") => Ok(response),
            status => Err(failed(format!("status {status}"))),
        }
    }
}

impl HttpClient for Authority {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> BoxFuture<'static, Result<BytesResponse, instant_acme::Error>> {
        let this = self.clone();
        Box::pin(async move {
            let (head, body) = request.into_parts();
            let Ok(body) = body.collect().await;
            let response = this
                .send(Request::from_parts(head, body.to_bytes()))
                .await
                .map_err(|error| instant_acme::Error::Other(error.into()))?;
            Ok(response.map(Full::new).into())
        })
    }
}

/// The time that a `Retry-After` header names, in seconds from now or as a date.
fn retry_time(header: &str, now: Timestamp) -> Option<Timestamp> {
    let date_since_epoch =
        || httpdate::parse_http_date(header).ok()?.duration_since(UNIX_EPOCH).ok();
    let delay = match header.trim().parse() {
        Ok(secs) => Duration::from_secs(secs),
        Err(_) => date_since_epoch()?.saturating_sub(Duration::from_nanos(now.0)),
    };
    Some(now.plus(delay.min(RETRY_AFTER_MAX)))
}
