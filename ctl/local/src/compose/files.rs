//! Reads the files of an application on this machine.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use compose::{Input, Project, Source};
use ctl_client::error::Error;
use ctl_client::output;

pub fn current_directory() -> Result<PathBuf, Error> {
    std::env::current_dir().map_err(|source| Error::File { path: ".".into(), source })
}

/// The files and environment variables of this machine. The path `-` means standard input.
#[derive(Default)]
pub struct Machine {
    /// The files read so far, by path and size limit, because a pipe can only be read once.
    contents: RefCell<BTreeMap<(PathBuf, usize), Vec<u8>>>,
}

impl Machine {
    /// Reads an application, and prints its warnings.
    pub fn load(&self, input: &Input) -> Result<Project, Error> {
        let project = self.load_quietly(input)?;
        output::warnings(&project.warnings);
        Ok(project)
    }

    pub fn load_quietly(&self, input: &Input) -> Result<Project, Error> {
        compose::load(input, self).map_err(|compose::Errors(problems)| {
            let errors = problems.iter().map(|problem| Error::Failed(problem.to_string()));
            Error::Several(errors.collect())
        })
    }
}

impl Source for Machine {
    fn read(&self, path: &Path, bytes_max: usize) -> io::Result<Vec<u8>> {
        let key = (path.to_owned(), bytes_max);
        if let Some(bytes) = self.contents.borrow().get(&key) {
            return Ok(bytes.clone());
        }
        let mut bytes = vec![];
        let limit = bytes_max as u64;
        if path == Path::new("-") {
            io::stdin().take(limit).read_to_end(&mut bytes)?;
        } else {
            File::open(path)?.take(limit).read_to_end(&mut bytes)?;
        }
        self.contents.borrow_mut().insert(key, bytes.clone());
        Ok(bytes)
    }

    /// Does not open the path, which would block if it is a named pipe.
    fn is_file(&self, path: &Path) -> io::Result<bool> {
        Ok(!std::fs::metadata(path)?.is_dir())
    }

    fn variable(&self, name: &str) -> Option<String> {
        std::env::var(name).ok()
    }
}
