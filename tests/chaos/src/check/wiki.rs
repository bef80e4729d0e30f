//! Checks the files that `swarmctl deploy` sends to the stack `wiki`, and the rows beside them.

use std::collections::BTreeSet;

use super::Problems;
use crate::history::{History, WikiVisit};

/// A task starts with exactly the files of its own deployment. It never sees a part of a file, or
/// anything of an interrupted transfer. No deployment loses a row that a task has written.
pub(super) fn check(history: &History) -> Problems {
    let wiki = &history.wiki;
    let mut problems = Problems::new();
    for WikiVisit { at, edition, files_at_start, files, absent_rows } in &wiki.visits {
        let mut report =
            |text: String| problems.push((*at, format!("the task of edition {edition} {text}")));
        if *files_at_start != [Some(*edition); WikiVisit::FILES] {
            report(format!("has started with files of the editions {files_at_start:?}"));
        }
        // The files of its successor can arrive while a task still runs.
        if files.iter().any(|file| file.is_none_or(|number| wiki.interrupted.contains(&number))) {
            report(format!("has a damaged file, or one of an interrupted transfer: {files:?}"));
        }
        let lost: BTreeSet<_> = wiki.rows.intersection(absent_rows).collect();
        if !lost.is_empty() {
            report(format!("lacks the rows {lost:?}"));
        }
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::testing::{accepts, secs};
    use crate::history::Wiki;

    /// The task has edition 3, and edition 4 was interrupted. Only row 1 was acknowledged.
    fn accepts_visit(change: impl FnOnce(&mut WikiVisit)) -> bool {
        let files = vec![Some(3); WikiVisit::FILES];
        let mut visit = WikiVisit {
            at: secs(10),
            edition: 3,
            files_at_start: files.clone(),
            files,
            absent_rows: [2].into(),
        };
        change(&mut visit);
        let wiki = Wiki { interrupted: [4].into(), rows: [1].into(), visits: vec![visit] };
        accepts(check, |history| history.wiki = wiki)
    }

    #[test]
    fn task_must_start_with_the_files_of_its_deployment() {
        assert!(accepts_visit(|_| ()));
        assert!(!accepts_visit(|visit| visit.edition = 5));
        assert!(!accepts_visit(|visit| visit.files_at_start[0] = Some(1)));
        assert!(!accepts_visit(|visit| visit.files_at_start.truncate(1)));
    }

    #[test]
    fn interrupted_transfers_and_lost_rows_must_not_show() {
        assert!(accepts_visit(|visit| visit.files[0] = Some(5)));
        assert!(!accepts_visit(|visit| visit.files[0] = Some(4)));
        assert!(!accepts_visit(|visit| visit.files[0] = None));
        assert!(!accepts_visit(|visit| visit.absent_rows = [1].into()));
    }
}
