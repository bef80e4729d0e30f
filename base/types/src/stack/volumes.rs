//! Names of the volumes that Compose's rules add to a stack.
//!
//! | mount in the stack `shop` | volume |
//! |---|---|
//! | the directory `./data/db` | `shop.dir.data.db` |
//! | the directory `../media` | `shop.up1.media` |
//! | the directory `~/photos` | `shop.home.photos` |
//! | the file `./nginx.conf` | `shop.files`, with the subpath `dir/nginx.conf` |
//! | the same file, for the member `db1` of a set | `shop.dir.for--db1.files` |
//! | `/var/lib/mysql` of the service `db`, without a name | `shop.own.db.mysql--HASH.SLOT` |
//!
//! Declared volumes start with `shop_`, so they cannot have these names. The names lead to users'
//! data, so no release may change them.

use std::fmt;

use crate::container_spec::clean_path;

/// Label of a volume that the managers have added for a `VOLUME` of the image.
pub const FROM_IMAGE_LABEL: &str = "swarm.from-image";

/// Start of the container labels that have the digest of the files in the volume after it.
pub const FILES_LABEL_PREFIX: &str = "swarm.files.";

/// The start of the name of a [`member_volume`], after the stack.
const MEMBER_PREFIX: &str = "dir.for--";

/// A longer name of a directory's volume is shortened, which leaves room for the suffix of a copy.
const NAME_BYTES_MAX: usize = 200;
/// Maximum length of the readable text in front of a hash.
const HINT_CHARS_MAX: usize = 32;

/// The directory from which a [`ProjectPath`] starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Base {
    /// The directory of the project, or the one that is `up` levels above it.
    Project { up: usize },
    /// The home directory of the user who deploys.
    Home,
}

impl Base {
    fn word(self) -> String {
        match self {
            Self::Project { up: 0 } => "dir".to_owned(),
            Self::Project { up } => format!("up{up}"),
            Self::Home => "home".to_owned(),
        }
    }

    fn from_word(word: &str) -> Option<Self> {
        match word {
            "dir" => Some(Self::Project { up: 0 }),
            "home" => Some(Self::Home),
            _ => word.strip_prefix("up")?.parse().ok().map(|up| Self::Project { up }),
        }
    }
}

/// The source of a mount, in a form that is the same in every checkout of the project. A directory
/// sorts directly before the paths inside it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ProjectPath {
    pub base: Base,
    /// The components, none of which is empty, `.` or `..`.
    pub parts: Vec<String>,
}

impl ProjectPath {
    /// Reads a path such as `./a`, `../a` or `~/a`. `None` if it is absolute or leaves the home.
    #[must_use]
    pub fn parse(source: &str) -> Option<Self> {
        let (mut base, rest) = match source.split_once('/').unwrap_or((source, "")) {
            ("", _) => return None,
            ("~", rest) => (Base::Home, rest),
            _ => (Base::Project { up: 0 }, source),
        };
        let mut parts = vec![];
        for part in rest.split('/').filter(|part| !matches!(*part, "" | ".")) {
            if part != ".." {
                parts.push(part.to_owned());
            } else if parts.pop().is_none() {
                let Base::Project { up } = &mut base else { return None };
                *up += 1;
            }
        }
        Some(Self { base, parts })
    }

    /// The directories that contain this path, from its base inward, and then the path itself.
    pub fn ancestors(&self) -> impl Iterator<Item = Self> {
        (0..=self.parts.len())
            .map(|end| Self { base: self.base, parts: self.parts[..end].to_vec() })
    }

    /// The name of the volume that holds this directory.
    #[must_use]
    pub fn volume(&self, stack: &str) -> String {
        let start = [stack.to_owned(), self.base.word()].into_iter();
        let words: Vec<_> = start.chain(self.parts.iter().map(|part| word(part))).collect();
        shortened(words.join("."))
    }

    /// The path of this file in the [`files_volume`].
    #[must_use]
    pub fn file_subpath(&self) -> String {
        format!("{}/{}", self.base.word(), self.parts.join("/"))
    }
}

impl fmt::Display for ProjectPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.base {
            Base::Project { up: 0 } => f.write_str(".")?,
            Base::Project { up } => {
                f.write_str("..")?;
                (1..up).try_for_each(|_| f.write_str("/.."))?;
            }
            Base::Home => f.write_str("~")?,
        }
        self.parts.iter().try_for_each(|part| write!(f, "/{part}"))
    }
}

/// The volume for all mounted files of a stack that are in no mounted directory.
#[must_use]
pub fn files_volume(stack: &str) -> String {
    format!("{stack}.files")
}

