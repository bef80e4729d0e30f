//! Notifies the watchdog of systemd as long as no essential loop hangs: those of the node, the
//! agent and the leader.

use std::collections::BTreeMap;
use std::sync::Arc;

use arc_swap::ArcSwapOption;
use manager::ManagerMonitor;
use sd_notify::NotifyState;
use tokio::time::MissedTickBehavior;
use types::Activity;

use crate::process::service_manager::notify;

/// A tick notifies systemd. There are several per time limit, so a late one causes no restart.
const TICKS_PER_LIMIT: u32 = 4;
/// Maximum number of ticks for a step, in which a loop handles one event: 3 times systemd's limit.
const STEP_TICKS_MAX: u32 = 3 * TICKS_PER_LIMIT;
/// Like [`STEP_TICKS_MAX`], for the loop that starts and stops the parts of the node. Reading a
/// large state from a slow disk takes time.
const NODE_STEP_TICKS_MAX: u32 = 10 * TICKS_PER_LIMIT;

/// Detects loops that hang. It counts ticks and ignores the time, because a suspended or overloaded
/// daemon delays ticks and loops alike.
#[derive(Debug, Default)]
struct HangDetector {
    /// By name of the loop: the number of its current step, and how many ticks that has lasted.
    steps: BTreeMap<&'static str, (u64, u32)>,
}

/// The name of a loop, its activity, and the maximum number of ticks for one of its steps.
type Loop = (&'static str, Activity, u32);

impl HangDetector {
    /// Records a tick. Returns the loops that hang.
    fn tick(&mut self, loops: impl IntoIterator<Item = Loop>) -> Vec<&'static str> {
        let previous = std::mem::take(&mut self.steps);
        let mut hanging = vec![];
        for (name, activity, ticks_max) in loops {
            // A loop that waits for an event has no step.
            let Some(step) = activity.step() else { continue };
            let ticks = match previous.get(name) {
                Some((previous_step, ticks)) if *previous_step == step => ticks + 1,
                Some(_) | None => 0,
            };
            if ticks > ticks_max {
                hanging.push(name);
            }
            self.steps.insert(name, (step, ticks));
        }
        hanging
    }
}

/// Notifies systemd regularly, if its watchdog is enabled and no loop hangs. Must run on the same
/// threads as the daemon: if all of them are blocked, systemd restarts the daemon as well.
pub(crate) async fn run(
    node_activity: Activity,
    agent_activity: Activity,
    manager: Arc<ArcSwapOption<ManagerMonitor>>,
) {
    let Some(limit) = sd_notify::watchdog_enabled() else { return std::future::pending().await };
    let mut interval = tokio::time::interval(limit / TICKS_PER_LIMIT);
    // Ticks in quick succession after a pause would leave the loops no time to continue.
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut detector = HangDetector::default();
    let mut reported_hanging = vec![];
    loop {
        interval.tick().await;
        let mut loops = vec![
            ("node", node_activity.clone(), NODE_STEP_TICKS_MAX),
            ("agent", agent_activity.clone(), STEP_TICKS_MAX),
        ];
        if let Some(manager) = &*manager.load() {
            let leader_loops = manager.activities();
            loops.extend(leader_loops.map(|(name, activity)| (name, activity, STEP_TICKS_MAX)));
        }
        let hanging = detector.tick(loops);
        if hanging.is_empty() {
            notify(NotifyState::Watchdog);
        } else if hanging != reported_hanging {
            tracing::error!(loops = ?hanging, "the daemon hangs, systemd will restart it");
        }
        reported_hanging = hanging;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_loops_that_remain_in_a_step_hang() {
        let busy = Activity::default();
        let idle = Activity::default();
        let stuck = Activity::default();
        let loops = || {
            [("busy", &busy), ("idle", &idle), ("stuck", &stuck)]
                .map(|(name, activity)| (name, activity.clone(), STEP_TICKS_MAX))
        };
        let mut detector = HangDetector::default();
        let step = stuck.begin();
        for _ in 0..=STEP_TICKS_MAX {
            // The busy loop is in a new step at each tick, and the stuck one stays in its first.
            let _busy = busy.begin();
            assert!(detector.tick(loops()).is_empty());
        }
        let _busy = busy.begin();
        assert_eq!(detector.tick(loops()), ["stuck"]);
        drop(step);
        assert!(detector.tick(loops()).is_empty());
        // A new step has the full time.
        let _step = stuck.begin();
        assert!(detector.tick(loops()).is_empty());
    }
}
