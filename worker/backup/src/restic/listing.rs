//! The snapshots of a repository, and the tags that describe them.
//!
//! A snapshot is incomplete if it has restic's tag `repaired`, or if another snapshot marks it with the
//! tag `incomplete=ID`. Such a mark can also be written to storage that removes nothing.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use types::Timestamp;
use types::backup::{Line, LogPosition, Release, SavedPath, Snapshot, later_branch, newest, rank};

use super::drafts::DRAFT_TAG;
use super::pieces::{self, Piece};
use super::{Error, PATHS_DIR, VOLUMES_DIR};

pub(super) const MARK_TAG: &str = "incomplete";
const REPAIRED_TAG: &str = "repaired";

#[derive(Clone, Debug, Default)]
pub struct Listing {
    /// In the order of [`rank`].
    pub snapshots: Vec<Snapshot>,
    /// restic's message about a snapshot that it cannot read.
    pub unreadable: Option<String>,
    /// The IDs of all snapshots, also of those that a user has added.
    pub(crate) ids: Vec<String>,
    /// The damaged snapshots of which a repair has saved the rest.
    pub(crate) replaced: Vec<String>,
    /// The marks of incomplete snapshots that no longer exist.
    pub(crate) unused_marks: Vec<String>,
    /// The IDs of the drafts of each slot.
    pub(crate) drafts: BTreeMap<u64, Vec<String>>,
    /// The uploads of each piece of a log, from the earliest to the last.
    pub(super) pieces: BTreeMap<LogPosition, Vec<Piece>>,
    pub(super) lines: Vec<Line>,
}

impl Listing {
    pub(super) fn parse(json: &str, lines: &[Line], now: Timestamp) -> Result<Self, Error> {
        let entries: Vec<Entry> = serde_json::from_str(json).map_err(|error| {
            Error::Failed(format!("failed to read restic's list of snapshots: {error}"))
        })?;
        let ids: Vec<String> = entries.iter().map(|entry| entry.id.clone()).collect();
        let originals = entries
            .iter()
            .filter(|entry| entry.is_repaired())
            .filter_map(|entry| entry.original.clone());
        let replaced: Vec<String> = originals.filter(|id| ids.contains(id)).collect();
        let mut marks: BTreeMap<&str, String> = entries
            .iter()
            .filter_map(|entry| Some((entry.tag(MARK_TAG)?, entry.id.clone())))
            .collect();
        let mut snapshots: Vec<Snapshot> = entries.iter().filter_map(Entry::snapshot).collect();
        for snapshot in &mut snapshots {
            snapshot.is_incomplete |=
                marks.remove(snapshot.id.as_str()).is_some() || replaced.contains(&snapshot.id);
        }
        rank(&mut snapshots, lines, now);
        let mut drafts: BTreeMap<u64, Vec<String>> = BTreeMap::new();
        for entry in &entries {
            if let Some(slot) = entry.number(DRAFT_TAG) {
                drafts.entry(slot).or_default().push(entry.id.clone());
            }
        }
        let mut uploads = Vec::from_iter(entries.iter().filter_map(Entry::piece));
        uploads.sort_by_key(|upload| (upload.until, upload.time));
        let mut pieces: BTreeMap<LogPosition, Vec<Piece>> = BTreeMap::new();
        for upload in
            uploads.into_iter().filter(|upload| marks.remove(upload.id.as_str()).is_none())
        {
            pieces.entry(upload.position).or_default().push(upload);
        }
        let mut listing = Self {
            pieces,
            drafts,
            snapshots,
            unreadable: None,
            lines: lines.to_vec(),
            ids,
            replaced,
            unused_marks: marks.into_values().collect(),
        };
        for index in 0..listing.snapshots.len() {
            let last = listing.pieces_after(&listing.snapshots[index]).pop();
            listing.snapshots[index].log_until = last.map(|piece| piece.until).unwrap_or_default();
        }
        Ok(listing)
    }
}

/// The snapshot whose ID starts with `prefix`, or without one the newest of the slot.
pub fn select<'a>(listing: &'a Listing, slot: u64, prefix: &str) -> Result<&'a Snapshot, Error> {
    if prefix.is_empty() {
        if let Some(problem) = &listing.unreadable {
            return Err(Error::NewestUnreadable(problem.clone()));
        }
        let has_any = listing.snapshots.iter().any(|snapshot| snapshot.slot == slot);
        let absence = if has_any { Error::NoOwnSnapshot } else { Error::NoSnapshot };
        let own = newest(&listing.snapshots, slot).ok_or(absence)?;
        return match later_branch(&listing.snapshots, own, &listing.lines) {
            Some(other) => Err(Error::Branched {
                own: own.short_id().to_owned(),
                other: other.short_id().to_owned(),
            }),
            None => Ok(own),
        };
    }
    let mut matching = listing.snapshots.iter().filter(|snapshot| snapshot.id.starts_with(prefix));
    match (matching.next(), matching.next()) {
        (Some(only), None) => Ok(only),
        (Some(_), Some(_)) => Err(Error::AmbiguousSnapshot(prefix.to_owned())),
        (None, _) => Err(Error::UnknownSnapshot(prefix.to_owned())),
    }
}

