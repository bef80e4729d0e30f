//! Environment variables: `NAME=value`, `NAME` for the local value, and files with variables.

use std::path::{Path, PathBuf};

pub use syntax::env::{merge, name, variable};

use crate::error::Error;
use crate::output;

/// Merges variables from files and from flags, which take precedence. `local_variable` looks up a
/// name in the environment of the client.
pub fn all(
    files: &[PathBuf],
    flags: &[String],
    local_variable: impl Fn(&str) -> Option<String>,
) -> Result<Vec<String>, Error> {
    let mut variables = vec![];
    for path in files {
        variables.extend(file(path, &local_variable)?);
    }
    for flag in flags {
        variables.push(variable(flag, &local_variable).map_err(Error::Usage)?);
    }
    Ok(merge(variables))
}

/// Warns about variables that the user wanted to copy, but that are not set locally.
pub fn warn_unset(flags: &[String]) {
    let is_unset = |flag: &&String| !flag.contains('=') && std::env::var_os(flag).is_none();
    for name in flags.iter().filter(is_unset) {
        output::note(format_args!(
            "warning: variable {name} is not set here: containers run without it"
        ));
    }
}

/// Reads a file with one variable per line. Ignores names that are not set locally, lines that
/// start with `#`, and leading spaces.
pub fn file(
    path: &Path,
    local_variable: impl Fn(&str) -> Option<String>,
) -> Result<Vec<String>, Error> {
    let bytes = std::fs::read(path).map_err(Error::at(path))?;
    syntax::env::lines(&types::text_file::decode(&bytes), local_variable).map_err(
        |(line, problem)| Error::Usage(format!("{}, line {line}: {problem}", path.display())),
    )
}
