//! `swarmctl init ssh://…`: installs swarm on a machine, initializes it, and creates a context.

use std::net::{IpAddr, SocketAddr};

use ctl_client::connection::connect::Connection;
use ctl_client::connection::context::{ContextStore, DEFAULT, Document, Endpoint};
use ctl_client::connection::daemon_address::SshHost;
use ctl_client::error::Error;
use ctl_client::{node_checks, output};
use ctl_fleet::machine::Machine;
use ctl_fleet::progress::Progress;
use ctl_fleet::swarm::{OUTAGE_MAX, retry};
use proto::control::GetClusterRequest;
use proto::daemon::get_status_response::State;
use proto::daemon::{AdvertiseRequest, GetStatusResponse};
use proto::objects::{Finding, NodeRole};
use types::node::{NodeState, is_public};
use types::{ClusterSpec, NodeId};

use super::Init;
use crate::commands::swarm::{advertise, unlock_instructions};

/// The part of a hostname that becomes the name of a context.
const NAME_CHARS_MAX: usize = 40;

pub(super) async fn run(mut flags: Init, host: SshHost) -> Result<(), Error> {
    let contexts = ContextStore::of_user()?;
    let release = flags.release.open().await?;
    let name = host.to_string();
    let url = host.url();
    let mut unlock_key = String::new();
    let mut warnings = vec![];
    let set_up = async {
        let machine = Machine::open(host).await?;
        let progress = Progress::new([name.clone()]);
        match machine.membership() {
            // An interrupted command has got this far. A manager is only upgraded with a plan.
            Some(status)
                if status.role() == NodeRole::Manager && status.state() == State::Active => {}
            Some(_) => {
                return Err(Error::Failed(
                    "it is already in a swarm: run `swarmctl leave` there".to_owned(),
                ));
            }
            None if machine.needed_version(&release).await?.is_some() => {
                machine.install(&release, progress.line(0)).await?;
            }
            None => {}
        }
        if machine.membership().is_none() {
            machine.admit_user().await?;
            progress.line(0).show("initializing");
            let found = Addresses {
                local: machine.local_address(),
                translated: machine.translated_address().await,
                beside_vpn: machine.public_beside_vpn(),
            };
            choose_addresses(&mut flags, found);
            let response = flags.initialize(&machine.daemon().await?.0).await?;
            unlock_key = response.unlock_key;
            warnings = response.warnings;
        } else {
            output::note(
                "warning: the machine is already a manager, and its swarm keeps its settings",
            );
            update_address(&machine, flags.advertise_addr).await?;
        }
        wait_until_ready(&machine).await?;
        progress.line(0).show(format_args!("manager {} is ready", machine.facts.hostname));
        let (connection, status) = machine.daemon().await?;
        // The swarm exists, so a failed check must not leave the user without a context.
        if let Err(error) = report(&connection, &status, &warnings).await {
            output::note(format_args!("warning: failed to check the manager: {error}"));
        }
        Ok(machine.facts.hostname.clone())
    };
    let outcome = Box::pin(set_up).await;
    // The swarm also exists if its manager is not ready, and then needs the key after a restart.
    if !unlock_key.is_empty() {
        output::text(unlock_instructions(&unlock_key))?;
    }
    let hostname = outcome.map_err(|error| error.about(&name))?;
    let context = create_context(&contexts, &hostname, url)?;
    contexts.use_context(&context)?;
    output::line(format!("Commands now use the context {context}. To add machines, run:"))?;
    Ok(output::text("\n    swarmctl node add ssh://USER@HOST")?)
}

/// Makes an existing manager advertise the `requested` address. Without one, warns if SSH has reached
/// the machine at a public address that the manager does not list.
async fn update_address(machine: &Machine, requested: Option<String>) -> Result<(), Error> {
    let (connection, status) = machine.daemon().await?;
    let listed = advertise::listed(&status);
    let ip_of = |text: &String| text.parse().ok().map(|addr: SocketAddr| addr.ip());
    match requested {
        Some(addr) if addr.parse().ok() == ip_of(&status.advertise_addr) => {}
        Some(addr) => {
            let request =
                AdvertiseRequest { addrs: vec![addr], list_own_addresses: listed.len() > 1 };
            advertise::replace(&connection, &status, request).await?;
        }
        None => {
            let ips: Vec<IpAddr> = listed.iter().filter_map(ip_of).collect();
            if let Some(public) = machine.translated_address().await
                && !ips.contains(&public)
                && ips.iter().copied().any(is_public)
            {
                output::note(format_args!(
                    "warning: the manager does not list {public}: if that is its new address, run \
                     `swarmctl swarm advertise --all {public}`"
                ));
            }
        }
    }
    Ok(())
}

