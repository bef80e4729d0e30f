//! The pieces of a log. Each upload is a snapshot of restic without the tag `slot`, so no restore
//! takes it for data. Its tags `log` and `piece` have its position, like those of the snapshots that
//! it continues, and `until` has the time that it reaches.

use std::path::{Path, PathBuf};
use std::time::Duration;

use types::Timestamp;
use types::backup::{LogPosition, Repository, Snapshot};

use super::{Error, Listing, NewSnapshot, Reading, Restic};

/// The name of the volume under which the segments are saved.
const NAME: &str = "log";
/// For this time, a restore may still read an upload, and a snapshot for it may still be on its way.
const GRACE: Duration = Duration::from_mins(30);

#[derive(Clone, Debug, Default)]
pub(crate) struct Piece {
    pub(crate) id: String,
    pub(crate) position: LogPosition,
    pub(crate) time: Timestamp,
    pub(crate) until: Timestamp,
    pub(crate) bytes: u64,
}

pub(super) fn tags_of(position: LogPosition) -> String {
    format!("log={},piece={}", position.history, position.piece)
}

impl Listing {
    /// The last upload of each piece that continues a snapshot, up to the first one that is missing.
    pub(crate) fn pieces_after(&self, snapshot: &Snapshot) -> Vec<&Piece> {
        let positions = (snapshot.log.piece..).map(|piece| LogPosition { piece, ..snapshot.log });
        positions.map_while(|position| self.pieces.get(&position)?.last()).collect()
    }

    /// The IDs of the uploads that a later one has replaced, or that only continue `expired` snapshots.
    pub(crate) fn unused_pieces(&self, expired: &[&Snapshot], now: Timestamp) -> Vec<String> {
        let kept = self
            .snapshots
            .iter()
            .filter(|snapshot| expired.iter().all(|old| old.id != snapshot.id));
        let starts = std::collections::BTreeSet::from_iter(kept.map(|snapshot| snapshot.log));
        let mut unused = vec![];
        for (position, uploads) in &self.pieces {
            // An unreadable snapshot may need any of them.
            let is_needed = self.unreadable.is_some()
                || starts.range(LogPosition { piece: 0, ..*position }..=*position).next().is_some();
            let old = uploads.iter().take_while(|upload| now.since(upload.time) > GRACE).count();
            let count = old.saturating_sub(usize::from(is_needed));
            unused.extend(uploads[..count].iter().map(|upload| upload.id.clone()));
        }
        unused
    }
}

impl Restic {
    pub(crate) async fn save_piece(
        &self,
        repository: &Repository,
        dir: PathBuf,
        (log, log_until): (LogPosition, Timestamp),
        time: Timestamp,
    ) -> Result<(), Error> {
        let tags = Snapshot { time, log, log_until, ..Snapshot::default() };
        let new = NewSnapshot { host: NAME.to_owned(), tags, rereads: false };
        self.save_as(Reading::Piece, repository, &new, &[(NAME.to_owned(), dir)].into())
            .await
            .map(drop)
    }

    /// Adds the segments of a piece to those in `dir`.
    pub(crate) async fn restore_piece(
        &self,
        repository: &Repository,
        id: &str,
        dir: &Path,
    ) -> Result<(), Error> {
        self.restore(repository, id, &[(NAME.to_owned(), dir.to_owned())].into(), &mut |_bytes| {})
            .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_ends_at_a_missing_piece_and_expires_with_its_snapshots() {
        let entry = |(id, minute, tags): (&str, u32, &str)| {
            let tags = Vec::from_iter(tags.split(','));
            let time = format!("1970-01-01T00:{minute:02}:00Z");
            serde_json::json!({ "id": id, "time": time, "paths": [], "tags": tags })
        };
        let entries = [
            ("first", 1, "slot=1,generation=1,swarm=s,counter=1,log=7,piece=0"),
            ("second", 5, "slot=1,generation=1,swarm=s,counter=2,log=7,piece=1"),
            ("0-early", 2, "log=7,piece=0,until=20"),
            ("0", 3, "log=7,piece=0,until=30"),
            ("1-early", 6, "log=7,piece=1,until=60"),
            ("1", 59, "log=7,piece=1,until=70"),
            ("3", 9, "log=7,piece=3,until=90"),
            ("other", 9, "log=8,piece=0,until=95"),
        ];
        let now = Timestamp::from_secs(3600);
        let listing =
            Listing::parse(&serde_json::to_string(&entries.map(entry)).unwrap(), &[], now).unwrap();
        let first = &listing.snapshots[1];
        assert_eq!(
            Vec::from_iter(listing.pieces_after(first).iter().map(|piece| &piece.id)),
            ["0", "1"]
        );
        assert_eq!(first.log_until, Timestamp(70));
        assert_eq!(listing.unused_pieces(&[], now), ["0-early", "other"]);
        assert_eq!(listing.unused_pieces(&[first], now), ["0-early", "0", "other"]);
    }
}
