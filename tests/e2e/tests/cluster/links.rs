//! Managers on a slow and lossy network.

mod slow {
    use std::time::Duration;

    use harness::{Lab, Node, wait_until};

    const MANAGERS: usize = 3;
    const WRITES: usize = 15;
    const ROUND_TRIP: Duration = Duration::from_millis(500);
    const LOST_PERCENT: u64 = 5;
    /// The timeout factor from which a manager counts as adapted to the slow link.
    const ADAPTED_FACTOR: u32 = 8;

    /// The factor by which a manager has extended its Raft timeouts.
    fn raft_timeout_factor(node: &Node) -> anyhow::Result<u32> {
        let factor = node.ctl(&["info", "--format", "{{.Swarm.RaftTimeoutFactor}}"])?;
        Ok(factor.trim().parse()?)
    }

    fn election_count(lab: &Lab) -> usize {
        let logs = lab.nodes().iter().map(|node| node.log_tail(usize::MAX));
        logs.map(|log| log.matches("became leader").count()).sum()
    }

    #[test]
    fn daemons_keep_their_leader_behind_a_relay_that_delays_and_drops() {
        let Some(mut lab) = harness::lab() else { return };
        lab.form_swarm(MANAGERS, 0).unwrap();
        // All packets between the nodes pass through this relay until the end of the test.
        let _relay = lab.relay(ROUND_TRIP, LOST_PERCENT).unwrap();
        // The sudden delay can cause elections, so they count only after the timeouts have grown.
        for node in lab.nodes() {
            let is_adapted = || {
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
        let managers = list("{{.ManagerStatus}}").unwrap();
        let mut managers: Vec<_> = managers.lines().collect();
        managers.sort_unstable();
        assert_eq!(managers, ["Leader", "Reachable", "Reachable"]);
        // Gossip is too fast for this link, so a lost heartbeat makes a node unknown for a moment.
        let are_ready = || Ok(list("{{.Status}}")? == "Ready\n".repeat(MANAGERS));
        wait_until("all nodes to be ready", are_ready);
    }
}
