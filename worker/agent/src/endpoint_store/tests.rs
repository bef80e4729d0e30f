//! Applying, forwarding and saving the endpoint table.

use executor::testing::NoNetworks;
use types::endpoint_table::{NetworkSettings, Peer};
use types::{Meta, Network, NetworkId, NodeId, SecretBytes};

use super::*;

/// A key that the networks receive, but that must never be in the file.
const GOSSIP_KEY: &[u8] = b"hunter2";

fn network(number: u128) -> Network {
    Network {
        id: NetworkId::from_number(number),
        meta: Meta::default(),
        spec: types::network::NetworkSpec::default(),
        subnets: vec![],
    }
}

fn peer(number: u128) -> Peer {
    Peer {
        node: NodeId::from_number(number),
        index: 7,
        data_path: vec!["192.0.2.7".parse().unwrap()],
        wireguard_keys: vec![],
        alive: true,
        seen_address: None,
        is_relay: false,
    }
}

fn settings(keys: Vec<SecretBytes>) -> NetworkSettings {
    NetworkSettings {
        index: 3,
        data_path_port: 4789,
        proxy: None,
        is_mesh: false,
        obeys_firewall: true,
        wireguard_port: None,
        protected_nodes: vec![],
        gossip_keys: keys,
    }
}

fn settings_with_key() -> Change {
    Change::NetworkSettings((&settings(vec![SecretBytes::new(GOSSIP_KEY.to_vec())])).into())
}

fn contains_gossip_key(bytes: &[u8]) -> bool {
    bytes.windows(GOSSIP_KEY.len()).any(|part| part == GOSSIP_KEY)
}

#[tokio::test(start_paused = true)]
async fn records_are_applied_saved_and_restored() {
    let files = Files::in_memory();
    let networks = Arc::new(NoNetworks::default());
    let mut received = networks.endpoints.subscribe();
    let mut store = EndpointStore::open(files.clone(), networks);
    assert_eq!(*received.borrow_and_update(), None, "no table is known yet");
    let initial_changes = vec![
        Change::UpdateNetwork((&network(1)).into()),
        Change::UpdateNetwork((&network(2)).into()),
        Change::UpdatePeer((&peer(5)).into()),
        settings_with_key(),
    ];
    store.apply(initial_changes, ApplyMode::Replace).await;
    assert!(received.has_changed().unwrap());
    store.apply(vec![Change::RemoveNetwork(network(2).id.to_string())], ApplyMode::Merge).await;
    // An invalid record does not affect the others.
    let broken = proto::objects::Network { id: "no id".to_owned(), ..Default::default() };
    let changes = vec![Change::UpdateNetwork(broken), Change::UpdateNetwork((&network(3)).into())];
    store.apply(changes, ApplyMode::Merge).await;
    let table = received.borrow_and_update().clone().unwrap();
    let ids: Vec<_> = table.networks.keys().copied().collect();
    assert_eq!(ids, [network(1).id, network(3).id]);
    assert_eq!(table.settings.as_ref().unwrap().gossip_keys.len(), 1);
    store.apply(vec![], ApplyMode::Merge).await;
    assert!(!received.has_changed().unwrap(), "nothing has changed");

    store.wait_until_compaction_is_due().await;
    store.compact().await;
    assert!(!contains_gossip_key(&files.read(FILE).unwrap().unwrap()));
    let restarted_networks = Arc::new(NoNetworks::default());
    let received = restarted_networks.endpoints.subscribe();
    let mut store = EndpointStore::open(files, restarted_networks);
    let keyless = EndpointTable { settings: Some(settings(vec![])), ..(*table).clone() };
    assert_eq!(received.borrow().as_deref(), Some(&keyless));
    // A complete set without networks removes all of them.
    store.apply(vec![], ApplyMode::Replace).await;
    assert_eq!(received.borrow().as_deref(), Some(&EndpointTable::default()));
}

#[tokio::test]
async fn invalid_file_is_ignored() {
    let files = Files::in_memory();
    files.write(FILE, b"\xff\xff\xff").unwrap();
    let networks = Arc::new(NoNetworks::default());
    drop(EndpointStore::open(files, networks.clone()));
    assert_eq!(*networks.endpoints.borrow(), None, "opening forwards no table");
}

/// A killed daemon never calls `compact`, so only the changes that `apply` appends are in the file.
#[tokio::test]
async fn killed_daemon_restores_the_table_that_it_has_applied() {
    let files = Files::in_memory();
    let mut store = EndpointStore::open(files.clone(), Arc::new(NoNetworks::default()));
    let saved_peers = || Vec::from_iter(saved_endpoints(&files).unwrap().peers.into_keys());
    let complete_set = vec![Change::UpdatePeer((&peer(1)).into()), settings_with_key()];
    store.apply(complete_set, ApplyMode::Replace).await;
    assert_eq!(saved_peers(), [peer(1).node]);
    let table_len = files.read(FILE).unwrap().unwrap().len();
    let add_peer = Change::UpdatePeer((&peer(2)).into());
    let remove_peer = Change::RemovePeer(peer(1).node.to_string());
    store.apply(vec![settings_with_key(), add_peer, remove_peer], ApplyMode::Merge).await;
    assert_eq!(saved_peers(), [peer(2).node]);

    let bytes = files.read(FILE).unwrap().unwrap();
    assert!(!contains_gossip_key(&bytes));
    // If the file is cut within the appended changes, the complete table before them survives.
    for end in table_len..bytes.len() {
        files.write(FILE, &bytes[..end]).unwrap();
        assert!(saved_peers().contains(&peer(1).node), "cut at {end}");
    }
}

#[tokio::test]
async fn endpoints_do_not_wait_for_a_stalled_disk() {
    let dir = tempfile::tempdir().unwrap();
    let files = Files::in_dir(dir.path());
    let networks = Arc::new(NoNetworks::default());
    let mut store = EndpointStore::open(files.clone(), networks.clone());
    // A write to a FIFO blocks until it has a reader.
    let path = dir.path().join(FILE);
    assert!(std::process::Command::new("mkfifo").arg(&path).status().unwrap().success());
    store.can_append = true;
    for number in [1, 2] {
        store.apply(vec![Change::UpdatePeer((&peer(number)).into())], ApplyMode::Merge).await;
        store.compact().await;
    }
    let applied = networks.endpoints.borrow().clone().unwrap();
    std::fs::read(&path).unwrap();
    assert_eq!(applied.peers.len(), 2);
    store.close().await;
    assert_eq!(saved_endpoints(&files).as_ref(), Some(&*applied));
}
