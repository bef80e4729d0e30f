//! `swarmctl swarm ca`

use std::collections::BTreeMap;
use std::io::IsTerminal as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use ctl_client::connection::connect::{Connection, Host};
use ctl_client::error::Error;
use ctl_client::flags::parse::csv;
use ctl_client::flags::wait_timeout::WaitTimeout;
use ctl_client::output;
use proto::control::{
    ClusterView, GetClusterRequest, ListClientsRequest, ListNodesRequest, RotateRootRequest,
};
use proto::objects::{Node, NodeState, TlsInfo};
use types::cluster::{ExternalCa, ExternalCaProtocol};
use types::duration;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Time in which an external CA must sign the certificate of the first node.
const FIRST_CERTIFICATE_TIMEOUT: Duration = Duration::from_secs(20);
const BAR_WIDTH: usize = 50;

/// Display or rotate the root CA
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl swarm ca > root.pem
  swarmctl swarm ca --rotate                              Generate a new root CA
  swarmctl swarm ca --rotate --ca-cert c.pem --ca-key k.pem
  swarmctl swarm ca --skip-unreachable                    Do not wait for nodes that are down")]
pub(crate) struct Ca {
    /// Rotate the root CA; generates a new one unless --ca-cert is given
    #[arg(long)]
    rotate: bool,
    /// PEM file with the new root CA certificate
    #[arg(long, value_name = "FILE", requires = "rotate")]
    ca_cert: Option<PathBuf>,
    /// PEM file with the new root CA key
    #[arg(long, value_name = "FILE", requires = "ca_cert")]
    ca_key: Option<PathBuf>,
    /// External CA, as protocol=cfssl,url=https://...[,cacert=FILE][,profile=NAME]
    #[arg(long, value_name = "SPEC", requires = "rotate", value_parser = parse_external_ca)]
    external_ca: Vec<ExternalCa>,
    /// Validity period for node certificates
    #[arg(long, value_name = "DURATION", requires = "rotate", value_parser = duration::parse)]
    cert_expiry: Option<Duration>,
    /// Do not wait for nodes that are down; they renew when they reconnect
    #[arg(long)]
    skip_unreachable: bool,
    /// Exit immediately instead of waiting for the root rotation to converge
    #[arg(short, long)]
    detach: bool,
    /// Suppress progress output
    #[arg(short, long)]
    quiet: bool,
    #[command(flatten)]
    timeout: WaitTimeout,
}

impl Ca {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let connection = host.connect().await?;
        if !self.rotate && !self.skip_unreachable {
            let cluster = get_cluster(&connection).await?;
            return Ok(output::write(&cluster.root_cert_pem)?);
        }
        // In the request, 0 means that the validity period is not set.
        let expiry_nanos = self
            .cert_expiry
            .map_or(0, |expiry| u64::try_from(expiry.as_nanos()).unwrap_or(u64::MAX));
        let request = RotateRootRequest {
            ca_cert_pem: read_pem(self.ca_cert.as_deref())?,
            ca_key_pem: read_pem(self.ca_key.as_deref())?,
            external_cas: self.external_ca.iter().map(Into::into).collect(),
            node_cert_expiry: expiry_nanos,
            skip_unreachable: self.skip_unreachable,
            // With `--skip-unreachable` alone, the request only changes the rotation in progress.
            only_skip: !self.rotate,
        };
        // These are read first, because the rotation can lock out this very client.
        let old_digest = get_cluster(&connection).await?.trust_root_digest;
        let clients = valid_clients(&connection).await?;
        let response = connection.control().rotate_root(request).await?;
        let cluster = response.cluster.unwrap_or_default();
        if !clients.is_empty() && TargetRoot::of(&cluster).digest != old_digest {
            output::note(format!(
                "warning: the rotation locks out these clients: {}; when it has ended, run \
                 `swarmctl client renew NAME` on a manager, and import the new contexts",
                clients.join(", ")
            ));
        }
        if self.detach {
            return Ok(());
        }
        let target = TargetRoot::of(&cluster);
        let rotation = wait_for_rotation(&connection, &target, ProgressOutput::new(self.quiet));
        let limited_rotation = self.timeout.limit(rotation, "swarm ca");
        tokio::select! {
            result = limited_rotation => Ok(output::write(&result?.root_cert_pem)?),
            _ = tokio::signal::ctrl_c() => Err(Error::Interrupted(
                "root rotation continues in the background; to cancel it, run `swarmctl swarm ca \
                 --rotate` with the current root CA"
                    .to_owned(),
            )),
        }
    }
}

