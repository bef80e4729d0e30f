//! Changes of the group's members and of their leader.
//!
//! A `Node` is a running member with its server. `wait_for_leader` returns the leader's position in
//! `group.nodes`, and `wait_converged(n)` asserts that all members apply the same `n` commands.

use swarm_raft::{Error, Member, Status};

use super::harness::{Group, Node, UNJOINED_ID};
use super::run;

#[test]
fn members_are_added_and_removed() {
    run(async {
        let mut group = Group::new(1).await;
        group.nodes[0].propose("one").await;
        group.add_voter().await;
        group.add_voter().await;
        group.add_voter().await;
        let voter_count =
            |status: &Status| status.members.iter().filter(|member| member.voter).count();
        let status =
            group.nodes[0].wait("has four voters", |status| voter_count(status) == 4).await;
        assert_eq!(status.members.len(), 4);

        // One follower requests the removal of another, which is notified.
        let removed = group.take_follower().await;
        let follower = group.follower_of(group.wait_for_leader().await);
        group.nodes[follower].raft.remove_member(removed.id()).await.unwrap();
        let status = removed.wait_removed().await;
        assert!(!status.is_leader);
        let refused = removed.raft.propose(b"x".to_vec()).await;
        assert!(matches!(refused, Err(Error::MemberRemoved { .. })), "{refused:?}");

        // Removing a member again succeeds. Removing an unknown ID and adding a removed one fail.
        let raft = &group.nodes[0].raft;
        raft.remove_member(removed.id()).await.unwrap();
        assert!(matches!(raft.remove_member(999).await, Err(Error::UnknownMember { id: 999 })));
        let again = raft.add_member(removed.id(), &removed.addr.to_string()).await;
        assert!(matches!(again, Err(Error::MemberRemoved { .. })), "{again:?}");

        group.nodes[1].propose("two").await;
        assert_eq!(group.wait_converged(2).await, ["one", "two"]);
        assert_eq!(removed.journal.len(), 1, "a removed member gets no further entries");
    });
}

#[test]
fn removed_member_is_notified_when_it_reconnects() {
    run(async {
        let mut group = Group::new(3).await;
        let follower = group.take_follower().await;
        let id = follower.id();
        let dead = follower.kill().await;
        let leader = group.wait_for_leader().await;
        group.nodes[leader].raft.remove_member(id).await.unwrap();
        let restarted = Node::restart(dead).await;
        restarted.wait_removed().await;
        let term = group.nodes[leader].status().term;
        group.nodes[leader].propose("undisturbed").await;
        assert_eq!(group.nodes[leader].status().term, term, "it causes no election");
    });
}

#[test]
fn leader_transfers_leadership_before_removing_itself() {
    run(async {
        let mut group = Group::new(3).await;
        let leader = group.take_leader().await;
        let removal = leader.raft.remove_member(leader.id()).await;
        // The member may learn of its removal before it receives the response.
        assert!(matches!(removal, Ok(()) | Err(Error::MemberRemoved { .. })), "{removal:?}");
        leader.wait_removed().await;
        let new_leader = group.wait_for_leader().await;
        group.nodes[new_leader].propose("after").await;
        assert_eq!(group.nodes[new_leader].status().members.len(), 2);
    });
}

#[test]
fn removal_that_would_lose_quorum_is_rejected() {
    run(async {
        let mut group = Group::new(1).await;
        let alone = &group.nodes[0];
        let refused = alone.raft.remove_member(alone.id()).await;
        assert!(matches!(refused, Err(Error::LastMember { .. })), "{refused:?}");

        group.add_voter().await;
        group.add_voter().await;
        let follower = group.take_follower().await;
        let dead_id = follower.id();
        follower.kill().await;
        let leader = group.wait_for_leader().await;
        group.nodes[leader].wait_unreachable(dead_id).await;
        let survivor = &group.nodes[group.follower_of(leader)];
        // The remaining follower requests its own removal, so the error crosses the network.
        let refused = survivor.raft.remove_member(survivor.id()).await;
        assert!(
            matches!(refused, Err(Error::QuorumLoss { reachable: 1, quorum: 2, .. })),
            "{refused:?}"
        );
        group.nodes[leader].raft.remove_member(dead_id).await.unwrap();
    });
}

