//! `--platform` of the image commands. A node stores each image for one platform only, so the flag
//! cannot select a variant: the command fails if the stored image or the node has another platform.

use clap::Args;
use ctl_client::connection::connect::Connection;
use ctl_client::error::Error;
use ctl_client::node_spec;
use itertools::Itertools as _;
use proto::daemon::GetStatusRequest;
use types::platform::same_architecture;

use super::inspect;

#[derive(Args, Clone, Debug, Default)]
pub(crate) struct PlatformFlag {
    /// Require a platform of the image, such as linux/arm64
    #[arg(long, value_name = "OS[/ARCHITECTURE]")]
    platform: Option<String>,
}

impl PlatformFlag {
    /// The wanted platform. An empty value counts as absent, as scripts pass unset variables.
    pub(crate) fn wanted(&self) -> Option<&str> {
        self.platform.as_deref().filter(|text| !text.is_empty())
    }

    /// Fails if the image with this name or ID does not have the wanted platform.
    pub(crate) async fn check_image(
        &self,
        connection: &Connection,
        key: &str,
    ) -> Result<(), Error> {
        let Some(wanted) = self.wanted() else { return Ok(()) };
        let image = Box::pin(inspect::find(connection, key.to_owned())).await?;
        let parts = ["Os", "Architecture", "Variant"].map(|name| image[name].as_str());
        let actual = parts.into_iter().flatten().join("/");
        if is_same_platform(wanted, &actual) {
            return Ok(());
        }
        Err(Error::Failed(format!("image {key} has the platform {actual}, not {wanted}")))
    }

    /// Fails if the node stores images for another platform.
    pub(crate) async fn check_node(&self, connection: &Connection) -> Result<(), Error> {
        let Some(wanted) = self.wanted() else { return Ok(()) };
        let actual = Box::pin(platform_of(connection)).await?;
        if is_same_platform(wanted, &actual) {
            return Ok(());
        }
        Err(Error::Failed(format!("this node receives images for {actual}, not {wanted}")))
    }
}

/// The platform of the node of `--node`, or else of the daemon.
async fn platform_of(connection: &Connection) -> Result<String, Error> {
    let Some(key) = connection.node() else {
        let status = connection.daemon()?.get_status(GetStatusRequest {}).await?;
        return Ok(status.platform);
    };
    let node = node_spec::read(connection, key).await?;
    let platform = node.description.map(|description| description.platform.to_string());
    platform.ok_or_else(|| Error::Failed(format!("node {key} has not reported its platform yet")))
}

/// Compares the parts that both have. A single word is an operating system or an architecture.
fn is_same_platform(wanted: &str, actual: &str) -> bool {
    /// The operating system, the architecture and the variant; missing ones are empty.
    fn split(text: &str) -> [&str; 3] {
        let mut parts = text.splitn(3, '/');
        std::array::from_fn(|_| parts.next().unwrap_or_default())
    }
    let [os, architecture, variant] = split(actual);
    match split(&wanted.to_ascii_lowercase()) {
        [word, "", ""] => word == os || same_architecture(word, architecture),
        [wanted_os, wanted_architecture, wanted_variant] => {
            wanted_os == os
                && same_architecture(wanted_architecture, architecture)
                && (wanted_variant.is_empty() || variant.is_empty() || wanted_variant == variant)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn platforms_match_in_the_parts_that_both_have() {
        for (wanted, actual, expected) in [
            ("linux", "linux/amd64", true),
            ("amd64", "linux/amd64", true),
            ("Linux/x86_64", "linux/amd64", true),
            ("linux/arm64", "linux/arm64/v8", true),
            ("linux/arm64/v8", "linux/arm64", true),
            ("linux/arm/v6", "linux/arm/v7", false),
            ("linux/arm64", "linux/amd64", false),
            ("windows/amd64", "linux/amd64", false),
            ("windows", "linux/amd64", false),
        ] {
            assert_eq!(is_same_platform(wanted, actual), expected, "{wanted} {actual}");
        }
    }
}