/// Says how other machines reach the manager, and shows what `doctor` finds on it. `shown` are the
/// warnings that the user has already seen.
async fn report(
    connection: &Connection,
    status: &GetStatusResponse,
    shown: &[Finding],
) -> Result<(), Error> {
    let cluster = connection.control().get_cluster(GetClusterRequest {}).await?.cluster;
    let spec = ClusterSpec::try_from(cluster.unwrap_or_default().spec.unwrap_or_default())?;
    let ports = if spec.network.mesh {
        let port = spec.network.wireguard_port();
        format!("The swarm is a mesh, so open that port and {port}/udp for everyone.")
    } else {
        "They need the ports in docs/howto/ports.md.".to_owned()
    };
    let addrs = advertise::listed(status).join(" or ");
    output::note(format_args!("Other machines reach it at {addrs}. {ports}"));
    let own: Vec<NodeId> = status.node_id.parse().into_iter().collect();
    for (node, finding) in node_checks::of_nodes(connection, &own).await? {
        if shown.iter().all(|warning| warning.problem != finding.problem) {
            output::note(format_args!("warning: {node}: {}: {}", finding.problem, finding.remedy));
        }
    }
    Ok(())
}

/// Waits until the manager lists its own node as ready. That node connects to the advertised address
/// like any other, unless the address belongs to a NAT.
async fn wait_until_ready(machine: &Machine) -> Result<(), Error> {
    let (connection, status) = machine.daemon().await?;
    retry(OUTAGE_MAX, async || {
        let nodes = connection.list_nodes().await?;
        let own = nodes.iter().find(|view| view.node.id.as_str() == status.node_id);
        if own.is_some_and(|view| view.node.status.state == NodeState::Ready) {
            return Ok(());
        }
        Err(Error::Failed(format!(
            "the swarm exists, but its manager at {} is not ready: run `swarmctl doctor` there, or \
             `swarmctl leave --force` to begin again with another --advertise-addr or --listen-addr",
            status.advertise_addr
        )))
    })
    .await
}

/// The addresses of a machine, from which that for the other nodes is chosen.
#[derive(Clone, Copy)]
struct Addresses {
    /// The address of the interface that SSH has reached.
    local: Option<IpAddr>,
    /// The public address that SSH has reached, behind a one-to-one NAT.
    translated: Option<IpAddr>,
    /// The public address of the machine, if `local` belongs to a VPN.
    beside_vpn: Option<IpAddr>,
}

/// Advertises the address that SSH has reached, unless only the members of a VPN reach it and there
/// is a public one. A public address selects the mesh, in which those members still work as nodes.
fn choose_addresses(flags: &mut Init, Addresses { local, translated, beside_vpn }: Addresses) {
    if flags.advertise_addr.is_none() {
        // With these flags, the user relies on the VPN for encryption, or has chosen a network.
        let stays_in_vpn = flags.no_encrypt_all
            || flags.data_path_addr.is_some()
            || !parse_ip(&flags.listen_addr).is_some_and(|address| address.is_unspecified());
        let chosen = translated.or(beside_vpn.filter(|_| !stays_in_vpn)).or(local);
        flags.advertise_addr = chosen.map(|address| address.to_string());
        flags.has_chosen_address = true;
    }
    let advertised = flags.advertise_addr.as_deref().and_then(parse_ip);
    if advertised.is_some() && advertised == translated && flags.data_path_addr.is_none() {
        flags.data_path_addr = local.map(|address| address.to_string());
    }
    flags.mesh |= !flags.no_encrypt_all && !flags.no_mesh && advertised.is_some_and(is_public);
}

/// The IP address in a flag, which can have a port. `None` for the name of an interface.
fn parse_ip(text: &str) -> Option<IpAddr> {
    text.parse().or_else(|_| text.parse().map(|socket: SocketAddr| socket.ip())).ok()
}

