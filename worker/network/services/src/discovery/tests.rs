//! DNS records derived from the endpoint table.

use types::network::{Affinity, NetworkAttachment, NetworkSpec, VirtualIp};
use types::{Meta, NodeId, ServiceId};

use super::*;

fn network(number: u128, name: &str) -> Network {
    Network {
        id: NetworkId::from_number(number),
        meta: Meta::default(),
        spec: NetworkSpec { name: name.to_owned(), ..NetworkSpec::default() },
        subnets: vec![],
    }
}

fn shop_service(network: NetworkId) -> ServiceEndpoint {
    ServiceEndpoint {
        service: ServiceId::from_number(7),
        name: "shop".to_owned(),
        mode: EndpointMode::Vip,
        affinity: Affinity::None,
        candidate_share: 0,
        routing: types::endpoint_table::Routing::default(),
        ports: vec![],
        own_addresses: vec![],
        virtual_ips: vec![VirtualIp { network, address: "10.0.1.2/24".parse().unwrap() }],
        aliases: vec![],
    }
}

fn shop_task(network: NetworkId, service: ServiceId) -> TaskEndpoint {
    TaskEndpoint {
        task: TaskId::from_number(9),
        service,
        slot: 1,
        node: NodeId::from_number(4),
        name: "shop.1".to_owned(),
        hostname: "till".to_owned(),
        attachments: vec![NetworkAttachment {
            network,
            addresses: vec!["10.0.1.5/24".parse().unwrap()],
            aliases: vec![],
        }],
        serving: true,
        early_clients: types::endpoint_table::EarlyClients::None,
        weight: 1,
        may_have_rival: false,
        is_listed_early: false,
        shared_address: None,
        other_routes: vec![],
        is_candidate: false,
    }
}

/// The records by network. Each has one record set for each service or container.
fn records_with(
    networks: &[&Network],
    task: TaskEndpoint,
    service: Option<ServiceEndpoint>,
) -> BTreeMap<NetworkId, NetworkRecords> {
    let table = EndpointTable {
        networks: networks.iter().map(|&network| (network.id, Arc::new(network.clone()))).collect(),
        tasks: [(task.task, Arc::new(task))].into(),
        services: service.into_iter().map(|entry| (entry.service, Arc::new(entry))).collect(),
        ..EndpointTable::default()
    };
    records(&table, |_| true)
}

#[test]
fn records_are_derived_per_network() {
    let front = network(1, "front");
    let other = network(2, "other");
    let mut ingress = network(3, "ingress");
    ingress.spec.ingress = true;
    let aliases = vec![(front.id, "store".to_owned()), (other.id, "elsewhere".to_owned())];
    let service = ServiceEndpoint { aliases, ..shop_service(front.id) };
    let task = shop_task(front.id, service.service);
    let found = records_with(&[&front, &other, &ingress], task, Some(service));
    assert_eq!(found.keys().copied().collect::<Vec<_>>(), [front.id, other.id], "ingress has none");
    let [shop] = &found[&front.id].sets[..] else { panic!("{found:?}") };
    assert_eq!(shop.names, ["shop", "store"]);
    assert_eq!(shop.virtual_ips, ["10.0.1.2".parse::<std::net::IpAddr>().unwrap()]);
    // After `shop.1.ID` follow the name, the short ID (only zeros in tests) and the hostname.
    assert_eq!(shop.tasks[0].names[1..], ["shop.1", "000000000000", "till"]);
    // On `other`, the service has only an alias, and therefore no addresses.
    let [elsewhere] = &found[&other.id].sets[..] else { panic!("{found:?}") };
    assert!(elsewhere.virtual_ips.is_empty() && elsewhere.tasks.is_empty());
}

#[test]
fn service_name_exists_only_on_the_networks_of_the_service() {
    let front = network(1, "front");
    let side = network(2, "side");
    let service = shop_service(front.id);
    let mut task = shop_task(front.id, service.service);
    let task_id = task.task;
    let networks = [&front, &side];
    let found = records_with(&networks, task.clone(), Some(service.clone()));
    assert_eq!(found[&side.id].sets, [], "neither the service nor its task is on `side`");
    // A user attaches only the task to `side`. It has its names and aliases there, whether or not
    // the endpoint table of this node contains its service.
    task.attachments.push(NetworkAttachment {
        network: side.id,
        addresses: vec!["10.0.2.5/24".parse().unwrap()],
        aliases: vec!["probe".to_owned()],
    });
    for listed in [Some(service.clone()), None] {
        let found = records_with(&networks, task.clone(), listed);
        let [set] = &found[&side.id].sets[..] else { panic!("{found:?}") };
        assert!(set.names.is_empty() && set.virtual_ips.is_empty());
        let full_name = format!("shop.1.{task_id}");
        assert_eq!(set.tasks[0].names, [&*full_name, "shop.1", "000000000000", "till", "probe"]);
    }
    // With DNS round robin, a service has its name on a network even without a virtual IP.
    let dnsrr = ServiceEndpoint { mode: EndpointMode::Dnsrr, virtual_ips: vec![], ..service };
    let found = records_with(&networks, task, Some(dnsrr));
    assert_eq!(found[&front.id].sets[0].names, ["shop"]);
}

#[test]
fn member_is_listed_before_it_is_healthy() {
    let front = network(1, "front");
    for is_listed_early in [false, true] {
        let starting = TaskEndpoint { serving: false, ..shop_task(front.id, ServiceId::MIN) };
        let records = records_with(&[&front], TaskEndpoint { is_listed_early, ..starting }, None);
        assert_eq!(records[&front.id].sets[0].tasks[0].is_serving, is_listed_early);
    }
}
