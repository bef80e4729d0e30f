//! Tables for sessions, heartbeats and grace periods. Letters such as "a" stand for the data of
//! sessions, and the closure of `expire` returns whether a machine answers gossip. Whatever the
//! grace period, a node has 3 heartbeat periods to send one, 6 to register with a new leader (10 s
//! without gossip), 1.5 s to reconnect, 15 s after a planned stop, and 3 registrations per 8 s.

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

fn after(start: Instant, seconds: f64) -> Instant {
    start + Duration::from_secs_f64(seconds)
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
    assert!(liveness.heartbeat(node(1), registered.number, after(start, 1.0), LIMITS));
    assert_eq!(liveness.next_check(), Some(after(start, 4.0)));
    assert!(liveness.expired(after(start, 3.9)).is_empty());
    let due = liveness.expired(after(start, 4.0));
    assert_eq!((due[0].reason, due[0].session), (Reason::Heartbeat, Some("a")));
    assert!(!liveness.heartbeat(node(1), registered.number, after(start, 4.1), LIMITS));
    assert_eq!(reasons(&mut liveness, after(start, 5.0)).len(), 1, "it is reported again");
    liveness.stop_reporting(node(1));
    assert_eq!(liveness.next_check(), None);
}

#[test]
fn longer_grace_applies_to_the_last_heartbeat() {
    let start = Instant::now();
    let mut liveness = Liveness::new();
    liveness.register(node(1), "a", start, LIMITS).unwrap();
    let extended = Limits { disconnect_grace: Duration::from_secs(30), ..LIMITS };
    let mut expire = |seconds| liveness.expire(after(start, seconds), extended, |_| None).len();
    assert_eq!([3.0, 29.9, 30.0].map(&mut expire), [0, 0, 1]);
}

#[test]
fn node_can_reconnect_within_grace_period() {
    let start = Instant::now();
    let mut liveness = Liveness::new();
    let first = liveness.register(node(1), "a", start, LIMITS).unwrap();
    assert!(!first.is_resumed);
    liveness.connection_lost(node(1), first.number, start, LIMITS);
    let second = liveness.register(node(1), "b", after(start, 1.4), LIMITS).unwrap();
    assert!(second.is_resumed && second.superseded.is_none());
    // The end of the old session does not affect the new one.
    liveness.connection_lost(node(1), first.number, after(start, 1.4), LIMITS);
    liveness.daemon_stopped(node(1), first.number, after(start, 1.4), LIMITS);
    assert!(liveness.expired(after(start, 4.0)).is_empty());
    liveness.connection_lost(node(1), second.number, after(start, 2.0), LIMITS);
    assert_eq!(reasons(&mut liveness, after(start, 3.5)), [(node(1), Reason::ConnectionLost)]);
    let third = liveness.register(node(1), "c", after(start, 3.6), LIMITS).unwrap();
    assert!(!third.is_resumed, "it was down in the meantime");
}

/// How a node fails after a heartbeat at zero seconds.
#[derive(Clone, Copy, Debug)]
enum Silence {
    Heartbeats,
    ConnectionLost { at_secs: f64 },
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
    let session = match silence {
        Silence::NewLeader => None,
        _ => Some(liveness.register(node, "a", start, limits).unwrap().number),
    };
    match silence {
        Silence::NewLeader => liveness.await_registration(node, start, limits),
        Silence::Heartbeats => {}
        Silence::ConnectionLost { at_secs } => {
            liveness.connection_lost(node, session.unwrap(), after(start, at_secs), limits);
        }
        Silence::Unreachable => liveness.unreachable(node, limits),
        Silence::UnreachableWithoutSession => {
            liveness.daemon_stopped(node, session.unwrap(), start, limits);
            liveness.unreachable(node, limits);
        }
        Silence::DaemonStopped => liveness.daemon_stopped(node, session.unwrap(), start, limits),
    }
    let mut at = start;
    // Gossip has noticed that the machine does not answer.
    while liveness.expire(at, limits, |_| Some(false)).is_empty() {
        at = liveness.next_check().unwrap();
    }
    at.duration_since(start).as_secs_f64()
}