/// The names of the remote clients that can connect.
async fn valid_clients(connection: &Connection) -> Result<Vec<String>, Error> {
    let response = connection.control().list_clients(ListClientsRequest {}).await?;
    let mut names = vec![];
    for message in response.clients.into_iter().filter_map(|view| view.client) {
        let client = types::access::Client::try_from(message)?;
        if !client.is_locked_out && client.expires_at > types::Timestamp::now() {
            names.push(client.name);
        }
    }
    Ok(names)
}

/// Rotates from the generated root CA of a new swarm to the root of an external CA, and waits.
pub(super) async fn rotate_to_external(
    connection: &Connection,
    external: &ExternalCa,
) -> Result<ClusterView, Error> {
    let request = RotateRootRequest {
        ca_cert_pem: external.ca_cert_pem.clone(),
        ..RotateRootRequest::default()
    };
    let response = connection.control().rotate_root(request).await?;
    let target = TargetRoot::of(&response.cluster.unwrap_or_default());
    let is_quiet = true;
    let rotation = wait_for_rotation(connection, &target, ProgressOutput::new(is_quiet));
    tokio::time::timeout(FIRST_CERTIFICATE_TIMEOUT, rotation).await.unwrap_or_else(|_| {
        Err(Error::Failed(format!(
            "the external CA {} did not sign a valid certificate: the log of swarmd has the reason",
            external.url
        )))
    })
}

