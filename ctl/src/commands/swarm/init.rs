//! `swarmctl init`

mod remote;

use std::time::Duration;

use clap::Args;
use ctl_client::connection::connect::{Connection, Host};
use ctl_client::error::Error;
use ctl_client::flags::edit::set;
use ctl_client::flags::membership::AvailabilityFlag;
use ctl_client::flags::parse::network::subnet;
use ctl_client::output;
use ctl_fleet::release::ReleaseFlags;
use ipnet::{IpNet, Ipv4Net};
use proto::daemon::{ForceNewClusterRequest, InitRequest, InitResponse, LeaveRequest};
use types::ClusterSpec;
use types::cluster::{ExternalCa, SubnetPool};
use types::duration;

use super::{force_new_cluster, join_instructions, unlock_instructions};

const LISTEN_ADDR_DEFAULT: &str = "0.0.0.0:2377";

/// Initialize a swarm
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl init
  swarmctl init ssh://root@203.0.113.1           Install swarm there, and create a context for it
  swarmctl init --advertise-addr 10.0.0.1
  swarmctl init --advertise-addr 10.0.0.1 --availability drain
  swarmctl init --advertise-addr 10.0.0.1 --data-path-addr eth1
  swarmctl init --force-new-cluster              Continue after the other managers were lost")]
pub(crate) struct Init {
    /// Machine to install swarm on, as ssh://[USER@]HOST[:PORT] [default: use the running daemon]
    #[arg(value_name = "MACHINE", conflicts_with = "force_new_cluster")]
    machine: Option<String>,
    #[command(flatten)]
    release: ReleaseFlags,
    /// The only address for other nodes [default: all addresses of the machine]
    #[arg(long, value_name = "IP|INTERFACE[:PORT]")]
    advertise_addr: Option<String>,
    /// Address or interface for container traffic [default: the advertised address]
    #[arg(long, value_name = "IP|INTERFACE")]
    data_path_addr: Option<String>,
    /// Listen address for cluster traffic
    #[arg(long, value_name = "IP|INTERFACE[:PORT]", default_value = LISTEN_ADDR_DEFAULT)]
    listen_addr: String,
    /// Availability of the node
    #[arg(long, value_enum, ignore_case = true, default_value = "active")]
    availability: AvailabilityFlag,
    /// Enable manager autolocking (a restarted manager requires the unlock key)
    #[arg(long)]
    autolock: bool,
    /// Validity period for node certificates [default: 2160h]
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    cert_expiry: Option<Duration>,
    /// External CA that signs all certificates, as protocol=cfssl,url=https://...,cacert=FILE[,profile=NAME]
    #[arg(long, value_name = "SPEC", value_parser = external_ca_with_root)]
    external_ca: Vec<ExternalCa>,
    /// Dispatcher heartbeat period [default: 1s]
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    dispatcher_heartbeat: Option<Duration>,
    /// Time before replacements start for the tasks of an unreachable node [default: 2s]
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    replace_after: Option<Duration>,
    /// Time before an unreachable node is down and loses its tasks [default: 10s]
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    disconnect_grace: Option<Duration>,
    /// Number of log entries between Raft snapshots [default: 10000]
    #[arg(long, value_name = "NUMBER")]
    snapshot_interval: Option<u64>,
    /// Default address pool in CIDR format [default: private subnets that no node uses]
    #[arg(long, value_name = "CIDR", value_parser = subnet)]
    default_addr_pool: Vec<IpNet>,
    /// Default address pool subnet mask length [default: 24, 64 for IPv6]
    #[arg(long, value_name = "LENGTH")]
    default_addr_pool_mask_length: Option<u8>,
    /// UDP port for data path traffic [default: 4789]
    #[arg(long, value_name = "PORT")]
    data_path_port: Option<u16>,
    /// UDP port for encrypted networks and the mesh, on all nodes [default: 51820, or the next free one]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    wireguard_port: Option<u16>,
    /// Encrypt traffic between nodes on all overlay networks, which is the default
    #[arg(long)]
    encrypt_all: bool,
    /// Connect all nodes through WireGuard, so that workers need no open port; the default
    /// for a MACHINE with a public address
    #[arg(long)]
    mesh: bool,
    /// Do not use a mesh, although the address of the MACHINE is public
    #[arg(long, requires = "machine", conflicts_with = "mesh")]
    no_mesh: bool,
    /// Only encrypt networks with the option `encrypted`, for example because a VPN protects the others
    #[arg(long, conflicts_with_all = ["mesh", "encrypt_all"])]
    no_encrypt_all: bool,
    /// Task history limit per slot, including the running task; negative keeps all [default: 5]
    #[arg(long, value_name = "NUMBER", allow_negative_numbers = true)]
    task_history_limit: Option<i64>,
    /// Make this manager the only one, with the state of the swarm, after the others were lost
    #[arg(long, conflicts_with_all = NEW_SWARM_FLAGS)]
    force_new_cluster: bool,
    /// Also replace managers that still have a quorum
    #[arg(long, requires = "force_new_cluster")]
    force: bool,
    /// Do not prompt for confirmation
    #[arg(short, long, requires = "force_new_cluster")]
    yes: bool,
    /// Whether `advertise_addr` comes from SSH, and not from the user.
    #[arg(skip)]
    has_chosen_address: bool,
}

