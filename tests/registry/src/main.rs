//! `test-registry`: a container registry for manual tests and the demo.

use std::io::Write as _;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::Parser;
use swarm_test_registry::{Auth, Fault, Identity, Registry, Right, Settings, Tls};

/// Run a container registry for tests
#[derive(Parser)]
#[command(name = "test-registry")]
struct Options {
    /// Address of the registry
    #[arg(long, default_value = "127.0.0.1:5000")]
    listen: SocketAddr,
    /// Address of the storage for redirected blobs (default: a free port)
    #[arg(long)]
    storage: Option<SocketAddr>,
    /// Serve an image from an archive written by `docker save` or an OCI layout
    #[arg(long = "image", value_name = "NAME[:TAG]=PATH")]
    images: Vec<String>,
    /// Authentication that clients need
    #[arg(long, value_enum, default_value = "none")]
    auth: Auth,
    /// Add a user
    #[arg(long = "user", value_name = "NAME:PASSWORD")]
    users: Vec<String>,
    /// Limit rights; the first match counts
    #[arg(long = "right", value_name = "USER=REPOSITORY:ACTIONS")]
    rights: Vec<Right>,
    /// Lifetime of tokens in seconds
    #[arg(long, default_value = "300")]
    token_lifetime: u64,
    /// Token endpoint in challenges (default: this registry)
    #[arg(long, value_name = "URL")]
    realm: Option<String>,
    /// Maximum number of tags in a response
    #[arg(long, default_value = "100")]
    page_size: usize,
    /// Misbehave, for example `status=429 on=manifest times=2`
    #[arg(long = "fault")]
    faults: Vec<Fault>,
    /// Serve HTTPS with this certificate
    #[arg(long, value_name = "FILE", requires = "key")]
    certificate: Option<PathBuf>,
    /// Key of the certificate
    #[arg(long, value_name = "FILE", requires = "certificate")]
    key: Option<PathBuf>,
    /// Require client certificates from this CA
    #[arg(long, value_name = "FILE", requires = "certificate")]
    client_ca: Option<PathBuf>,
}

#[tokio::main]
async fn main() -> Result<()> {
    let options = Options::parse();
    let images = options.images.clone();
    let registry = Registry::start(settings(options)?).await?;
    for image in images {
        let (name, path) = image
            .rsplit_once('=')
            .with_context(|| format!("--image {image}: the format is NAME[:TAG]=PATH"))?;
        registry.add_layout(name, path.as_ref())?;
    }
    writeln!(std::io::stdout(), "listening on {}", registry.addr())?;
    // Runs until a signal ends the process. There is nothing to clean up.
    std::future::pending().await
}

fn settings(options: Options) -> Result<Settings> {
    let read = |path: &PathBuf| {
        std::fs::read_to_string(path).with_context(|| format!("failed to read {}", path.display()))
    };
    let tls = match (&options.certificate, &options.key) {
        (Some(certificate), Some(key)) => Some(Tls {
            identity: Identity { certificate: read(certificate)?, key: read(key)? },
            client_ca: options.client_ca.as_ref().map(read).transpose()?,
        }),
        _ => None, // Without a certificate, the registry serves plain HTTP.
    };
    let mut users = Vec::new();
    for user in &options.users {
        let (name, password) = user
            .split_once(':')
            .with_context(|| format!("--user {user}: the format is NAME:PASSWORD"))?;
        users.push((name.to_owned(), password.to_owned()));
    }
    Ok(Settings {
        listen: options.listen,
        storage: options.storage,
        tls,
        auth: options.auth,
        users,
        rights: options.rights,
        token_lifetime: Duration::from_secs(options.token_lifetime),
        realm: options.realm,
        page_size: options.page_size,
        faults: options.faults,
    })
}
