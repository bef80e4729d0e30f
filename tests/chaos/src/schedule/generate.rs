//! Derives a schedule from a seed.

use std::time::Duration;

use anyhow::{Context, Result};
use harness::Random;

use super::{
    Action, FAILOVER, FaultKind, POSTGRES_CLUSTER, POSTGRES_LOG, Schedule, Step, Target, WorkKind,
};

/// The names of `--faults`.
const FAULTS: [(&str, FaultKind); 19] = [
    ("kill-daemon", FaultKind::KillDaemon),
    ("stop-daemon", FaultKind::StopDaemon),
    ("pause-daemon", FaultKind::PauseDaemon),
    ("kill-shim", FaultKind::KillShim),
    ("pause-shim", FaultKind::PauseShim),
    ("kill-data-path", FaultKind::KillDataPath),
    ("pause-data-path", FaultKind::PauseDataPath),
    ("kill-container", FaultKind::KillContainer),
    ("pause-container", FaultKind::PauseContainer),
    ("power-loss", FaultKind::PowerLoss),
    ("lost-disk", FaultKind::LostDisk),
    ("upgrade", FaultKind::Upgrade),
    ("partition", FaultKind::Partition),
    ("one-way-partition", FaultKind::OneWayPartition),
    ("changing-partition", FaultKind::ChangingPartition),
    ("loss", FaultKind::Loss),
    ("delay", FaultKind::Delay),
    ("full-disk", FaultKind::FullDisk),
    ("clock-jump", FaultKind::ClockJump),
];

/// The kinds of work. Two kinds in one entry alternate, so that the second reverts the first.
const WORK: [&[WorkKind]; 20] = [
    &[WorkKind::Deploy],
    &[WorkKind::DeployBad],
    &[WorkKind::DeploySilent],
    &[WorkKind::Rollback],
    &[WorkKind::Scale],
    &[WorkKind::Canary],
    &[WorkKind::Withdraw],
    &[WorkKind::TryHanging],
    &[WorkKind::ChangeInTrial],
    &[WorkKind::Autoscale],
    &[WorkKind::Rebalance],
    &[WorkKind::RotateSecret],
    &[WorkKind::RotateCa],
    &[WorkKind::Drain],
    &[WorkKind::MoveVolume],
    &[WorkKind::Promote, WorkKind::Demote],
    &[WorkKind::Remove, WorkKind::Join],
    &[WorkKind::Prune],
    &[WorkKind::Backup],
    &[WorkKind::StopLocal, WorkKind::StartLocal],
];

/// Work that restarts a node, and so has its own times.
const MAINTENANCE: [WorkKind; 2] = [WorkKind::UpgradeNode, WorkKind::RebootNode];

impl Schedule {
    /// The schedule of a seed. `faults` is a list of names with commas; by default, all are used.
    ///
    /// # Errors
    /// If a name is unknown.
    pub fn generate(seed: u64, nodes: usize, minutes: u64, faults: Option<&str>) -> Result<Self> {
        let mut generator = Generator { random: Random::new(seed), nodes, steps: Vec::new() };
        if faults == Some(FAILOVER) {
            generator.add_long_outages(minutes);
        } else if matches!(faults, Some(POSTGRES_CLUSTER | POSTGRES_LOG)) {
            // A lost disk needs a command, and this run has none of the usual work.
            let mut kinds = parse_faults(None)?;
            kinds.retain(|kind| *kind != FaultKind::LostDisk);
            generator.add_faults(minutes, &kinds);
            generator.steps.retain(|step| matches!(step.action, Action::Fault { .. }));
        } else {
            generator.add_work(minutes);
            generator.add_faults(minutes, &parse_faults(faults)?);
            generator.add_maintenance(minutes);
            generator.add_address_changes(minutes);
        }
        let mut steps = generator.steps;
        steps.sort_by_key(|step| step.at);
        for (id, step) in steps.iter_mut().enumerate() {
            step.id = id;
        }
        let length = Duration::from_secs(minutes * 60);
        Ok(Self { seed, nodes, length, faults: faults.map(str::to_owned), steps })
    }
}

fn parse_faults(list: Option<&str>) -> Result<Vec<FaultKind>> {
    let parse = |name: &str| {
        let found = FAULTS.iter().find(|(known, _)| *known == name);
        found.map(|(_, kind)| *kind).with_context(|| {
            let names = FAULTS.map(|(known, _)| known).join(", ");
            format!("invalid --faults {name:?}: use none, {FAILOVER}, {POSTGRES_CLUSTER}, {POSTGRES_LOG}, or some of {names}")
        })
    };
    match list {
        Some("none") => Ok(Vec::new()),
        Some(list) => list.split(',').map(parse).collect(),
        None => {
            // Power losses are drawn more often, because they have the most variants.
            let mut kinds = vec![FaultKind::PowerLoss; 3];
            kinds.extend(FAULTS.map(|(_, kind)| kind));
            Ok(kinds)
        }
    }
}

