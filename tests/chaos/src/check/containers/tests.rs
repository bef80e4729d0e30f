//! Histories of containers that the checkers accept and reject.
//!
//! Each case changes a healthy history in which container `N` runs on node `N`: 0 and 1 are web
//! tasks, 2 is the worker, 3 the database and 4 a local container. Added containers count from 5.
//! Times are seconds. `add_fault` and `add_work` take a node, a start and an end, `start_container`
//! a node and a time, and `stop_container` a container and a time.

use super::*;
use crate::check::testing::{
    accepts, add_fault, add_work, failed, lose_leader, secs, start_container, stop_container,
    unknown,
};

#[test]
fn second_database_is_rejected() {
    for (first_end, is_valid) in [(20, true), (21, false)] {
        let is_accepted = accepts(check_volume, |history| {
            stop_container(history, 3, first_end);
            start_container(history, Role::Database, 4, 20);
        });
        assert_eq!(is_accepted, is_valid, "{first_end}");
    }
}

#[test]
fn reader_on_another_node_than_the_database_is_rejected() {
    for (node, is_valid) in [(3, true), (4, false)] {
        let is_accepted = accepts(check_volume, |history| {
            start_container(history, Role::Reader, node, 20);
        });
        assert_eq!(is_accepted, is_valid, "{node}");
    }
}

#[test]
fn only_some_faults_stop_a_container() {
    use FaultKind::{KillContainer, KillDaemon, KillDataPath, Partition, PowerLoss};
    // The faults of node 1 begin at 10 s.
    for (kinds, fault_end, container, stop_at, is_valid) in [
        (vec![], 10, 1, 10, false),
        (vec![KillContainer], 10, 1, 10, true),
        (vec![KillContainer], 10, 0, 10, false),
        (vec![PowerLoss], 12, 1, 10, true),
        (vec![PowerLoss], 30, 0, 31, false),
        (vec![KillDaemon], 30, 1, 31, false),
        (vec![KillDataPath], 30, 1, 31, false),
        (vec![KillDaemon, KillDataPath], 30, 1, 31, true),
        (vec![Partition], 14, 1, 16, false),
        (vec![Partition], 30, 1, 31, true),
        (vec![Partition], 30, 1, 60, false),
    ] {
        let is_accepted = accepts(check_stops, |history| {
            for kind in &kinds {
                add_fault(history, *kind, 1, 10, fault_end);
            }
            stop_container(history, container, stop_at);
        });
        assert_eq!(is_accepted, is_valid, "{kinds:?} {fault_end} {container} {stop_at}");
    }
}

#[test]
fn early_replacement_may_stop_when_the_node_returns() {
    assert!(accepts(check_stops, |history| {
        add_fault(history, FaultKind::Partition, 1, 10, 14);
        start_container(history, Role::Web, 2, 12);
        stop_container(history, 5, 16);
    }));
}

#[test]
fn work_stops_only_its_containers() {
    for (kind, outcome, container, at, is_valid) in [
        (WorkKind::Deploy, Outcome::Done, 0, 12, true),
        (WorkKind::Deploy, Outcome::Done, 3, 12, false),
        (WorkKind::Deploy, Outcome::Done, 0, 60, false),
        (WorkKind::Deploy, unknown(), 0, 60, true),
        (WorkKind::Deploy, failed(), 0, 12, false),
        (WorkKind::Drain, Outcome::Done, 1, 12, true),
        (WorkKind::Drain, Outcome::Done, 0, 12, false),
        (WorkKind::RotateCa, Outcome::Done, 1, 12, false),
    ] {
        let is_accepted = accepts(check_stops, |history| {
            add_work(history, kind, 1, 10, 15).outcome = outcome.clone();
            stop_container(history, container, at);
        });
        assert_eq!(is_accepted, is_valid, "{kind:?} {outcome} {container} {at}");
    }
}

#[test]
fn only_the_database_waits_for_a_lost_node() {
    for (role, node, has_leader, replaced_at, is_valid) in [
        (Role::Worker, 2, true, 13, true),
        (Role::Worker, 2, true, 42, false),
        (Role::Worker, 2, false, 42, true),
        (Role::Web, 1, true, 42, false),
        (Role::Database, 3, true, 42, true),
        (Role::Database, 3, true, 70, false),
    ] {
        let is_accepted = accepts(check_replacements, |history| {
            add_fault(history, FaultKind::PowerLoss, node, 10, 40);
            stop_container(history, node, 10);
            start_container(history, role, node, replaced_at);
            if !has_leader {
                lose_leader(history, 10, 40);
            }
        });
        assert_eq!(is_accepted, is_valid, "{role:?} {has_leader} {replaced_at}");
    }
}

