//! Repeats a run: its command, and the search for fewer steps that still fail.

use crate::schedule::Schedule;

/// The command that runs this schedule again. `--steps` has a `=`, because its list can be empty.
pub fn command(schedule: &Schedule) -> String {
    let faults =
        schedule.faults.as_ref().map_or_else(String::new, |list| format!(" --faults {list}"));
    format!(
        "cargo xtask chaos --seed {} --minutes {} --nodes {}{faults} --steps={}",
        schedule.seed,
        schedule.length.as_secs().div_ceil(60),
        schedule.nodes,
        steps_list(schedule)
    )
}

/// The IDs of the steps as [`select`] reads them, such as `0-4,7`.
fn steps_list(schedule: &Schedule) -> String {
    let ids: Vec<usize> = schedule.steps.iter().map(|step| step.id).collect();
    let ranges = ids.chunk_by(|id, next| id + 1 == *next).map(|range| match range {
        [first, .., last] => format!("{first}-{last}"),
        single => single[0].to_string(),
    });
    ranges.collect::<Vec<_>>().join(",")
}

/// Keeps the steps that a value of `--steps` selects, such as `0-4,7`. An empty one selects none.
///
/// # Errors
/// If a part of the list is neither a number nor a range.
pub fn select(schedule: &mut Schedule, list: &str) -> anyhow::Result<()> {
    let mut ranges = Vec::new();
    for part in list.split(',').filter(|part| !part.is_empty()) {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        match (first.parse::<usize>(), last.parse::<usize>()) {
            (Ok(first), Ok(last)) if first <= last => ranges.push(first..=last),
            _ => anyhow::bail!("invalid --steps {part:?}: use numbers and ranges, such as 0-4,7"),
        }
    }
    schedule.steps.retain(|step| ranges.iter().any(|range| range.contains(&step.id)));
    Ok(())
}

/// Drops steps from a failing schedule while `fails` confirms the failure.
///
/// # Errors
/// The first error of `fails`.
pub fn shrink<E>(
    schedule: Schedule,
    mut fails: impl FnMut(&Schedule) -> Result<bool, E>,
) -> Result<Schedule, E> {
    let steps = shrink_steps(schedule.steps.clone(), |steps| {
        fails(&Schedule { steps: steps.to_vec(), ..schedule.clone() })
    })?;
    Ok(Schedule { steps, ..schedule })
}

/// Each attempt takes minutes, so this first tries to drop half of the steps, then quarters, and
/// finally single steps.
pub(crate) fn shrink_steps<T: Clone, E>(
    mut steps: Vec<T>,
    mut fails: impl FnMut(&[T]) -> Result<bool, E>,
) -> Result<Vec<T>, E> {
    let mut chunk_len = steps.len();
    loop {
        chunk_len = chunk_len.min(steps.len()).div_ceil(2);
        let mut start = 0;
        while start < steps.len() {
            let end = (start + chunk_len).min(steps.len());
            let mut shorter = steps.clone();
            shorter.drain(start..end);
            if fails(&shorter)? {
                steps = shorter;
            } else {
                start = end;
            }
        }
        if chunk_len <= 1 {
            return Ok(steps);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::schedule::{Action, Step, WorkKind};

    fn schedule(ids: impl IntoIterator<Item = usize>) -> Schedule {
        let step = |id| Step {
            id,
            at: Duration::ZERO,
            action: Action::Work { kind: WorkKind::Prune, choice: 0 },
        };
        let steps = ids.into_iter().map(step).collect();
        Schedule { seed: 7, nodes: 5, length: Duration::from_secs(120), faults: None, steps }
    }

    #[test]
    fn command_selects_the_same_steps() {
        for (ids, list) in [(vec![0, 1, 2, 5, 7, 8], "0-2,5,7-8"), (vec![], "")] {
            let expected = schedule(ids);
            assert_eq!(
                command(&expected),
                format!("cargo xtask chaos --seed 7 --minutes 2 --nodes 5 --steps={list}")
            );
            let mut all = schedule(0..10);
            select(&mut all, list).unwrap();
            assert_eq!(all, expected);
        }
    }

    #[test]
    fn invalid_steps_are_rejected() {
        for list in ["x", "3-1", "1-", "-1", "1-2-3"] {
            assert!(select(&mut schedule(0..10), list).is_err(), "{list}");
        }
    }

    #[test]
    fn shrinking_keeps_only_the_steps_of_the_failure() {
        for needed in [vec![], vec![99], vec![3, 40, 41]] {
            let mut attempts = 0;
            let shrunk = shrink(schedule(0..100), |shorter| {
                attempts += 1;
                let has = |id: &usize| shorter.steps.iter().any(|step| step.id == *id);
                Ok::<_, ()>(needed.iter().all(has))
            });
            assert_eq!(shrunk, Ok(schedule(needed)));
            assert!(attempts < 40, "{attempts} attempts"); // Far fewer than one for each step.
        }
    }
}
