//! Errors and warnings, with the file, line and key that they are about.

use std::cell::RefCell;
use std::fmt::{self, Display};

use itertools::Itertools as _;
pub use yaml::Position;

/// Maximum number of problems in a report. More would only hide the first ones.
const PROBLEMS_MAX: usize = 1000;

/// The [`Problem::path`] of a problem that is not about a key.
pub(crate) const NO_KEY_PATH: &str = "";

/// The position of a value in the files, and the keys that lead to it.
#[derive(Clone, Debug, PartialEq, Eq, derive_more::Display)]
#[display("{position}: {path}")]
pub struct Origin {
    pub position: Position,
    pub path: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    pub position: Position,
    /// Keys that lead to the value, such as `services.web.ports.0`. Empty for the whole file.
    pub path: String,
    /// The reason, and what to write instead.
    pub message: String,
}

impl Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: ", self.position)?;
        if !self.path.is_empty() {
            write!(f, "{}: ", self.path)?;
        }
        f.write_str(&self.message)
    }
}

/// All errors of the files, in the order of their positions.
#[derive(Clone, Debug, PartialEq, Eq, derive_more::Display)]
#[display("{}", self.0.iter().join("\n"))]
pub struct Errors(pub Vec<Problem>);

impl std::error::Error for Errors {}

/// Collects problems. All readers share it, so its lists are in cells.
#[derive(Debug, Default)]
pub(crate) struct Problems {
    errors: RefCell<Vec<Problem>>,
    warnings: RefCell<Vec<Problem>>,
    /// Keys or whole paths that the user has passed to `--ignore`.
    ignored: Vec<String>,
    /// Position and path of values whose interpolation failed. Their other errors are suppressed.
    unresolved: RefCell<Vec<(Position, String)>>,
}

impl Problems {
    pub(crate) fn new(ignored: &[String]) -> Self {
        Self { ignored: ignored.to_vec(), ..Self::default() }
    }

    pub(crate) fn error(&self, position: &Position, path: &str, message: impl Display) {
        let place = (position.clone(), path.to_owned());
        if !self.unresolved.borrow().contains(&place) {
            add(&self.errors, position, path, message);
        }
    }

    /// Reports a value whose interpolation has failed, and suppresses its later errors.
    pub(crate) fn report_unresolved(&self, position: &Position, path: &str, message: impl Display) {
        self.error(position, path, message);
        let mut unresolved = self.unresolved.borrow_mut();
        if unresolved.len() < PROBLEMS_MAX {
            unresolved.push((position.clone(), path.to_owned()));
        }
    }

    pub(crate) fn warning(&self, position: &Position, path: &str, message: impl Display) {
        add(&self.warnings, position, path, message);
    }

    /// Whether the user has passed this path, or its last key, to `--ignore`.
    pub(crate) fn is_ignored(&self, path: &str) -> bool {
        self.ignored.iter().any(|name| name == last_key(path) || name == path)
    }

    /// Reports a key without effect as an error, unless the user has passed it to `--ignore`. This
    /// is about the key, so a failed interpolation of its value does not suppress it.
    pub(crate) fn reject_key(&self, position: &Position, path: &str, message: impl Display) {
        if !self.is_ignored(path) {
            let with_hint = format!("{message} (--ignore {} skips it)", last_key(path));
            add(&self.errors, position, path, with_hint);
        }
    }

    /// Returns `value` and the warnings, unless there are errors.
    pub(crate) fn finish<T>(self, value: T) -> Result<(T, Vec<Problem>), Errors> {
        let mut errors = self.errors.into_inner();
        errors.sort_by_cached_key(|Problem { position, .. }| {
            (position.file.name.clone(), position.line, position.column)
        });
        if errors.is_empty() {
            Ok((value, self.warnings.into_inner()))
        } else {
            Err(Errors(errors))
        }
    }
}

fn last_key(path: &str) -> &str {
    path.rsplit('.').next().unwrap_or(path)
}

fn add(problems: &RefCell<Vec<Problem>>, position: &Position, path: &str, message: impl Display) {
    let mut problems = problems.borrow_mut();
    let problem =
        Problem { position: position.clone(), path: path.to_owned(), message: message.to_string() };
    // A YAML alias repeats the problems of its anchor, so duplicates are dropped.
    if problems.len() < PROBLEMS_MAX && !problems.contains(&problem) {
        problems.push(problem);
    }
}