struct Generator {
    random: Random,
    nodes: usize,
    steps: Vec<Step>,
}

impl Generator {
    /// A random multiple of 0.1 s below `max` seconds, raised to at least `min` seconds.
    fn random_seconds(&mut self, min: u64, max: usize) -> Duration {
        let tenths = self.random.below(max * 10) as u64;
        Duration::from_millis(tenths * 100).max(Duration::from_secs(min))
    }

    /// A random index below `count`. `deck` has those that were not drawn yet: no index repeats
    /// until all were drawn, so that short runs cover many kinds.
    fn draw(&mut self, deck: &mut Vec<usize>, count: usize) -> usize {
        if deck.is_empty() {
            deck.extend(0..count);
        }
        let position = self.random.below(deck.len());
        deck.swap_remove(position)
    }

    fn push(&mut self, at: Duration, action: Action) {
        self.steps.push(Step { id: 0, at, action }); // `generate` numbers the steps after sorting.
    }

    fn push_work(&mut self, at: Duration, kind: WorkKind) {
        let choice = self.random.below(1 << 20); // Enough bits to select a manager, API and node.
        self.push(at, Action::Work { kind, choice });
    }

    fn push_fault(&mut self, at: Duration, kind: FaultKind, target: Target, lasts: Duration) {
        self.push(at, Action::Fault { kind, target, lasts });
    }

    /// Adds work every 5 to 16 s, from the second 2 until 5 s before the end.
    fn add_work(&mut self, minutes: u64) {
        let mut deck = Vec::new();
        let mut draws = [0_usize; WORK.len()];
        let mut at = Duration::from_secs(2);
        while at.as_secs() + 5 < minutes * 60 {
            let index = self.draw(&mut deck, WORK.len());
            let kinds = WORK[index];
            // With at most three nodes, all are managers, and none may be demoted or removed.
            if self.nodes <= 3 && matches!(kinds[0], WorkKind::Promote | WorkKind::Remove) {
                continue;
            }
            self.push_work(at, kinds[draws[index] % kinds.len()]);
            draws[index] += 1;
            at += self.random_seconds(5, 16);
        }
    }

    /// Adds an upgrade and a reboot to each cycle of [`Self::add_faults`], in a random order. One
    /// begins with its second group of faults, and the other in its quiet minute.
    fn add_maintenance(&mut self, minutes: u64) {
        let mut deck = Vec::new();
        for minute in (0..minutes).filter(|minute| minute % 3 != 0) {
            let kind = MAINTENANCE[self.draw(&mut deck, MAINTENANCE.len())];
            self.push_work(Duration::from_secs(minute * 60), kind);
        }
    }

    /// Gives a manager another address during the first group of faults of each cycle but the first.
    /// The change excuses all failed requests, which would leave little to check in a short run.
    fn add_address_changes(&mut self, minutes: u64) {
        for minute in (3..minutes).step_by(3) {
            self.push_work(Duration::from_secs(minute * 60 + 10), WorkKind::Advertise);
        }
    }

    /// Adds faults in cycles of three minutes. The last minute is quiet, because most promises
    /// about requests and containers can only be checked without other faults.
    ///
    /// - Minute 0: 3 to 6 overlapping faults start at 3 to 23 s, and a disk is lost at 44 s.
    /// - Minute 1: another such group, and a full disk at 46 s.
    /// - Minute 2: the node of the application's database loses its power from 35 to 55 s.
    fn add_faults(&mut self, minutes: u64, kinds: &[FaultKind]) {
        if kinds.contains(&FaultKind::LostDisk) {
            // Between two groups of faults, so that the restore can end before the next one.
            for minute in (0..minutes).step_by(3) {
                let at = Duration::from_secs(minute * 60 + 44);
                self.push_fault(at, FaultKind::LostDisk, Target::Database, Duration::from_secs(3));
            }
        }
        let may_kill_daemon = kinds.contains(&FaultKind::KillDaemon);
        let mut group_kinds = kinds.to_vec();
        group_kinds.retain(|kind| *kind != FaultKind::LostDisk); // It has its own times above.
        let mut deck = Vec::new();
        for minute in (0..minutes).filter(|minute| minute % 3 != 2 && !group_kinds.is_empty()) {
            for _ in 0..3 + self.random.below(4) {
                let kind = group_kinds[self.draw(&mut deck, group_kinds.len())];
                let at = Duration::from_secs(minute * 60 + 3) + self.random_seconds(0, 20);
                self.add_fault(at, kind, may_kill_daemon);
            }
        }
        if kinds.contains(&FaultKind::FullDisk) {
            // After the group, so that no fault hinders the container stop that `add_fault` adds.
            for minute in (1..minutes).step_by(3) {
                let at = Duration::from_secs(minute * 60 + 46);
                self.add_fault(at, FaultKind::FullDisk, may_kill_daemon);
            }
        }
        if kinds.contains(&FaultKind::PowerLoss) {
            // Other services must heal while the database waits for its node.
            for minute in (2..minutes).step_by(3) {
                let at = Duration::from_secs(minute * 60 + 35);
                let lasts = Duration::from_secs(20);
                self.push_fault(at, FaultKind::PowerLoss, Target::Database, lasts);
            }
        }
    }

