//! Tables for sessions, heartbeats and grace periods. Letters such as "a" stand for the data of
//! sessions, and the closure of `expire` returns whether a machine answers gossip.

use super::*;

/// A grace period shorter than three heartbeats.
const LIMITS: Limits = Limits {
    heartbeat_period: Duration::from_secs(1),
    disconnect_grace: Duration::from_millis(1500),
    replace_after: None,
};

fn node(number: u128) -> NodeId {
    NodeId::from_number(number)
}

fn secs(start: Instant, secs: f64) -> Instant {
    start + Duration::from_secs_f64(secs)
}

impl Liveness<&'static str> {
    /// Expired nodes, while gossip has never reached any machine.
    fn expired(&mut self, at: Instant) -> Vec<Expired<&'static str>> {
        self.expire(at, LIMITS, |_| None)
    }
}

fn reasons(liveness: &mut Liveness<&'static str>, at: Instant) -> Vec<(NodeId, Reason)> {
    liveness.expired(at).into_iter().map(|expired| (expired.node, expired.reason)).collect()
}

#[test]
fn node_expires_after_three_missed_heartbeats() {
    let start = Instant::now();
    let mut liveness = Liveness::new();
    let registered = liveness.register(node(1), "a", start, LIMITS).unwrap();
    assert!(liveness.heartbeat(node(1), registered.key, secs(start, 1.0), LIMITS));
    assert_eq!(liveness.next_expiry(), Some(secs(start, 4.0)));
    assert!(liveness.expired(secs(start, 3.9)).is_empty());
    let due = liveness.expired(secs(start, 4.0));
    assert_eq!((due[0].reason, due[0].session), (Reason::Heartbeat, Some("a")));
    assert!(!liveness.heartbeat(node(1), registered.key, secs(start, 4.1), LIMITS));
    assert_eq!(reasons(&mut liveness, secs(start, 5.0)).len(), 1, "it is reported again");
    liveness.stop_reporting(node(1));
    assert_eq!(liveness.next_expiry(), None);
}

#[test]
fn longer_grace_applies_to_the_last_heartbeat() {
    let start = Instant::now();
    let mut liveness = Liveness::new();
    liveness.register(node(1), "a", start, LIMITS).unwrap();
    let extended = Limits { disconnect_grace: Duration::from_secs(30), ..LIMITS };
    let mut expire = |at| liveness.expire(secs(start, at), extended, |_| None).len();
    assert_eq!([3.0, 29.9, 30.0].map(&mut expire), [0, 0, 1]);
}

#[test]
fn node_can_reconnect_within_grace_period() {
    let start = Instant::now();
    let mut liveness = Liveness::new();
    let first = liveness.register(node(1), "a", start, LIMITS).unwrap();
    assert!(!first.is_resumed);
    liveness.connection_lost(node(1), first.key, start, LIMITS);
    let second = liveness.register(node(1), "b", secs(start, 1.4), LIMITS).unwrap();
    assert!(second.is_resumed && second.superseded.is_none());
    // The end of the old session does not affect the new one.
    liveness.connection_lost(node(1), first.key, secs(start, 1.4), LIMITS);
    liveness.daemon_stopped(node(1), first.key, secs(start, 1.4), LIMITS);
    assert!(liveness.expired(secs(start, 4.0)).is_empty());
    liveness.connection_lost(node(1), second.key, secs(start, 2.0), LIMITS);
    assert_eq!(reasons(&mut liveness, secs(start, 3.5)), [(node(1), Reason::ConnectionLost)]);
    let third = liveness.register(node(1), "c", secs(start, 3.6), LIMITS).unwrap();
    assert!(!third.is_resumed, "it was down in the meantime");
}

/// How a node fails after a heartbeat at zero seconds.
#[derive(Clone, Copy, Debug)]
enum Silence {
    Heartbeats,
    ConnectionLost { after: f64 },
    Unreachable,
    UnreachableWithoutSession,
    DaemonStopped,
    NewLeader,
}

