//! Selects the days, targets and sizes of the faults of a year from a seed.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use anyhow::{Context, Result};
use harness::Random;
use serde::{Deserialize, Serialize};

const SEASON_DAYS: usize = 24;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum IncidentKind {
    /// No process runs and no packet passes, as during the snapshot of a virtual machine.
    Stall,
    Unplug,
    /// All nodes lose their links.
    SwitchRestart,
    DiskStall,
    /// The file system becomes read-only after an error, until a reboot repairs it.
    ReadOnlyDisk,
    PowerCut,
    /// All nodes lose power, and the target returns before the others.
    Blackout,
    /// The clock of a running node is wrong for a while.
    ClockAhead,
    ClockBehind,
    /// A node boots with a wrong date, which is corrected later.
    BootAhead,
    BootBehind,
}

const KINDS: [(&str, IncidentKind); 11] = [
    ("stall", IncidentKind::Stall),
    ("unplug", IncidentKind::Unplug),
    ("switch-restart", IncidentKind::SwitchRestart),
    ("disk-stall", IncidentKind::DiskStall),
    ("read-only-disk", IncidentKind::ReadOnlyDisk),
    ("power-cut", IncidentKind::PowerCut),
    ("blackout", IncidentKind::Blackout),
    ("clock-ahead", IncidentKind::ClockAhead),
    ("clock-behind", IncidentKind::ClockBehind),
    ("boot-ahead", IncidentKind::BootAhead),
    ("boot-behind", IncidentKind::BootBehind),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Target {
    Leader,
    /// The node of the database, or another node while that one leads.
    Other,
}

/// A fault of a year.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Incident {
    pub kind: IncidentKind,
    pub target: Target,
    pub length: Duration,
    /// The error of the target's clock, which is zero for other faults.
    pub clock_error_hours: i64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    pub seed: u64,
    pub days: usize,
    pub managers: usize,
    /// The value of `--faults`.
    pub faults: Option<String>,
    /// The faults, by the indexes of their days.
    pub incidents: BTreeMap<usize, Incident>,
}

impl Plan {
    /// Each kind of fault hits the leader in one season, and another node in the other season. A
    /// short run has as many faults as fit.
    pub fn generate(seed: u64, days: usize, managers: usize, faults: Option<&str>) -> Result<Self> {
        let mut kinds = match faults {
            None => KINDS.map(|(_, kind)| kind).to_vec(),
            Some("none") => Vec::new(),
            Some(list) => list.split(',').map(parse_kind).collect::<Result<_>>()?,
        };
        let mut plan =
            Self { seed, days, managers, faults: faults.map(str::to_owned), ..Self::default() };
        let mut random = Random::new(seed);
        let quiet = plan.quiet_days();
        // The last day has no fault, so that a deployment and a job follow each fault.
        let mut seasons = [0..quiet.start, quiet.end..days.saturating_sub(1)].map(Vec::from_iter);
        while let Some(kind) = draw(&mut kinds, &mut random) {
            let mut targets = [Target::Leader, Target::Other];
            targets.rotate_left(random.below(2));
            for (free_days, target) in seasons.iter_mut().zip(targets) {
                if let Some(day) = draw(free_days, &mut random) {
                    plan.incidents.insert(day, Incident::new(kind, target, &mut random));
                }
            }
        }
        Ok(plan)
    }

    /// The indexes of the days between the two seasons of faults.
    pub fn quiet_days(&self) -> Range<usize> {
        let middle = self.days / 2;
        SEASON_DAYS.min(middle)..self.days.saturating_sub(SEASON_DAYS).max(middle)
    }

    /// Whether disks and caches have the time to fill within the first half.
    pub fn shows_growth(&self) -> bool {
        self.days >= 365
    }

    /// The command that repeats the run.
    pub fn command(&self) -> String {
        let Self { seed, days, managers, .. } = self;
        let command =
            format!("cargo xtask chaos --days {days} --managers {managers} --seed {seed}");
        match &self.faults {
            Some(faults) => format!("{command} --faults {faults}"),
            None => command,
        }
    }
}

impl Incident {
    fn new(kind: IncidentKind, target: Target, random: &mut Random) -> Self {
        // Replacements start after 2 s, and a node is down after 10 s.
        let seconds: &[u64] = match kind {
            IncidentKind::Stall | IncidentKind::PowerCut => &[5, 12, 20],
            IncidentKind::Unplug | IncidentKind::SwitchRestart => &[15, 20],
            IncidentKind::DiskStall | IncidentKind::ReadOnlyDisk | IncidentKind::Blackout => &[15],
            _ => &[10],
        };
        // A certificate is renewed within 72 days, and expires after 90.
        let days: &[i64] = match kind {
            IncidentKind::ClockAhead => &[0, 35, 400],
            IncidentKind::BootAhead => &[80, 400],
            IncidentKind::ClockBehind | IncidentKind::BootBehind => &[-1, -7, -400],
            _ => &[],
        };
        Self {
            kind,
            target,
            length: Duration::from_secs(seconds[random.below(seconds.len())]),
            // With whole days, the daily job would rightly run for the wrong date.
            clock_error_hours: draw(&mut days.to_vec(), random).map_or(0, |days| days * 24 + 3),
        }
    }
}

fn parse_kind(name: &str) -> Result<IncidentKind> {
    let known = KINDS.into_iter().find(|(known, _)| *known == name).map(|(_, kind)| kind);
    let names = KINDS.map(|(name, _)| name).join(", ");
    known.with_context(|| format!("invalid --faults {name:?}: with --days, use none or {names}"))
}

/// Removes a random item.
fn draw<T>(items: &mut Vec<T>, random: &mut Random) -> Option<T> {
    (!items.is_empty()).then(|| items.swap_remove(random.below(items.len())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_fault_of_a_year_hits_the_leader_and_another_node() {
        for seed in 0..20 {
            let plan = Plan::generate(seed, 365, 3, None).unwrap();
            for (_, kind) in KINDS {
                let of_kind = plan.incidents.values().filter(|incident| incident.kind == kind);
                let targets: Vec<Target> = of_kind.map(|incident| incident.target).collect();
                assert!(targets.contains(&Target::Leader) && targets.contains(&Target::Other));
            }
            assert_eq!(plan.incidents.range(plan.quiet_days()).count(), 0);
        }
    }

    #[test]
    fn last_day_has_no_fault() {
        for days in 1..60 {
            let plan = Plan::generate(7, days, 1, None).unwrap();
            assert!(plan.incidents.keys().all(|day| day + 1 < days), "{plan:?}");
        }
    }
}
