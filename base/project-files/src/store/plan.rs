//! Compares three states of each path: the *wanted* entry of a listing, the entry that the volume
//! has last *received*, and what is *found* there now. Nothing here changes a file.

use std::collections::BTreeSet;
use std::fs::Metadata;
use std::io::{self, ErrorKind, Read as _};
use std::os::unix::fs::MetadataExt as _;

use files::optional;

use super::dir::Dir;
use super::record::Record;
use crate::listing::{Content, Entry};
use crate::path::RawText;
use crate::{Change, Comparison, FilePath, Listing, Offer};

#[derive(Clone, Debug, PartialEq, Eq)]
enum Found {
    Nothing,
    Entry(Entry),
    /// A special file, or a regular one whose size shows that it is neither wanted nor received.
    Other,
    /// A parent is a file or link, or a directory with the node's own files is in place of a file.
    Obstacle,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// Only the record changes.
    Note,
    SetMode,
    /// The path is created, replaced or removed.
    Write,
    Conflict,
    Blocked,
    /// The project lacks the path, but it is part of the data of containers. The record keeps it.
    Keep,
}

/// Decides about a path that the project has changed, so that `wanted` differs from `received`.
fn decide(wanted: Option<&Entry>, received: Option<&Entry>, found: &Found) -> Action {
    let is_found = |entry: &Entry| matches!(found, Found::Entry(other) if other.is_like(entry));
    let Some(wanted) = wanted else {
        return match found {
            Found::Nothing | Found::Obstacle => Action::Note,
            _ if received.is_some_and(is_found) => Action::Write,
            Found::Entry(Entry::Directory { .. }) => Action::Note,
            Found::Entry(_) | Found::Other => Action::Conflict,
        };
    };
    match (received, found) {
        (Some(old), _) if is_found(wanted) && old.mode() != wanted.mode() => Action::SetMode,
        _ if is_found(wanted) => Action::Note,
        // Modes differ between checkouts, so a new mode alone never causes a conflict.
        (Some(old), _) if old.is_like(wanted) => Action::Note,
        (_, Found::Obstacle) => Action::Blocked,
        (Some(old), _) if is_found(old) => Action::Write,
        // This directory is empty, and was usually created because the mounted path was missing.
        (None, Found::Nothing | Found::Entry(Entry::Directory { .. })) => Action::Write,
        _ => Action::Conflict,
    }
}

#[derive(Debug)]
pub(super) struct Step<'a> {
    pub(super) path: FilePath,
    /// `None` if the path is to be removed.
    pub(super) wanted: Option<&'a Entry>,
    pub(super) action: Action,
}

impl Step<'_> {
    pub(super) fn change(&self, record: &Record) -> Option<Change> {
        Some(match self.action {
            Action::Note | Action::Keep => return None,
            Action::Conflict => Change::Conflict,
            Action::Blocked => Change::Blocked,
            Action::Write if self.wanted.is_none() => Change::Remove,
            Action::Write if !record.received.contains_key(&self.path) => Change::Add,
            Action::Write | Action::SetMode => Change::Update,
        })
    }
}

/// The steps for all paths that the project has changed, parents first. `top` is `None` for a
/// volume that does not exist yet.
pub(super) fn steps<'a>(
    top: Option<&Dir>,
    record: &Record,
    listing: &'a Listing,
) -> io::Result<Vec<Step<'a>>> {
    let earlier = listing.roots().flat_map(|root| root.subtree(&record.received));
    let paths: BTreeSet<&FilePath> = earlier.chain(&listing.0).map(|(path, _)| path).collect();
    let mut steps = vec![];
    let mut new_dirs = BTreeSet::new();
    for path in paths {
        let wanted = listing.0.get(path);
        let received = record.received.get(path);
        if wanted == received {
            continue;
        }
        let is_in_new_dir = path.parent().is_some_and(|parent| new_dirs.contains(&parent));
        let found = match top {
            Some(top) if !is_in_new_dir => examine(top, record, path, wanted)?,
            Some(_) | None => Found::Nothing,
        };
        let action = match decide(wanted, received, &found) {
            Action::Write if record.copied_back.contains(path) => Action::Conflict,
            action => action,
        };
        if wanted.is_some_and(Entry::is_directory)
            && matches!(action, Action::Write | Action::Conflict)
        {
            new_dirs.insert(path.clone());
        }
        steps.push(Step { path: path.clone(), wanted, action });
    }
    if let Some(top) = top {
        keep_data(top, record, listing, &mut steps)?;
    }
    Ok(steps)
}

