//! Files that users write, and the specs or errors that they must produce.

mod builds;
mod errors;
mod generated;
mod hostile;
mod merging;
pub(crate) mod reference;
mod samples;
mod selection;
mod spellings;
mod warnings;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use crate::{Dialect, Errors, Input, Project, Source, load};

/// Files and variables in memory.
#[derive(Default)]
struct Machine {
    files: BTreeMap<PathBuf, Vec<u8>>,
    variables: BTreeMap<String, String>,
}

impl Machine {
    /// A machine with one file, `/app/compose.yaml`.
    fn new(text: &str) -> Self {
        Self::default().file("compose.yaml", text)
    }

    /// Adds a file, whose name is relative to the working directory `/app`.
    fn file(mut self, name: &str, text: impl AsRef<[u8]>) -> Self {
        self.files.insert(Path::new("/app").join(name), text.as_ref().to_vec());
        self
    }

    fn variable(mut self, name: &str, value: &str) -> Self {
        self.variables.insert(name.to_owned(), value.to_owned());
        self
    }

    fn load(&self, dialect: Dialect) -> Result<Project, Errors> {
        self.load_files(dialect, &[])
    }

    fn load_files(&self, dialect: Dialect, files: &[&str]) -> Result<Project, Errors> {
        let input = Input {
            files: files.iter().map(|name| (*name).to_owned()).collect(),
            directory: "/app".into(),
            dialect,
            ..Input::default()
        };
        load(&input, self)
    }

    /// Loads the files, which must fail, and returns the errors, one in each line.
    fn errors(&self, dialect: Dialect) -> String {
        self.load(dialect).expect_err("the file is invalid").to_string()
    }
}

impl Source for Machine {
    fn read(&self, path: &Path, bytes_max: usize) -> io::Result<Vec<u8>> {
        let file = self.files.get(path).ok_or(io::ErrorKind::NotFound)?;
        Ok(file[..file.len().min(bytes_max)].to_vec())
    }

    fn variable(&self, name: &str) -> Option<String> {
        self.variables.get(name).cloned()
    }
}

/// Loads a file as a stack, and returns the spec of its first service.
fn service(text: &str) -> types::ServiceSpec {
    let project =
        Machine::new(text).load(Dialect::Stack).unwrap_or_else(|errors| panic!("{text}\n{errors}"));
    project.stack().services.remove(0)
}