/// The flags that configure a new swarm. A swarm that `--force-new-cluster` recovers keeps its
/// settings, so they conflict with that flag.
const NEW_SWARM_FLAGS: [&str; 15] = [
    "autolock",
    "cert_expiry",
    "external_ca",
    "dispatcher_heartbeat",
    "replace_after",
    "disconnect_grace",
    "snapshot_interval",
    "default_addr_pool",
    "default_addr_pool_mask_length",
    "data_path_port",
    "wireguard_port",
    "encrypt_all",
    "no_encrypt_all",
    "mesh",
    "task_history_limit",
];

/// Parses an external CA. It must have a certificate, which becomes the root CA of the swarm.
fn external_ca_with_root(text: &str) -> Result<ExternalCa, String> {
    let external = super::ca::parse_external_ca(text)?;
    if external.ca_cert_pem.trim().is_empty() {
        let problem = "add cacert=FILE with the root certificate of the CA";
        return Err(problem.to_owned());
    }
    Ok(external)
}

impl Init {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        if let Some(machine) = &self.machine {
            let ssh_host = ctl_fleet::machine::parse_host(machine)?;
            return Box::pin(remote::run(self, ssh_host)).await;
        }
        if self.release.is_set() {
            return Err(Error::Usage(
                "--release needs a machine, such as ssh://root@HOST".to_owned(),
            ));
        }
        if self.force_new_cluster {
            let is_confirmed = self.yes;
            let request = ForceNewClusterRequest {
                dry_run: false,
                force: self.force,
                // An empty address keeps the one that the node has. The default of the flag must
                // not replace it, so it is not sent.
                listen_addr: if self.listen_addr == LISTEN_ADDR_DEFAULT {
                    String::new()
                } else {
                    self.listen_addr
                },
                advertise_addr: self.advertise_addr.unwrap_or_default(),
                data_path_addr: self.data_path_addr.unwrap_or_default(),
            };
            return force_new_cluster::run(host, request, is_confirmed).await;
        }
        let connection = host.connect().await?;
        let response = self.initialize(&connection).await?;
        output::text(format!(
            "Swarm initialized: current node ({}) is now a manager.\n",
            response.node_id
        ))?;
        output::text(join_instructions(
            "worker",
            &response.worker_token,
            &response.advertise_addr,
        ))?;
        output::line(
            "To add a manager to this swarm, run 'swarmctl join-token manager' and follow the \
             instructions.",
        )?;
        if !response.unlock_key.is_empty() {
            output::text(format!("\n{}", unlock_instructions(&response.unlock_key)))?;
        }
        Ok(())
    }

    /// Creates the swarm, and prints the warnings about it.
    async fn initialize(self, connection: &Connection) -> Result<InitResponse, Error> {
        let request = self.request();
        let spec = ClusterSpec::try_from(request.spec.clone().unwrap_or_default())?;
        let mut response = connection.daemon()?.init(request).await?;
        if let Some(external) = spec.external_cas.first() {
            match super::ca::rotate_to_external(connection, external).await {
                // A join token contains the digest of the root CA, so it has changed too.
                Ok(cluster) => response.worker_token = cluster.worker_token,
                Err(error) => {
                    // Leaving undoes the init. No other node has joined: no token was printed.
                    let leave = LeaveRequest { force: true, stop_anyway: true };
                    connection.daemon()?.leave(leave).await?;
                    return Err(error);
                }
            }
        }
        super::print_warnings(&response.warnings);
        if let Some(warning) = super::update::replace_after_warning(&spec) {
            output::note(warning);
        }
        Ok(response)
    }

    fn request(self) -> InitRequest {
        let mut spec = ClusterSpec::of_new_swarm();
        set(&mut spec.node_cert_expiry, self.cert_expiry);
        set(&mut spec.heartbeat_period, self.dispatcher_heartbeat);
        set(&mut spec.disconnect_grace, self.disconnect_grace);
        spec.replace_after = self.replace_after;
        set(&mut spec.snapshot_interval, self.snapshot_interval);
        set(&mut spec.task_history_limit, self.task_history_limit);
        spec.autolock_managers = self.autolock;
        spec.external_cas = self.external_ca;
        let size = self.default_addr_pool_mask_length;
        let to_pool = |base: IpNet| {
            let default_size = if base.addr().is_ipv4() { 24 } else { 64 };
            SubnetPool { base, size: size.unwrap_or(default_size) }
        };
        spec.network.pools = self.default_addr_pool.into_iter().map(to_pool).collect();
        // A mask length needs a pool. If none is given, it applies to 10.0.0.0/8, as in Docker.
        if let Some(size) = size
            && spec.network.pools.is_empty()
        {
            let base = Ipv4Net::new_assert([10, 0, 0, 0].into(), 8).into();
            spec.network.pools.push(SubnetPool { base, size });
        }
        // Port 0 selects the default.
        set(&mut spec.network.data_path_port, self.data_path_port.filter(|port| *port != 0));
        spec.network.wireguard_port = self.wireguard_port;
        spec.network.mesh = self.mesh;
        spec.network.encrypt_all = self.encrypt_all || !self.no_encrypt_all;
        InitRequest {
            listen_addr: self.listen_addr,
            advertise_addr: self.advertise_addr.unwrap_or_default(),
            data_path_addr: self.data_path_addr.unwrap_or_default(),
            availability: self.availability.to_wire(),
            spec: Some((&spec).into()),
            list_own_addresses: self.has_chosen_address,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn external_ca_needs_its_root() {
        let error = external_ca_with_root("protocol=cfssl,url=https://ca").unwrap_err();
        assert!(error.contains("add cacert=FILE"), "{error}");
    }
}
