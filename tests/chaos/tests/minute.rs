//! One minute of faults, with a fixed seed.

use swarm_chaos::{Schedule, verdict};

/// Yields a trial and overlapping faults: killed daemon and container, power loss and partition.
const SEED: u64 = 37541;

#[test]
fn swarm_keeps_its_guarantees_in_a_minute_of_chaos() {
    if !harness::has_namespaces()
        || !harness::has_package("nft", "nftables")
        || !harness::has_package("iptables", "iptables")
        || !harness::authority::Authority::is_installed()
    {
        return;
    }
    let nodes = 5;
    let minutes = 1;
    let schedule = Schedule::generate(SEED, nodes, minutes, None).unwrap();
    let dir = verdict::run_directory(SEED).unwrap();
    let history = swarm_chaos::run(&schedule, &dir).unwrap();
    assert_eq!(verdict::conclude(&history, &dir).unwrap(), Vec::new());
    assert!(!history.faults.is_empty() && !history.work.is_empty());
    std::fs::remove_dir_all(dir).unwrap();
}
