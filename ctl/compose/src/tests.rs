//! Helpers for the submodules, which test compose files against the expected specs or errors.

mod builds;
mod errors;
mod generated;
mod hostile;
mod merging;
mod paths;
pub(crate) mod reference;
mod rules;
mod samples;
mod selection;
mod spellings;
mod stack_settings;
mod values;
mod warnings;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use types::stack::Rules;

use crate::{Errors, Input, Project, Source, Target, load};

const DOCKER_STACK: Target = Target::Stack(Rules::Docker);
const COMPOSE_STACK: Target = Target::Stack(Rules::Compose);

const WORKING_DIRECTORY: &str = "/app";

/// The containers of a service are numbered from 1.
const FIRST_REPLICA: u64 = 1;

/// Selects the default files in [`WORKING_DIRECTORY`].
fn default_input(target: Target) -> Input {
    Input { directory: WORKING_DIRECTORY.into(), target, ..Input::default() }
}

/// Files and variables in memory.
#[derive(Default)]
struct FakeSource {
    files: BTreeMap<PathBuf, Vec<u8>>,
    variables: BTreeMap<String, String>,
}

impl FakeSource {
    /// A source with one file, `/app/compose.yaml`.
    fn new(text: &str) -> Self {
        Self::default().with_file("compose.yaml", text)
    }

    /// Adds a file, whose name is relative to [`WORKING_DIRECTORY`].
    fn with_file(mut self, name: &str, text: impl AsRef<[u8]>) -> Self {
        self.files.insert(Path::new(WORKING_DIRECTORY).join(name), text.as_ref().to_vec());
        self
    }

    fn with_variable(mut self, name: &str, value: &str) -> Self {
        self.variables.insert(name.to_owned(), value.to_owned());
        self
    }

    fn load(&self, target: Target) -> Result<Project, Errors> {
        crate::load(&default_input(target), self)
    }

    fn load_files(&self, target: Target, files: &[&str]) -> Result<Project, Errors> {
        let files = files.iter().map(|name| (*name).to_owned()).collect();
        crate::load(&Input { files, ..default_input(target) }, self)
    }

    /// Loads the files, which must fail, and returns the errors, one in each line.
    fn errors(&self, target: Target) -> String {
        self.load(target).expect_err("the file is invalid").to_string()
    }
}

impl Source for FakeSource {
    fn read(&self, path: &Path, bytes_max: usize) -> io::Result<Vec<u8>> {
        let file = self.files.get(path).ok_or(io::ErrorKind::NotFound)?;
        Ok(file[..file.len().min(bytes_max)].to_vec())
    }

    fn variable(&self, name: &str) -> Option<String> {
        self.variables.get(name).cloned()
    }
}

/// Loads a file as a stack, and returns the spec of its first service.
fn first_service(text: &str) -> types::ServiceSpec {
    let loaded = FakeSource::new(text).load(DOCKER_STACK);
    loaded.unwrap_or_else(|errors| panic!("{text}\n{errors}")).stack().services.remove(0)
}
