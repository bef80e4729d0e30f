//! Name resolution, and changes to the record set of one owner (a service or a container).
//! Addresses are written as their last octet: 11 stands for 10.0.0.11.

use super::*;

const NODE_1: u128 = 1;
const NODE_2: u128 = 2;

fn ip(last_octet: u8) -> IpAddr {
    IpAddr::from([10, 0, 0, last_octet])
}

fn task(names: &[&str], last_octet: u8, node: u128) -> TaskRecord {
    TaskRecord {
        names: names.iter().map(ToString::to_string).collect(),
        addresses: vec![ip(last_octet)],
        node: Some(NodeId::from_number(node)),
        is_serving: true,
    }
}

fn record_set(owner: &str, names: &[&str], vips: &[u8], tasks: Vec<TaskRecord>) -> RecordSet {
    RecordSet {
        owner: owner.to_owned(),
        version: 1,
        names: names.iter().map(ToString::to_string).collect(),
        virtual_ips: vips.iter().copied().map(ip).collect(),
        tasks,
    }
}

fn front() -> NetworkId {
    NetworkId::from_number(1)
}

fn back() -> NetworkId {
    NetworkId::from_number(2)
}

/// `web` (alias `www`) has a virtual IP on both networks, `db` has none, and `lone` is a container
/// without a service. The owners `s1`, `s2` and `lone-id` stand for their IDs, and `c1` is the
/// container name of a task. Upper case in names tests that lookups ignore case.
fn zone() -> Zone {
    let mut zone = Zone::default();
    let web = vec![task(&["web.1.abc", "c1"], 11, NODE_1), task(&["web.2.def"], 12, NODE_2)];
    let db = vec![task(&["db.1.ghi"], 21, NODE_1), task(&["db.2.jkl"], 22, NODE_2)];
    zone.insert_records(NetworkRecords {
        network: front(),
        name: String::from("Front.Net"),
        sets: vec![
            record_set("s1", &["Web", "www"], &[1], web),
            record_set("s2", &["db"], &[], db),
            record_set("lone-id", &[], &[], vec![task(&["lone"], 31, NODE_1)]),
        ],
    });
    zone.insert_records(NetworkRecords {
        network: back(),
        name: String::from("back"),
        sets: vec![record_set("s1", &["web"], &[101], vec![task(&["web.1.abc"], 111, NODE_1)])],
    });
    zone
}

fn update_front(zone: &mut Zone, set: RecordSet) {
    let name = String::from("front.net");
    zone.insert_records(NetworkRecords { network: front(), name, sets: vec![set] });
}

fn resolve(zone: &Zone, networks: &[NetworkId], name: &str) -> Option<Vec<u8>> {
    let last_octet = |address: &IpAddr| match address {
        IpAddr::V4(address) => address.octets()[3],
        IpAddr::V6(_) => panic!("the zone has only IPv4 addresses"),
    };
    let found = zone.find(networks, name)?;
    Some(found.addresses.iter().map(last_octet).collect())
}

#[test]
fn names_resolve_like_docker_swarm() {
    let zone = zone();
    let both = [front(), back()];
    for (name, networks, expected) in [
        ("web", &both[..], Some(vec![1])),
        ("www", &both, Some(vec![1])),
        ("web", &[back(), front()], Some(vec![101])),
        ("web", &[back()], Some(vec![101])),
        ("www", &[back()], None),
        ("web.back", &both, Some(vec![101])),
        ("web.front.net", &both, Some(vec![1])),
        ("web.front.net", &[back()], None),
        ("tasks.web", &both, Some(vec![11, 12])),
        ("tasks.www", &both, Some(vec![11, 12])),
        ("tasks.web.back", &both, Some(vec![111])),
        ("db", &both, Some(vec![21, 22])),
        ("tasks.db", &both, Some(vec![21, 22])),
        ("web.1.abc", &both, Some(vec![11])),
        ("web.1.abc.back", &both, Some(vec![111])),
        ("c1", &both, Some(vec![11])),
        ("lone", &both, Some(vec![31])),
        ("tasks.lone", &both, None),
        ("tasks.c1", &both, None),
        ("tasks.", &both, None),
        (".front.net", &both, None),
        ("front.net", &both, None),
        ("other", &both, None),
        ("web", &[], None),
        ("web", &[NetworkId::from_number(3)], None),
    ] {
        assert_eq!(resolve(&zone, networks, name), expected, "{name} on {networks:?}");
    }
}