/// Returns the name of the context for this URL, and creates it if there is none.
fn create_context(contexts: &ContextStore, hostname: &str, url: String) -> Result<String, Error> {
    let names = contexts.names()?;
    let has_url = |name: &&String| {
        contexts.read(name).is_ok_and(
            |document| matches!(document.endpoint, Endpoint::Socket { host } if host == url),
        )
    };
    if let Some(name) = names.iter().find(has_url) {
        return Ok(name.clone());
    }
    let is_allowed = |character: &char| character.is_ascii_alphanumeric() || *character == '-';
    let label: String = hostname.chars().take_while(is_allowed).take(NAME_CHARS_MAX).collect();
    let base = Some(label.trim_start_matches('-'))
        .filter(|base| !["", DEFAULT].contains(base))
        .unwrap_or("swarm");
    let numbered = (2..).map(|number| format!("{base}-{number}"));
    let mut candidates = std::iter::once(base.to_owned()).chain(numbered);
    let name = candidates.find(|name| !names.contains(name)).expect("the numbers do not end");
    let endpoint = Endpoint::Socket { host: url };
    contexts.create(&Document {
        version: types::FormatVersion,
        name: name.clone(),
        description: String::new(),
        endpoint,
    })?;
    Ok(name)
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct CommandLine {
        #[command(flatten)]
        init: Init,
    }

    /// The advertise address, the data path address, and the kind of network.
    fn choice(flags: &str, found: Addresses) -> String {
        let line = format!("init ssh://m1 {flags}");
        let mut init = CommandLine::parse_from(line.split_whitespace()).init;
        choose_addresses(&mut init, found);
        let request = init.request();
        let network = request.spec.unwrap().network.unwrap();
        let kind = match (network.mesh, network.encrypt_all) {
            (true, _) => "mesh",
            (false, true) => "encrypted",
            (false, false) => "plain",
        };
        format!("{} {} {kind}", request.advertise_addr, request.data_path_addr)
    }

    #[test]
    fn public_address_selects_the_mesh() {
        for (flags, local, translated, expected) in [
            ("", "203.0.113.1", "", "203.0.113.1  mesh"),
            ("", "10.0.0.1", "", "10.0.0.1  encrypted"),
            ("", "100.64.0.1", "", "100.64.0.1  encrypted"),
            ("", "10.0.0.1", "203.0.113.1", "203.0.113.1 10.0.0.1 mesh"),
            ("", "", "", "  encrypted"),
            ("--no-mesh", "203.0.113.1", "", "203.0.113.1  encrypted"),
            ("--advertise-addr eth1 --no-encrypt-all", "203.0.113.1", "", "eth1  plain"),
        ] {
            let found = Addresses {
                local: parse_ip(local),
                translated: parse_ip(translated),
                beside_vpn: None,
            };
            assert_eq!(choice(flags, found), expected);
        }
    }

    #[test]
    fn public_machine_only_stays_in_a_vpn_on_request() {
        let found = Addresses {
            local: parse_ip("100.64.0.1"),
            translated: None,
            beside_vpn: parse_ip("203.0.113.1"),
        };
        for (flags, expected) in [
            ("", "203.0.113.1  mesh"),
            ("--listen-addr [::]:99", "203.0.113.1  mesh"),
            ("--no-mesh", "203.0.113.1  encrypted"),
            ("--no-encrypt-all", "100.64.0.1  plain"),
            ("--advertise-addr wg0", "wg0  encrypted"),
            ("--data-path-addr wg0", "100.64.0.1 wg0 encrypted"),
            ("--listen-addr wg0", "100.64.0.1  encrypted"),
        ] {
            assert_eq!(choice(flags, found), expected, "{flags}");
        }
    }

    #[test]
    fn contexts_get_valid_and_unique_names() {
        let home = tempfile::tempdir().unwrap();
        let contexts = ContextStore::at(home.path().to_owned());
        for (hostname, url, expected) in [
            ("m1.example.com", "ssh://a", "m1"),
            ("m1", "ssh://b", "m1-2"),
            ("other", "ssh://a", "m1"),
            ("../x", "ssh://c", "swarm"),
            ("default", "ssh://d", "swarm-2"),
        ] {
            assert_eq!(create_context(&contexts, hostname, url.to_owned()).unwrap(), expected);
        }
    }
}
