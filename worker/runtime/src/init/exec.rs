//! Finds and executes the container's program.

use std::ffi::{CStr, CString};

use rustix::fs::OFlags;
use rustix::io::Errno;
use rustix::process::getcwd;

use crate::container_root::{self, ContainerRoot};
use crate::error::{Result, RuntimeError, Step};
use crate::spec::RuntimeSpec;
use crate::syscall;

/// A prepared program. All validation that does not need the file system is done.
pub(super) struct Program {
    /// The paths at which the program can be, in the order in which they are tried.
    candidates: Vec<CString>,
    args: Vec<CString>,
    env: Vec<CString>,
    name: String,
}

impl Program {
    pub(super) fn new(spec: &RuntimeSpec, env: Vec<String>) -> Result<Self> {
        let Some(name) = spec.args.first().filter(|name| !name.is_empty()) else {
            return Err(RuntimeError::refuse(Step::Exec, "\"\"", "the program name is empty"));
        };
        let c_string = |text: &str| {
            let reason = "it contains a NUL byte";
            CString::new(text)
                .map_err(|_| RuntimeError::refuse(Step::Exec, format!("{text:?}"), reason))
        };
        let path_list = env.iter().find_map(|pair| pair.strip_prefix("PATH=")).unwrap_or("");
        let paths = candidate_paths(name, path_list);
        Ok(Self {
            candidates: paths.iter().map(|path| c_string(path)).collect::<Result<_>>()?,
            args: spec.args.iter().map(|arg| c_string(arg)).collect::<Result<_>>()?,
            env: env.iter().map(|pair| c_string(pair)).collect::<Result<_>>()?,
            name: name.clone(),
        })
    }

    /// Executes the first existing candidate. Returns only on errors.
    pub(super) fn execute(&self) -> RuntimeError {
        // As with `execvp`, a candidate without execute permission does not end the search, but its
        // error is reported if no later one can be executed.
        let mut final_errno = Errno::NOENT;
        for path in &self.candidates {
            let errno = match check_inside_container(path) {
                Ok(()) => syscall::execve(path, &self.args, &self.env),
                Err(errno) => errno,
            };
            match errno {
                // A missing candidate lets the search continue, unless it is the only one.
                Errno::NOENT | Errno::NOTDIR if self.candidates.len() > 1 => {}
                Errno::ACCESS => final_errno = Errno::ACCESS,
                errno => return container_root::lookup_error(Step::Exec, &self.name, errno),
            }
        }
        container_root::lookup_error(Step::Exec, &self.name, final_errno)
    }
}

/// Refuses a path that leads out of the container.
///
/// The program is then executed by its path, not by the descriptor from this lookup: the kernel
/// would name the process after the descriptor, and scripts could not be executed. If the container
/// changes the path in between, it still leads to nothing of the host, because this process holds
/// no descriptor of the host and runs from an immutable memfd copy of the shim.
fn check_inside_container(path: &CStr) -> rustix::io::Result<()> {
    let absolute = match path.to_bytes() {
        absolute @ [b'/', ..] => absolute.to_vec(),
        relative => [getcwd(Vec::new())?.as_bytes(), b"/", relative].concat(),
    };
    let root = ContainerRoot::of_current_process()?;
    root.open(absolute.as_slice(), OFlags::PATH).map(drop)
}

/// Paths at which a program with this name can be. Empty components of `PATH` are ignored.
fn candidate_paths(name: &str, path_list: &str) -> Vec<String> {
    if name.contains('/') {
        return vec![name.to_owned()];
    }
    path_list.split(':').filter(|dir| !dir.is_empty()).map(|dir| format!("{dir}/{name}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn program_names_are_searched_in_path() {
        assert_eq!(candidate_paths("sh", "/bin::/usr/bin"), ["/bin/sh", "/usr/bin/sh"]);
        assert_eq!(candidate_paths("./sh", "/bin"), ["./sh"]);
        assert_eq!(candidate_paths("/x/sh", "/bin"), ["/x/sh"]);
        assert!(candidate_paths("sh", "").is_empty());
    }

    #[test]
    fn empty_commands_and_nul_bytes_are_rejected() {
        let spec = |args: &[&str]| RuntimeSpec {
            args: args.iter().map(|arg| String::from(*arg)).collect(),
            ..RuntimeSpec::default()
        };
        for args in [&[][..], &[""], &["a\0b"], &["a", "b\0"]] {
            assert!(Program::new(&spec(args), Vec::new()).is_err(), "{args:?}");
        }
        assert!(Program::new(&spec(&["a"]), vec!["X=\0".into()]).is_err());
    }
}