#[test]
fn addresses_resolve_to_names() {
    let zone = zone();
    let names = |networks: &[NetworkId], last_octet| zone.names_of(networks, ip(last_octet));
    let both = [front(), back()];
    // Only the name of the network is stored in lower case.
    assert_eq!(names(&both, 1).unwrap(), ["Web.front.net"]);
    assert_eq!(names(&both, 11).unwrap(), ["web.1.abc.front.net"]);
    assert_eq!(names(&both, 101).unwrap(), ["web.back"]);
    assert_eq!(names(&[front()], 101), None);
}

#[test]
fn record_sets_are_replaced_and_removed_independently() {
    let mut zone = zone();
    let mut db = record_set("s2", &["db2"], &[2], Vec::new());
    db.version = 5;
    update_front(&mut zone, db.clone());
    assert_eq!(resolve(&zone, &[front()], "db2"), Some(vec![2]));
    assert_eq!(resolve(&zone, &[front()], "db"), None);
    assert_eq!(resolve(&zone, &[front()], "db.1.ghi"), None);
    assert_eq!(zone.names_of(&[front()], ip(21)), None);
    assert_eq!(resolve(&zone, &[front()], "web"), Some(vec![1]));
    // This set has version 1, so it must not replace version 5.
    update_front(&mut zone, record_set("s2", &["old"], &[3], Vec::new()));
    assert_eq!(resolve(&zone, &[front()], "old"), None);
    zone.remove_owners(front(), &[String::from("s2"), String::from("unknown")]);
    assert_eq!(resolve(&zone, &[front()], "db2"), None);
    zone.retain_owners(front(), &HashSet::from([String::from("lone-id")]));
    assert_eq!(resolve(&zone, &[front()], "web"), None);
    assert_eq!(resolve(&zone, &[front()], "lone"), Some(vec![31]));
    zone.remove_owners(front(), &[String::from("lone-id")]);
    // With the last owner, all entries of the indexes are gone.
    let network = &zone.networks[&front()];
    assert!(network.by_name.is_empty() && network.by_address.is_empty());
}

#[test]
fn two_services_may_share_an_alias() {
    let mut zone = zone();
    update_front(&mut zone, record_set("s3", &["api", "www"], &[3], Vec::new()));
    assert_eq!(resolve(&zone, &[front()], "www"), Some(vec![1, 3]));
    zone.remove_owners(front(), &[String::from("s1")]);
    assert_eq!(resolve(&zone, &[front()], "www"), Some(vec![3]));
}

#[test]
fn stopping_tasks_keep_only_their_own_names() {
    let mut zone = zone();
    let mut tasks = vec![task(&["db.1"], 21, NODE_1), task(&["db.2"], 22, NODE_2)];
    tasks[0].is_serving = false;
    let mut db = record_set("s2", &["db"], &[], tasks.clone());
    db.version = 2;
    update_front(&mut zone, db.clone());
    assert_eq!(resolve(&zone, &[front()], "db"), Some(vec![22]));
    assert_eq!(resolve(&zone, &[front()], "tasks.db"), Some(vec![22]));
    assert_eq!(resolve(&zone, &[front()], "db.1"), Some(vec![21]));
    db.version = 3;
    db.tasks[1].is_serving = false;
    update_front(&mut zone, db);
    // The name still exists, so it is not forwarded to external DNS servers like an unknown one.
    assert_eq!(resolve(&zone, &[front()], "db"), Some(vec![]));
}

#[test]
fn tasks_on_dead_nodes_are_omitted_unless_all_are_dead() {
    let mut zone = zone();
    zone.set_down(HashSet::from([NodeId::from_number(NODE_2)]));
    assert_eq!(resolve(&zone, &[front()], "db"), Some(vec![21]));
    assert_eq!(resolve(&zone, &[front()], "db.2.jkl"), Some(vec![22]));
    zone.set_down([NODE_1, NODE_2].map(NodeId::from_number).into());
    assert_eq!(resolve(&zone, &[front()], "db"), Some(vec![21, 22]));
    zone.set_down(HashSet::new());
    assert_eq!(resolve(&zone, &[front()], "tasks.web"), Some(vec![11, 12]));
}

#[test]
fn task_has_only_the_names_of_its_own_service() {
    let own = |name, task| zone().own_addresses(&[front()], name, task);
    assert_eq!(own("db", "jkl"), [ip(22)]);
    assert_eq!(own("db.front.net", "ghi"), [ip(21)]);
    assert!(own("db", "abc").is_empty());
    assert!(own("tasks.db", "jkl").is_empty());
}
