//! The entries of a build context that a build reads. The client lists only these, and the node
//! requests only these, even from a client that lists more.
//!
//! With `COPY current/*.html /site/`, where `current` is a link to `v2`, the build reads the link,
//! the directory `v2`, and the pages in it. As on the node, no link leads out of the context.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use types::container_spec::clean_path;
use types::similar::similar;

use crate::{Ignore, PathPattern, is_pattern};

/// Maximum number of links on the way to one file, as in Linux.
const LINKS_MAX: usize = 40;
/// The path of the context itself.
const ROOT: &str = "";

/// A source of `COPY`, `ADD` or a mount. The default is the whole context.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReadPath {
    /// A path or a pattern.
    pub path: String,
    /// The patterns of `--exclude`.
    pub excluded: Vec<String>,
    /// Whether `**` matches several levels of directories, as with `--parents`.
    pub is_recursive: bool,
}

impl ReadPath {
    /// The source of a mount. In it, `..` applies after a link, so such a path can lead anywhere.
    #[must_use]
    pub fn of_mount(path: &str) -> Self {
        let leads_anywhere = path.split('/').any(|name| name == "..");
        Self { path: if leads_anywhere { ROOT } else { path }.to_owned(), ..Self::default() }
    }

    fn is_everything(&self) -> bool {
        self.excluded.is_empty() && clean_path(&self.path) == "/"
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntryKind<'a> {
    Directory,
    File,
    Link { target: &'a str },
}

/// The part of an entry that a build needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Usage {
    Nothing,
    /// A source is missing, so the build fails, and its error suggests this similar name. An empty
    /// directory stands in for the entry.
    Name,
    Read,
}

/// The usage of each entry of a context. Their paths are relative, without `.` and `..`.
#[must_use]
pub fn usages(paths: &[ReadPath], entries: &[(&str, EntryKind<'_>)]) -> Vec<Usage> {
    if paths.iter().any(ReadPath::is_everything) {
        return vec![Usage::Read; entries.len()];
    }
    let mut tree = Tree::new(entries);
    for path in BTreeSet::from_iter(paths) {
        // An invalid pattern fails the step.
        let excluded = Ignore::of_patterns(&path.excluded).unwrap_or_default();
        for source in tree.sources(path) {
            for (entry, relative) in tree.below(source) {
                if excluded.line(relative).is_none() {
                    tree.read(entry);
                }
            }
        }
    }
    tree.usages
}

struct Tree<'a> {
    /// The position and the kind of each entry.
    entries: HashMap<&'a str, (usize, EntryKind<'a>)>,
    /// The paths of the entries in each directory.
    children: HashMap<&'a str, Vec<&'a str>>,
    usages: Vec<Usage>,
}

/// The directory and the name of a path. The root is its own directory.
fn split(path: &str) -> (&str, &str) {
    path.rsplit_once('/').unwrap_or((ROOT, path))
}

impl<'a> Tree<'a> {
    fn new(listed: &[(&'a str, EntryKind<'a>)]) -> Self {
        let mut entries = HashMap::with_capacity(listed.len());
        let mut children = HashMap::<_, Vec<_>>::new();
        for (position, &(path, kind)) in listed.iter().enumerate() {
            entries.insert(path, (position, kind));
            children.entry(split(path).0).or_default().push(path);
        }
        Self { entries, children, usages: vec![Usage::Nothing; listed.len()] }
    }

    fn children(&self, directory: &str) -> impl Iterator<Item = &'a str> {
        self.children.get(directory).into_iter().flatten().copied()
    }

