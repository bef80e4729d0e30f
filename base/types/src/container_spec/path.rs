//! Paths in a container and on its node.

use std::str::FromStr;

use crate::text::Value;

/// Absolute path of a mount in the container, without empty components and `.`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
pub struct MountTarget(String);

/// Absolute path of the directory in which a program starts.
#[derive(Clone, Debug, PartialEq, Eq, derive_more::Into)]
pub struct WorkingDirectory(String);

/// A path cannot be used. The text in a variant is that path.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PathError {
    #[error("a target is required")]
    NoTarget,
    #[error("a bind mount requires a source path on the node")]
    NoSource,
    #[error("{0:?} must be an absolute path")]
    Relative(String),
    #[error("the working directory {0:?} is invalid: it must be an absolute path")]
    RelativeDirectory(String),
    /// The kernel truncates paths at a NUL character.
    #[error("must not contain a NUL character")]
    Nul,
    #[error("{0:?} must not contain \"..\"")]
    ParentComponent(String),
    #[error("the target cannot be \"/\"")]
    Root,
    /// The runtime writes to files in `/proc`, which must be the container's own.
    #[error("the target cannot be in /proc")]
    Proc,
}

/// Checks the path on the node that a bind mount makes available.
pub fn check_bind_source(path: &str) -> Result<(), PathError> {
    if path.is_empty() {
        Err(PathError::NoSource)
    } else {
        check_absolute(path, PathError::Relative)
    }
}

fn check_absolute(path: &str, relative_error: fn(String) -> PathError) -> Result<(), PathError> {
    if !path.starts_with('/') {
        return Err(relative_error(path.to_owned()));
    }
    if path.contains('\0') { Err(PathError::Nul) } else { Ok(()) }
}

impl FromStr for MountTarget {
    type Err = PathError;

    fn from_str(path: &str) -> Result<Self, PathError> {
        if path.is_empty() {
            return Err(PathError::NoTarget);
        }
        check_absolute(path, PathError::Relative)?;
        if path.split('/').any(|part| part == "..") {
            return Err(PathError::ParentComponent(path.to_owned()));
        }
        let plain = plain_path(path);
        match plain.split('/').nth(1) {
            None => Err(PathError::Root),
            Some("proc") => Err(PathError::Proc),
            Some(_) => Ok(Self(plain)),
        }
    }
}

impl FromStr for WorkingDirectory {
    type Err = PathError;

    fn from_str(path: &str) -> Result<Self, PathError> {
        check_absolute(path, PathError::RelativeDirectory)?;
        Ok(Self(path.to_owned()))
    }
}

// These allow specs to contain the paths as `Text`, which keeps what the user has written.
impl Value for MountTarget {}
impl Value for WorkingDirectory {}

/// Removes empty components and `.` from an absolute path, so that equal paths have equal texts.
/// Unlike [`clean_path`], it keeps `..`, and its result for `/` is the empty text.
#[must_use]
pub fn plain_path(path: &str) -> String {
    let parts = path.split('/').filter(|part| !matches!(*part, "" | "."));
    parts.fold(String::new(), |joined, part| joined + "/" + part)
}

/// Makes a path absolute and resolves `..` in its text, as Docker does with the targets of mounts.
#[must_use]
pub fn clean_path(path: &str) -> String {
    let mut parts = vec![];
    for part in path.split('/') {
        match part {
            "" | "." => {}
            ".." => _ = parts.pop(),
            part => parts.push(part),
        }
    }
    format!("/{}", parts.join("/"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clean_path_stays_below_the_root() {
        for (path, expected) in [("/a/../../b/", "/b"), ("a/./b", "/a/b"), ("/..", "/")] {
            assert_eq!(clean_path(path), expected);
        }
    }

    #[test]
    fn targets_have_stricter_rules_than_other_paths() {
        // The last column is whether the path is valid as a working directory and as a bind source.
        for (path, target_or_error, is_valid_path) in [
            ("/a/b", "/a/b", true),
            ("//a/./b/", "/a/b", true),
            ("/", "the target cannot be \"/\"", true),
            ("", "a target is required", false),
            ("a", "\"a\" must be an absolute path", false),
            ("/a/../b", "\"/a/../b\" must not contain \"..\"", true),
            ("/a\0", "must not contain a NUL character", false),
            ("//proc/", "the target cannot be in /proc", true),
            ("/proc/meminfo", "the target cannot be in /proc", true),
            ("/processes", "/processes", true),
        ] {
            let parsed = path.parse::<MountTarget>();
            let shown = parsed.map_or_else(|error| error.to_string(), |path| path.to_string());
            assert_eq!(shown, target_or_error);
            assert_eq!(path.parse::<WorkingDirectory>().is_ok(), is_valid_path, "{path}");
            assert_eq!(check_bind_source(path).is_ok(), is_valid_path, "{path}");
        }
    }
}
