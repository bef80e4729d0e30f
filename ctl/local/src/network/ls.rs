//! `swarmctl network ls`

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::flags::filter::{Filters, checked};
use ctl_client::flags::list::{ListFlags, help};
use ctl_client::output::format::{Column, Row, hidden, labels, row, shown};
use ctl_client::output::natural;
use proto::ConvertError;
use proto::control::{ListNetworksRequest, NetworkView};
use selection::network::Candidate;
use serde_json::Value;
use types::id::short_id;
use types::{Network, filter};

use super::scopes::Scopes;

const COLUMNS: [Column; 9] = [
    shown("ID", "NETWORK ID"),
    shown("Name", "NAME"),
    shown("Driver", "DRIVER"),
    shown("Scope", "SCOPE"),
    hidden("IPv4", "IPV4"),
    hidden("IPv6", "IPV6"),
    hidden("Internal", "INTERNAL"),
    hidden("Labels", "LABELS"),
    hidden("CreatedAt", "CREATED AT"),
];

/// List networks
#[derive(Args, Debug)]
#[command(mut_args(help(
    "id, name, driver, label, scope, type (builtin, custom) or dangling",
    "{{.Name}} {{.Driver}}"
)))]
#[command(after_help = "Examples:
  swarmctl network ls
  swarmctl network ls --filter driver=overlay --filter dangling=true
  swarmctl network ls --filter scope=local
  swarmctl network ls --format '{{.Name}} {{.Driver}}'")]
pub struct Ls {
    #[command(flatten)]
    list: ListFlags,
    /// Do not truncate output
    #[arg(long)]
    no_trunc: bool,
}

impl Ls {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let swarm_filters = checked(&self.list.filters, filter::NETWORK)?;
        let scopes = Scopes::connect(host).await?;
        let mut networks = vec![];
        let local_filters = Filters::new(&self.list.filters, filter::NETWORK)?;
        for local in scopes.local_networks().await? {
            let network = local.to_network()?;
            let is_predefined = local.predefined;
            let is_used = !local.endpoints.is_empty();
            let candidate = Candidate { network: &network, is_predefined, is_local: true, is_used };
            // Managers filter the swarm networks themselves.
            if candidate.matches(&local_filters) {
                networks.push(ListedNetwork { network, is_predefined, is_local: true });
            }
        }
        if scopes.has_manager {
            let request = ListNetworksRequest { filters: swarm_filters };
            let list = scopes.swarm.list_networks(request).await?;
            for view in list.networks {
                let listed = ListedNetwork::try_from(view)?;
                let is_duplicate =
                    networks.iter().any(|network| network.is_same_predefined(&listed));
                if !is_duplicate {
                    networks.push(listed);
                }
            }
        }
        self.list.print(&COLUMNS, network_rows(networks, self.no_trunc))
    }
}

struct ListedNetwork {
    network: Network,
    /// Whether it is a built-in network such as `host`, which has a fixed ID and local scope.
    is_predefined: bool,
    is_local: bool,
}

impl ListedNetwork {
    /// Whether both are the same predefined network, which the node and the managers each list.
    fn is_same_predefined(&self, other: &Self) -> bool {
        let is_predefined = self.is_predefined && other.is_predefined;
        is_predefined && self.network.spec.name == other.network.spec.name
    }
}

impl TryFrom<NetworkView> for ListedNetwork {
    type Error = ConvertError;

    fn try_from(view: NetworkView) -> Result<Self, ConvertError> {
        Ok(Self {
            network: view.to_network()?,
            is_predefined: view.predefined,
            // The managers list the predefined networks too, although their scope is local.
            is_local: view.predefined,
        })
    }
}

fn network_rows(mut networks: Vec<ListedNetwork>, no_trunc: bool) -> Vec<Row> {
    networks
        .sort_by(|left, right| natural::order(&left.network.spec.name, &right.network.spec.name));
    let rows = networks.into_iter().map(|ListedNetwork { network, is_predefined, is_local }| {
        let spec = &network.spec;
        let id = selection::network::id(&network, is_predefined).to_string();
        let shown_id = if no_trunc { id.as_str() } else { short_id(&id) };
        let scope = if is_local { "local" } else { "swarm" };
        let created = network.meta.created_at;
        let created_text = if created.is_set() { created.to_string() } else { String::new() };
        let cells = [
            shown_id.into(),
            spec.name.as_str().into(),
            spec.driver.to_string().into(),
            scope.into(),
            Value::from(spec.ipv4),
            Value::from(spec.ipv6),
            Value::from(spec.internal),
            labels(&spec.labels),
            created_text.into(),
        ];
        row(&COLUMNS, cells)
    });
    rows.collect()
}

#[cfg(test)]
mod tests {
    use ctl_client::output::format::{Format, list};
    use types::network::NetworkDriver;
    use types::{Meta, NetworkId, NetworkSpec};

    use super::*;

    fn view(number: u128, name: &str, driver: NetworkDriver) -> NetworkView {
        let network = Network {
            id: NetworkId::from_number(number),
            meta: Meta::default(),
            spec: NetworkSpec { name: name.into(), driver, ..NetworkSpec::default() },
            subnets: vec![],
        };
        NetworkView {
            network: Some((&network).into()),
            predefined: driver == NetworkDriver::Host,
            ..NetworkView::default()
        }
    }

    fn show(format: &str) -> String {
        let views = vec![
            view(2, "web", NetworkDriver::Overlay),
            view(1, "host", NetworkDriver::Host),
            view(3, "db", NetworkDriver::Overlay),
        ];
        let format: Format = format.parse().unwrap();
        let networks = views.into_iter().map(|view| view.try_into().unwrap());
        let rows = network_rows(networks.collect(), false);
        list(&COLUMNS, rows, Some(&format), false).unwrap()
    }

    #[test]
    fn table_matches_docker() {
        // The IDs of the test are small numbers that begin with zeros. `host` has a fixed ID.
        let expected = [
            "NETWORK ID     NAME      DRIVER    SCOPE",
            "000000000000   db        overlay   swarm",
            "111111111111   host      host      local",
            "000000000000   web       overlay   swarm",
        ];
        assert_eq!(show("table").lines().collect::<Vec<_>>(), expected);
    }
}