    /// Adds cycles of five minutes, in each of which the database's node is away for longer than its
    /// lease. Short faults hit the backups before that, and the leader while it counts the time.
    fn add_long_outages(&mut self, minutes: u64) {
        use FaultKind::{KillDaemon, OneWayPartition, Partition, PauseDaemon, PowerLoss};
        let kinds = [Partition, KillDaemon, PauseDaemon, OneWayPartition, PowerLoss];
        let mut deck = Vec::new();
        for minute in (0..minutes).step_by(5) {
            let after = |seconds: u64| Duration::from_secs(minute * 60 + seconds);
            for (start, target) in
                [(1, Target::Database), (1, Target::Leader), (40, Target::Leader)]
            {
                let kind = kinds[self.random.below(kinds.len())];
                let at = after(start) + self.random_seconds(0, 10);
                let lasts = self.random_seconds(2, 8);
                self.push_fault(at, kind, target, lasts);
            }
            // After a loss of power, no copy could be live, so that is the least interesting kind.
            let kind = kinds[self.draw(&mut deck, kinds.len() - 1)];
            self.push_fault(after(35), kind, Target::Database, Duration::from_secs(230));
        }
    }

    /// Adds a fault with a random target and duration, and the work that belongs to a full disk.
    fn add_fault(&mut self, at: Duration, kind: FaultKind, may_kill_daemon: bool) {
        // Of eight faults, one hits all nodes, two the leader, two the database and three any node.
        let target = match self.random.below(8) {
            0 => Target::All,
            1 | 2 => Target::Leader,
            3 | 4 => Target::Database,
            _ => Target::Node(self.random.below(self.nodes)),
        };
        let seconds = Duration::from_secs;
        let lasts = match kind {
            FaultKind::KillShim | FaultKind::KillDataPath | FaultKind::KillContainer => seconds(0),
            FaultKind::FullDisk => self.random_seconds(12, 20),
            _ => self.random_seconds(2, 20),
        };
        self.push_fault(at, kind, target, lasts);
        if kind == FaultKind::FullDisk {
            // Only a restart shows whether a change on a full disk was stored.
            self.push_work(at + seconds(2), WorkKind::StopLocal);
            if may_kill_daemon {
                self.push_fault(at + seconds(7), FaultKind::KillDaemon, target, seconds(1));
            }
            self.push_work(at + lasts + seconds(10), WorkKind::StartLocal);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn faults(schedule: &Schedule) -> Vec<FaultKind> {
        let kinds = schedule.steps.iter().filter_map(|step| match step.action {
            Action::Fault { kind, .. } => Some(kind),
            Action::Work { .. } => None,
        });
        kinds.collect()
    }

    #[test]
    fn schedule_follows_from_the_seed() {
        let steps = |seed| Schedule::generate(seed, 5, 2, None).unwrap().steps;
        assert_eq!(steps(1), steps(1));
        assert_ne!(steps(1), steps(2));
    }

    #[test]
    fn ten_minutes_contain_all_faults_and_all_work() {
        for seed in 0..20 {
            let schedule = Schedule::generate(seed, 5, 10, None).unwrap();
            let injected = faults(&schedule);
            for (name, kind) in FAULTS {
                assert!(injected.contains(&kind), "seed {seed} lacks {name}");
            }
            for expected in
                WORK.concat().into_iter().chain(MAINTENANCE).chain([WorkKind::Advertise])
            {
                let is_scheduled = schedule.steps.iter().any(
                    |step| matches!(step.action, Action::Work { kind, .. } if kind == expected),
                );
                assert!(is_scheduled, "seed {seed} lacks {expected:?}");
            }
        }
    }

    #[test]
    fn list_selects_the_faults() {
        let generate = |list| Schedule::generate(1, 5, 1, Some(list));
        let injected = faults(&generate("full-disk").unwrap());
        assert!(injected.len() >= 3);
        assert!(injected.iter().all(|kind| *kind == FaultKind::FullDisk));
        assert!(faults(&generate("none").unwrap()).is_empty());
        let error = generate("loss,fire").unwrap_err().to_string();
        assert!(error.contains("\"fire\"") && error.contains("partition"));
    }
}