#[test]
fn disconnect_grace_applies_to_all_failures() {
    use Silence::*;
    let grace_periods = [1.5, 10.0, 30.0, 300.0];
    // Each row has the seconds until the node is down, for each of these grace periods.
    for (silence, down_at) in [
        (Heartbeats, [3.0, 10.0, 30.0, 300.0]),
        (ConnectionLost { at_secs: 0.0 }, [1.5, 10.0, 30.0, 300.0]),
        // Detected late: the last heartbeat counts.
        (ConnectionLost { at_secs: 6.0 }, [7.5, 10.0, 30.0, 300.0]),
        (Unreachable, [1.5, 10.0, 30.0, 300.0]),
        (UnreachableWithoutSession, [1.5, 10.0, 30.0, 300.0]),
        (DaemonStopped, [15.0, 15.0, 30.0, 300.0]),
        (NewLeader, [6.0, 10.0, 30.0, 300.0]),
    ] {
        let found = grace_periods.map(|grace| down_after(silence, grace, 1.0));
        assert_eq!(found, down_at, "{silence:?}");
    }
}

#[test]
fn long_heartbeat_period_leaves_time_to_reconnect() {
    let grace = 10.0;
    let period = 30.0;
    assert_eq!(down_after(Silence::Heartbeats, grace, period), 90.0);
    let lost = Silence::ConnectionLost { at_secs: 29.0 };
    assert_eq!(down_after(lost, grace, period), 30.5);
}

#[test]
fn unreachable_node_expires_once_unless_it_responds() {
    let start = Instant::now();
    let mut liveness = Liveness::new();
    let registered = liveness.register(node(1), "a", start, LIMITS).unwrap();
    liveness.unreachable(node(1), LIMITS);
    assert!(liveness.heartbeat(node(1), registered.number, after(start, 1.4), LIMITS));
    assert!(liveness.expired(after(start, 1.5)).is_empty(), "it sent a heartbeat");
    liveness.unreachable(node(1), LIMITS);
    liveness.unreachable(node(2), LIMITS);
    let due = liveness.expired(after(start, 2.9));
    assert_eq!((due[0].reason, due[0].session), (Reason::Unreachable, Some("a")));
    assert_eq!(due.len(), 1, "the other node is unknown");
    liveness.unreachable(node(1), LIMITS);
    assert!(liveness.expired(after(start, 3.0)).is_empty(), "it does not expire twice");
    assert!(!liveness.heartbeat(node(1), registered.number, after(start, 3.1), LIMITS));
    let again = liveness.register(node(1), "b", after(start, 3.2), LIMITS);
    assert!(!again.unwrap().is_resumed, "it was down in the meantime");
}

#[test]
fn planned_disconnect_leaves_time_to_replace_daemon() {
    let start = Instant::now();
    let mut liveness = Liveness::new();
    let registered = liveness.register(node(1), "a", start, LIMITS).unwrap();
    liveness.daemon_stopped(node(1), registered.number, start, LIMITS);
    // The stream ends right after the disconnect message.
    liveness.connection_lost(node(1), registered.number, start, LIMITS);
    assert!(liveness.expired(after(start, 14.9)).is_empty());
    assert_eq!(reasons(&mut liveness, after(start, 15.0)), [(node(1), Reason::DaemonStopped)]);
}

#[test]
fn leaving_node_expires_immediately() {
    let start = Instant::now();
    let mut liveness = Liveness::new();
    let registered = liveness.register(node(1), "a", start, LIMITS).unwrap();
    liveness.left(node(1), registered.number, start);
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
        liveness.register(node(1), "d", after(start, 7.9), LIMITS).unwrap_err(),
        TooManyRegistrations
    );
    assert_eq!(liveness.session(node(1)), Some(&"c"), "the rejected registration changes nothing");
    liveness.register(node(2), "x", start, LIMITS).unwrap();
    liveness.register(node(1), "e", after(start, 8.0), LIMITS).unwrap();
}

#[test]
fn nodes_must_register_with_new_leader() {
    let start = Instant::now();
    let mut liveness = Liveness::new();
    for number in 1..=2 {
        liveness.await_registration(node(number), start, LIMITS);
    }
    let registered = liveness.register(node(1), "a", after(start, 5.0), LIMITS).unwrap();
    assert!(!registered.is_resumed, "the stored state is unknown and must change to ready");
    // Expecting a node that has already registered changes nothing.
    liveness.await_registration(node(1), after(start, 5.5), LIMITS);
    let expire_at = |liveness: &mut Liveness<_>, seconds, answers| {
        let expired = liveness.expire(after(start, seconds), LIMITS, |_| answers).into_iter();
        expired.map(|expiry| (expiry.node, expiry.reason)).collect::<Vec<_>>()
    };
    let due = [(node(2), Reason::Unregistered)];
    assert_eq!(expire_at(&mut liveness, 6.0, Some(false)), due, "its machine failed");
    let mut without_gossip = Liveness::<&str>::new();
    without_gossip.await_registration(node(2), start, LIMITS);
    for seconds in [6.0, 9.9] {
        let expired_nodes = expire_at(&mut without_gossip, seconds, None);
        assert_eq!(expired_nodes, [], "its agent may still wait for its next attempt");
    }
    assert_eq!(expire_at(&mut without_gossip, 10.0, None), due);
    assert_eq!(liveness.remove(node(1)), Some("a"));
    assert!(liveness.expired(after(start, 60.0)).iter().all(|expired| expired.node != node(1)));
}

