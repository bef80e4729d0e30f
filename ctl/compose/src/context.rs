//! Access to files and variables while an application is read, and the problems that were found.

use std::collections::HashMap;
use std::fmt::Display;
use std::io;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use crate::dotenv;
use crate::node::Map;
use crate::problem::{File, Position, Problems};
use crate::source::{Dialect, Input, Source};
use crate::yaml::Budget;

/// Maximum size of a file with text in bytes. Real applications have some kilobytes.
const TEXT_BYTES_MAX: usize = 2 << 20;

/// Maximum number of files with text, because a file can include or extend others.
const FILES_MAX: usize = 1000;

/// Name of the variable with the name of the project, which files can use.
pub(crate) const PROJECT_NAME: &str = "COMPOSE_PROJECT_NAME";

pub(crate) struct Context<'a> {
    pub(crate) input: &'a Input,
    pub(crate) problems: Problems,
    pub(crate) budget: Budget,
    /// Variables of `.env`, and the name of the project.
    pub(crate) variables: Variables,
    /// The value of a key without one, where a map is expected.
    pub(crate) no_keys: Map,
    source: &'a dyn Source,
    files: std::cell::Cell<usize>,
}

/// Variables that apply if the environment does not have them.
pub(crate) type Variables = HashMap<String, String>;

impl<'a> Context<'a> {
    pub(crate) fn new(input: &'a Input, source: &'a dyn Source) -> Self {
        Self {
            input,
            source,
            problems: Problems::new(&input.ignored),
            budget: Budget::new(),
            variables: Variables::new(),
            no_keys: Map::new(),
            files: std::cell::Cell::new(0),
        }
    }

    pub(crate) fn set_project_name(&mut self, name: &str) {
        self.variables
            .insert(PROJECT_NAME.to_owned(), name.to_owned());
    }

    /// The value of a variable of the user, or of `.env`.
    pub(crate) fn variable(&self, name: &str) -> Option<String> {
        self.variable_of(name, &self.variables)
    }

    pub(crate) fn variable_of(&self, name: &str, variables: &Variables) -> Option<String> {
        let own = || self.source.variable(name).filter(|_| name != PROJECT_NAME);
        own().or_else(|| variables.get(name).cloned())
    }

    /// The name of the project in the environment.
    pub(crate) fn given_project_name(&self) -> Option<String> {
        let name = self.source.variable(PROJECT_NAME);
        let name = name.or_else(|| self.variables.get(PROJECT_NAME).cloned());
        name.filter(|name| !name.is_empty())
    }

    /// An absolute path. A relative one starts at the directory of its file, and `~` is the home directory of
    /// the user.
    pub(crate) fn resolve(&self, file: &File, path: &str) -> PathBuf {
        let home = path
            .strip_prefix('~')
            .filter(|rest| rest.is_empty() || rest.starts_with('/'));
        let home = home.and_then(|rest| Some(self.source.variable("HOME")? + rest));
        plain(&file.directory.join(home.as_deref().unwrap_or(path)))
    }

    /// Whether a file exists.
    pub(crate) fn has_file(&self, path: &Path) -> bool {
        self.source.read(path, 1).is_ok()
    }

    /// Reads a file.
    pub(crate) fn read(&self, path: &Path, bytes_max: usize) -> io::Result<Vec<u8>> {
        let bytes = self.source.read(path, bytes_max + 1)?;
        match bytes.len() > bytes_max {
            true => Err(io::Error::other(format!(
                "it has more than {bytes_max} bytes"
            ))),
            false => Ok(bytes),
        }
    }

    /// Reads a file with text.
    pub(crate) fn read_text(&self, path: &Path) -> io::Result<String> {
        self.files.set(self.files.get() + 1);
        if self.files.get() > FILES_MAX {
            let problem = format!("the application has more than {FILES_MAX} files");
            return Err(io::Error::other(problem));
        }
        decode(self.read(path, TEXT_BYTES_MAX)?).map_err(io::Error::other)
    }

    /// Adds the variables of an environment file, except for those that are already there.
    pub(crate) fn add_variables(&self, variables: &mut Variables, path: &Path) -> io::Result<()> {
        let text = self.read_text(path)?;
        // The name of the project can still be unknown, but the user can have set it.
        let of_user = |name: &str| self.source.variable(name);
        let lookup = |name: &str| self.variable_of(name, variables).or_else(|| of_user(name));
        let added = dotenv::parse(&text, &lookup, &dotenv::Values::new());
        for (name, value) in added.map_err(io::Error::other)? {
            if let Some(value) = value {
                variables.entry(name).or_insert(value);
            }
        }
        Ok(())
    }

    /// Adds the variables of the `.env` in a directory, if it has one.
    pub(crate) fn add_env_file(&mut self, directory: &Path) {
        let path = directory.join(".env");
        if !self.has_file(&path) {
            return;
        }
        let mut variables = self.variables.clone();
        if let Err(error) = self.add_variables(&mut variables, &path) {
            self.file_error(&path.display().to_string(), error);
        }
        self.variables = variables;
    }

    /// The items of a list in a variable that only `docker compose` reads.
    pub(crate) fn setting(&self, name: &str, separator: &str) -> Vec<String> {
        let list = self.variable(name);
        let list = list.filter(|_| self.input.dialect == Dialect::Compose);
        let items = list.iter().flat_map(|list| list.split(separator));
        let items = items.map(str::trim).filter(|item| !item.is_empty());
        items.map(str::to_owned).collect()
    }

    /// Reports an error about a whole file.
    pub(crate) fn file_error(&self, name: &str, message: impl Display) {
        let file = File {
            name: name.to_owned(),
            directory: PathBuf::new(),
        };
        let position = Position {
            file: Arc::new(file),
            line: 0,
            column: 0,
        };
        self.problems.error(&position, "", message);
    }
}

/// Removes `.` and `..` without a look at the file system, as Docker does.
fn plain(path: &Path) -> PathBuf {
    let mut plain = PathBuf::new();
    for component in path.components() {
        match component {
            Component::CurDir => {}
            Component::ParentDir => {
                plain.pop();
            }
            Component::Normal(_) | Component::RootDir | Component::Prefix(_) => {
                plain.push(component);
            }
        }
    }
    plain
}

/// The text of a file. Programs on Windows can save it as UTF-16.
fn decode(bytes: Vec<u8>) -> Result<String, String> {
    let from_utf16 = |number: fn([u8; 2]) -> u16| {
        let (units, _) = bytes[2..].as_chunks::<2>();
        let units: Vec<u16> = units.iter().copied().map(number).collect();
        String::from_utf16(&units).map_err(|_| "it is not valid UTF-16".to_owned())
    };
    match bytes[..] {
        [0xff, 0xfe, ..] => return from_utf16(u16::from_le_bytes),
        [0xfe, 0xff, ..] => return from_utf16(u16::from_be_bytes),
        _ => {}
    }
    let text = String::from_utf8(bytes).map_err(|error| {
        let before = &error.as_bytes()[..error.utf8_error().valid_up_to()];
        let line = before.iter().filter(|byte| **byte == b'\n').count() + 1;
        format!("line {line} is not valid UTF-8: save the file as UTF-8")
    })?;
    Ok(types::text_file::without_mark(&text).to_owned())
}