/// The volume in which a member of a set has its own copy of the settings in `volume`, so that they
/// do not tie it to the node of the others. `service` is the full name, such as `shop_db1`.
#[must_use]
pub fn member_volume(stack: &str, service: &str, volume: &str) -> String {
    let service = word(service.strip_prefix(&format!("{stack}_")).unwrap_or(service));
    let rest = volume.split_once('.').map_or(volume, |(_, rest)| rest);
    shortened(format!("{stack}.{MEMBER_PREFIX}{service}.{rest}"))
}

/// Whether a name is that of a [`member_volume`].
#[must_use]
pub fn is_member_volume(volume: &str) -> bool {
    volume.split_once('.').is_some_and(|(_, rest)| rest.starts_with(MEMBER_PREFIX))
}

fn shortened(name: String) -> String {
    if name.len() <= NAME_BYTES_MAX {
        return name;
    }
    format!("{}--{}", &name[..name.floor_char_boundary(NAME_BYTES_MAX)], hash(&name))
}

/// The source for a volume that has no name. `service` is the full name, such as `shop_db`.
#[must_use]
pub fn unnamed_volume(stack: &str, service: &str, target: &str) -> String {
    let service = word(service.strip_prefix(&format!("{stack}_")).unwrap_or(service));
    let target = clean_path(target);
    let last = target.rsplit('/').next().unwrap_or_default();
    format!("{stack}.own.{service}.{}--{}.{{{{.Task.Slot}}}}", hint(last), hash(&target))
}

/// The content of a volume with a derived name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Derived {
    Directory,
    Files,
    Unnamed,
}

impl Derived {
    /// The stack and the kind of a volume, if its name has one of the forms of this module.
    #[must_use]
    pub fn of(volume: &str) -> Option<(&str, Self)> {
        let (stack, rest) = volume.split_once('.')?;
        let kind = match rest.split('.').next()? {
            "files" if rest == "files" => Self::Files,
            "own" => Self::Unnamed,
            other => Base::from_word(other).map(|_| Self::Directory)?,
        };
        Some((stack, kind))
    }
}

/// A component of a name, without dots. Different texts give different components.
fn word(text: &str) -> String {
    // Plain components must look neither like hashed ones, nor like the suffix of a copy.
    let is_reserved =
        text.contains("--") || text.starts_with("moved-") || text.starts_with("restored-");
    if text.chars().all(is_plain) && !is_reserved {
        text.to_owned()
    } else {
        format!("{}--{}", hint(text), hash(text))
    }
}

fn is_plain(character: char) -> bool {
    character.is_ascii_alphanumeric() || matches!(character, '_' | '-')
}

fn hint(text: &str) -> String {
    let characters = text.chars().take(HINT_CHARS_MAX);
    characters.map(|character| if is_plain(character) { character } else { '_' }).collect()
}

/// The fingerprint of a text, as a part of a name.
#[must_use]
pub fn hash(text: &str) -> String {
    format!("{:08x}", super::fingerprint(text))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::volume::is_valid_volume_name;

    fn volume(source: &str) -> String {
        ProjectPath::parse(source).unwrap().volume("shop")
    }

    #[test]
    fn names_depend_only_on_the_relative_path() {
        for (source, expected) in [
            (".", "shop.dir"),
            ("./data//x/../db/", "shop.dir.data.db"),
            ("./data.db", "shop.dir.data_db--66ab91f7"),
            ("./a/../../media", "shop.up1.media"),
            ("~/.ssh", "shop.home._ssh--be93ce65"),
        ] {
            assert_eq!(volume(source), expected);
            assert_eq!(Derived::of(expected), Some(("shop", Derived::Directory)));
        }
        let unnamed = unnamed_volume("shop", "shop_db", "/var/lib/mysql/");
        assert_eq!(unnamed, "shop.own.db.mysql--594a6c1a.{{.Task.Slot}}");
        assert_eq!(["/srv", "~/..", ""].map(ProjectPath::parse), [None, None, None]);
    }

    #[test]
    fn similar_paths_get_valid_and_different_names() {
        let long = "x/".repeat(200);
        let [first, second] = ["a", "b"].map(|end| format!("./{long}{end}"));
        for pair in [
            ["./a b", "./a_b"],
            ["./ä", "./ö"],
            ["./{{a}}", "./a\n"],
            [first.as_str(), second.as_str()],
        ] {
            let names = pair.map(volume);
            assert_ne!(names[0], names[1]);
            assert!(names.iter().all(|name| is_valid_volume_name(name)), "{names:?}");
        }
    }
}
