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
        weight: 1,
        other_routes: vec![],
        is_candidate: false,
    }
}

#[test]
fn records_are_derived_per_network() {
    let web = network(1, "web");
    let other = network(2, "other");
    let mut ingress = network(3, "ingress");
    ingress.spec.ingress = true;
    let aliases = vec![(web.id, "store".to_owned()), (other.id, "elsewhere".to_owned())];
    let service = ServiceEndpoint { aliases, ..shop_service(web.id) };
    let task = shop_task(web.id, service.service);
    let networks = [web.clone(), other.clone(), ingress];
    let endpoints = EndpointTable {
        networks: networks.into_iter().map(|network| (network.id, Arc::new(network))).collect(),
        tasks: [(task.task, Arc::new(task))].into(),
        services: [(service.service, Arc::new(service))].into(),
        ..EndpointTable::default()
    };
    let found = records(&endpoints);
    assert_eq!(found.keys().copied().collect::<Vec<_>>(), [web.id, other.id], "ingress has none");
    let [shop] = &found[&web.id].sets[..] else { panic!("{found:?}") };
    assert_eq!(shop.names, ["shop", "store"]);
    assert_eq!(shop.virtual_ips, ["10.0.1.2".parse::<std::net::IpAddr>().unwrap()]);
    // The full name is followed by the task name, the short ID and the hostname.
    assert_eq!(shop.tasks[0].names[1..], ["shop.1", "000000000000", "till"]);
    // On `other`, the service has only an alias, and therefore no addresses.
    let [elsewhere] = &found[&other.id].sets[..] else { panic!("{found:?}") };
    assert!(elsewhere.virtual_ips.is_empty() && elsewhere.tasks.is_empty());
}

#[test]
fn name_is_hidden_on_networks_without_its_service() {
    let web = network(1, "web");
    let side = network(2, "side");
    let service = shop_service(web.id);
    let mut task = shop_task(web.id, service.service);
    let id = task.task;
    let records_with = |task: TaskEndpoint, service: Option<ServiceEndpoint>| {
        let services = service.into_iter().map(|service| (service.service, Arc::new(service)));
        let networks = [web.clone(), side.clone()].into_iter();
        let endpoints = EndpointTable {
            networks: networks.map(|network| (network.id, Arc::new(network))).collect(),
            tasks: [(task.task, Arc::new(task))].into(),
            services: services.collect(),
            ..EndpointTable::default()
        };
        records(&endpoints)
    };
    let found = records_with(task.clone(), Some(service.clone()));
    assert_eq!(found[&side.id].sets, [], "neither the service nor its task is on `side`");
    // A user attaches only the task to `side`. It has its names and aliases there, whether or not
    // the endpoint table of this node contains its service.
    task.attachments.push(NetworkAttachment {
        network: side.id,
        addresses: vec!["10.0.2.5/24".parse().unwrap()],
        aliases: vec!["probe".to_owned()],
    });
    for service in [Some(service.clone()), None] {
        let found = records_with(task.clone(), service);
        let [set] = &found[&side.id].sets[..] else { panic!("{found:?}") };
        assert!(set.names.is_empty() && set.virtual_ips.is_empty());
        let names = [format!("shop.1.{id}"), "shop.1".to_owned()];
        assert_eq!(set.tasks[0].names[..2], names);
        // The name at index 2 is the short ID.
        assert_eq!(set.tasks[0].names[3..], ["till", "probe"]);
    }
    // With DNS round robin, a service has its name on a network even without a virtual IP.
    let dnsrr = ServiceEndpoint { mode: EndpointMode::Dnsrr, virtual_ips: vec![], ..service };
    let found = records_with(task, Some(dnsrr));
    assert_eq!(found[&web.id].sets[0].names, ["shop"]);
}
