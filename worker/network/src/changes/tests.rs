//! Deriving only the changed networks gives the same state as deriving all of them.

use nft::source_guard::PortPolicy;
use types::network::{Network, NetworkSpec, Subnet};
use types::{Meta, NodeId};

use super::*;
use crate::desired::desired;
use crate::desired::tests::{container, context, node_inputs, task};
use crate::sandbox::{InterfaceKind, Sandbox};
use crate::state::KernelState;

const NETWORKS: u32 = 4;

/// The inputs of node 1, and its containers.
struct Node {
    inputs: NetworkInputs,
    containers: BTreeMap<TaskId, Arc<Record>>,
    guarded_vnis: BTreeSet<u32>,
}

/// The network with this number, which is also its VXLAN identifier.
fn network(number: u32, mtu: u32) -> Arc<Network> {
    let subnet: ipnet::IpNet = "10.0.1.0/24".parse().unwrap();
    let options = [("mtu".to_owned(), mtu.to_string())].into();
    Arc::new(Network {
        id: NetworkId::from_number(number.into()),
        meta: Meta::default(),
        spec: NetworkSpec { options, ..NetworkSpec::default() },
        subnets: vec![Subnet { subnet, gateway: crate::first_host(subnet), vni: number }],
    })
}

fn toggle<K: Ord, V>(map: &mut BTreeMap<K, V>, key: K, value: V) {
    if map.remove(&key).is_none() {
        map.insert(key, value);
    }
}

impl Node {
    /// Applies the change that the digits of `random` select. There are few addresses, so that
    /// containers and remote tasks often have the same one.
    fn change(&mut self, random: u32) {
        let [kind, number, host, owner] = random.to_be_bytes().map(u32::from);
        let number = 1 + number % NETWORKS;
        let id = NetworkId::from_number(number.into());
        let address = format!("10.0.1.{}/24", 2 + host % 4);
        let table = Arc::make_mut(&mut self.inputs.endpoints);
        match kind % 16 {
            0 => toggle(&mut table.networks, id, network(number, 1400)),
            1 | 2 => drop(table.networks.insert(id, network(number, 1300 + host % 2))),
            3 => {
                let peer = table.peers.get_mut(&NodeId::from_number(2)).unwrap();
                Arc::make_mut(peer).data_path = vec![format!("192.0.2.{host}").parse().unwrap()];
            }
            4 => self.guarded_vnis = &self.guarded_vnis ^ &BTreeSet::from([number]),
            5..9 => {
                let mut sandbox = container((owner % 8).into(), &address);
                let interface = &mut sandbox.interfaces[0];
                (interface.network, interface.is_ingress) = (Some(id), false);
                if let InterfaceKind::Bridge { bridge, .. } = &mut interface.base {
                    *bridge = LinkName::overlay(id);
                }
                let task = sandbox.task;
                toggle(&mut self.containers, task, Arc::new(Record { sandbox, process: None }));
            }
            _ => {
                let mut remote = task((100 + owner % 16).into(), (2 + host % 2).into(), &address);
                remote.attachments[0].network = id;
                toggle(&mut table.tasks, remote.task, Arc::new(remote));
            }
        }
    }
}

#[test]
fn state_of_unchanged_networks_stays_correct() {
    let inputs = node_inputs(NetworkSpec::default(), &[]);
    let mut node = Node { inputs, containers: BTreeMap::new(), guarded_vnis: BTreeSet::new() };
    let encryption = EncryptionState::default();
    let mut state = KernelState::default();
    let mut earlier = None;
    let mut kept_entries = 0;
    // Each step of this xorshift generator is one change.
    let mut random = 1_u32;
    for step in 0..3000 {
        random ^= random << 13;
        random ^= random >> 17;
        random ^= random << 5;
        node.change(random);
        let inputs = Arc::new(node.inputs.clone());
        let running: Vec<_> = node.containers.values().cloned().collect();
        let sandboxes: &[&Sandbox] = &Vec::from_iter(running.iter().map(|record| &record.sandbox));
        let guarded_vnis = &node.guarded_vnis;
        let context = NodeContext { sandboxes, guarded_vnis, ..context(&inputs, &encryption) };
        let basis = Basis::new(context, &inputs, &running, KernelSettings::default());
        let unchanged = earlier.map(|earlier| basis.unchanged_bridges(&earlier));
        state.take_all_but(&unchanged.unwrap_or_default());
        kept_entries += state.tunnel_macs.len();
        state.merge(desired(context, &state));
        let complete = desired(context, &KernelState::default());
        assert_eq!(state, KernelState { policy: PortPolicy::default(), ..complete }, "step {step}");
        earlier = Some(basis);
    }
    assert!(kept_entries > 1000, "most changes must leave other networks alone: {kept_entries}");
}
