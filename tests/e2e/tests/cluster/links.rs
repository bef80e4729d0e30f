//! Managers keep their leader although the network links between them are slow and lossy.

mod slow {
    use std::time::Duration;

    use harness::{Lab, Node, wait_until};

    const MANAGERS: usize = 3;
    const WORKERS: usize = 0;
    const WRITES: usize = 15;
    const ROUND_TRIP: Duration = Duration::from_millis(500);
    const LOST_PERCENT: u64 = 5;
    /// Raft extends its heartbeat interval of 100 ms by this factor, to 1.5 round trips.
    const ADAPTED_FACTOR: u32 = 8;

    /// The factor by which a manager has extended its Raft timeouts.
    fn raft_timeout_factor(node: &Node) -> anyhow::Result<u32> {
        let factor = node.ctl(&["info", "--format", "{{.Swarm.RaftTimeoutFactor}}"])?;
        Ok(factor.trim().parse()?)
    }

    fn election_count(lab: &Lab) -> usize {
        let whole_logs = lab.nodes().iter().map(|node| node.log_tail(usize::MAX));
        whole_logs.map(|log| log.matches("became leader").count()).sum()
    }

    #[test]
    fn daemons_keep_their_leader_behind_a_relay_that_delays_and_drops() {
        let Some(mut lab) = harness::lab() else { return };
        lab.form_swarm(MANAGERS, WORKERS).unwrap();
        // All packets between the nodes pass through this relay until the end of the test.
        let _relay = lab.relay(ROUND_TRIP, LOST_PERCENT).unwrap();
        // The sudden delay can cause elections, so they count only after the timeouts have grown.
        for node in lab.nodes() {
            let is_adapted = || {
                // The manager must also accept a write over the slow link.
                node.ctl(&["node", "update", "--label-add", "link=slow", "self"])?;
                Ok(raft_timeout_factor(node)? >= ADAPTED_FACTOR)
            };
            wait_until("longer timeouts", is_adapted);
        }
        let elections_before = election_count(&lab);
        for number in 0..WRITES {
            let writer = lab.node(number % MANAGERS);
            let reader = lab.node((number + 1) % MANAGERS);
            let name = format!("net{number}");
            writer.run(&format!("network create -d overlay {name}"));
            reader.run(&format!("network inspect {name}"));
        }
        assert_eq!(election_count(&lab), elections_before);
        let list = |format| lab.node(0).ctl(&["node", "ls", "--format", format]);
        let output = list("{{.ManagerStatus}}").unwrap();
        let mut statuses: Vec<_> = output.lines().collect();
        statuses.sort_unstable();
        assert_eq!(statuses, ["Leader", "Reachable", "Reachable"]);
        // The timeouts of gossip are too short for this link, so a node whose heartbeat is lost has
        // the status `Unknown` for a moment.
        let are_ready = || Ok(list("{{.Status}}")? == "Ready\n".repeat(MANAGERS));
        wait_until("all nodes to be ready", are_ready);
    }
}
