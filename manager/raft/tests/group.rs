//! A Raft group with real connections: replication, failover, membership, partitions.
//!
//! A `Node` is a running member with its server. Its state machine, the `journal`, keeps all
//! applied commands. `wait_for_leader` returns the leader's position in `group.nodes`, and
//! `take_leader` takes its node out of that list. `wait_converged(n)` asserts that all listed
//! members apply the same `n` commands.

mod harness;
mod membership;
mod outage;
mod recovery;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use harness::{Group, Node, TIMEOUT, UNJOINED_ID};
use swarm_raft::{Error, MemberState, Options};
use tokio::task::JoinSet;

/// A timeout that outlasts every test. A test that passes with it has not waited for that timeout.
/// The durations themselves are checked in simulated time, by the package `swarm-tests`.
const NEVER_MS: u64 = 3_600_000;
/// The default of `Options::proposal_bytes_max`, 1.5 MiB.
const PROPOSAL_BYTES_MAX: usize = 1_536 << 10;

/// Runs an asynchronous test. Unlike `#[tokio::test]`, this fails if the test hangs.
fn run(test: impl Future<Output = ()>) {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    builder.worker_threads(2).enable_all().build().unwrap().block_on(async {
        tokio::time::timeout(Duration::from_mins(5), test).await.expect("the test hangs");
    });
}

#[test]
fn proposals_to_any_member_are_replicated() {
    run(async {
        let group = Group::new(3).await;
        let leader = group.wait_for_leader().await;
        for (position, node) in group.nodes.iter().enumerate() {
            let response = node.propose(&format!("from {position}")).await;
            // The journal responds with the number of the command and its text.
            assert_eq!(response, format!("{}. from {position}", position + 1));
            // When `propose` returns, even a follower has applied the entry.
            assert_eq!(node.journal.len(), position + 1);
        }
        assert_eq!(group.wait_converged(3).await, ["from 0", "from 1", "from 2"]);
        let status = group.nodes[leader].status();
        assert_eq!(status.members.len(), 3);
        assert!(status.members.iter().all(|member| member.voter && member.reachable), "{status:?}");
    });
}

#[test]
fn leader_rejects_proposals_that_it_does_not_know() {
    run(async {
        let group = Group::new(3).await;
        let follower = &group.nodes[group.follower_of(group.wait_for_leader().await)];
        // The harness's state machine rejects commands that start with `unknown`.
        let rejected = follower.raft.propose(b"unknown".to_vec()).await;
        match rejected {
            Err(Error::Refused { reason }) => assert!(reason.contains("newer version"), "{reason}"),
            other => panic!("{other:?}"),
        }
        follower.propose("known").await;
        assert_eq!(group.wait_converged(1).await, ["known"]);
    });
}

#[test]
fn proposals_run_in_parallel() {
    run(async {
        let group = Group::new(3).await;
        group.wait_for_leader().await;
        let proposals = (0..300).map(|number| {
            let raft = group.nodes[number % 3].raft.clone();
            async move { raft.propose(number.to_string().into_bytes()).await.unwrap().index }
        });
        let mut indexes = futures::future::join_all(proposals).await;
        indexes.sort_unstable();
        indexes.dedup();
        assert_eq!(indexes.len(), 300, "each proposal has its own index");
        group.wait_converged(300).await;
    });
}

#[test]
fn remaining_members_elect_a_leader_after_a_crash() {
    run(async {
        let mut group = Group::with_options(3, |options| options.leader_wait_ms = NEVER_MS).await;
        group.nodes[0].propose("before").await;
        let leader = group.take_leader().await;
        let old_leader_id = leader.id();
        let dead = leader.kill().await;
        group.nodes[0].propose("after").await;
        assert_eq!(group.wait_converged(2).await, ["before", "after"]);
        let position = group.wait_for_leader().await;
        let status = group.nodes[position].status();
        assert_ne!(status.leader, Some(old_leader_id));

        // The killed member returns as a follower with the complete log.
        group.nodes.push(Node::restart(dead).await);
        assert_eq!(group.wait_converged(2).await, ["before", "after"]);
        assert_eq!(group.nodes[2].id(), old_leader_id);
        group.wait_for_leader().await;
    });
}