/// Losses within 600 s of a node whose daemon fails at zero seconds, with the time in seconds.
/// Its machine answers gossip except during the `outages`, which gossip notices a second later.
fn losses(outages: &[std::ops::Range<f64>]) -> Vec<(f64, Loss)> {
    let limits = Limits {
        heartbeat_period: Duration::from_secs(1),
        disconnect_grace: Duration::from_secs(10),
        ..LIMITS
    };
    let start = Instant::now();
    let node = node(1);
    let mut liveness = Liveness::new();
    let number = liveness.register(node, "a", start, limits).unwrap().number;
    liveness.connection_lost(node, number, start, limits);
    let mut at = start;
    let mut found = vec![];
    while let Some(next) = liveness.next_check()
        && at < after(start, 600.0)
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
    assert_eq!(losses(&[]), [(10.0, Daemon)], "the machine runs");
    assert_eq!(losses(&[0.0..600.0]), [(10.0, Machine)], "both fail");
    let outages = [8.0..16.0, 50.0..58.0, 100.0..101.0];
    assert_eq!(losses(&outages), [(17.0, Daemon)], "each is shorter than the grace");
    assert_eq!(
        losses(&[60.0..600.0]),
        [(10.0, Daemon), (71.0, Machine)],
        "the machine fails later and has its own grace"
    );
}

#[test]
fn short_grace_does_not_delay_the_detection_of_failed_machines() {
    // Gossip notices the failure after the grace of 1.5 s.
    let start = Instant::now();
    let mut liveness = Liveness::new();
    let registered = liveness.register(node(1), "a", start, LIMITS).unwrap();
    liveness.connection_lost(node(1), registered.number, start, LIMITS);
    let mut at = start;
    let loss = loop {
        let answers = Some(at < after(start, 1.8));
        if let Some(expired) = liveness.expire(at, LIMITS, |_| answers).first() {
            break expired.loss;
        }
        at = liveness.next_check().unwrap();
    };
    assert_eq!(loss, Loss::Machine);
    assert!(at < after(start, 1.9), "{:?}", at.duration_since(start));
}

#[test]
fn first_check_of_a_lost_node_is_not_late() {
    // A late check means that this manager was suspended, and extends all expiry times.
    let start = Instant::now();
    let mut liveness = Liveness::new();
    let registered = liveness.register(node(1), "a", start, LIMITS).unwrap();
    let now = after(start, 60.0);
    liveness.heartbeat(node(1), registered.number, now, LIMITS);
    liveness.connection_lost(node(1), registered.number, now, LIMITS);
    assert!(liveness.next_check().unwrap() > now);
}

#[test]
fn suspended_manager_extends_expiry_times() {
    let start = Instant::now();
    let mut liveness = Liveness::new();
    liveness.register(node(1), "a", start, LIMITS).unwrap();
    liveness.postpone(Duration::from_secs(7));
    assert!(liveness.expired(after(start, 9.9)).is_empty());
    assert_eq!(reasons(&mut liveness, after(start, 10.0)), [(node(1), Reason::Heartbeat)]);
}

#[test]
fn replacements_start_when_heartbeats_and_gossip_are_missing() {
    let limits = Limits {
        disconnect_grace: Duration::from_secs(10),
        replace_after: Some(Duration::from_secs(2)),
        ..LIMITS
    };
    // The second at which gossip notices the failure (`None`: it has never reached the machine),
    // and the losses within the first 100 s, with their times in whole seconds.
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
        while let Some(at) = liveness.next_check().filter(|at| *at < after(start, 100.0)) {
            let second = at.duration_since(start).as_secs();
            let answers = noticed.map(|failed_at| second < failed_at);
            let expired = liveness.expire(at, limits, |_| answers);
            let new = expired.iter().filter(|expiry| !expiry.is_repeated);
            losses.extend(new.map(|expiry| (second, expiry.loss)));
        }
        assert_eq!(losses, expected, "{noticed:?}");
    }
}
