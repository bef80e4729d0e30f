//! Patterns of paths, in which `**` stands for any number of directories.

use crate::glob::Glob;

/// A pattern for paths below a directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PathPattern(Vec<Part>);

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
                ".." => drop(names.pop()),
                name => names.push(name),
            }
        }
        let mut parts = Vec::new();
        for (at, name) in names.iter().enumerate() {
            match name.split_once("**") {
                Some(("", "")) if at + 1 == names.len() => {
                    // At the end of a pattern, `**` does not match the directory itself.
                    parts.extend([Part::Directories, Part::Name(Glob::of_path("*")?)]);
                }
                Some(("", "")) => parts.push(Part::Directories),
                // `**.txt` means `**/*.txt`.
                Some(("", rest)) => {
                    let rest = rest.trim_start_matches('*');
                    let name = Glob::of_path(&format!("*{rest}"))?;
                    parts.extend([Part::Directories, Part::Name(name)]);
                }
                Some(_) | None => parts.push(Part::Name(Glob::of_path(name)?)),
            }
        }
        Some(Self(parts))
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
        let mut reached = vec![false; self.0.len() + 1];
        reached[0] = true;
        self.skip_directories(&mut reached);
        let mut covers = false;
        let mut matches = self.0.is_empty();
        for name in path.split('/').filter(|name| !name.is_empty()) {
            let mut next = vec![false; reached.len()];
            for (at, part) in self.0.iter().enumerate().filter(|(at, _)| reached[*at]) {
                match part {
                    Part::Directories => next[at] = true,
                    Part::Name(glob) => next[at + 1] |= glob.matches(name),
                }
            }
            self.skip_directories(&mut next);
            reached = next;
            matches = reached.last() == Some(&true);
            covers |= matches;
        }
        Comparison {
            matches,
            covers: covers || matches,
            may_match_below: reached[..self.0.len()].contains(&true),
        }
    }

    /// Also marks the position after each reached `**`, because `**` matches zero directories.
    fn skip_directories(&self, reached: &mut [bool]) {
        for (at, part) in self.0.iter().enumerate() {
            if reached[at] && *part == Part::Directories {
                reached[at + 1] = true;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stars_stay_in_a_directory() {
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
