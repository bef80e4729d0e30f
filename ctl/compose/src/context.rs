//! Access to files and variables while a project is read, and the problems that were found.

use std::collections::HashMap;
use std::fmt::Display;
use std::io;
use std::path::{Component, Path, PathBuf};

use types::stack::Rules;
use types::text_file;
use yaml::{Budget, Map};

use crate::dotenv;
use crate::problem::{NO_KEY_PATH, Origin, Position, Problems};
use crate::source::{Input, Source, Target};
use crate::unset::VariableUses;
use crate::used_files::{FileRole, UsedFile};

/// Maximum number of YAML values in all files, including those that aliases repeat.
const VALUES_MAX: usize = 100_000;

/// Maximum size of a file with text in bytes. Real projects have some kilobytes.
const TEXT_BYTES_MAX: usize = 2 << 20;

/// Maximum number of files with text, because a file can include or extend others.
const FILES_MAX: usize = 1000;

/// Name of the variable with the name of the project, which files can use.
pub(crate) const PROJECT_NAME: &str = "COMPOSE_PROJECT_NAME";

/// The state that all steps share while they read the compose files of one project.
pub(crate) struct Context<'a> {
    pub(crate) input: &'a Input,
    pub(crate) problems: Problems,
    /// Limits the number of YAML values in all files together.
    pub(crate) budget: Budget,
    /// Variables of `.env`, and the name of the project.
    pub(crate) variables: Variables,
    /// An empty map, which stands in for a key that has no value where a map is expected.
    pub(crate) empty_map: Map,
    /// The directory of the project, once its files are found.
    pub(crate) directory: PathBuf,
    pub(crate) source: &'a dyn Source,
    pub(crate) used_files: std::cell::RefCell<Vec<UsedFile>>,
    /// The variables that Compose files have used, in the order of their use.
    pub(crate) used_variables: std::cell::RefCell<Vec<String>>,
    pub(crate) values: std::cell::RefCell<VariableUses>,
    text_files_read: std::cell::Cell<usize>,
}

/// Variables that apply if the environment does not have them.
pub(crate) type Variables = HashMap<String, String>;

impl<'a> Context<'a> {
    pub(crate) fn new(input: &'a Input, source: &'a dyn Source) -> Self {
        Self {
            input,
            source,
            directory: input.directory.clone(),
            problems: Problems::new(&input.ignored),
            budget: Budget::new(VALUES_MAX),
            variables: Variables::new(),
            empty_map: Map::new(),
            used_files: std::cell::RefCell::default(),
            used_variables: std::cell::RefCell::default(),
            values: std::cell::RefCell::default(),
            text_files_read: std::cell::Cell::new(0),
        }
    }

    /// Whether the files are read for local containers (`compose up`), and not for a stack.
    pub(crate) fn is_local(&self) -> bool {
        self.input.target == Target::Containers
    }

    /// Whether the files are read as by Docker Compose, for local containers or for a stack.
    pub(crate) fn follows_compose(&self) -> bool {
        self.input.target.rules() == Rules::Compose
    }

    pub(crate) fn is_compose_stack(&self) -> bool {
        self.input.target == Target::Stack(Rules::Compose)
    }

    pub(crate) fn home(&self) -> Option<String> {
        self.source.variable("HOME")
    }

    pub(crate) fn set_project_name(&mut self, name: &str) {
        self.variables.insert(PROJECT_NAME.to_owned(), name.to_owned());
    }

    /// The value of a variable of the user, or of `.env`.
    pub(crate) fn variable(&self, name: &str) -> Option<String> {
        self.lookup_variable(name, &self.variables)
    }

    /// Looks in the environment, then in `variables`. The project name only comes from `variables`,
    /// because a flag can override the name in the environment.
    pub(crate) fn lookup_variable(&self, name: &str, variables: &Variables) -> Option<String> {
        let from_environment = if name == PROJECT_NAME { None } else { self.source.variable(name) };
        from_environment.or_else(|| variables.get(name).cloned())
    }

    /// The name of the project in the environment, or else in `.env`. An empty one counts as none.
    pub(crate) fn given_project_name(&self) -> Option<String> {
        let from_dotenv = || self.variables.get(PROJECT_NAME).cloned();
        self.source.variable(PROJECT_NAME).or_else(from_dotenv).filter(|name| !name.is_empty())
    }

    /// Makes `path` absolute: it starts at `directory`, or with `~` at the user's home.
    pub(crate) fn resolve(&self, directory: &Path, path: &str) -> PathBuf {
        let home = path
            .strip_prefix('~')
            .filter(|rest| rest.is_empty() || rest.starts_with('/'))
            .and_then(|rest| Some(self.home()? + rest));
        normalize(&directory.join(home.as_deref().unwrap_or(path)))
    }

    pub(crate) fn note_file(&self, path: &Path, role: FileRole) {
        self.used_files.borrow_mut().push(UsedFile { local: path.to_owned(), role });
    }

    /// Probes a file by reading one byte. A file that cannot be read counts as missing.
    pub(crate) fn has_file(&self, path: &Path) -> bool {
        self.source.read(path, 1).is_ok()
    }

    /// Reads a file, and fails if it is longer than `bytes_max`.
    pub(crate) fn read(&self, path: &Path, bytes_max: usize) -> io::Result<Vec<u8>> {
        let bytes = self.source.read(path, bytes_max + 1)?;
        if bytes.len() > bytes_max {
            let problem = format!("it has more than {bytes_max} bytes");
            return Err(io::Error::new(io::ErrorKind::FileTooLarge, problem));
        }
        Ok(bytes)
    }

