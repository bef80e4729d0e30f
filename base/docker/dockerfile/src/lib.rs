//! The language of Dockerfiles and `.dockerignore` files, as BuildKit reads them. No I/O.
//!
//! [`parse`] converts a file to stages and instructions with their line numbers, and [`check()`]
//! finds likely mistakes. Variables stay unexpanded, because their values depend on base images:
//! [`Expander`] replaces them. [`Ignore`] selects the files of a build context, [`usages`] those
//! that a build reads, and [`excerpt`] shows the lines of an error.

mod check;
mod document;
mod error;
mod excerpt;
mod expand;
mod flags;
mod glob;
mod heredoc;
mod ignore;
mod instruction;
mod pattern;
mod reading;
mod rule;
mod scanner;
mod words;

pub use check::{Warning, check, is_sensitive};
pub use document::{Dockerfile, From, Located, Stage, parse, parse_trigger};
pub use error::{Error, Lines};
pub use excerpt::excerpt;
pub use expand::{Expander, Unset, VALUE_BYTES_MAX};
pub use heredoc::Heredoc;
pub use ignore::Ignore;
pub use instruction::{
    Command, Copy, Instruction, Mount, MountKind, MountOptions, Network, Run, Sharing,
};
pub use pattern::{PathPattern, is_pattern};
pub use reading::{EntryKind, ReadPath, Usage, usages};
pub use rule::{CheckOptions, Rule};
pub use scanner::{decode, without_comments};
