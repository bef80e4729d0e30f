//! Patterns of paths, in which `**` stands for any number of directories.

use crate::glob::Glob;

/// A pattern for paths below a directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PathPattern {
    parts: Vec<Part>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Part {
    /// One component of a path.
    Name(Glob),
    /// `**`
    Directories,
}

/// The result of comparing a path with a pattern.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Comparison {
    /// Whether the whole path matches.
    pub(crate) matches: bool,
    /// Whether the path or one of its parent directories matches.
    pub(crate) covers: bool,
    /// Whether something below the path can match.
    pub(crate) may_match_below: bool,
}

/// Whether a path contains wildcards or the escape character of patterns.
#[must_use]
pub fn is_pattern(path: &str) -> bool {
    path.contains(['*', '?', '[', '\\'])
}

impl PathPattern {
    /// Parses a pattern; `None` if it is malformed. It is normalized like a path: `.` and a leading
    /// slash are dropped, and `..` removes the previous name, but cannot leave the root.
    pub fn new(text: &str) -> Option<Self> {
        let mut names: Vec<&str> = Vec::new();
        for name in text.split('/') {
            match name {
                "" | "." => {}
                ".." => {
                    names.pop();
                }
                name => names.push(name),
            }
        }
        let mut parts = Vec::new();
        for (index, name) in names.iter().enumerate() {
            match name.strip_prefix("**") {
                Some("") if index + 1 == names.len() => {
                    // At the end of a pattern, `**` does not match the directory itself.
                    parts.extend([Part::Directories, Part::Name(Glob::of_path("*")?)]);
                }
                Some("") => parts.push(Part::Directories),
                // `**.txt` means `**/*.txt`.
                Some(rest) => {
                    let glob = Glob::of_path(&format!("*{}", rest.trim_start_matches('*')))?;
                    parts.extend([Part::Directories, Part::Name(glob)]);
                }
                // Later in a name, `**` acts like `*`.
                None => parts.push(Part::Name(Glob::of_path(name)?)),
            }
        }
        Some(Self { parts })
    }

    /// Whether the whole path matches.
    #[must_use]
    pub fn matches(&self, path: &str) -> bool {
        self.compare(path).matches
    }

    /// Whether the path or one of its parent directories matches.
    #[must_use]
    pub fn covers(&self, path: &str) -> bool {
        self.compare(path).covers
    }

    pub(crate) fn compare(&self, path: &str) -> Comparison {
        // `reached[i]` is true if the first `i` parts match the names read so far.
        let mut reached = vec![false; self.parts.len() + 1];
        reached[0] = true;
        self.skip_directories(&mut reached);
        // Only the empty pattern matches the root, which has no names.
        let mut matches = self.parts.is_empty();
        let mut covers = false;
        for name in path.split('/').filter(|name| !name.is_empty()) {
            let mut next = vec![false; reached.len()];
            for index in (0..self.parts.len()).filter(|index| reached[*index]) {
                match &self.parts[index] {
                    Part::Directories => next[index] = true,
                    Part::Name(glob) => next[index + 1] |= glob.matches(name),
                }
            }
            self.skip_directories(&mut next);
            reached = next;
            matches = reached.last() == Some(&true);
            covers |= matches;
        }
        let has_parts_left = reached[..self.parts.len()].contains(&true);
        // `matches` adds the case of the root, for which the loop does not run.
        Comparison { matches, covers: covers || matches, may_match_below: has_parts_left }
    }

    /// Also marks the position after each reached `**`, because `**` matches zero directories.
    fn skip_directories(&self, reached: &mut [bool]) {
        for (index, part) in self.parts.iter().enumerate() {
            if reached[index] && *part == Part::Directories {
                reached[index + 1] = true;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_match_normalized_patterns() {
        for (pattern, path, expected) in [
            ("*.md", "a.md", true),
            ("*.md", "x/a.md", false),
            ("**/*.md", "a.md", true),
            ("**/*.md", "x/y/a.md", true),
            ("**.md", "x/y/a.md", true),
            ("a/**", "a", false),
            ("a/**", "a/b/c", true),
            ("a/**/c", "a/c", true),
            ("a/**/c", "a/b/b/c", true),
            ("/a/./b/../c/", "a/c", true),
            ("../a", "a", true),
            ("", "a", false),
        ] {
            let found = PathPattern::new(pattern).unwrap().matches(path);
            assert_eq!(found, expected, "{pattern} {path}");
        }
        assert_eq!(PathPattern::new("a/[b"), None);
    }

    #[test]
    fn directories_cover_their_files() {
        let pattern = PathPattern::new("a/*/c").unwrap();
        for (path, covers, below) in [
            ("a", false, true),
            ("a/b", false, true),
            ("a/b/c", true, false),
            ("a/b/c/d", true, false),
            ("b", false, false),
        ] {
            let found = pattern.compare(path);
            assert_eq!((found.covers, found.may_match_below), (covers, below), "{path}");
        }
    }
}
