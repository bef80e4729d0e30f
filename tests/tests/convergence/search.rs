//! The search for a sequence of commands that breaks a rule. It is shortened, and printed with its
//! seed.
//!
//! `SEED=n` runs one sequence. `RUN_SECONDS=n` runs new ones for that time, beginning with
//! `FIRST_SEED`.

use std::fmt::Debug;
use std::panic::{RefUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};

use test_machine::number_from_env;

use super::random::Random;

/// Shrinking is slow, and one fault can break most sequences.
const FAILURES_MAX: usize = 5;

/// The name of a rule, and how it was broken.
pub(super) type Violation = (&'static str, String);
pub(super) type Verdict = Result<(), Violation>;

pub(super) fn ensure(holds: bool, rule: &'static str, problem: impl FnOnce() -> String) -> Verdict {
    if holds { Ok(()) } else { Err((rule, problem())) }
}

pub(super) struct Search<Command> {
    pub(super) generate: fn(&mut Random) -> Vec<Command>,
    /// Runs commands in a new cluster. It must accept each part of a generated sequence.
    pub(super) run: fn(&[Command]) -> Verdict,
}

impl<Command: Copy + Debug + RefUnwindSafe> Search<Command> {
    /// Runs this many sequences, unless the environment selects others.
    pub(super) fn assert_rules_hold(&self, count: u64) {
        let first_seed = number_from_env("FIRST_SEED").unwrap_or(0);
        let time_limit = number_from_env("RUN_SECONDS").map(Duration::from_secs);
        let seeds = match (number_from_env::<u64>("SEED"), time_limit) {
            (Some(seed), _) => seed..seed + 1,
            (None, Some(_)) => first_seed..u64::MAX,
            (None, None) => first_seed..first_seed + count,
        };
        let started = Instant::now();
        let mut sequence_count = 0;
        let mut failure_count = 0;
        for seed in seeds.take_while(|_| time_limit.is_none_or(|limit| started.elapsed() < limit)) {
            sequence_count += 1;
            let commands = (self.generate)(&mut Random::new(seed));
            if let Err(violation) = self.verdict(&commands) {
                let (commands, (rule, problem)) = self.shrink(commands, violation);
                eprintln!("SEED={seed} breaks \"{rule}\": {problem}\n{commands:?}");
                failure_count += 1;
            }
            if failure_count == FAILURES_MAX {
                break;
            }
        }
        eprintln!("{sequence_count} sequences");
        assert_eq!(failure_count, 0, "sequences break rules");
    }

    fn verdict(&self, commands: &[Command]) -> Verdict {
        catch_unwind(|| (self.run)(commands))
            .unwrap_or_else(|_| Err(("no command panics", "the panic is printed above".to_owned())))
    }

    /// Removes ever smaller chunks of commands, as long as the rest still breaks the same rule.
    fn shrink(
        &self,
        mut commands: Vec<Command>,
        mut violation: Violation,
    ) -> (Vec<Command>, Violation) {
        let (broken_rule, _) = violation;
        // Single commands are tried twice, because one removal can permit another.
        for chunk_size in [8, 4, 2, 1, 1] {
            let mut end = commands.len();
            while end > 0 {
                let start = end.saturating_sub(chunk_size);
                let shorter = [&commands[..start], &commands[end..]].concat();
                if let Err((rule, problem)) = self.verdict(&shorter)
                    && rule == broken_rule
                {
                    commands = shorter;
                    violation = (rule, problem);
                }
                end = start;
            }
        }
        (commands, violation)
    }
}
