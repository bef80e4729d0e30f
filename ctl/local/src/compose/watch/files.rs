//! Finds the changed files of one entry of `develop.watch`, by comparing their metadata between
//! scans. Unlike notifications of the kernel, that also works in the shared folders of virtual
//! machines, and has no limit on the number of directories.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use compose::{Reaction, Service, WatchRule};
use ctl_client::error::Error;
use dockerfile::Ignore;

use crate::build::context::{IGNORE_FILE, read_ignore};

/// The files of Git, and the temporary files of Vim, Emacs, Kate and JetBrains' editors.
const ALWAYS_IGNORED: &str = "**/.git **/.idea **/*___jb_old___ **/*___jb_tmp___ **/4913 **/*~ \
                              **/.*.sw[nopx] **/.#* **/#*# **/.*.kate-swp";

/// The metadata of each file by its path below that of the rule, which itself has the empty path.
type Listing = BTreeMap<PathBuf, Stamp>;

/// The mode, and unless it is a directory, the inode, size and time of the last change.
type Stamp = (u32, Option<(u64, u64, i64, i64)>);

pub(super) struct WatchedFiles<'a> {
    pub(super) service: &'a Service,
    rule: &'a WatchRule,
    /// Patterns with the directory to which they are relative.
    ignored: Vec<(PathBuf, Ignore)>,
    included: Ignore,
    /// The files as the containers have them.
    applied: Listing,
    scanned: Listing,
    /// Whether all files must be copied, also without a change.
    needs_initial_sync: bool,
}

pub(super) struct Changes<'a> {
    /// Paths on this machine, each with its path in the containers.
    pub(super) copied: Vec<(PathBuf, String)>,
    /// Paths in the containers.
    pub(super) removed: Vec<String>,
    pub(super) reaction: Option<&'a Reaction>,
}

impl<'a> WatchedFiles<'a> {
    pub(super) fn new(service: &'a Service, rule: &'a WatchRule) -> Result<Self, Error> {
        let patterns = |texts: &[String]| {
            Ignore::of_patterns(texts)
                .map_err(|problem| Error::Failed(problem.replace("--exclude: ", "")))
        };
        let always: Vec<String> = ALWAYS_IGNORED.split_whitespace().map(str::to_owned).collect();
        let mut ignored =
            vec![(rule.path.clone(), patterns(&[rule.ignore.clone(), always].concat())?)];
        if let Some(build) = &service.build {
            let context = PathBuf::from(&build.context);
            let (ignore, _text) = read_ignore(&context.join(IGNORE_FILE))?;
            ignored.push((context, ignore));
        }
        let mut files = Self {
            service,
            rule,
            ignored,
            included: patterns(&rule.include)?,
            applied: Listing::new(),
            scanned: Listing::new(),
            needs_initial_sync: rule.syncs_initially && rule.target.is_some(),
        };
        files.scan();
        files.applied = files.scanned.clone();
        Ok(files)
    }

    /// Reads the metadata again, and returns whether it differs from the previous scan.
    pub(super) fn scan(&mut self) -> bool {
        let mut listing = Listing::new();
        // A link to a directory is only followed if the rule itself names it.
        let mut pending = vec![(self.rule.path.clone(), self.rule.path.metadata())];
        while let Some((path, metadata)) = pending.pop() {
            // A file that is missing or unreadable counts as removed.
            let Ok(metadata) = metadata else { continue };
            let (is_ignored, skips_below) = self.exclusion(&path);
            if metadata.is_dir() && !skips_below {
                let entries = std::fs::read_dir(&path).into_iter().flatten().flatten();
                pending.extend(entries.map(|entry| (entry.path(), entry.metadata())));
            }
            let relative = path.strip_prefix(&self.rule.path).unwrap_or(&path);
            let is_included = self.rule.include.is_empty()
                || self.included.line(&relative.to_string_lossy()).is_some();
            let is_special = !(metadata.is_dir() || metadata.is_file() || metadata.is_symlink());
            if !is_ignored && is_included && !is_special {
                let content =
                    (metadata.ino(), metadata.size(), metadata.ctime(), metadata.ctime_nsec());
                let stamp = (metadata.mode(), (!metadata.is_dir()).then_some(content));
                listing.insert(relative.to_owned(), stamp);
            }
        }
        std::mem::replace(&mut self.scanned, listing) != self.scanned
    }

    /// Whether a path is ignored, and whether all below it is too.
    fn exclusion(&self, path: &Path) -> (bool, bool) {
        let matching = self.ignored.iter().filter_map(|(base, ignore)| {
            let relative = path.strip_prefix(base).ok()?.to_string_lossy();
            ignore.line(&relative).filter(|_| !relative.is_empty())?;
            Some(ignore.skips_below(&relative))
        });
        matching.max().map_or((false, false), |skips_below| (true, skips_below))
    }

    /// The changes between the last scan and the last call of [`Self::mark_applied`].
    pub(super) fn changes(&self) -> Option<Changes<'a>> {
        let has_changed = self.applied != self.scanned;
        if !has_changed && !self.needs_initial_sync {
            return None;
        }
        let reaction = self.rule.reaction.as_ref().filter(|_| has_changed);
        let mut changes = Changes { copied: vec![], removed: vec![], reaction };
        let Some(target) = &self.rule.target else { return Some(changes) };
        // Joining the empty path would add a slash, which a file must not have.
        let below = |base: &Path, relative: &Path| {
            base.components().chain(relative.components()).collect::<PathBuf>()
        };
        let in_container =
            |relative: &Path| below(Path::new(target), relative).to_string_lossy().into_owned();
        for (path, stamp) in &self.scanned {
            let is_root_directory = path.as_os_str().is_empty() && stamp.1.is_none();
            if !is_root_directory
                && (self.needs_initial_sync || self.applied.get(path) != Some(stamp))
            {
                changes.copied.push((below(&self.rule.path, path), in_container(path)));
            }
        }
        for (path, (_, content)) in &self.applied {
            let is_root_directory = path.as_os_str().is_empty() && content.is_none();
            if !is_root_directory && !self.scanned.contains_key(path) {
                changes.removed.push(in_container(path));
            }
        }
        Some(changes)
    }

    pub(super) fn mark_applied(&mut self) {
        self.applied.clone_from(&self.scanned);
        self.needs_initial_sync = false;
    }
}
