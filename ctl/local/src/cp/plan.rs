//! Docker's rules for the name and the directory of copied files.

/// The source of a copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum SourceKind {
    /// An archive, whose files keep their names.
    Archive,
    File {
        name: String,
    },
    Directory {
        name: String,
    },
    /// A path that ends with `/.`, or the root.
    DirectoryContent,
}

impl SourceKind {
    pub(super) fn new(is_directory: bool, path: &str) -> Self {
        match (is_directory, base_name(path)) {
            (true, None) => Self::DirectoryContent,
            (true, Some(name)) => Self::Directory { name: name.to_owned() },
            (false, name) => Self::File { name: name.unwrap_or(path).to_owned() },
        }
    }

    fn is_directory(&self) -> bool {
        matches!(self, Self::Directory { .. } | Self::DirectoryContent)
    }
}

/// The last component of a path; `None` if it is the root or ends with `.` or `..`.
pub(super) fn base_name(path: &str) -> Option<&str> {
    let last = path.rsplit('/').find(|name| !name.is_empty())?;
    (!matches!(last, "." | "..")).then_some(last)
}

/// The kind of file that exists at the destination.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Existing {
    Directory,
    /// Any file that is not a directory.
    File,
    Missing,
}

/// The state of the destination before the copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Destination {
    pub(super) existing: Existing,
    /// Path without a symbolic link at its end.
    pub(super) path: String,
    /// Whether the path that the user has given ends with `/` or `/.`.
    pub(super) must_be_directory: bool,
}

impl Destination {
    /// `path` is the result of resolving symbolic links in `given_path`, the argument of the user.
    pub(super) fn new(existing: Existing, path: String, given_path: &str) -> Self {
        Self {
            existing,
            path,
            must_be_directory: given_path.ends_with('/') || given_path.ends_with("/."),
        }
    }

    /// Standard output. It has no path, and counts as a directory so that files keep their names.
    pub(super) fn stdout() -> Self {
        Self::new(Existing::Directory, String::new(), "")
    }
}

/// The directory in which the archive is extracted, and the name that the copy receives there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Target {
    pub(super) directory: String,
    /// Name of the copied file or directory in the archive; `.` for the content of a directory.
    pub(super) name: String,
}

/// Decides where the source is copied to. An error is a phrase about the destination, for the user.
pub(super) fn plan(source: &SourceKind, destination: &Destination) -> Result<Target, &'static str> {
    let path = &destination.path;
    match (destination.existing, source) {
        (Existing::Directory, source) => {
            let name = match source {
                SourceKind::File { name } | SourceKind::Directory { name } => name.clone(),
                SourceKind::DirectoryContent | SourceKind::Archive => ".".to_owned(),
            };
            return Ok(Target { directory: path.clone(), name });
        }
        (_, SourceKind::Archive) => return Err("must be a directory"),
        (Existing::File, source) if source.is_directory() => return Err("cannot copy directory"),
        (Existing::Missing, SourceKind::File { .. }) if destination.must_be_directory => {
            return Err("no such directory");
        }
        (Existing::File | Existing::Missing, _) => {}
    }
    // The copy takes the name of the destination, the `x` of `x/./`, in the parent directory.
    let trimmed = path.trim_end_matches('/').trim_end_matches("/.").trim_end_matches('/');
    let (directory, name) = match trimmed.rsplit_once('/') {
        Some(("", name)) => ("/", name),
        Some(parts) => parts,
        None => (".", trimmed),
    };
    Ok(Target { directory: directory.to_owned(), name: name.to_owned() })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each row is a destination, with the expected directory and name for each of `sources`.
    #[test]
    fn targets_are_those_of_docker() {
        use Existing::{Directory, File, Missing};
        // A file, a directory in two spellings, and the contents of a directory and of the root.
        let sources =
            [(false, "/s/f"), (true, "/s/d"), (true, "/s/d/"), (true, "/s/d/."), (true, "/")];
        for (existing, path, expected_per_source) in [
            (Missing, "/t/x", [Ok(("/t", "x")); 5]),
            (Missing, "x", [Ok((".", "x")); 5]),
            (
                Missing,
                "/x/",
                [
                    Err("no such directory"),
                    Ok(("/", "x")),
                    Ok(("/", "x")),
                    Ok(("/", "x")),
                    Ok(("/", "x")),
                ],
            ),
            (
                File,
                "/t/x",
                [
                    Ok(("/t", "x")),
                    Err("cannot copy directory"),
                    Err("cannot copy directory"),
                    Err("cannot copy directory"),
                    Err("cannot copy directory"),
                ],
            ),
            (
                Directory,
                "/t",
                [
                    Ok(("/t", "f")),
                    Ok(("/t", "d")),
                    Ok(("/t", "d")),
                    Ok(("/t", ".")),
                    Ok(("/t", ".")),
                ],
            ),
            (
                Directory,
                "/t/",
                [
                    Ok(("/t/", "f")),
                    Ok(("/t/", "d")),
                    Ok(("/t/", "d")),
                    Ok(("/t/", ".")),
                    Ok(("/t/", ".")),
                ],
            ),
        ] {
            for ((is_directory, source), expected) in sources.into_iter().zip(expected_per_source) {
                let destination = Destination::new(existing, path.to_owned(), path);
                let result = plan(&SourceKind::new(is_directory, source), &destination);
                let planned = match &result {
                    Ok(target) => Ok((&*target.directory, &*target.name)),
                    Err(problem) => Err(*problem),
                };
                assert_eq!(planned, expected, "{source} to {existing:?} {path}");
            }
        }
    }

    #[test]
    fn archives_need_a_directory() {
        for (existing, is_possible) in
            [(Existing::Directory, true), (Existing::File, false), (Existing::Missing, false)]
        {
            let destination = Destination::new(existing, "/x".to_owned(), "/x");
            assert_eq!(plan(&SourceKind::Archive, &destination).is_ok(), is_possible);
        }
    }

    #[test]
    fn copy_to_a_link_uses_its_target() {
        let destination = Destination::new(Existing::Missing, "/real/new".to_owned(), "/link");
        let target = plan(&SourceKind::File { name: "f".to_owned() }, &destination).unwrap();
        assert_eq!((&*target.directory, &*target.name), ("/real", "new"));
    }
}