#[test]
fn unreachable_member_cannot_be_added() {
    run(async {
        let group = Group::with_options(1, |options| options.health_check_ms = 500).await;
        let raft = &group.nodes[0].raft;
        // The listener is dropped at once, so connections to its address are refused.
        let unused = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        let refused = raft.add_member(UNJOINED_ID, &unused.to_string()).await;
        assert!(matches!(refused, Err(Error::Unreachable { .. })), "{refused:?}");
        // Accepts connections but never responds.
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let refused = raft.add_member(UNJOINED_ID, &silent.local_addr().unwrap().to_string()).await;
        assert!(matches!(refused, Err(Error::Unreachable { .. })), "{refused:?}");
        let message = refused.unwrap_err().to_string();
        assert!(message.contains("500ms"), "the configured limit applies: {message}");
        // Member 6 responds at the address that is given for the new member.
        let other = group.unjoined_node(6).await;
        let refused = raft.add_member(UNJOINED_ID, &other.addr.to_string()).await;
        assert!(matches!(refused, Err(Error::WrongMember { actual: 6, .. })), "{refused:?}");
        assert_eq!(group.nodes[0].status().members.len(), 1, "nothing was changed");
    });
}

#[test]
fn member_address_can_change() {
    run(async {
        let mut group = Group::new(3).await;
        let killed = group.take_follower().await.kill().await;
        // Unlike `restart`, `start` listens at a new address.
        let moved = Node::start(killed.options, killed.net).await;
        assert_ne!(moved.addr, killed.addr);
        let id = moved.id();
        let new_addr = moved.addr.to_string();
        moved.raft.join(&group.nodes[0].addr.to_string(), &new_addr).await.unwrap();
        group.nodes.push(moved);
        group.nodes[0].propose("after").await;
        group.wait_converged(1).await;
        let has_moved =
            |member: &Member| member.id == id && member.addr == new_addr && member.voter;
        let knows_address = |status: &Status| status.members.iter().any(has_moved);
        let status = group.nodes[0].wait("knows the new address", knows_address).await;
        assert_eq!(status.members.len(), 3);
    });
}

/// Adding the third voter needs both previous voters. If the leader stopped in the middle of the
/// change, its successor could not complete it.
#[test]
fn leader_completes_a_change_before_it_transfers_leadership() {
    run(async {
        let mut group = Group::new(2).await;
        let leader = group.wait_for_leader().await;
        let joiner = group.unjoined_node(UNJOINED_ID).await;
        let id = joiner.id();
        let transfer_during_change = async {
            let is_voter = |status: &Status| {
                status.members.iter().any(|member| member.id == id && member.voter)
            };
            group.nodes[leader].wait("begins the promotion", is_voter).await;
            group.nodes[leader].raft.transfer_leadership(None).await.unwrap();
        };
        let leader_addr = group.nodes[leader].addr.to_string();
        let own_addr = joiner.addr.to_string();
        let (joined, ()) =
            tokio::join!(joiner.raft.join(&leader_addr, &own_addr), transfer_during_change);
        joined.unwrap();
        group.nodes.push(joiner);
        group.nodes.remove(leader).kill().await;
        group.nodes[0].propose("after").await;
        group.wait_converged(1).await;
    });
}

#[test]
fn forwarded_timeout_reports_how_long_the_caller_waited() {
    run(async {
        let group = Group::with_options(1, |options| {
            // The leader gives up before the new member does.
            if options.member_id != UNJOINED_ID {
                options.health_check_ms = 2_000;
                options.catch_up_timeout_ms = 1;
            }
        })
        .await;
        // The server of a stopped member answers the health check, but accepts no entries.
        let stopped = group.unjoined_node(UNJOINED_ID).await;
        stopped.raft.clone().shutdown().await;
        let joining = group.unjoined_node(UNJOINED_ID).await;
        let leader_addr = group.nodes[0].addr.to_string();
        let refused = joining.raft.join(&leader_addr, &stopped.addr.to_string()).await;
        assert!(matches!(refused, Err(Error::Timeout { waited_ms: 2_000.., .. })), "{refused:?}");
    });
}
