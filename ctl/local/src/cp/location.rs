//! Parses the two arguments of `swarmctl cp` with Docker's rules.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;

use ctl_client::error::Error;

/// The source or the destination of a copy.
#[derive(Clone, Debug, PartialEq, Eq, derive_more::Display)]
pub(super) enum Location {
    /// An archive on standard input or output.
    #[display("-")]
    Stream,
    #[display("{}", _0.display())]
    Local(PathBuf),
    #[display("{key}:{path}")]
    Container {
        /// Name or ID of the container.
        key: String,
        path: String,
    },
}

impl Location {
    /// Parses `CONTAINER:PATH`, `-` or a local path. Errors name the argument as `argument_name`.
    pub(super) fn parse(text: &OsStr, argument_name: &str) -> Result<Self, Error> {
        let bytes = text.as_bytes();
        let colon = bytes.iter().position(|byte| *byte == b':');
        match (bytes, colon) {
            (b"", _) => Err(Error::Usage(format!("{argument_name} can not be empty"))),
            (b"-", _) => Ok(Self::Stream),
            // As in Docker, a path that starts with `/` or `.` is local even if it has a colon.
            ([b'/' | b'.', ..], _) | (_, None) => Ok(Self::Local(text.into())),
            (_, Some(colon)) => {
                let key = str::from_utf8(&bytes[..colon]);
                let path = str::from_utf8(&bytes[colon + 1..]);
                let (Ok(key), Ok(path)) = (key, path) else {
                    let problem = format!("{}: the path is not valid UTF-8", text.display());
                    return Err(Error::Usage(problem));
                };
                if path.is_empty() {
                    let problem = format!("{key}: the path can not be empty: use {key}:/");
                    return Err(Error::Usage(problem));
                }
                Ok(Self::Container { key: key.to_owned(), path: path.to_owned() })
            }
        }
    }

    pub(super) fn is_container(&self) -> bool {
        matches!(self, Self::Container { .. })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_are_parsed_with_dockers_rules() {
        let container = |key: &str, path: &str| Location::Container {
            key: key.to_owned(),
            path: path.to_owned(),
        };
        let local = |path: &str| Location::Local(path.into());
        for (text, expected) in [
            ("web:/a", Some(container("web", "/a"))),
            ("web.1:a:b", Some(container("web.1", "a:b"))),
            ("-", Some(Location::Stream)),
            ("./-", Some(local("./-"))),
            ("a", Some(local("a"))),
            ("./a:b", Some(local("./a:b"))),
            ("../a:b", Some(local("../a:b"))),
            (".a:b", Some(local(".a:b"))),
            ("/a:b", Some(local("/a:b"))),
            ("a/b:c", Some(container("a/b", "c"))),
            ("web:", None),
            ("", None),
        ] {
            assert_eq!(Location::parse(text.as_ref(), "source").ok(), expected, "{text}");
        }
    }
}
