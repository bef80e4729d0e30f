//! Compares the files that a client lists for a build with their copy on this node. No I/O.

use std::collections::{BTreeMap, HashMap};

use dockerfile::{EntryKind, PathPattern, ReadPath, Usage};
use oci::Digest;
use serde::{Deserialize, Serialize};

use crate::client::{ContextFile, FileKind, Listing};

pub const FILES_MAX: usize = 1_000_000;
/// Longest path in bytes: the kernel's limit.
const PATH_BYTES_MAX: usize = 4095;
/// Upper bound for the granularity of file times, in nanoseconds. A file that changed this shortly
/// before the listing can change again and keep its ctime.
const CLOCK_TICK_NS: u64 = 50_000_000;

/// A file in the copy of a context.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CopiedFile {
    pub(crate) file: ContextFile,
    /// Digest of the content; `None` unless it is a regular file.
    pub(crate) digest: Option<Digest>,
    /// Whether the ctime was old enough at the listing that any later change alters it.
    pub(crate) is_settled: bool,
}

/// The files in the copy of a context, by path.
pub(crate) type Index = BTreeMap<String, CopiedFile>;

/// Changes that turn a copy into the present context.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Changes {
    /// Paths to remove, directories after their files.
    pub(crate) removed: Vec<String>,
    /// Positions of new and changed files in the listing.
    pub(crate) changed: Vec<u32>,
    /// The previous digests of those files in `changed` of which only the content can differ, by
    /// position. They are not in `removed`, because comparing is faster than replacing.
    pub(crate) previous_digests: BTreeMap<u32, Digest>,
}

impl Changes {
    /// The size of the new and changed files.
    pub(crate) fn bytes(&self, listing: &Listing) -> u64 {
        let sizes =
            self.changed.iter().map(|position| match listing.files[*position as usize].kind {
                FileKind::File { size } => size,
                FileKind::Directory | FileKind::Symlink { .. } => 0,
            });
        sizes.fold(0, u64::saturating_add)
    }
}

/// Returns the usage of each listed file, because a client may list more than the build reads. An
/// entry of which the build only needs the name becomes a directory.
pub(crate) fn narrow(listing: &mut Listing, paths: &[ReadPath]) -> Vec<Usage> {
    let entries = listing.files.iter().map(|file| {
        let kind = match &file.kind {
            FileKind::Directory => EntryKind::Directory,
            FileKind::File { .. } => EntryKind::File,
            FileKind::Symlink { target } => EntryKind::Link { target },
        };
        (file.path.as_str(), kind)
    });
    let usages = dockerfile::usages(paths, &entries.collect::<Vec<_>>());
    for (file, usage) in listing.files.iter_mut().zip(&usages) {
        if *usage == Usage::Name {
            file.kind = FileKind::Directory;
        }
    }
    usages
}

/// Compares the used files of a listing with a copy. Afterwards, `copy` only contains the unchanged
/// files.
pub(crate) fn compare(copy: &mut Index, listing: &Listing, usages: &[Usage]) -> Changes {
    let mut changes = Changes::default();
    let mut kept = Vec::new();
    for ((position, file), usage) in (0_u32..).zip(&listing.files).zip(usages) {
        if *usage == Usage::Nothing {
            continue;
        }
        match copy.remove_entry(&file.path) {
            Some((path, old)) if is_same(&old, file) => {
                kept.push((path, old));
                continue;
            }
            // A changed directory is not removed, because its files can be the same.
            Some((_, old))
                if old.file.kind == FileKind::Directory && file.kind == old.file.kind => {}
            Some((_, CopiedFile { file: old, digest: Some(digest), .. })) if old == *file => {
                changes.previous_digests.insert(position, digest);
            }
            Some(_) => changes.removed.push(file.path.clone()),
            None => {}
        }
        changes.changed.push(position);
    }
    let no_longer_listed = std::mem::replace(copy, Index::from_iter(kept));
    changes.removed.extend(no_longer_listed.into_keys());
    // The reverse order puts files before their directory.
    changes.removed.sort_unstable_by(|first, second| second.cmp(first));
    changes
}

/// Whether a file certainly has the same content and metadata.
fn is_same(old: &CopiedFile, new: &ContextFile) -> bool {
    let has_content = matches!(new.kind, FileKind::File { .. });
    let is_ctime_known = new.changed_ns != 0;
    old.file == *new && (!has_content || (old.is_settled && is_ctime_known))
}

/// The entry of the [`Index`] for a file that was transferred.
pub(crate) fn entry(file: &ContextFile, digest: Option<Digest>, listed_at_ns: u64) -> CopiedFile {
    CopiedFile {
        is_settled: file.changed_ns.saturating_add(CLOCK_TICK_NS) < listed_at_ns,
        file: file.clone(),
        digest,
    }
}

/// Pairs each additional name of a hard-linked file with its first name. Different file systems can
/// reuse an inode number, so content, mode and time must be equal too.
pub(crate) fn hard_links(copy: &Index) -> Vec<(&str, &str)> {
    let mut first_names = HashMap::with_capacity(copy.len());
    let mut links = Vec::new();
    for (path, CopiedFile { file, digest, .. }) in copy {
        let is_inode_unknown = file.inode == 0;
        if digest.is_none() || is_inode_unknown {
            continue;
        }
        let key = (file.inode, *digest, file.mode, file.modified_ns);
        let first = *first_names.entry(key).or_insert(path.as_str());
        if first != path.as_str() {
            links.push((path.as_str(), first));
        }
    }
    links
}

