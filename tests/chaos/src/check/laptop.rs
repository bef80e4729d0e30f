//! Checks that one context is enough for a swarm with several managers.

use super::Problems;
use crate::history::{History, Laptop, LaptopCommand, Outcome, node_name};

/// The commands of one context succeed while any one manager is off, although a manager has got
/// another address since the context was imported.
pub(super) fn check(history: &History) -> Problems {
    let Laptop { managers, commands } = &history.laptop;
    let mut problems = Problems::new();
    for LaptopCommand { at, off, outcome } in commands {
        if *outcome != Outcome::Done {
            problems.push((*at, format!("a command while {} was off: {outcome}", node_name(*off))));
        }
    }
    for &manager in managers {
        if commands.iter().all(|command| command.off != manager) {
            let text = format!("no command ran while {} was off", node_name(manager));
            problems.push((history.finished, text));
        }
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::testing::{accepts, secs, unknown};

    #[test]
    fn context_must_work_while_any_one_manager_is_off() {
        // A command has succeeded without manager 0, and one without manager 1.
        for (off, outcome, is_valid) in
            [(2, Outcome::Done, true), (2, unknown(), false), (1, Outcome::Done, false)]
        {
            let is_accepted = accepts(check, |history| {
                let results = [(0, Outcome::Done), (1, Outcome::Done), (off, outcome.clone())];
                let commands =
                    results.map(|(off, outcome)| LaptopCommand { at: secs(110), off, outcome });
                history.laptop = Laptop { managers: vec![0, 1, 2], commands: commands.into() };
            });
            assert_eq!(is_accepted, is_valid, "{off} {outcome}");
        }
    }
}