/// Seconds until the node is down.
fn down_after(silence: Silence, grace: f64, period: f64) -> f64 {
    let limits = Limits {
        heartbeat_period: Duration::from_secs_f64(period),
        disconnect_grace: Duration::from_secs_f64(grace),
        ..LIMITS
    };
    let start = Instant::now();
    let node = node(1);
    let mut liveness = Liveness::new();
    if let Silence::NewLeader = silence {
        liveness.expect(node, start, limits);
    } else {
        let key = liveness.register(node, "a", start, limits).unwrap().key;
        match silence {
            Silence::Heartbeats | Silence::NewLeader => {}
            Silence::ConnectionLost { after } => {
                liveness.connection_lost(node, key, secs(start, after), limits);
            }
            Silence::Unreachable => liveness.unreachable(node, limits),
            Silence::UnreachableWithoutSession => {
                liveness.daemon_stopped(node, key, start, limits);
                liveness.unreachable(node, limits);
            }
            Silence::DaemonStopped => liveness.daemon_stopped(node, key, start, limits),
        }
    }
    let mut at = start;
    // Gossip has noticed that the machine does not answer.
    while liveness.expire(at, limits, |_| Some(false)).is_empty() {
        at = liveness.next_expiry().unwrap();
    }
    at.duration_since(start).as_secs_f64()
}

#[test]
fn disconnect_grace_applies_to_all_failures() {
    use Silence::*;
    // Each row has the seconds until the node is down, for each of the grace periods below.
    for (silence, down_at) in [
        (Heartbeats, [3.0, 10.0, 30.0, 300.0]),
        (ConnectionLost { after: 0.0 }, [1.5, 10.0, 30.0, 300.0]),
        // Detected late: the last heartbeat counts.
        (ConnectionLost { after: 6.0 }, [7.5, 10.0, 30.0, 300.0]),
        (Unreachable, [1.5, 10.0, 30.0, 300.0]),
        (UnreachableWithoutSession, [1.5, 10.0, 30.0, 300.0]),
        (DaemonStopped, [15.0, 15.0, 30.0, 300.0]),
        (NewLeader, [6.0, 10.0, 30.0, 300.0]),
    ] {
        let found = [1.5, 10.0, 30.0, 300.0].map(|grace| down_after(silence, grace, 1.0));
        assert_eq!(found, down_at, "{silence:?}");
    }
}

#[test]
fn long_heartbeat_period_leaves_time_to_reconnect() {
    let grace = 10.0;
    let period = 30.0;
    assert_eq!(down_after(Silence::Heartbeats, grace, period), 90.0);
    let lost = Silence::ConnectionLost { after: 29.0 };
    assert_eq!(down_after(lost, grace, period), 30.5);
}

#[test]
fn unreachable_node_expires_once_unless_it_responds() {
    let start = Instant::now();
    let mut liveness = Liveness::new();
    let registered = liveness.register(node(1), "a", start, LIMITS).unwrap();
    liveness.unreachable(node(1), LIMITS);
    assert!(liveness.heartbeat(node(1), registered.key, secs(start, 1.4), LIMITS));
    assert!(liveness.expired(secs(start, 1.5)).is_empty(), "it sent a heartbeat");
    liveness.unreachable(node(1), LIMITS);
    liveness.unreachable(node(2), LIMITS);
    let due = liveness.expired(secs(start, 2.9));
    let reason = Reason::Unreachable;
    assert_eq!((due[0].reason, due[0].session), (reason, Some("a")));
    assert_eq!(due.len(), 1, "the other node is unknown");
    liveness.unreachable(node(1), LIMITS);
    assert!(liveness.expired(secs(start, 3.0)).is_empty(), "it does not expire twice");
    assert!(!liveness.heartbeat(node(1), registered.key, secs(start, 3.1), LIMITS));
    let again = liveness.register(node(1), "b", secs(start, 3.2), LIMITS);
    assert!(!again.unwrap().is_resumed, "it was down in the meantime");
}