#[test]
fn partitioned_leader_rejects_proposals_and_rejoins() {
    run(async {
        // A leader without a quorum must refuse a proposal without waiting for these timeouts.
        let mut group = Group::with_options(3, |options| {
            options.leader_wait_ms = NEVER_MS;
            options.proposal_timeout_ms = NEVER_MS;
        })
        .await;
        group.nodes[0].propose("before").await;
        let leader = group.take_leader().await;
        leader.partition();
        let position = group.wait_for_leader().await;
        group.nodes[position].propose("by the majority").await;

        leader.wait("steps down", |status| !status.is_leader).await;
        assert_eq!(leader.status().leader, None);
        let refused = leader.raft.propose(b"lost".to_vec()).await;
        assert!(matches!(refused, Err(Error::NoLeader)), "{refused:?}");
        let barrier = leader.raft.read_barrier().await;
        assert!(barrier.is_err(), "a partitioned leader cannot confirm a read");

        leader.heal();
        group.nodes.push(leader);
        assert_eq!(group.wait_converged(2).await, ["before", "by the majority"]);
        group.wait_for_leader().await;
        group.nodes[2].propose("healed").await;
        group.wait_converged(3).await;
    });
}

#[test]
fn returning_follower_causes_no_election() {
    run(async {
        let group = Group::new(3).await;
        let leader = group.wait_for_leader().await;
        let follower = group.follower_of(leader);
        let term = group.nodes[leader].status().term;
        group.nodes[follower].partition();
        group.nodes[follower].wait("loses the leader", |status| status.leader.is_none()).await;
        let follower_id = group.nodes[follower].id();
        group.nodes[leader].wait_unreachable(follower_id).await;
        // Long enough for several elections, if there were any.
        tokio::time::sleep(Duration::from_millis(2_500)).await;
        for number in 0..20 {
            group.nodes[leader].propose(&number.to_string()).await;
        }
        group.nodes[follower].heal();
        group.wait_converged(20).await;
        group.nodes[leader].propose("after").await;
        assert_eq!(group.wait_for_leader().await, leader);
        assert_eq!(group.nodes[leader].status().term, term, "no election was held");
    });
}

#[test]
fn restarted_follower_catches_up() {
    run(async {
        let mut group = Group::new(3).await;
        group.nodes[0].propose("one").await;
        let follower = group.take_follower().await;
        let id = follower.id();
        let dead = follower.kill().await;
        for number in 0..50 {
            group.nodes[0].propose(&number.to_string()).await;
        }
        group.nodes.push(Node::restart(dead).await);
        group.wait_converged(51).await;
        assert_eq!(group.nodes[2].id(), id);
        assert_eq!(group.nodes[2].journal.restores(), 0, "the log was enough");
    });
}

#[test]
fn restarted_group_has_all_data() {
    run(async {
        let mut group = Group::new(3).await;
        for number in 0..30 {
            group.nodes[number % 3].propose(&number.to_string()).await;
        }
        let before = group.wait_converged(30).await;
        let mut dead = Vec::new();
        for node in group.nodes.drain(..) {
            dead.push(node.kill().await);
        }
        for node in dead {
            group.nodes.push(Node::restart(node).await);
        }
        group.wait_for_leader().await;
        group.nodes[0].raft.read_barrier().await.unwrap();
        assert_eq!(group.wait_converged(30).await, before);
        group.nodes[1].propose("again").await;
        group.wait_converged(31).await;
    });
}

#[test]
fn new_member_receives_snapshot_after_log_purge() {
    run(async {
        let mut group = Group::with_options(1, |options| {
            options.snapshot_interval = 100;
            options.snapshot_keep_entries = 10;
        })
        .await;
        for number in 0..350 {
            group.nodes[0].propose(&format!("entry {number}")).await;
        }
        group.add_voter().await;
        group.add_voter().await;
        group.nodes[2].propose("last").await;
        group.wait_converged(351).await;
        assert!(group.nodes[1].journal.restores() > 0, "a snapshot was restored");

        // An installed snapshot is durable.
        let dead = group.nodes.remove(1).kill().await;
        let node = Node::restart(dead).await;
        node.wait_applied(351).await;
        group.nodes.push(node);
        group.wait_converged(351).await;
    });
}

