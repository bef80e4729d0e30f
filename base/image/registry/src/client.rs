//! The client of container registries.

mod access;
mod body;
mod challenge;
mod connect;
mod content;
mod download;
mod failure;
mod file;
mod hosts;
mod login;
mod proxy;
mod referrers;
mod retry;
mod search;
mod session;
mod tags;
mod tls;
mod token;
mod transport;
mod unmoved;
mod upload;
mod url;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use oci::manifest::Descriptor;
use tls_client::TrustedCertificates;
use types::Platform;
use types::image::Reference;

pub use self::challenge::parse_challenge;
pub use self::download::Download;
pub use self::file::{FileError, RemoteFile};
pub use self::proxy::Proxies;
pub use self::search::FoundRepository;
pub use self::transport::Timeouts;
pub use self::upload::Uploaded;

use self::access::Access;
use self::connect::Connector;
use self::content::Remembered;
use self::hosts::{Host, HostOptions, Purpose, is_valid_insecure};
use self::retry::ServerSelection;
use self::session::Session;
use self::tls::Tls;
use self::token::Tokens;
use self::transport::{Request, Response, Transport};
use crate::{Credentials, Error};

const ATTEMPTS_MAX_DEFAULT: u32 = 5;
/// Maximum time to wait if a registry limits the rate of requests. A longer pause fails the
/// operation, so that users and tasks see the reason instead of an unexplained wait.
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// Replaces a shorter limit, even that of [`Client::with_single_attempt`], while a blob is
/// downloaded: a failure would discard the part that has arrived.
const DOWNLOAD_PAUSE_MAX: Duration = Duration::from_secs(30);
/// A warning about settings is only logged again after it has not occurred for this time.
const WARNING_QUIET_TIME: Duration = Duration::from_hours(1);

/// Settings of a [`Client`].
#[derive(Clone, Debug)]
pub struct Options {
    /// Directories with settings of registries (`certs.d`), in the layouts of containerd and
    /// Docker. They are read again for each operation.
    pub host_dirs: Vec<PathBuf>,
    /// Registries that may use plain HTTP or invalid certificates: `host`, `host:port`, a URL, or a
    /// network such as `10.0.0.0/8`, which only matches registries named by IP address. Registries
    /// on a loopback address need no entry.
    pub insecure_registries: Vec<String>,
    /// Explains in an error how the user adds a registry to `insecure_registries`.
    pub insecure_advice: fn(registry: &str) -> String,
    /// URLs of mirrors of Docker Hub.
    pub registry_mirrors: Vec<String>,
    pub proxies: Proxies,
    /// The name of this program and its version.
    pub user_agent: String,
    pub timeouts: Timeouts,
    /// The delay after a failed request. It doubles after each further one.
    pub retry_delay: Duration,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            host_dirs: ["/etc/containerd/certs.d", "/etc/docker/certs.d"]
                .map(PathBuf::from)
                .to_vec(),
            insecure_registries: Vec::new(),
            insecure_advice: |registry| format!("start swarmd with --insecure-registry {registry}"),
            registry_mirrors: Vec::new(),
            proxies: Proxies::from_env(),
            user_agent: concat!("swarm/", env!("CARGO_PKG_VERSION")).to_owned(),
            timeouts: Timeouts::default(),
            retry_delay: Duration::from_millis(500),
        }
    }
}

/// A client of container registries. Clones share connections, tokens and the pauses that a
/// registry demands with `Retry-After`.
#[derive(Clone, derive_more::Debug)]
#[debug("Client {{ .. }}")]
pub struct Client {
    inner: Arc<Inner>,
    /// Maximum number of consecutive attempts at a registry that make no progress.
    attempts_max: u32,
    /// Maximum time to wait if a registry limits the rate of requests.
    pause_max: Duration,
    /// Time limit for a connection, unless the settings of the registry have one.
    connect_timeout: Duration,
    /// See [`Self::remembering`].
    remembered: Option<Arc<Remembered>>,
    /// See [`Self::preferring`].
    earlier: Option<Arc<(Reference, Vec<Platform>)>>,
}