#[test]
fn planned_disconnect_leaves_time_to_replace_daemon() {
    let start = Instant::now();
    let mut liveness = Liveness::new();
    let session = liveness.register(node(1), "a", start, LIMITS).unwrap();
    liveness.daemon_stopped(node(1), session.key, start, LIMITS);
    // The stream ends right after the disconnect message.
    liveness.connection_lost(node(1), session.key, start, LIMITS);
    assert!(liveness.expired(secs(start, 14.9)).is_empty());
    assert_eq!(reasons(&mut liveness, secs(start, 15.0)), [(node(1), Reason::DaemonStopped)]);
}

#[test]
fn leaving_node_expires_immediately() {
    let start = Instant::now();
    let mut liveness = Liveness::new();
    let session = liveness.register(node(1), "a", start, LIMITS).unwrap();
    liveness.left(node(1), session.key, start);
    assert_eq!(reasons(&mut liveness, start), [(node(1), Reason::Left)]);
}

#[test]
fn new_session_replaces_old_one_within_rate_limit() {
    let start = Instant::now();
    let mut liveness = Liveness::new();
    liveness.register(node(1), "a", start, LIMITS).unwrap();
    let second = liveness.register(node(1), "b", start, LIMITS).unwrap();
    assert_eq!(second.superseded, Some("a"));
    assert_eq!(liveness.session(node(1)), Some(&"b"));
    liveness.register(node(1), "c", start, LIMITS).unwrap();
    assert_eq!(
        liveness.register(node(1), "d", secs(start, 7.9), LIMITS).unwrap_err(),
        TooManyRegistrations
    );
    assert_eq!(liveness.session(node(1)), Some(&"c"), "the rejected registration changes nothing");
    liveness.register(node(2), "x", start, LIMITS).unwrap();
    liveness.register(node(1), "e", secs(start, 8.0), LIMITS).unwrap();
}

#[test]
fn nodes_must_register_with_new_leader() {
    let start = Instant::now();
    let mut liveness = Liveness::new();
    for number in 1..=2 {
        liveness.expect(node(number), start, LIMITS);
    }
    let registered = liveness.register(node(1), "a", secs(start, 5.0), LIMITS).unwrap();
    assert!(!registered.is_resumed, "the stored state is unknown and must change to ready");
    // Expecting a node that has already registered changes nothing.
    liveness.expect(node(1), secs(start, 5.5), LIMITS);
    let expire_at = |liveness: &mut Liveness<_>, at, answers| {
        let expired = liveness.expire(secs(start, at), LIMITS, |_| answers).into_iter();
        expired.map(|expiry| (expiry.node, expiry.reason)).collect::<Vec<_>>()
    };
    let due = [(node(2), Reason::Unregistered)];
    assert_eq!(expire_at(&mut liveness, 6.0, Some(false)), due, "its machine failed");
    let mut without_gossip = Liveness::<&str>::new();
    without_gossip.expect(node(2), start, LIMITS);
    for at in [6.0, 9.9] {
        let expired_nodes = expire_at(&mut without_gossip, at, None);
        assert_eq!(expired_nodes, [], "its agent may still wait for its next attempt");
    }
    assert_eq!(expire_at(&mut without_gossip, 10.0, None), due);
    assert_eq!(liveness.remove(node(1)), Some("a"));
    assert!(liveness.expired(secs(start, 60.0)).iter().all(|expired| expired.node != node(1)));
}

/// Losses of a node whose daemon fails after a heartbeat at zero seconds, with the time in seconds.
/// Its machine answers gossip except during the `outages`, which gossip notices a second later.
fn losses(outages: &[std::ops::Range<f64>], until: f64) -> Vec<(f64, Loss)> {
    let limits = Limits {
        heartbeat_period: Duration::from_secs(1),
        disconnect_grace: Duration::from_secs(10),
        ..LIMITS
    };
    let start = Instant::now();
    let node = node(1);
    let mut liveness = Liveness::new();
    let key = liveness.register(node, "a", start, limits).unwrap().key;
    liveness.connection_lost(node, key, start, limits);
    let mut at = start;
    let mut found = vec![];
    while let Some(next) = liveness.next_expiry()
        && at < secs(start, until)
    {
        at = next;
        let now = at.duration_since(start).as_secs_f64();
        let is_silent = outages.iter().any(|outage| outage.contains(&(now - 1.0)));
        for expired in liveness.expire(at, limits, |_| Some(!is_silent)) {
            if !expired.is_repeated {
                found.push((now.round(), expired.loss));
            }
            if expired.loss == Loss::Machine {
                liveness.stop_reporting(node);
            }
        }
    }
    found
}

