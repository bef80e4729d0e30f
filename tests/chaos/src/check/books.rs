//! Checks the releases of the stack `books` against the migrations that its database has recorded.

use std::collections::BTreeSet;

use super::Problems;
use crate::history::{History, MigrationRow};

/// No version serves unless its migration has succeeded, and a rollback runs no migration. A retry
/// may repeat the latest one, because a fault can hide its success from the managers.
pub(super) fn check(history: &History) -> Problems {
    let mut problems = Problems::new();
    // The checker `convergence` reports a database that does not answer.
    let Some(rows) = &history.books.rows else { return problems };
    let mut migrated = BTreeSet::new();
    let mut latest = 0;
    for row in rows {
        match *row {
            MigrationRow::Begin(version) if version < latest && migrated.contains(&version) => {
                let text = format!("migration {version} has run again after migration {latest}");
                problems.push((history.finished, text));
            }
            MigrationRow::Begin(version) => latest = latest.max(version),
            MigrationRow::Schema(version) => {
                migrated.insert(version);
            }
        }
    }
    for (version, at) in &history.books.served {
        if !migrated.contains(version) {
            problems.push((*at, format!("version {version} has served without its migration")));
        }
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::MigrationRow::{Begin, Schema};
    use super::*;
    use crate::check::testing::{accepts, secs};

    #[test]
    fn version_needs_its_migration_and_a_rollback_runs_none() {
        for (last_row, served, is_valid) in
            [(Schema(2), 2, true), (Begin(2), 1, true), (Begin(2), 2, false), (Begin(1), 1, false)]
        {
            let is_accepted = accepts(check, |history| {
                history.books.rows = Some(vec![Begin(1), Schema(1), Begin(2), last_row]);
                history.books.served.insert(served, secs(10));
            });
            assert_eq!(is_accepted, is_valid, "{last_row:?} {served}");
        }
    }
}
