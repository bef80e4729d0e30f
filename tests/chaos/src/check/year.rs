//! The checkers of a run with `--days`.

use super::Problems;
use super::limits::NOTICE_DELAY;
use crate::history::{Container, History, Role, Span, Time, node_name};
use crate::year::{ForcedStop, NODES};

const DISK_PERCENT_LIMIT: u64 = 85;
/// The peak of a disk depends on the moment at which its node removes images.
const DISK_TOLERANCE_PERCENT: u64 = 3;
/// The memory of a manager rises and falls with its Raft log, so many days are compared.
const MEMORY_DAYS: usize = 60;
const MEMORY_TOLERANCE_PERCENT: u64 = 10;

/// Outside of faults, everything serves, builds and runs its jobs, and a restore returns the last
/// backup.
pub(super) fn check_recovery(history: &History) -> Problems {
    history.year.iter().flat_map(|year| year.failures.clone()).collect()
}

/// The swarm only stops a container while another one runs in its slot.
pub(super) fn check_stops(history: &History) -> Problems {
    let Some(year) = &history.year else { return Vec::new() };
    let mut problems = Vec::new();
    for container in history.containers.iter().filter(|container| container.role != Role::Job) {
        let Some(at) = stopped_at(container) else { continue };
        let moment = Span::new(at.saturating_sub(NOTICE_DELAY), at);
        let is_forced = year.forced_stops.iter().any(|stop| match *stop {
            ForcedStop::PowerCut { node, span } => node == container.node && span.overlaps(moment),
            ForcedStop::Restore(span) => container.role == Role::Database && span.overlaps(moment),
        });
        let is_replaced = history.containers.iter().any(|other| {
            let is_running = other.start < at && stopped_at(other).is_none_or(|end| end > at);
            is_running && slot(other) == slot(container)
        });
        if !is_forced && !is_replaced {
            let day = year.day_at(at);
            problems
                .push((at, format!("day {day}: {container} was stopped without a replacement")));
        }
    }
    problems
}

fn stopped_at(container: &Container) -> Option<Time> {
    container.terminated.or(container.end)
}

/// In this run, the names of containers have the form `SERVICE.SLOT.TASK`.
fn slot(container: &Container) -> Option<&str> {
    container.name.rsplit_once('.').map(|(slot, _task)| slot)
}

/// No disk fills up.
pub(super) fn check_disk(history: &History) -> Problems {
    let Some(year) = &history.year else { return Vec::new() };
    let first_excess = |node: usize| {
        let index =
            year.days.iter().position(|day| day.usage[node].disk_percent >= DISK_PERCENT_LIMIT)?;
        let peak = year.peak(node, index..year.days.len(), |usage| usage.disk_percent);
        let message = format!(
            "day {}: the disk of {} is {DISK_PERCENT_LIMIT} % full, and peaks at {peak} %",
            index + 1,
            node_name(node)
        );
        Some((year.days[index].span.end, message))
    };
    (0..NODES).filter_map(first_excess).collect()
}

/// The second half needs no more disk space and memory than the first. Any manager can become the
/// leader, so each manager is compared with the largest one.
pub(super) fn check_growth(history: &History) -> Problems {
    let Some(year) = &history.year else { return Vec::new() };
    let plan = &year.plan;
    if !plan.shows_growth() || year.days.len() < plan.days {
        return Vec::new();
    }
    let half = plan.days / 2;
    let mut problems = Vec::new();
    for (role, nodes) in [("manager", 0..plan.managers), ("worker", plan.managers..NODES)] {
        let largest = |value: &dyn Fn(usize) -> u64| nodes.clone().map(value).max().unwrap_or(0);
        let [first, second] = [0..half, half..plan.days]
            .map(|days| largest(&|node| year.peak(node, days.clone(), |usage| usage.disk_percent)));
        if second > first + DISK_TOLERANCE_PERCENT {
            problems.push(format!("the disk of a {role} has grown from {first} to {second} %"));
        }
        // The reboots of the second season would hide a leak, so the days before it count.
        let [first, second] = [half, plan.quiet_days().end].map(|end| {
            largest(&|node| year.median(node, end - MEMORY_DAYS..end, |usage| usage.memory_kib))
        });
        if second * 100 > first * (100 + MEMORY_TOLERANCE_PERCENT) {
            problems.push(format!("the memory of a {role} has grown from {first} to {second} KiB"));
        }
    }
    super::problems_at_end(history, problems.into_iter())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::check;
    use crate::check::testing::{secs, start_container, stop_container};
    use crate::year::{Day, Plan, Usage, Year};

    /// Changes a year with constant usage, in which node 0 runs container 0 in the slot `web.1`.
    fn failed_checkers(change: impl FnOnce(&mut History, &mut Year)) -> Vec<&'static str> {
        let usage = Usage { disk_percent: 70, memory_kib: 30_000, written_kib: 0 };
        let mut year = Year {
            plan: Plan::generate(1, 365, 1, None).unwrap(),
            days: vec![Day { span: Span::default(), usage: vec![usage; NODES] }; 365],
            ..Year::default()
        };
        let mut history = History::default();
        start_container(&mut history, Role::Web, 0, 0);
        history.containers[0].name = "web.1.old".to_owned();
        change(&mut history, &mut year);
        history.year = Some(year);
        check(&history).iter().map(|violation| violation.checker).collect()
    }

    #[test]
    fn failure_after_a_fault_is_rejected() {
        assert!(failed_checkers(|_, _| {}).is_empty());
        let failure = (secs(1), "no job has run".to_owned());
        assert_eq!(failed_checkers(|_, year| year.failures.push(failure)), ["recovery"]);
    }

    #[test]
    fn stop_needs_a_running_replacement_or_a_power_cut() {
        let span = Span::new(secs(9), secs(11));
        for (name, start, forced, is_accepted) in [
            ("web.1.new", 9, None, true),
            ("web.1.new", 11, None, false),
            ("web.2.new", 9, None, false),
            ("web.1.new", 11, Some(ForcedStop::PowerCut { node: 0, span }), true),
            ("web.1.new", 11, Some(ForcedStop::PowerCut { node: 1, span }), false),
            ("web.1.new", 11, Some(ForcedStop::Restore(span)), false),
        ] {
            let failed = failed_checkers(|history, year| {
                stop_container(history, 0, 10);
                start_container(history, Role::Web, 1, start);
                history.containers[1].name = name.to_owned();
                year.forced_stops.extend(forced);
            });
            assert_eq!(failed.is_empty(), is_accepted, "{name} at {start}, {forced:?}");
        }
    }

    #[test]
    fn full_disks_and_growth_are_rejected() {
        assert_eq!(failed_checkers(|_, year| year.days[9].usage[0].disk_percent = 85), ["disk"]);
        assert_eq!(
            failed_checkers(|_, year| year.days[300].usage[2].disk_percent = 80),
            ["growth"]
        );
        let leak = failed_checkers(|_, year| {
            for (number, day) in (0..).zip(&mut year.days[year.plan.quiet_days()]) {
                day.usage[1].memory_kib += number * 50;
            }
        });
        assert_eq!(leak, ["growth"]);
    }
}
