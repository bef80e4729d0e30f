//! The results of a save on all nodes, and the line that names them.

use std::collections::BTreeMap;
use std::time::Duration;

use proto::daemon::{SaveResult, SaveVolumesResponse};
use types::NodeId;
use types::deployment::ReturnedVolume;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::commands::stack) enum Tense {
    Planned,
    Done,
}

/// The results of all nodes.
#[derive(Default)]
pub(in crate::commands::stack) struct Report {
    volumes: Names,
    backups: Names,
    saved_bytes: u64,
    /// The longest pause, if a node has paused its tasks.
    pause: Option<Duration>,
    /// Whether the release could change data that has no copy.
    pub(in crate::commands::stack) has_failure: bool,
    pub(in crate::commands::stack) copies: Vec<ReturnedVolume>,
}

/// The names of volumes or slots, by their results.
#[derive(Default)]
struct Names {
    done: Vec<String>,
    /// By the reason.
    omitted: BTreeMap<String, Vec<String>>,
}

impl Names {
    fn omit(&mut self, name: &str, reason: &str) {
        self.omitted.entry(reason.to_owned()).or_default().push(name.to_owned());
    }

    /// Lists those that are done, as in `a, b (3 MiB)`.
    fn done_text(&self, details: &[String]) -> Option<String> {
        let names = joined(&self.done, ", ")?;
        Some(match joined(details, ", ") {
            Some(details) => format!("{names} ({details})"),
            None => names,
        })
    }

    /// Lists the names with each reason, as in `a, b (on other storage); c (the disk has no room)`.
    fn omitted_text(&self) -> Option<String> {
        let groups =
            self.omitted.iter().map(|(reason, names)| format!("{} ({reason})", names.join(", ")));
        joined(&Vec::from_iter(groups), "; ")
    }
}

impl Report {
    /// Names a volume that needs no copy, although it has none.
    pub(super) fn skip(&mut self, volume: &str, reason: &str) {
        self.volumes.omit(volume, reason);
    }

    pub(super) fn fail(&mut self, volume: &str, reason: &str) {
        self.volumes.omit(volume, reason);
        self.has_failure = true;
    }

    /// `label` gives the name under which a volume is shown.
    pub(super) fn add(
        &mut self,
        node: NodeId,
        response: SaveVolumesResponse,
        label: impl Fn(&str) -> String,
    ) {
        for SaveResult { name, size_bytes, omission, entry } in response.volumes {
            self.copies
                .extend(entry.map(|entry| ReturnedVolume::of_entry(Some(node), &entry.into())));
            self.saved_bytes += size_bytes;
            match omission {
                Some(reason) => self.fail(&label(&name), &reason),
                None => self.volumes.done.push(label(&name)),
            }
        }
        for SaveResult { name, omission, .. } in response.backups {
            match omission {
                Some(reason) => self.backups.omit(&name, &reason),
                None => self.backups.done.push(name),
            }
        }
        self.volumes.done.sort_unstable();
        let pause = (response.pause_nanos > 0).then(|| Duration::from_nanos(response.pause_nanos));
        self.pause = self.pause.max(pause);
    }

    /// The names of the saved volumes.
    pub(in crate::commands::stack) fn saved(&self) -> &[String] {
        &self.volumes.done
    }

    /// `None` if the stack has no data.
    pub(in crate::commands::stack) fn line(&self, tense: Tense) -> Option<String> {
        let [saved, unsaved, started, unstarted] = match tense {
            Tense::Planned => {
                ["Would save", "Would not save:", "Would back up", "Would not back up:"]
            }
            Tense::Done => ["Saved", "Not saved:", "Backing up", "Not backed up:"],
        };
        let pause =
            self.pause.map(|pause| format!("paused for {:.1} s", pause.as_secs_f64().max(0.1)));
        let of_volumes = Vec::from_iter([size(self.saved_bytes)].into_iter().chain(pause.clone()));
        // The line names the pause only once.
        let of_backups = pause.filter(|_| self.saved().is_empty());
        let parts = [
            (saved, self.volumes.done_text(&of_volumes)),
            (unsaved, self.volumes.omitted_text()),
            (started, self.backups.done_text(of_backups.as_slice())),
            (unstarted, self.backups.omitted_text()),
        ];
        let sentences =
            parts.into_iter().filter_map(|(start, list)| Some(format!("{start} {}.", list?)));
        joined(&Vec::from_iter(sentences), " ")
    }
}

fn joined(texts: &[String], separator: &str) -> Option<String> {
    (!texts.is_empty()).then(|| texts.join(separator))
}

/// Rounds up, so that little data does not seem to be none.
fn size(bytes: u64) -> String {
    format!("{} MiB", bytes.div_ceil(1 << 20))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn saved(name: &str, mib: u64) -> SaveResult {
        SaveResult { name: name.to_owned(), size_bytes: mib << 20, ..SaveResult::default() }
    }

    fn omitted(name: &str, reason: &str) -> SaveResult {
        SaveResult { omission: Some(reason.to_owned()), ..saved(name, 0) }
    }

    fn report(volumes: Vec<SaveResult>, backups: Vec<SaveResult>, pause_ms: u64) -> Report {
        let response = SaveVolumesResponse { volumes, backups, pause_nanos: pause_ms * 1_000_000 };
        let mut report = Report::default();
        report.add(NodeId::MIN, response, str::to_owned);
        report
    }

    #[test]
    fn line_names_what_was_saved_and_what_was_not() {
        let mut full = report(
            vec![saved("db", 780), omitted("photos", "the disk has no room"), saved("queue", 7)],
            vec![saved("db.1", 0), omitted("web.1", "its backups make no copy")],
            470,
        );
        full.volumes.omit("/a", "on other storage");
        full.volumes.omit("/b", "on other storage");
        let idle = report(vec![saved("db", 1)], vec![], 0);
        let large = report(vec![], vec![saved("db.1", 0)], 470);
        for (report, tense, expected) in [
            (&large, Tense::Done, "Backing up db.1 (paused for 0.5 s)."),
            (&Report::default(), Tense::Done, ""),
            (&idle, Tense::Done, "Saved db (1 MiB)."),
            (&idle, Tense::Planned, "Would save db (1 MiB)."),
            (
                &full,
                Tense::Done,
                "Saved db, queue (787 MiB, paused for 0.5 s). Not saved: /a, /b (on other storage); \
                 photos (the disk has no room). Backing up db.1. Not backed up: web.1 (its backups make no \
                 copy).",
            ),
        ] {
            assert_eq!(report.line(tense).unwrap_or_default(), expected);
        }
    }
}