/// The value for restic's option `--tag`.
pub(super) fn tags_of(snapshot: &Snapshot) -> String {
    let Snapshot { slot, generation, swarm, line, counter, disk_bytes, release, .. } = snapshot;
    let mut tags = vec![format!("slot={slot},generation={generation},swarm={swarm}")];
    tags.extend(line.map(|line| format!("line={}", line.0)));
    tags.extend(counter.map(|counter| format!("counter={counter}")));
    tags.extend((*disk_bytes > 0).then(|| format!("disk={disk_bytes}")));
    let sizes = Vec::from_iter(snapshot.paths.iter().map(|path| path.bytes.to_string()));
    tags.extend((!sizes.is_empty()).then(|| format!("path-sizes={}", sizes.join(":"))));
    if release.is_known() {
        tags.push(format!("deployment={},deployed={}", release.number, release.created_at.0));
    }
    tags.extend(snapshot.log.is_set().then(|| pieces::tags_of(snapshot.log)));
    tags.join(",")
}

/// An entry of `restic snapshots --json`.
#[derive(Deserialize)]
struct Entry {
    id: String,
    time: Timestamp,
    paths: Vec<String>,
    original: Option<String>,
    #[serde(default)]
    tags: Vec<String>,
    #[serde(default)]
    summary: serde_json::Value,
}

impl Entry {
    fn tag(&self, name: &str) -> Option<&str> {
        self.tags.iter().find_map(|tag| tag.strip_prefix(name)?.strip_prefix('='))
    }

    fn number(&self, name: &str) -> Option<u64> {
        self.tag(name)?.parse().ok()
    }

    fn is_repaired(&self) -> bool {
        self.tags.iter().any(|tag| tag == REPAIRED_TAG)
    }

    /// The tag `path-sizes` has their sizes, in the order of the paths.
    fn absolute_paths(&self) -> Vec<SavedPath> {
        let paths: BTreeSet<&str> =
            self.paths.iter().filter_map(|path| path.strip_prefix(PATHS_DIR)).collect();
        let mut sizes = self.tag("path-sizes").unwrap_or_default().split(':');
        let with_size = |path: &str| SavedPath {
            path: path.to_owned(),
            bytes: sizes.next().and_then(|size| size.parse().ok()).unwrap_or(0),
            refusal: None,
        };
        paths.into_iter().map(with_size).collect()
    }

    fn log_position(&self) -> LogPosition {
        LogPosition {
            history: self.number("log").unwrap_or(0),
            piece: self.number("piece").unwrap_or(0),
        }
    }

    fn size_bytes(&self) -> u64 {
        self.summary["total_bytes_processed"].as_u64().unwrap_or(0)
    }

    fn piece(&self) -> Option<Piece> {
        let position =
            Some(self.log_position()).filter(|own| own.is_set() && !self.is_repaired())?;
        let until = Timestamp(self.number("until")?);
        Some(Piece {
            id: self.id.clone(),
            position,
            time: self.time,
            until,
            bytes: self.size_bytes(),
        })
    }

    /// `None` for a snapshot that a user has added. It is not restored, and does not expire.
    fn snapshot(&self) -> Option<Snapshot> {
        let names =
            self.paths.iter().filter_map(|path| path.strip_prefix(VOLUMES_DIR)?.strip_prefix('/'));
        Some(Snapshot {
            id: self.id.clone(),
            time: self.time,
            slot: self.number("slot")?,
            line: self.number("line").map(Timestamp),
            generation: self.number("generation")?,
            counter: self.number("counter"),
            swarm: self.tag("swarm")?.to_owned(),
            volumes: names.map(str::to_owned).collect(),
            size_bytes: self.size_bytes(),
            log: self.log_position(),
            log_until: Timestamp::default(),
            disk_bytes: self.number("disk").unwrap_or(0),
            is_incomplete: self.is_repaired(),
            is_foreign: false,
            paths: self.absolute_paths(),
            release: Release {
                number: self.number("deployment").unwrap_or(0),
                created_at: Timestamp(self.number("deployed").unwrap_or(0)),
            },
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn tags_keep_the_deployment() {
        for release in [Release::default(), Release { number: 6, created_at: Timestamp(70) }] {
            let tags = tags_of(&Snapshot { release, ..Snapshot::default() });
            let tags = Vec::from_iter(tags.split(','));
            let entries =
                json!([{"id": "a", "time": "2030-01-01T00:00:00Z", "paths": [], "tags": tags}]);
            let listing = Listing::parse(&entries.to_string(), &[], Timestamp::default()).unwrap();
            assert_eq!(listing.snapshots[0].release, release);
        }
    }

    #[test]
    fn marked_and_repaired_snapshots_are_not_selected() {
        let own = |counter| tags_of(&Snapshot { counter: Some(counter), ..Snapshot::default() });
        let entries = [
            ("whole", own(1), None),
            ("partial", own(2), None),
            ("mark", "incomplete=partial".to_owned(), None),
            ("unused", "incomplete=gone".to_owned(), None),
            ("damaged", own(3), None),
            ("rest", own(3) + ",repaired", Some("damaged")),
        ]
        .map(|(id, tags, original)| {
            let tags = Vec::from_iter(tags.split(','));
            let time = "2030-01-01T00:00:00Z";
            json!({"id": id, "time": time, "paths": [], "tags": tags, "original": original})
        });
        let listing =
            Listing::parse(&json!(entries).to_string(), &[], Timestamp::default()).unwrap();
        assert_eq!(select(&listing, 0, "").unwrap().id, "whole");
        assert!(select(&listing, 0, "rest").unwrap().is_incomplete);
        assert_eq!([listing.replaced, listing.unused_marks], [["damaged"], ["unused"]]);
    }
}