    /// Reads a file with text, and counts it against [`FILES_MAX`].
    pub(crate) fn read_text(&self, path: &Path) -> io::Result<String> {
        self.text_files_read.set(self.text_files_read.get() + 1);
        if self.text_files_read.get() > FILES_MAX {
            let problem = format!("the application has more than {FILES_MAX} files");
            return Err(io::Error::other(problem));
        }
        Ok(text_file::decode(&self.read(path, TEXT_BYTES_MAX)?).into_owned())
    }

    /// Reads a file with variables, which can have the line ends of any system.
    pub(crate) fn read_variables(
        &self,
        path: &Path,
        parse: impl FnOnce(&str) -> Result<dotenv::Values, String>,
    ) -> io::Result<dotenv::Values> {
        parse(&dotenv::with_line_feeds(&self.read_text(path)?)).map_err(io::Error::other)
    }

    /// Adds the variables of environment files, unless `variables` has their names. Among the
    /// files, a later one wins. Returns the path and the error of each one that cannot be read.
    pub(crate) fn add_variables(
        &self,
        variables: &mut Variables,
        paths: &[PathBuf],
        mut on_read: impl FnMut(&Path, &dotenv::Values),
    ) -> Vec<(String, io::Error)> {
        // The project may have no name yet, so these files can also use that of the environment.
        let from_environment = |name: &str| self.source.variable(name);
        let lookup =
            |name: &str| self.lookup_variable(name, variables).or_else(|| from_environment(name));
        let mut added = dotenv::Values::new();
        let mut errors = vec![];
        for path in paths {
            self.note_file(path, FileRole::Dotenv);
            let report = |line, name: &str| self.report_lost_dollar(path, line, name);
            let parsed =
                self.read_variables(path, |text| dotenv::parse(text, &lookup, &added, &report));
            match parsed {
                Ok(values) => {
                    on_read(path, &values);
                    added.extend(values.into_iter().filter(|(_, value)| value.is_some()));
                }
                Err(error) => errors.push((path.display().to_string(), error)),
            }
        }
        for (name, value) in added {
            variables.entry(name).or_insert(value.unwrap_or_default());
        }
        errors
    }

    /// Reports that the value of `name` in an environment file uses a variable that is not set. That
    /// variable is not named, because it is usually the rest of a password.
    pub(crate) fn report_lost_dollar(&self, path: &Path, line: u32, name: &str) {
        let file = Position::whole_file(&path.display().to_string());
        let message = "the value would lose a \"$\" and the word after it, because no such variable \
                       is set: put the value in single quotes to keep them, or write ${NAME:-} \
                       for a variable that may be missing";
        self.report_changed_value(&Position { line, column: 1, ..file }, name, message);
    }

    /// Reports a value that would not arrive as it is written. Commands that create no containers,
    /// such as `compose down`, only warn.
    pub(crate) fn report_changed_value(&self, position: &Position, path: &str, message: &str) {
        if self.input.skips_contents {
            self.problems.warning(position, path, message);
        } else {
            self.problems.error(position, path, message);
        }
    }

    /// The `.env` in a directory, if it has one.
    pub(crate) fn dotenv_in(&self, directory: &Path) -> Option<PathBuf> {
        Some(directory.join(".env")).filter(|path| self.has_file(path))
    }

    /// Adds the variables of environment files to those of the project.
    pub(crate) fn add_env_files(&mut self, paths: &[PathBuf]) {
        // This is a copy, because `add_variables` borrows all of `self`.
        let mut variables = self.variables.clone();
        for (name, error) in self.add_variables(&mut variables, paths, |_, _| {}) {
            self.file_error(&name, error);
        }
        self.variables = variables;
    }

    /// Splits a variable such as `COMPOSE_FILE`. Docker's rules ignore these variables.
    pub(crate) fn list_variable(&self, name: &str, separator: &str) -> Vec<String> {
        if !self.follows_compose() {
            return vec![];
        }
        let list = self.variable(name).unwrap_or_default();
        let items = list.split(separator).map(str::trim).filter(|item| !item.is_empty());
        items.map(str::to_owned).collect()
    }

    pub(crate) fn error_at(&self, origin: &Origin, message: impl Display) {
        self.problems.error(&origin.position, &origin.path, message);
    }

    pub(crate) fn warning_at(&self, origin: &Origin, message: impl Display) {
        self.problems.warning(&origin.position, &origin.path, message);
    }

    pub(crate) fn file_warning(&self, name: &str, message: impl Display) {
        self.problems.warning(&Position::whole_file(name), NO_KEY_PATH, message);
    }

    /// Reports an error about a whole file.
    pub(crate) fn file_error(&self, name: &str, message: impl Display) {
        self.problems.error(&Position::whole_file(name), NO_KEY_PATH, message);
    }
}

/// Removes `.` and `..` without a look at the file system, as Docker does.
pub(crate) fn normalize(path: &Path) -> PathBuf {
    let mut normalized = PathBuf::new();
    for component in path.components() {
        match component {
            Component::CurDir => {}
            Component::ParentDir => {
                normalized.pop();
            }
            Component::Normal(_) | Component::RootDir | Component::Prefix(_) => {
                normalized.push(component);
            }
        }
    }
    normalized
}
