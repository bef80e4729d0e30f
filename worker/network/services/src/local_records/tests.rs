//! Names of containers on user-defined bridges and on the default bridge.

use network::{InterfaceKind, LinkName};
use types::local::{LocalSpec, NetworkEndpoint};
use types::network::NetworkDriver;
use types::{Meta, Network, NetworkSpec};

use super::*;

/// Number of the ID of the user-defined network `front`.
const FRONT: u128 = 50;

fn local_networks_with_front() -> NodeOnlyNetworks {
    let id = NetworkId::from_number(FRONT);
    let network = Network {
        id,
        meta: Meta::default(),
        spec: NetworkSpec {
            name: "front".to_owned(),
            driver: NetworkDriver::Bridge,
            ..NetworkSpec::default()
        },
        subnets: vec![],
    };
    [(id, Arc::new(network))].into()
}

fn interface(network: NetworkId, address: &str) -> Interface {
    Interface {
        name: "eth0".to_owned(),
        network: Some(network),
        is_ingress: false,
        base: InterfaceKind::Bridge {
            bridge: LinkName::bridge(network),
            port: LinkName::existing("p"),
            is_isolated: false,
        },
        mac: [2; 6],
        // The IPv6 address must not appear in the records, because no network enables IPv6.
        addresses: vec![address.parse().unwrap(), "fd00::2/64".parse().unwrap()],
        on_link: vec![],
        gateways: vec![],
        mesh_gateways: vec![],
        proxy_address: None,
        requested_mtu: None,
        sysctls: [].into(),
        link_local: vec![],
    }
}

/// A container at 172.18.0.`number` with one `--link NAME[:ALIAS]`. On `front`, its alias is `app`.
fn container(number: u8, name: &str, network: &str, link: &str) -> (ContainerNetworks, Sandbox) {
    let on_front = network == "front";
    let spec = LocalSpec {
        networks: vec![NetworkEndpoint {
            network: network.to_owned(),
            aliases: if on_front { vec!["app".to_owned()] } else { vec![] },
            ..NetworkEndpoint::default()
        }],
        links: vec![link.to_owned()],
        ..LocalSpec::default()
    };
    let networks = ContainerNetworks::new(vec![name.to_owned()], &spec, &[]).unwrap();
    let id = if on_front { NetworkId::from_number(FRONT) } else { DEFAULT_BRIDGE };
    let task = TaskId::from_number(number.into());
    let interface = interface(id, &format!("172.18.0.{number}/16"));
    let mut sandbox = Sandbox::new(task, vec![interface]);
    // The private DNS zone in which the container resolves the aliases of its links.
    sandbox.own_names = Sandbox::zone_of(task);
    (networks, sandbox)
}

#[test]
fn names_and_links_resolve_only_on_shared_networks() {
    let all = [
        container(2, "web", "front", "db:sql"),
        container(3, "db", "front", "other"),
        container(4, "old", "bridge", "peer:sql"),
        container(5, "peer", "bridge", "web"),
        container(6, "stopped", "front", "web"),
    ];
    let running = all.iter().filter(|(networks, _)| networks.name() != "stopped");
    let sandboxes = running.map(|(_, sandbox)| (sandbox.task, sandbox.clone())).collect();
    let containers =
        all.iter().map(|(networks, sandbox)| (sandbox.task, Arc::new(networks.clone()))).collect();
    let shown: Vec<String> = derive_records(&local_networks_with_front(), &sandboxes, &containers)
        .values()
        .flat_map(|records| {
            let tasks = records.sets.iter().flat_map(|set| &set.tasks);
            tasks.map(|task| {
                let names = task.names.join(",");
                format!("{}: {names} {:?}", records.name, task.addresses)
            })
        })
        .collect();
    // Each line is `NETWORK: NAMES [ADDRESSES]`. The first two are the private zones with the links
    // of `web` and `old`; on the default bridge, a link also makes the name `peer` known. Stopped
    // containers have no record, nor have links to unknown ones or to those on other networks.
    assert_eq!(
        shown,
        [
            ": sql [172.18.0.3]",
            ": sql,peer [172.18.0.5]",
            "front: web,app [172.18.0.2]",
            "front: db,app [172.18.0.3]",
        ]
    );
}