#[test]
fn stop_first_update_waits_until_a_lost_node_is_down() {
    for (role, node, kind, replaced_at, is_valid) in [
        (Role::Worker, 2, WorkKind::RotateSecret, 21, true),
        (Role::Worker, 2, WorkKind::RotateSecret, 30, false),
        (Role::Worker, 2, WorkKind::Backup, 21, false),
        (Role::Web, 1, WorkKind::RotateSecret, 21, false),
    ] {
        let is_accepted = accepts(check_replacements, |history| {
            add_work(history, kind, 0, 9, replaced_at);
            add_fault(history, FaultKind::PowerLoss, node, 10, 40);
            stop_container(history, node, 10);
            start_container(history, role, node, replaced_at);
        });
        assert_eq!(is_accepted, is_valid, "{role:?} {kind:?} {replaced_at}");
    }
}

#[test]
fn stop_first_update_waits_longer_if_most_nodes_are_silent() {
    for (lost_nodes, is_valid) in [(2..4, false), (2..5, true)] {
        let is_accepted = accepts(check_replacements, |history| {
            add_work(history, WorkKind::RotateSecret, 0, 9, 41);
            for node in lost_nodes.clone() {
                add_fault(history, FaultKind::PowerLoss, node, 10, 40);
            }
            stop_container(history, 2, 10);
            start_container(history, Role::Worker, 2, 41);
        });
        assert_eq!(is_accepted, is_valid, "{lost_nodes:?}");
    }
}

#[test]
fn only_a_leader_that_has_booted_waits_for_a_node_without_power() {
    for (booted, is_valid) in [(0, true), (4, false)] {
        let is_accepted = accepts(check_replacements, |history| {
            add_fault(history, FaultKind::PowerLoss, booted, 10, 12);
            add_fault(history, FaultKind::PowerLoss, 1, 10, 40);
            stop_container(history, 1, 10);
            start_container(history, Role::Web, 1, 41);
        });
        assert_eq!(is_accepted, is_valid, "{booted}");
    }
}

#[test]
fn scaling_is_not_a_shortage() {
    assert!(accepts(check_replacements, |history| {
        history.web_replicas.extend([(secs(10), 4), (secs(40), 1)]);
        stop_container(history, 1, 41);
    }));
}

#[test]
fn stopped_local_container_must_not_return() {
    for (outcome, has_start_command, runs_again, is_valid) in [
        (Outcome::Done, false, false, true),
        (Outcome::Done, false, true, false),
        (Outcome::Done, true, true, true),
        (Outcome::Done, true, false, false),
        (unknown(), false, true, true),
        (unknown(), false, false, true),
        (failed(), false, false, false),
    ] {
        let is_accepted = accepts(check_local, |history| {
            add_work(history, WorkKind::StopLocal, 4, 10, 11).outcome = outcome.clone();
            stop_container(history, 4, 11);
            if has_start_command {
                add_work(history, WorkKind::StartLocal, 4, 29, 31);
            }
            if runs_again {
                start_container(history, Role::Local, 4, 30);
            }
        });
        assert_eq!(is_accepted, is_valid, "{outcome} {has_start_command} {runs_again}");
    }
}

#[test]
fn work_stops_one_member_at_a_time() {
    // The member on node 0 stops at 10 s, and its successor starts at 20 s.
    for (second_stop, is_valid) in [(15, false), (25, true)] {
        let is_accepted = accepts(check_members, |history| {
            let first = history.containers.len();
            for (node, at) in [(0, 0), (1, 0), (2, 0), (3, 20)] {
                start_container(history, Role::Member, node, at);
            }
            for (index, at) in [(first, 10), (first + 1, second_stop)] {
                history.containers[index].terminated = Some(secs(at));
                stop_container(history, index, at);
            }
        });
        assert_eq!(is_accepted, is_valid, "{second_stop}");
    }
}