struct Inner {
    options: Options,
    system_certificates: Arc<TrustedCertificates>,
    session: Session,
}

impl Client {
    /// Creates a client. Reads the CA certificates of the system.
    #[must_use]
    pub fn new(options: Options) -> Self {
        for entry in &options.insecure_registries {
            if !is_valid_insecure(entry) {
                tracing::warn!(
                    "ignoring the insecure registry `{entry}`: expected HOST[:PORT] or a subnet \
                     such as 10.0.0.0/8"
                );
            }
        }
        let system_certificates = Arc::new(tls_client::system_certificates());
        let tls = Tls::system(&system_certificates);
        let connector = Connector::new(options.proxies.clone(), tls, options.insecure_advice);
        let transport = Transport::new(connector, &options.user_agent, options.timeouts);
        let session = Session { transport: Arc::new(transport), tokens: Tokens::default() };
        Self {
            connect_timeout: options.timeouts.connect,
            inner: Arc::new(Inner { options, system_certificates, session }),
            attempts_max: ATTEMPTS_MAX_DEFAULT,
            pause_max: PAUSE_MAX,
            remembered: None,
            earlier: None,
        }
    }

    #[must_use]
    pub fn options(&self) -> &Options {
        &self.inner.options
    }

    /// The same client without repeated attempts, for callers that have another source.
    #[must_use]
    pub fn with_single_attempt(mut self) -> Self {
        self.attempts_max = 1;
        self.pause_max = Duration::ZERO;
        self
    }

    /// The same client, which downloads each manifest and configuration only once. Docker Hub counts
    /// each download of a manifest as a pull. [`Self::resolve`] still checks tags and logins.
    #[must_use]
    pub fn remembering(self) -> Self {
        Self { remembered: Some(Arc::default()), ..self }
    }

    /// The same client with another time limit for connections.
    #[must_use]
    pub fn with_connect_timeout(mut self, timeout: Duration) -> Self {
        self.connect_timeout = timeout;
        self
    }

    /// Prepares the download of a large blob. [`Download::chunk`] sends the first request.
    pub fn download(
        &self,
        image: &Reference,
        descriptor: &Descriptor,
        credentials: Option<&Credentials>,
    ) -> Download {
        let access = Access::pull(image, credentials);
        let client = Self { pause_max: self.pause_max.max(DOWNLOAD_PAUSE_MAX), ..self.clone() };
        Download::new(client, access, descriptor)
    }

    async fn send(
        &self,
        host: &Host,
        access: &Access,
        request: &Request,
    ) -> Result<Response, Error> {
        // The future is large. Boxing keeps the futures of all callers small.
        Box::pin(self.inner.session.send(host, access, request)).await
    }

    /// The mirrors and the registry to try for one operation. Reads their settings from disk.
    fn select_servers(&self, access: &Access, purpose: Purpose) -> Result<ServerSelection, Error> {
        let options = &self.inner.options;
        let transport = &self.inner.session.transport;
        let warn_once = |warning: String| {
            let is_new = transport.recent_warnings.start(&warning, WARNING_QUIET_TIME);
            if is_new {
                tracing::warn!("{warning}");
            }
        };
        let host_options = HostOptions {
            dirs: &options.host_dirs,
            insecure: &options.insecure_registries,
            hub_mirrors: &options.registry_mirrors,
            system_certificates: &self.inner.system_certificates,
            connect_timeout: self.connect_timeout,
            pause_max: self.pause_max,
            on_ignored: &warn_once,
        };
        let (mirrors, registry) = host_options.load(&access.registry, purpose)?;
        let delay = options.retry_delay;
        Ok(ServerSelection::new(transport.clone(), mirrors, registry, self.attempts_max, delay))
    }
}

#[cfg(test)]
mod tests;