    fn child(&self, directory: &str, name: &str) -> Option<&'a str> {
        let path = if directory == ROOT { name.to_owned() } else { format!("{directory}/{name}") };
        self.entries.get_key_value(path.as_str()).map(|(path, _)| *path)
    }

    /// All entries in a directory, each with its path from there. No link is followed.
    fn below(&self, directory: &str) -> Vec<(&'a str, &'a str)> {
        let start = if directory == ROOT { 0 } else { directory.len() + 1 };
        let mut found = Vec::new();
        let mut pending: Vec<_> = self.children(directory).collect();
        while let Some(path) = pending.pop() {
            found.push((path, &path[start..]));
            pending.extend(self.children(path));
        }
        found
    }

    /// Marks an entry and the directories that contain it.
    fn read(&mut self, mut path: &str) {
        while let Some(&(position, _)) = self.entries.get(path)
            && std::mem::replace(&mut self.usages[position], Usage::Read) != Usage::Read
        {
            path = split(path).0;
        }
    }

    /// Adds an entry and the links behind it to `way`, and returns the file or directory at their end.
    fn follow(&self, path: &'a str, way: &mut BTreeSet<&'a str>) -> Option<&'a str> {
        let (mut reached, name) = split(path);
        let mut names = vec![name];
        let mut link_count = 0;
        while let Some(name) = names.pop() {
            match name {
                "" | "." => {}
                ".." => reached = split(reached).0,
                name => {
                    let child = self.child(reached, name)?;
                    way.insert(child);
                    let EntryKind::Link { target } = self.entries[child].1 else {
                        reached = child;
                        continue;
                    };
                    link_count += 1;
                    if link_count > LINKS_MAX {
                        return None;
                    }
                    if target.starts_with('/') {
                        reached = ROOT;
                    }
                    names.extend(target.rsplit('/'));
                }
            }
        }
        Some(reached)
    }

    /// Marks the way to each file and directory that a source selects, and returns them.
    fn sources(&mut self, source: &ReadPath) -> BTreeSet<&'a str> {
        let path = clean_path(&source.path);
        let names: Vec<&str> = path.split('/').filter(|name| !name.is_empty()).collect();
        // With a pattern, the way to a directory only counts once something in it matches.
        let mut reached = BTreeMap::from([(ROOT, BTreeSet::new())]);
        for (depth, &name) in names.iter().enumerate() {
            let is_recursive = source.is_recursive && name.contains("**");
            let text = if is_recursive { names[depth..].join("/") } else { name.to_owned() };
            let pattern = PathPattern::new(&text).filter(|_| is_pattern(name));
            let is_last = is_recursive || depth + 1 == names.len();
            for (directory, way) in std::mem::take(&mut reached) {
                let mut matches = Vec::new();
                // A mount takes a name such as `[id]` literally.
                let named = self.child(directory, name);
                matches.extend(named);
                match &pattern {
                    Some(pattern) if is_recursive => {
                        let below = self.below(directory).into_iter();
                        let matching = below.filter(|(_, relative)| pattern.matches(relative));
                        matches.extend(matching.map(|(path, _)| path));
                    }
                    Some(pattern) => matches.extend(
                        self.children(directory).filter(|child| pattern.matches(split(child).1)),
                    ),
                    None if named.is_none() && !is_pattern(&path) => self.suggest(directory, name),
                    None => {}
                }
                for found in matches {
                    let mut longer = way.clone();
                    let end = self.follow(found, &mut longer);
                    let kind = end.and_then(|end| self.entries.get(end)).map(|(_, kind)| *kind);
                    if !is_last && kind == Some(EntryKind::File) {
                        continue;
                    }
                    if is_last || !is_pattern(&path) {
                        std::mem::take(&mut longer).into_iter().for_each(|step| self.read(step));
                    }
                    if let Some(end) = end {
                        reached.entry(end).or_default().append(&mut longer);
                    }
                }
            }
            if is_recursive {
                break;
            }
        }
        reached.into_keys().collect()
    }

    fn suggest(&mut self, directory: &str, missing: &str) {
        let names = self.children(directory).map(|child| split(child).1);
        if let Some(path) = similar(missing, names).and_then(|name| self.child(directory, name)) {
            let usage = &mut self.usages[self.entries[path].0];
            *usage = Usage::Name.max(*usage);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A directory ends with a slash, and a link has its target after `>`.
    const CONTEXT: &str = "[id] current>v2 loop>loop password root>/../v2/sub/.. v1/ v1/a.html \
                           v2/ v2/a.html v2/key>../password v2/sub/ v2/sub/b.html v2/sub/c.txt";

    /// The entries that a source needs. One of which it only needs the name ends with `?`.
    fn used(source: ReadPath) -> String {
        let entry = |word: &'static str| match (word.split_once('>'), word.strip_suffix('/')) {
            (Some((path, target)), _) => (path, EntryKind::Link { target }),
            (None, Some(path)) => (path, EntryKind::Directory),
            (None, None) => (word, EntryKind::File),
        };
        let entries: Vec<_> = CONTEXT.split_whitespace().map(entry).collect();
        let words = entries.iter().zip(usages(&[source], &entries));
        let used = words.filter_map(|((path, _), usage)| match usage {
            Usage::Nothing => None,
            Usage::Name => Some(format!("{path}?")),
            Usage::Read => Some((*path).to_owned()),
        });
        used.collect::<Vec<_>>().join(" ")
    }

    fn source(path: &str) -> ReadPath {
        ReadPath { path: path.to_owned(), ..ReadPath::default() }
    }

    #[test]
    fn sources_need_their_files_and_the_way_to_them() {
        for (path, expected) in [
            ("./v1/", "v1 v1/a.html"),
            ("../v2/../v1", "v1 v1/a.html"),
            ("v2", "v2 v2/a.html v2/key v2/sub v2/sub/b.html v2/sub/c.txt"),
            ("v2/key", "password v2 v2/key"),
            ("current/*.html", "current v2 v2/a.html"),
            ("root/a.html", "root v2 v2/a.html v2/sub"),
            ("v[0-1]/*", "v1 v1/a.html"),
            ("*/a.html", "current root v1 v1/a.html v2 v2/a.html v2/sub"),
            ("v*/*/b.html", "v2 v2/sub v2/sub/b.html"),
            ("*/missing", ""),
            ("password/a", ""),
            ("[id]", "[id]"),
            ("loop/a", "loop"),
            ("pasword", "password?"),
            ("pasword*", ""),
        ] {
            assert_eq!(used(source(path)), expected, "{path}");
        }
    }

    #[test]
    fn flags_and_mounts_change_what_is_read() {
        let recursive = ReadPath { is_recursive: true, ..source("v2/**/*.html") };
        assert_eq!(used(recursive), "v2 v2/a.html v2/sub v2/sub/b.html");
        let excluded = ["*", "!v2/sub/*.txt"].map(str::to_owned).to_vec();
        assert_eq!(used(ReadPath { excluded, ..source(".") }), "v2 v2/sub v2/sub/c.txt");
        assert_eq!(used(ReadPath::of_mount("current/../v1")), used(source("/")));
    }
}
