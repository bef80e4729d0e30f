//! Warns when a service has used half of a limit at which its backups would begin to fail.

use syntax::human;
use types::backup::{BackupResult, BackupSettings};
use types::finding::{Check, Finding};

const CLONES: &str = "keep the node's volumes on XFS or Btrfs";

/// One finding for both limits, so that each remedy is only named once.
pub(super) fn finding(result: &BackupResult, settings: BackupSettings) -> Option<Finding> {
    let mut problems = vec![];
    let mut remedies = vec![];
    if !settings.pause.is_zero() && result.pause >= settings.pause / 2 {
        let seconds = result.pause.as_secs_f64();
        let limit = settings.pause.as_secs_f64();
        problems.push(format!(
            "its last backup has paused it for {seconds:.2} s, and backups fail at {limit} s"
        ));
        remedies.push("raise the option pause");
    }
    let limit = result.disk_bytes_max;
    if settings.needs_copy() && limit > 0 && result.disk_bytes >= limit / 2 {
        problems.push(format!(
            "its volumes have {}, and the second copy for backups only fits up to {}",
            human::size(result.disk_bytes),
            human::size(limit)
        ));
        remedies.extend(["enlarge the disk", "use copy=off with a longer pause"]);
    }
    let condition = if settings.is_in_place { " without copy=off" } else { "" };
    let remedy = format!("{}, or {CLONES}{condition}", remedies.join(", "));
    (!problems.is_empty()).then(|| Finding::warning(Check::Backup, problems.join("; "), remedy))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn half_of_each_limit_is_a_warning() {
        for (options, pause_ms, disk_bytes, disk_bytes_max, expected) in [
            ("", 4999, 499, 1000, None),
            ("", 5000, 499, 1000, Some("for 5.00 s, and backups fail at 10 s")),
            ("", 10, 500, 1000, Some("have 500B, and the second copy")),
            ("", 10, 500, 0, None),
            ("pause=off", 5000, 900, 1000, None),
            ("copy=off,pause=1m", 5000, 900, 1000, None),
        ] {
            let settings = BackupSettings::parse(&format!("every=1h,{options}")).unwrap();
            let pause = Duration::from_millis(pause_ms);
            let result =
                BackupResult { pause, disk_bytes, disk_bytes_max, ..BackupResult::default() };
            match (finding(&result, settings), expected) {
                (Some(found), Some(text)) => assert!(found.problem.contains(text), "{found:?}"),
                (found, _) => assert_eq!(found.is_some(), expected.is_some(), "{result:?}"),
            }
        }
    }
}
