//! Selects the next step of a story, and counts the pairs of a setting and a step that were tried.

use std::collections::{HashSet, VecDeque};

use harness::Random;

use super::table::{Settings, Step, Table};

/// A setting that a step begins is worth this fraction of its untried pairs.
const FUTURE_PAIRS_DIVISOR: usize = 8;
/// A step that has never run is worth so many more pairs, so that a short run tries all steps.
const NEW_STEP_PAIRS: usize = 6;

/// The lists have the settings for each step of the table.
pub(super) struct Chooser<'a> {
    table: &'a Table,
    random: Random,
    /// Those that any story can have before the step.
    possible: Vec<Settings>,
    tried: Vec<Settings>,
    /// Like the rest of `possible`, but it is filled again when all pairs were tried.
    wanted: Vec<Settings>,
}

impl<'a> Chooser<'a> {
    pub(super) fn new(table: &'a Table, seed: u64) -> Self {
        let none = vec![0; table.steps.len()];
        let mut chooser = Self {
            table,
            random: Random::new(seed),
            possible: none.clone(),
            tried: none.clone(),
            wanted: none.clone(),
        };
        let mut possible = none;
        chooser.search(table.initial, |step, settings| {
            possible[step.index] |= settings;
            false
        });
        chooser.possible = possible;
        chooser
    }

    /// Returns `None` if only a new swarm leads to untried pairs.
    pub(super) fn choose(&mut self, settings: Settings) -> Option<&'a Step> {
        if self.search(self.table.initial, |step, before| self.gain(step, before) > 0).is_none() {
            self.wanted.clone_from(&self.possible);
        }
        if self.steps(settings).all(|step| self.gain(step, settings) == 0) {
            return self.search(settings, |step, before| self.gain(step, before) > 0);
        }
        let weights: Vec<(&Step, usize)> =
            self.steps(settings).map(|step| (step, self.weight(step, settings))).collect();
        let mut rest = self.random.below(weights.iter().map(|(_, weight)| weight).sum());
        weights.into_iter().find_map(|(step, weight)| {
            let is_chosen = rest < weight;
            rest = rest.saturating_sub(weight);
            is_chosen.then_some(step)
        })
    }

    pub(super) fn record(&mut self, step: &Step, settings: Settings) {
        self.tried[step.index] |= settings;
        self.wanted[step.index] &= !settings;
    }

    /// The numbers of tried and of possible pairs.
    pub(super) fn coverage(&self) -> (u32, u32) {
        let count = |list: &[Settings]| list.iter().map(|settings| settings.count_ones()).sum();
        (count(&self.tried), count(&self.possible))
    }

    pub(super) fn is_complete(&self) -> bool {
        self.tried == self.possible
    }

    fn steps(&self, settings: Settings) -> impl Iterator<Item = &'a Step> {
        self.table.steps.iter().filter(move |step| step.is_possible(settings))
    }

    fn gain(&self, step: &Step, settings: Settings) -> usize {
        (self.wanted[step.index] & settings).count_ones() as usize
    }

    fn weight(&self, step: &Step, settings: Settings) -> usize {
        let added = step.begins & !settings;
        let future: usize = self.table.steps.iter().map(|later| self.gain(later, added)).sum();
        let novelty = if self.tried[step.index] == 0 { NEW_STEP_PAIRS } else { 0 };
        // The power makes the best steps likely, and leaves the others possible.
        (self.gain(step, settings) + future / FUTURE_PAIRS_DIVISOR + novelty).pow(3)
    }

    /// The first step of the shortest story from `start` whose last step `is_goal` accepts.
    fn search(
        &self,
        start: Settings,
        mut is_goal: impl FnMut(&Step, Settings) -> bool,
    ) -> Option<&'a Step> {
        let mut seen = HashSet::from([start]);
        let mut queue = VecDeque::from([(start, None)]);
        while let Some((settings, first)) = queue.pop_front() {
            for step in self.steps(settings) {
                let first = first.or(Some(step));
                if is_goal(step, settings) {
                    return first;
                }
                let after = step.after(settings);
                if after != settings && seen.insert(after) {
                    queue.push_back((after, first));
                }
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_try_all_pairs_with_fewer_steps_than_pairs() {
        let table = Table::read().unwrap();
        let mut chooser = Chooser::new(&table, 1);
        assert!(!chooser.possible.contains(&0), "each step can run");
        let (_, possible) = chooser.coverage();
        let mut settings = table.initial;
        let mut count = 0;
        while chooser.coverage().0 < possible {
            count += 1;
            assert!(count < possible, "{:?} after {count} steps", chooser.coverage());
            settings = chooser.choose(settings).map_or(table.initial, |step| {
                assert!(step.is_possible(settings));
                chooser.record(step, settings);
                step.after(settings)
            });
        }
        println!("{count} steps have covered {possible} pairs");
        assert!(chooser.is_complete());
    }
}
