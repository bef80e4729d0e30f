//! A manager that was partitioned decides nothing about nodes that it does not know.

use harness::demo::{Demo, MANAGERS, Silent};
use harness::{Lab, Node, wait_for};

/// Validity of certificates: long enough for a join, short enough to wait for a renewal.
const LIFE: &str = "10s";

/// State and error of a node, in one line.
fn status(node: &Node) -> String {
    let format = "{{.Swarm.LocalNodeState}} {{.Swarm.Error}}";
    node.ctl(&["info", "--format", format]).unwrap()
}

/// Cuts all connections between a node and others, or restores them.
fn partition(lab: &Lab, node: usize, others: &[usize], is_cut: bool) {
    for other in others {
        for (from, to) in [(node, *other), (*other, node)] {
            let changed = if is_cut { lab.cut(from, to) } else { lab.mend(from, to) };
            changed.unwrap();
        }
    }
}

mod slow {
    use super::*;

    #[test]
    fn worker_survives_renewal_through_a_partitioned_manager() {
        let Some(mut lab) = harness::lab_with(&["--cert-expiry-min", "1"]) else {
            return;
        };
        lab.form_swarm(MANAGERS, 0).unwrap();
        let worker = lab.add_node().unwrap();
        lab.node(worker).start_daemon().unwrap();
        let mut silent = Silent;
        let mut demo = Demo::new(&mut lab, &mut silent, None);
        demo.wait_nodes_ready(MANAGERS).unwrap();
        demo.load_images().unwrap();
        // Its task must not be replaced while the worker is partitioned.
        let update = format!("update --cert-expiry {LIFE} --disconnect-grace 10m");
        demo.lab.node(0).run(&update);
        let leader = demo.leader().unwrap();
        let lagging = (leader + 1) % MANAGERS;
        let healthy: Vec<usize> = (0..MANAGERS).filter(|index| *index != lagging).collect();
        partition(demo.lab, lagging, &healthy, true);

        // The partitioned manager misses this join.
        let manager = demo.lab.node(leader);
        let token = manager.ctl(&["join-token", "-q", "worker"]).unwrap();
        let remote = format!("{}:2377", manager.address());
        let node = demo.lab.node(worker);
        node.ctl(&["join", "--token", token.trim(), &remote]).unwrap();
        let hostname = node.name();
        let create =
            format!("service create --constraint node.hostname=={hostname} --name web web:1");
        manager.run(&create);
        let containers = node.container_pids().unwrap();
        assert_eq!(containers.len(), 1);

        // It is the only one that the worker reaches when its certificate must be renewed.
        partition(demo.lab, worker, &healthy, true);
        wait_for("the partitioned manager to respond", || {
            let status = status(node);
            assert!(!status.starts_with("inactive"), "the node has left");
            let has_response = status.contains("cannot verify its copy");
            Ok(if has_response { Ok(()) } else { Err(status) })
        })
        .unwrap();
        assert_eq!(node.container_pids().unwrap(), containers);

        partition(demo.lab, worker, &healthy, false);
        partition(demo.lab, lagging, &healthy, false);
        wait_for("the worker to renew its certificate", || {
            let status = status(node);
            let is_active = status.starts_with("active");
            Ok(if is_active { Ok(()) } else { Err(status) })
        })
        .unwrap();
        demo.wait_nodes_ready(MANAGERS + 1).unwrap();
        assert_eq!(node.container_pids().unwrap(), containers);
    }
}