#[test]
fn only_silent_machines_are_lost() {
    use Loss::{Daemon, Machine};
    assert_eq!(losses(&[], 600.0), [(10.0, Daemon)], "the machine runs");
    assert_eq!(losses(&[0.0..600.0], 600.0), [(10.0, Machine)], "both fail");
    let outages = [8.0..16.0, 50.0..58.0, 100.0..101.0];
    assert_eq!(losses(&outages, 600.0), [(17.0, Daemon)], "each is shorter than the grace");
    assert_eq!(
        losses(&[60.0..600.0], 600.0),
        [(10.0, Daemon), (71.0, Machine)],
        "the machine fails later and has its own grace"
    );
}

#[test]
fn short_grace_does_not_delay_the_detection_of_failed_machines() {
    // Gossip notices the failure after the grace of 1.5 s.
    let start = Instant::now();
    let mut liveness = Liveness::new();
    let session = liveness.register(node(1), "a", start, LIMITS).unwrap();
    liveness.connection_lost(node(1), session.key, start, LIMITS);
    let mut at = start;
    let expired = loop {
        let answers = Some(at < secs(start, 1.8));
        let expired = liveness.expire(at, LIMITS, |_| answers);
        if let Some(expired) = expired.into_iter().next() {
            break expired;
        }
        at = liveness.next_expiry().unwrap();
    };
    assert_eq!(expired.loss, Loss::Machine);
    assert!(at < secs(start, 1.9), "{:?}", at.duration_since(start));
}

#[test]
fn first_check_of_a_lost_node_is_not_late() {
    // A late check means that this manager was suspended, and extends all expiry times.
    let start = Instant::now();
    let mut liveness = Liveness::new();
    let session = liveness.register(node(1), "a", start, LIMITS).unwrap();
    let now = secs(start, 60.0);
    liveness.heartbeat(node(1), session.key, now, LIMITS);
    liveness.connection_lost(node(1), session.key, now, LIMITS);
    assert!(liveness.next_expiry().unwrap() > now);
}

#[test]
fn suspended_manager_extends_expiry_times() {
    let start = Instant::now();
    let mut liveness = Liveness::new();
    liveness.register(node(1), "a", start, LIMITS).unwrap();
    liveness.postpone(Duration::from_secs(7));
    assert!(liveness.expired(secs(start, 9.9)).is_empty());
    assert_eq!(reasons(&mut liveness, secs(start, 10.0)), [(node(1), Reason::Heartbeat)]);
}

#[test]
fn replacements_start_when_heartbeats_and_gossip_are_missing() {
    let limits = Limits {
        disconnect_grace: Duration::from_secs(10),
        replace_after: Some(Duration::from_secs(2)),
        ..LIMITS
    };
    // The second at which gossip notices the failure (`None`: it has never reached the machine),
    // and the losses with their times in whole seconds.
    let table: [(_, &[(u64, Loss)]); 4] = [
        (Some(1), &[(2, Loss::Contact), (10, Loss::Machine)]),
        (Some(60), &[(10, Loss::Daemon), (61, Loss::Contact), (69, Loss::Machine)]),
        (Some(1000), &[(10, Loss::Daemon)]),
        (None, &[(10, Loss::Machine)]),
    ];
    for (noticed, expected) in table {
        let start = Instant::now();
        let mut liveness = Liveness::new();
        let mut losses = vec![];
        liveness.register(node(1), "a", start, limits).unwrap();
        while let Some(at) = liveness.next_expiry().filter(|at| *at < secs(start, 100.0)) {
            let second = at.duration_since(start).as_secs();
            let expired = liveness.expire(at, limits, |_| noticed.map(|noticed| second < noticed));
            let new = expired.iter().filter(|expiry| !expiry.is_repeated);
            losses.extend(new.map(|expiry| (second, expiry.loss)));
        }
        assert_eq!(losses, expected, "{noticed:?}");
    }
}