#[test]
fn large_states_and_proposals_are_replicated() {
    run(async {
        let mut group = Group::with_options(1, |options| {
            options.snapshot_interval_bytes = 4 << 20;
            options.snapshot_keep_entries = 1;
            // On a busy machine, the large entries below stall the leader for so long that a
            // follower would give up its write.
            options.election_min_ms = 1_500;
            options.election_max_ms = 2_500;
        })
        .await;
        for number in 0..8_u8 {
            group.nodes[0].raft.propose(vec![b'a' + number; PROPOSAL_BYTES_MAX]).await.unwrap();
        }
        let too_large = group.nodes[0].raft.propose(vec![0; PROPOSAL_BYTES_MAX + 1]).await;
        assert!(matches!(too_large, Err(Error::TooLarge { .. })));
        group.add_voter().await;
        group.nodes[1].raft.propose(vec![b'z'; PROPOSAL_BYTES_MAX]).await.unwrap();
        let all = group.wait_converged(9).await;
        assert!(all.iter().all(|command| command.len() == PROPOSAL_BYTES_MAX));
        assert!(group.nodes[1].journal.restores() > 0, "the size caused a snapshot");
        // The member that wrote the snapshots recovers the large entries after a restart. It may
        // not have stored that the ninth is committed.
        let dead = group.nodes.remove(0).kill().await;
        let node = Node::restart(dead).await;
        node.wait_applied(8).await;
        assert_eq!(node.journal.commands()[..8], all[..8]);
    });
}

#[test]
fn leadership_transfer_is_immediate() {
    run(async {
        // No lease and no election timeout ends, so only a transfer can change the leader.
        let group = Group::with_options(3, |options| {
            options.election_min_ms = NEVER_MS;
            options.election_max_ms = NEVER_MS + 1;
        })
        .await;
        for round in 0..3 {
            let leader = group.wait_for_leader().await;
            let term = group.nodes[leader].status().term;
            let successor = group.nodes[group.follower_of(leader)].id();
            group.nodes[leader].raft.transfer_leadership(Some(successor)).await.unwrap();
            group.nodes[leader].propose(&format!("{round}")).await;
            let new_leader = group.wait_for_leader().await;
            assert_eq!(group.nodes[new_leader].id(), successor);
            assert_eq!(group.nodes[new_leader].status().term, term + 1);
        }
        // Only the leader can transfer, and with `None` it selects the successor itself.
        let leader = group.wait_for_leader().await;
        let follower = &group.nodes[group.follower_of(leader)].raft;
        let refused = follower.transfer_leadership(None).await;
        assert!(matches!(refused, Err(Error::NoLeader)), "{refused:?}");
        group.nodes[leader].raft.transfer_leadership(None).await.unwrap();
        assert_ne!(group.wait_for_leader().await, leader);
    });
}

/// With slow connects, requests for votes would time out, and a second election would be needed.
#[test]
fn successor_connects_before_it_requests_votes() {
    run(async {
        let group = Group::new(3).await;
        let leader = group.wait_for_leader().await;
        let term = group.nodes[leader].status().term;
        let successor = group.nodes[group.follower_of(leader)].id();
        group.net.delay_connects(Duration::from_millis(600));
        let transfer = group.nodes[leader].raft.transfer_leadership(Some(successor));
        transfer.await.unwrap();
        let status = group.nodes[group.wait_for_leader().await].status();
        assert_eq!((status.member_id, status.term), (successor, term + 1));
    });
}