/// Cancels the removals in directories that containers use for data. A database that was sent once
/// needs all of its files, even those that it never changes, and a fresh checkout has none of them.
fn keep_data(
    top: &Dir,
    record: &Record,
    listing: &Listing,
    steps: &mut [Step<'_>],
) -> io::Result<()> {
    let files =
        listing.0.iter().filter(|(path, entry)| !entry.is_directory() && !path.is_placeholder());
    let parents: BTreeSet<FilePath> = files.filter_map(|(path, _)| path.parent()).collect();
    let populated: BTreeSet<FilePath> = parents.iter().flat_map(FilePath::ancestors).collect();
    let roots: BTreeSet<&FilePath> = listing.roots().collect();
    let mut with_data = BTreeSet::new();
    let mut emptied = BTreeSet::new();
    for step in steps.iter().filter(|step| step.wanted.is_none()) {
        for dir in step.path.ancestors().skip(1) {
            let is_last = populated.contains(&dir) || roots.contains(&dir);
            // A changed file also protects its neighbors if the project still has, say, a README.
            if step.action == Action::Conflict {
                with_data.insert(dir);
            } else if !populated.contains(&dir) {
                emptied.insert(dir);
            }
            if is_last {
                break;
            }
        }
    }
    let is_added = |path: &FilePath, metadata: &Metadata| {
        !metadata.is_dir() && !record.received.contains_key(path)
    };
    for dir in emptied {
        if top.find(&dir)?.is_some_and(|metadata| metadata.is_dir())
            && top.contains(&dir, &is_added)?
        {
            with_data.insert(dir);
        }
    }
    for step in steps.iter_mut().filter(|step| step.wanted.is_none()) {
        if step.path.ancestors().any(|dir| with_data.contains(&dir)) {
            step.action = Action::Keep;
        }
    }
    Ok(())
}

/// False also if the path cannot be read.
pub(super) fn is_as_received(top: &Dir, record: &Record, path: &FilePath) -> bool {
    record.received.get(path).is_some_and(|received| {
        matches!(examine(top, record, path, None), Ok(Found::Entry(found)) if found.is_like(received))
    })
}

fn examine(
    top: &Dir,
    record: &Record,
    path: &FilePath,
    wanted: Option<&Entry>,
) -> io::Result<Found> {
    let parent = match optional(top.parent_of(path)) {
        Ok(Some(parent)) => parent,
        Ok(None) => return Ok(Found::Nothing),
        Err(error) if error.kind() == ErrorKind::NotADirectory => return Ok(Found::Obstacle),
        Err(error) => return Err(error),
    };
    let Some(metadata) = parent.metadata(path.name())? else { return Ok(Found::Nothing) };
    let mode = metadata.mode();
    if metadata.is_symlink() {
        return Ok(Found::Entry(Entry::Link { target: RawText(parent.read_link(path.name())?) }));
    }
    if metadata.is_dir() {
        let is_own = |child: &FilePath, _: &Metadata| !record.received.contains_key(child);
        if wanted.is_some_and(|entry| !entry.is_directory()) && top.contains(path, &is_own)? {
            return Ok(Found::Obstacle);
        }
        return Ok(Found::Entry(Entry::Directory { mode }));
    }
    let mut known = wanted.into_iter().chain(record.received.get(path)).filter_map(Entry::content);
    if !metadata.is_file() || !known.any(|content| content.size == metadata.len()) {
        return Ok(Found::Other);
    }
    let mut file = parent.file(path.name())?.take(metadata.len());
    Ok(Found::Entry(Entry::File { mode, content: Content::copy(&mut file, &mut io::sink())? }))
}

/// Notes the entries of a listing as received, if all its files are there already. Otherwise the
/// project has other data, such as a database of its own, of which a few files are equal by chance.
pub(super) fn adopt(top: &Dir, record: &mut Record, listing: &Listing) -> io::Result<()> {
    let steps = steps(Some(top), record, listing)?;
    let is_harmless = |step: &Step<'_>| match step.action {
        Action::Note => true,
        Action::Write => {
            step.wanted.is_some_and(|entry| entry.is_directory() || step.path.is_placeholder())
        }
        Action::SetMode | Action::Conflict | Action::Blocked | Action::Keep => false,
    };
    if steps.iter().all(is_harmless) {
        // Placeholders and empty directories are not created, because the data may not expect them.
        for step in steps {
            record.note_written(&step.path, step.wanted);
        }
    }
    Ok(())
}

