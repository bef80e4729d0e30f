//! Splits paths of archive entries into components that stay below the archive's root.

/// Maximum number of components. Real archives stay below 40. Extracting and removing need one file
/// descriptor per level.
pub(crate) const DEPTH_MAX: usize = 256;
/// Maximum length of a component in bytes (the kernel's NAME_MAX).
const NAME_BYTES_MAX: usize = 255;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BadPath {
    Outside,
    TooDeep,
    NameTooLong,
}

impl BadPath {
    /// The second part of an error message that starts with the entry.
    pub fn reason(self) -> &'static str {
        match self {
            Self::Outside => "leads out of the archive with `..`",
            Self::TooDeep => "lies more than 256 directories deep",
            Self::NameTooLong => "has a name of more than 255 bytes",
        }
    }
}

/// The components of `path` from the archive's root, without empty ones, `.` and `..`. Absolute
/// paths start at this root, too. The root has no components.
pub fn components(path: &[u8]) -> Result<Vec<&[u8]>, BadPath> {
    split(path, Err(BadPath::Outside))
}

/// Like [`components`], but `..` in the root leads to the root, as in a chroot.
pub fn confined(path: &[u8]) -> Result<Vec<&[u8]>, BadPath> {
    split(path, Ok(()))
}

/// Splits a path. `above_root` is the result of a `..` in the root: an error, or `Ok` to ignore it.
fn split(path: &[u8], above_root: Result<(), BadPath>) -> Result<Vec<&[u8]>, BadPath> {
    let mut names = Vec::new();
    for name in path.split(|&byte| byte == b'/') {
        match name {
            b"" | b"." => {}
            b".." if names.is_empty() => above_root?,
            b".." => names.truncate(names.len() - 1),
            _ if names.len() == DEPTH_MAX => return Err(BadPath::TooDeep),
            name if name.len() > NAME_BYTES_MAX => return Err(BadPath::NameTooLong),
            name => names.push(name),
        }
    }
    Ok(names)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_stay_below_the_root() {
        type Row<'a> = (&'a str, Result<&'a [&'a [u8]], BadPath>);
        let deep = "a/".repeat(DEPTH_MAX + 1);
        let long = "a".repeat(NAME_BYTES_MAX + 1);
        let table: [Row<'_>; 10] = [
            ("", Ok(&[])),
            ("./", Ok(&[])),
            ("/", Ok(&[])),
            ("./a//b/./c/", Ok(&[b"a", b"b", b"c"])),
            ("..a/b..", Ok(&[b"..a", b"b.."])),
            ("/a", Ok(&[b"a"])),
            ("a/../b", Ok(&[b"b"])),
            ("a/..", Ok(&[])),
            (&long, Err(BadPath::NameTooLong)),
            (&deep, Err(BadPath::TooDeep)),
        ];
        for (path, expected) in table {
            for split in [components, confined] {
                let names = split(path.as_bytes());
                assert_eq!(names.as_deref().map_err(|&error| error), expected, "{path}");
            }
        }
    }

    #[test]
    fn parents_of_the_root_are_an_error_or_the_root() {
        for path in ["../x", "a/../../x", "/../x"] {
            assert_eq!(components(path.as_bytes()), Err(BadPath::Outside), "{path}");
            assert_eq!(confined(path.as_bytes()), Ok(vec![&b"x"[..]]), "{path}");
        }
    }
}