/// Restarts each leader as an upgrade does, while clients write through the other members.
#[test]
fn stopping_leader_loses_no_proposal() {
    const WRITERS: usize = 8;
    run(async {
        // On a busy machine, an election can outlast these limits. A lost proposal never returns.
        let without_limits = |options: &mut Options| {
            options.leader_wait_ms = NEVER_MS;
            options.proposal_timeout_ms = NEVER_MS;
        };
        let mut group = Group::with_options(3, without_limits).await;
        let mut written = Vec::new();
        for round in 0..4 {
            let leader = group.take_leader().await;
            let should_stop = Arc::new(AtomicBool::new(false));
            let mut writers = JoinSet::new();
            for writer in 0..WRITERS {
                let raft = group.nodes[writer % 2].raft.clone();
                let should_stop = Arc::clone(&should_stop);
                writers.spawn(async move {
                    let mut own_writes = Vec::new();
                    while !should_stop.load(Ordering::Relaxed) {
                        let data = format!("{round}-{writer}-{}", own_writes.len());
                        let proposed = raft.propose(data.clone().into_bytes()).await;
                        proposed.unwrap_or_else(|error| panic!("{data}: {error}"));
                        own_writes.push(data);
                    }
                    own_writes
                });
            }
            // The leader stops only after the writers have written ten commands each, on average.
            leader.wait_applied(written.len() + 10 * WRITERS).await;
            // Odd rounds skip the transfer, as if it had failed: the others then hold an election.
            if round % 2 == 0 {
                leader.raft.transfer_leadership(None).await.unwrap();
            }
            leader.raft.clone().shutdown().await;
            group.nodes[0].propose(&format!("after {round}")).await;
            written.push(format!("after {round}"));
            should_stop.store(true, Ordering::Relaxed);
            written.extend(writers.join_all().await.into_iter().flatten());
            group.nodes.push(Node::restart(leader.kill().await).await);
        }
        // Each proposal was committed exactly once.
        let mut applied = group.wait_converged(written.len()).await;
        applied.sort_unstable();
        written.sort_unstable();
        assert_eq!(applied, written);
    });
}

#[test]
fn read_barrier_updates_follower() {
    run(async {
        let group = Group::new(3).await;
        let leader = group.wait_for_leader().await;
        let follower = &group.nodes[group.follower_of(leader)];
        for number in 0..50 {
            group.nodes[leader].propose(&number.to_string()).await;
            follower.raft.read_barrier().await.unwrap();
            assert_eq!(follower.journal.len(), number + 1, "the follower is up to date");
        }
    });
}

/// The proposal was not written, so the error must not claim that it may still be committed.
#[test]
fn denied_proposal_reports_the_removal() {
    run(async {
        let group = Group::new(3).await;
        let leader = group.wait_for_leader().await;
        // The leader denies all calls, as it does those of a demoted manager.
        group.net.deny(group.nodes[leader].addr);
        let follower = &group.nodes[group.follower_of(leader)];
        let denied = follower.raft.propose(b"x".to_vec()).await;
        assert!(
            matches!(denied, Err(Error::MemberRemoved { id }) if id == follower.id()),
            "{denied:?}"
        );
    });
}

#[test]
fn proposals_without_quorum_fail() {
    run(async {
        let mut group = Group::with_options(3, |options| {
            options.proposal_timeout_ms = NEVER_MS;
            options.leader_wait_ms = 1_000;
        })
        .await;
        let leader = group.take_leader().await;
        let other = group.nodes.remove(0);
        let dead = [leader.kill().await, other.kill().await];
        let alone = group.nodes.remove(0);
        alone.wait("loses the leader", |status| status.leader.is_none()).await;
        let refused = alone.raft.propose(b"x".to_vec()).await;
        assert!(matches!(refused, Err(Error::NoLeader)), "{refused:?}");
        group.nodes.push(alone);
        for node in dead {
            group.nodes.push(Node::restart(node).await);
        }
        group.wait_for_leader().await;
        group.nodes[0].propose("again").await;
        assert_eq!(group.wait_converged(1).await, ["again"]);
    });
}

#[test]
fn stopped_member_reports_its_state() {
    run(async {
        let mut group = Group::new(1).await;
        let node = group.nodes.remove(0);
        let raft = node.raft.clone();
        let mut status = raft.status();
        node.kill().await;
        let stopped = status.wait_for(|status| status.condition == MemberState::Stopped);
        tokio::time::timeout(TIMEOUT, stopped).await.unwrap().unwrap();
        assert!(matches!(raft.propose(vec![1]).await, Err(Error::Stopped)));
        assert!(raft.add_member(UNJOINED_ID, "unused").await.is_err());
        assert!(raft.read_barrier().await.is_err());
    });
}