/// The directories above new entries of an offer that were empty until a container filled them.
pub(super) fn filled(top: &Dir, record: &Record, offer: &Offer) -> io::Result<BTreeSet<FilePath>> {
    let mounts: BTreeSet<&FilePath> = offer.mounts.values().flatten().collect();
    let new = offer.listing.0.keys().filter(|path| !record.received.contains_key(*path));
    let parents: BTreeSet<FilePath> = new.filter_map(FilePath::parent).collect();
    let dirs: BTreeSet<FilePath> = parents.iter().flat_map(FilePath::ancestors).collect();
    let mut filled = BTreeSet::new();
    for dir in dirs {
        // A database in `./app/data` can start before `./app` receives its first file.
        let is_data = |path: &FilePath, metadata: &Metadata| {
            let mut way = path.ancestors().take_while(|inner| *inner != dir);
            !metadata.is_dir()
                && !record.received.contains_key(path)
                && !way.any(|inner| mounts.contains(&inner))
        };
        if (record.filled.contains(&dir) || !record.seeded.contains(&dir))
            && top.find(&dir)?.is_some_and(|metadata| metadata.is_dir())
            && top.contains(&dir, &is_data)?
        {
            filled.insert(dir);
        }
    }
    Ok(filled)
}

/// Starts a comparison with the entries that would be added to `filled` directories. A path with a
/// mount of its own is sent wherever it is, because the user has asked for it by name.
pub(super) fn withhold(offer: &Offer, record: &Record, filled: &BTreeSet<FilePath>) -> Comparison {
    let entries = &offer.listing.0;
    let mounts: BTreeSet<&FilePath> = offer.mounts.values().flatten().collect();
    let needed: BTreeSet<FilePath> = mounts.iter().flat_map(|mount| mount.ancestors()).collect();
    let is_new = |path: &&FilePath| !record.received.contains_key(*path);
    let mut comparison = Comparison::default();
    for path in entries.keys().filter(is_new).filter(|path| !needed.contains(*path)) {
        let mut outermost = None;
        for dir in path.ancestors().skip(1) {
            outermost = filled.get(&dir).or(outermost);
            if mounts.contains(&dir) {
                break;
            }
        }
        if let Some(dir) = outermost {
            comparison.filled.insert(dir.clone());
            comparison.withheld.insert(path.clone());
        }
    }
    // A directory that the project used to lack stays unlisted, so its service does not restart.
    for dir in comparison.filled.iter().filter(is_new) {
        if dir.subtree(entries).skip(1).all(|(path, _)| comparison.withheld.contains(path)) {
            comparison.withheld.insert(dir.clone());
        }
    }
    comparison
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `-` is nothing, `dir` a directory, and any other word a file. `+x` makes it executable.
    fn entry(word: &str) -> Option<Entry> {
        let (text, mode) = word.strip_suffix("+x").map_or((word, 0o644), |text| (text, 0o755));
        let content = Content::copy(&mut text.as_bytes(), &mut io::sink()).unwrap();
        match text {
            "-" => None,
            "dir" => Some(Entry::Directory { mode }),
            _ => Some(Entry::File { mode, content }),
        }
    }

    #[test]
    fn only_unchanged_copies_are_replaced_or_removed() {
        use Action::{Blocked, Conflict, Note, SetMode, Write};
        for (wanted, received, found, expected) in [
            ("new", "-", "-", Write),
            ("new", "-", "new", Note),
            ("new", "-", "own", Conflict),
            ("new", "-", "other", Conflict),
            ("new", "-", "dir", Write),
            ("new", "-", "obstacle", Blocked),
            ("new", "old", "old", Write),
            ("new", "old", "old+x", Write),
            ("new", "old", "new", Note),
            ("new", "old", "own", Conflict),
            ("new", "old", "-", Conflict),
            ("new", "dir", "dir", Write),
            ("new", "dir", "obstacle", Blocked),
            ("old+x", "old", "old", SetMode),
            ("old+x", "old", "own", Note),
            ("dir", "-", "dir+x", Note),
            ("dir", "-", "own", Conflict),
            ("dir", "old", "old", Write),
            ("-", "old", "old", Write),
            ("-", "old", "-", Note),
            ("-", "old", "own", Conflict),
            ("-", "old", "dir", Note),
            ("-", "old", "obstacle", Note),
            ("-", "dir", "dir", Write),
        ] {
            let state = match found {
                "other" => Found::Other,
                "obstacle" => Found::Obstacle,
                word => entry(word).map_or(Found::Nothing, Found::Entry),
            };
            let action = decide(entry(wanted).as_ref(), entry(received).as_ref(), &state);
            assert_eq!(action, expected, "wanted {wanted}, received {received}, found {found}");
        }
    }
}