/// Shows the progress until all nodes trust only the new root CA.
async fn wait_for_rotation(
    connection: &Connection,
    target: &TargetRoot,
    mut progress: ProgressOutput,
) -> Result<ClusterView, Error> {
    progress.line(&format!("desired root digest: {}", target.digest));
    let mut has_reported_down_nodes = false;
    loop {
        let cluster = get_cluster(connection).await?;
        let list = connection.control().list_nodes(ListNodesRequest::default()).await?;
        let nodes: Vec<Node> = list.nodes.into_iter().filter_map(|view| view.node).collect();
        let is_rotating = cluster.root_rotation.is_some();
        if TargetRoot::of(&cluster).digest != target.digest {
            return Err(Error::Failed(
                "another user replaced or canceled this root rotation".to_owned(),
            ));
        }
        let counts = target.count(&nodes);
        progress.show_bars(&counts, nodes.len());
        if !is_rotating && counts.pending == 0 {
            return Ok(cluster);
        }
        let only_down_nodes_remain = !counts.down.is_empty() && counts.pending == 0;
        if only_down_nodes_remain && is_rotating && !has_reported_down_nodes {
            has_reported_down_nodes = true;
            output::note(format!(
                "the old root CA is kept for nodes that are down: {}",
                counts.down.join(", ")
            ));
            output::note(
                "To complete the rotation without them, run `swarmctl swarm ca \
                 --skip-unreachable`; they renew when they reconnect.",
            );
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The root CA that all nodes must trust after the rotation.
struct TargetRoot {
    digest: String,
    issuer_subject: String,
    issuer_public_key: String,
}

#[derive(Debug, Default, PartialEq, Eq)]
struct NodeCounts {
    /// Nodes with a certificate of the new root CA.
    certified: usize,
    /// Nodes that trust only the new root CA.
    trusting: usize,
    /// Connected nodes that are not yet both certified and trusting.
    pending: usize,
    /// The hostnames and IDs of nodes that are down and have no certificate of the new root CA.
    down: Vec<String>,
}

impl TargetRoot {
    /// The root of the rotation in progress, or else the current root.
    fn of(cluster: &ClusterView) -> Self {
        match &cluster.root_rotation {
            Some(next) => Self {
                digest: next.trust_root_digest.clone(),
                issuer_subject: next.issuer_subject.clone(),
                issuer_public_key: next.issuer_public_key.clone(),
            },
            None => Self {
                digest: cluster.trust_root_digest.clone(),
                issuer_subject: cluster.issuer_subject.clone(),
                issuer_public_key: cluster.issuer_public_key.clone(),
            },
        }
    }

    fn count(&self, nodes: &[Node]) -> NodeCounts {
        let mut counts = NodeCounts::default();
        for node in nodes {
            let description = node.description.clone().unwrap_or_default();
            let tls: TlsInfo = description.tls.unwrap_or_default();
            let is_certified = tls.cert_issuer_subject == self.issuer_subject
                && tls.cert_issuer_public_key == self.issuer_public_key;
            let is_trusting = tls.trust_root_digest == self.digest;
            counts.certified += usize::from(is_certified);
            counts.trusting += usize::from(is_trusting);
            let state = node.status.clone().unwrap_or_default().state();
            let is_down = matches!(state, NodeState::Down | NodeState::Disconnected);
            let is_done = is_certified && is_trusting;
            if is_down && !is_certified {
                counts.down.push(format!("{} ({})", description.hostname, node.id));
            } else if !is_down && !is_done {
                counts.pending += 1;
            }
        }
        counts
    }
}

/// Progress output: redrawn on a terminal, line by line otherwise.
struct ProgressOutput {
    is_quiet: bool,
    is_terminal: bool,
    shown: Vec<String>,
}

impl ProgressOutput {
    fn new(is_quiet: bool) -> Self {
        Self { is_quiet, is_terminal: std::io::stderr().is_terminal(), shown: vec![] }
    }

    fn line(&self, text: &str) {
        if !self.is_quiet {
            output::note(text);
        }
    }

    fn show_bars(&mut self, counts: &NodeCounts, node_count: usize) {
        let lines = vec![
            format!("  rotated TLS certificates:  {}", bar(counts.certified, node_count)),
            format!("  rotated CA certificates:   {}", bar(counts.trusting, node_count)),
        ];
        if self.is_quiet || lines == self.shown {
            return;
        }
        if self.is_terminal {
            let unlimited_width = usize::MAX;
            output::redraw(output::Stream::Stderr, self.shown.len(), &lines, unlimited_width);
        } else {
            lines.iter().for_each(output::note);
        }
        self.shown = lines;
    }
}

fn bar(done: usize, total: usize) -> String {
    let filled = done.min(total) * BAR_WIDTH / total.max(1);
    let tip = if filled < BAR_WIDTH { ">" } else { "" };
    let arrow = "=".repeat(filled) + tip;
    format!("[{arrow:<BAR_WIDTH$}] {done}/{total} nodes")
}

async fn get_cluster(connection: &Connection) -> Result<ClusterView, Error> {
    let response = connection.control().get_cluster(GetClusterRequest {}).await?;
    Ok(response.cluster.unwrap_or_default())
}

/// The content of a file, or an empty text, which means "not set" in the request.
fn read_pem(path: Option<&Path>) -> Result<String, Error> {
    path.map_or(Ok(String::new()), |path| {
        std::fs::File::open(path).and_then(types::text_file::read).map_err(Error::at(path))
    })
}

/// Parses `protocol=cfssl,url=URL[,cacert=FILE][,KEY=VALUE]`.
pub(super) fn parse_external_ca(text: &str) -> Result<ExternalCa, String> {
    let mut options = BTreeMap::new();
    for field in csv::fields(text)? {
        let Some((key, value)) = field.split_once('=') else {
            return Err(format!("invalid field {field:?}: it must be KEY=VALUE"));
        };
        options.insert(key.to_lowercase(), value.to_owned());
    }
    let protocol = options
        .remove("protocol")
        .ok_or("the external-ca option needs a protocol= parameter")?
        .parse::<ExternalCaProtocol>()
        .map_err(|error| error.to_string())?;
    let url = options.remove("url").ok_or("the external-ca option needs a url= parameter")?;
    let ca_cert_pem = match options.remove("cacert") {
        Some(path) => std::fs::File::open(&path)
            .and_then(types::text_file::read)
            .map_err(|error| format!("cacert {path}: {error}"))?,
        None => String::new(),
    };
    Ok(ExternalCa { protocol, url, options, ca_cert_pem })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bars_fill_from_none_to_all() {
        assert_eq!(bar(0, 2), format!("[>{}] 0/2 nodes", " ".repeat(49)));
        assert_eq!(bar(1, 2), format!("[{}>{}] 1/2 nodes", "=".repeat(25), " ".repeat(24)));
        assert_eq!(bar(2, 2), format!("[{}] 2/2 nodes", "=".repeat(50)));
    }

    #[test]
    fn external_cas_are_parsed() {
        let parsed =
            parse_external_ca("protocol=cfssl,url=https://ca:8888/sign,profile=node").unwrap();
        assert_eq!(
            (parsed.protocol, parsed.url.as_str()),
            (ExternalCaProtocol::Cfssl, "https://ca:8888/sign")
        );
        assert_eq!(parsed.options["profile"], "node");
        for bad in [
            "",
            "cfssl",
            "url=https://ca",
            "protocol=cfssl",
            "protocol=acme,url=https://ca",
            "protocol=cfssl,url=u,cacert=/nowhere",
        ] {
            parse_external_ca(bad).unwrap_err();
        }
    }
}
