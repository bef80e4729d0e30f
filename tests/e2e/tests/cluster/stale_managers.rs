//! A partitioned manager does not know a worker that joined during the partition. It must not
//! refuse to renew the certificate of that worker, which would then leave the swarm.

use anyhow::ensure;
use harness::demo::MANAGERS;
use harness::{Lab, Node, wait_ok};

const MANAGER_PORT: u16 = 2377;
/// Validity of certificates: long enough for a join, short enough to wait for a renewal.
const VALIDITY: &str = "10s";

/// State and error of a node, in one line.
fn status(node: &Node) -> String {
    let format = "{{.Swarm.LocalNodeState}} {{.Swarm.Error}}";
    node.ctl(&["info", "--format", format]).unwrap()
}

/// The links between a node and others, in both directions.
fn links(node: usize, others: &[usize]) -> impl Iterator<Item = (usize, usize)> {
    others.iter().flat_map(move |other| [(node, *other), (*other, node)])
}

fn partition(lab: &Lab, node: usize, others: &[usize]) {
    links(node, others).for_each(|(from, to)| lab.cut(from, to).unwrap());
}

fn reconnect(lab: &Lab, node: usize, others: &[usize]) {
    links(node, others).for_each(|(from, to)| lab.mend(from, to).unwrap());
}

mod slow {
    use super::*;

    #[test]
    fn worker_survives_renewal_through_a_partitioned_manager() {
        // The minimum, in seconds, is lowered to permit `VALIDITY`.
        let Some(mut lab) = harness::lab_with(&["--cert-expiry-min", "1"]) else { return };
        lab.form_swarm(MANAGERS, 0).unwrap();
        // The swarm starts without workers. This machine joins during the partition.
        let worker_index = lab.add_node().unwrap();
        lab.node(worker_index).start_daemon().unwrap();
        lab.wait_nodes_ready(MANAGERS);
        lab.load_example("1").unwrap();
        // The long grace period keeps the worker's task from being replaced during the partition.
        let update = format!("update --cert-expiry {VALIDITY} --disconnect-grace 10m");
        lab.node(0).run(&update);
        let leader_index = lab.leader();
        let stale = (leader_index + 1) % MANAGERS;
        let healthy: Vec<usize> = (0..MANAGERS).filter(|index| *index != stale).collect();
        partition(&lab, stale, &healthy);

        // The partitioned manager misses this join.
        let leader = lab.node(leader_index);
        let token = leader.run("join-token -q worker");
        let remote = format!("{}:{MANAGER_PORT}", leader.address());
        let worker = lab.node(worker_index);
        worker.ctl(&["join", "--token", token.trim(), &remote]).unwrap();
        let hostname = worker.name();
        let create =
            format!("service create --constraint node.hostname=={hostname} --name web web:1");
        leader.run(&create);
        let pids = worker.container_pids().unwrap();
        assert_eq!(pids.len(), 1);

        // When its certificate is due, the worker reaches only the manager that does not know it.
        partition(&lab, worker_index, &healthy);
        wait_ok("the partitioned manager to respond", || {
            let status = status(worker);
            // `assert!` fails the test at once, whereas `ensure!` causes another attempt.
            assert!(!status.starts_with("inactive"), "the node has left");
            ensure!(status.contains("cannot verify its copy"), status);
            Ok(())
        });
        assert_eq!(worker.container_pids().unwrap(), pids);

        reconnect(&lab, worker_index, &healthy);
        reconnect(&lab, stale, &healthy);
        wait_ok("the worker to renew its certificate", || {
            let status = status(worker);
            ensure!(status.starts_with("active"), status);
            Ok(())
        });
        lab.wait_nodes_ready(MANAGERS + 1);
        assert_eq!(worker.container_pids().unwrap(), pids);
    }
}