/// Fails if the build reads a file that the client could not list because of its name.
pub(crate) fn check_unlisted(listing: &Listing, paths: &[ReadPath]) -> Result<(), String> {
    let patterns: Vec<_> = paths.iter().filter_map(|read| PathPattern::new(&read.path)).collect();
    for path in &listing.unlisted {
        // The empty path is the whole context.
        if patterns.iter().any(|pattern| pattern.matches("") || pattern.covers(path)) {
            return Err(format!(
                "the name of {path} is not valid UTF-8: rename the file, or add it to .dockerignore"
            ));
        }
    }
    Ok(())
}

/// Rejects listings with too many files, duplicates, invalid modes, or paths out of the context.
pub(crate) fn validate_listing(listing: &Listing) -> Result<(), String> {
    if listing.files.len() > FILES_MAX {
        return Err(format!(
            "the context has more than {FILES_MAX} files: add a .dockerignore file"
        ));
    }
    let mut is_directory_by_path = HashMap::with_capacity(listing.files.len() + 1);
    // The empty path is the root.
    is_directory_by_path.insert("", true);
    for file in &listing.files {
        let path = file.path.as_str();
        let refuse = |problem: &str| Err(format!("the context has the file {path:?}, {problem}"));
        let is_plain = |name: &str| !matches!(name, "" | "." | "..") && !name.contains('\0');
        if path.len() > PATH_BYTES_MAX || !path.split('/').all(is_plain) {
            return refuse("whose path is invalid");
        }
        let parent = path.rsplit_once('/').map_or("", |(parent, _)| parent);
        if is_directory_by_path.get(parent) != Some(&true) {
            return refuse("whose directory is not listed before it");
        }
        let is_directory = file.kind == FileKind::Directory;
        if is_directory_by_path.insert(path, is_directory).is_some() {
            return refuse("which is listed twice");
        }
        if file.mode & !0o7777 != 0 {
            return refuse("whose mode is invalid");
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(path: &str, kind: FileKind, changed_ns: u64) -> ContextFile {
        let path = path.to_owned();
        ContextFile { path, kind, mode: 0o644, modified_ns: 1, changed_ns, inode: 7 }
    }

    fn listing(files: Vec<ContextFile>) -> Listing {
        let origin = "here".to_owned();
        Listing { origin, listed_at_ns: 10_000_000_000, files, unlisted: Vec::new() }
    }

    #[test]
    fn only_changed_files_are_transferred() {
        let plain = || FileKind::File { size: 3 };
        // The numbers are ctimes: `a/recent` changed just before the listing, and 0 is unknown.
        let old = listing(vec![
            file("a", FileKind::Directory, 5),
            file("a/gone", plain(), 5),
            file("a/recent", plain(), 9_999_999_999),
            file("a/same", plain(), 5),
            file("link", FileKind::Symlink { target: "a".into() }, 5),
            file("unknown", plain(), 0),
        ]);
        let entries =
            old.files.iter().map(|file| (file.path.clone(), entry(file, None, old.listed_at_ns)));
        let mut copy: Index = entries.collect();
        // `a/gone` was removed, and a regular file replaces the symbolic link.
        let mut files = old.files.clone();
        files.retain(|file| file.path != "a/gone");
        *files.iter_mut().find(|file| file.path == "link").unwrap() = file("link", plain(), 6);
        let changes = compare(&mut copy, &listing(files), &[Usage::Read; 5]);
        assert_eq!(changes.changed, [1, 3, 4], "a/recent, link and unknown are transferred");
        // A changed file is also removed, before its transfer.
        assert_eq!(changes.removed, ["unknown", "link", "a/recent", "a/gone"]);
        assert_eq!(copy.keys().collect::<Vec<_>>(), ["a", "a/same"]);
    }

    #[test]
    fn only_equal_files_with_the_same_inode_are_links() {
        // Path, content and inode. The inode 0 is unknown. The times are irrelevant here.
        let files = [
            ("a", "1", 7),
            ("b", "1", 7),
            ("c", "2", 7),
            ("d", "1", 8),
            ("e", "1", 0),
            ("f", "1", 0),
        ];
        let copy = Index::from(files.map(|(path, text, inode)| {
            let file = ContextFile { inode, ..file(path, FileKind::File { size: 1 }, 5) };
            (path.to_owned(), entry(&file, Some(Digest::of(text.as_bytes())), 0))
        }));
        assert_eq!(hard_links(&copy), [("b", "a")]);
    }

    #[test]
    fn unlisted_files_only_stop_builds_that_need_them() {
        let listing =
            Listing { unlisted: vec!["docs/caf\u{fffd}.txt".to_owned()], ..Listing::default() };
        assert!(check_unlisted(&listing, &[ReadPath::default()]).is_err());
        for (path, is_needed) in
            [("src", false), ("docs/*.md", false), ("docs/*.txt", true), ("docs", true)]
        {
            let read = ReadPath { path: path.to_owned(), ..ReadPath::default() };
            let checked = check_unlisted(&listing, &[read]);
            assert_eq!(checked.is_err(), is_needed, "{path}");
        }
    }

    #[test]
    fn paths_stay_in_the_context() {
        let directory = |path: &str| file(path, FileKind::Directory, 0);
        assert_eq!(validate_listing(&listing(vec![directory("a"), directory("a/b")])), Ok(()));
        for paths in [
            &["../a"][..],
            &["/a"],
            &["a/b"],
            &["a", "a"],
            &["a", "a/../b"],
            &["a/"],
            &["a\0"],
            &[""],
        ] {
            let files = paths.iter().map(|path| directory(path)).collect();
            assert!(validate_listing(&listing(files)).is_err(), "{paths:?}");
        }
        let link = file("a", FileKind::Symlink { target: "/".into() }, 0);
        assert!(validate_listing(&listing(vec![link, directory("a/b")])).is_err());
    }
}
