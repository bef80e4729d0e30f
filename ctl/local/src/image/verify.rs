//! `swarmctl image verify`

use std::path::PathBuf;

use clap::Args;
use ctl_client::connection::connect::{Connection, Host};
use ctl_client::error::Error;
use ctl_client::flags::signing_keys;
use ctl_client::output;
use proto::control::GetClusterRequest;
use proto::daemon::VerifyImageRequest;
use types::ClusterSpec;

use super::pull::{parse_reference, user_credentials};

/// Check the signature of an image
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl image verify shop:1                 With the trusted keys of the swarm
  swarmctl image verify --key cosign.pub --remote registry.example.com/team/web:1")]
pub struct Verify {
    /// Image on this node or, if it has none, in the registry
    #[arg(value_name = "NAME[:TAG|@DIGEST]")]
    image: String,
    /// File with a public key; one of several is enough [default: the trusted keys of the swarm]
    #[arg(long, value_name = "FILE")]
    key: Vec<PathBuf>,
    /// Ignore the images and signatures on this node
    #[arg(long)]
    remote: bool,
}

impl Verify {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let image = parse_reference(&self.image)?.with_default_tag();
        let from_files = self.key.iter().map(|path| Ok(signing_keys::public(path)?.pem()));
        let mut public_keys = from_files.collect::<Result<Vec<_>, Error>>()?;
        let connection = host.connect().await?;
        if public_keys.is_empty() {
            public_keys = trusted_keys(&connection, &image.to_string()).await?;
        }
        let request = VerifyImageRequest {
            name: image.canonical(),
            public_keys,
            remote: self.remote,
            credentials: user_credentials(&image),
        };
        let verified = connection.images()?.verify(request).await?;
        let name = image.without_digest();
        output::line(format!("{name}@{} is signed by key {}", verified.digest, verified.key_id))?;
        Ok(())
    }
}

/// The keys that the swarm trusts for an image.
async fn trusted_keys(connection: &Connection, image: &str) -> Result<Vec<String>, Error> {
    let unavailable = |status: tonic::Status| {
        let reason = Error::from(status);
        Error::Failed(format!(
            "use --key FILE, because the trusted keys are not available: {reason}"
        ))
    };
    let response =
        connection.control().get_cluster(GetClusterRequest {}).await.map_err(unavailable)?;
    let spec = response.cluster.and_then(|cluster| cluster.spec);
    let mut keys = ClusterSpec::try_from(spec.unwrap_or_default())?.trusted_keys;
    keys.retain(|key| key.applies_to(image));
    if keys.is_empty() {
        let problem = format!("the swarm has no trusted key for {image}: use --key FILE");
        return Err(Error::Failed(problem));
    }
    Ok(keys.into_iter().map(|key| key.public_key).collect())
}
