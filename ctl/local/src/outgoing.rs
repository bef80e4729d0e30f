//! Decides what leaves the user's machine, for builds, mounts, configs and files with variables.
//!
//! The managers encrypt a secret, but its file lies in the project, and so does `.env`. A foreign
//! Compose file can also name any file of the user. Each transfer therefore describes such files to
//! [`decide`], which has all the rules.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use compose::{FileRole, Project};

use crate::build::context::{IGNORE_FILE, read_ignore};

/// The reason why a file should stay on this machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Private {
    /// It has the secret with this name.
    Secret(String),
    /// It has a secret that only reaches its services as a mount.
    MountedSecret(String),
    /// It has variables, as `.env` does. Some programs read it themselves.
    Variables,
    /// It has variables, and the project's `.dockerignore` names it.
    IgnoredVariables,
    /// It is a `.git`, which has every file that was ever committed.
    Repository,
}

impl Private {
    fn is_secret(&self) -> bool {
        matches!(self, Self::Secret(_) | Self::MountedSecret(_))
    }
}

/// Private files and directories by their device and inode, so that no link hides one.
#[derive(Clone, Debug, Default)]
pub struct PrivateFiles(BTreeMap<(u64, u64), Private>);

impl PrivateFiles {
    #[must_use]
    pub fn of(project: &Project) -> Self {
        let mut files = Self::default();
        let mut with_variables = vec![];
        for file in &project.used_files {
            match &file.role {
                FileRole::Secret(key) => files.add(&file.local, Private::Secret(key.clone())),
                FileRole::MountedSecret(key) => {
                    files.add(&file.local, Private::MountedSecret(key.clone()));
                }
                FileRole::Dotenv | FileRole::Variables(_) | FileRole::IncludedValues(_) => {
                    with_variables.push(file.local.clone());
                }
                FileRole::Config(_) | FileRole::Labels(_) => {}
            }
        }
        let mounted = project.mounted_paths().iter().map(|mounted| mounted.local.as_path());
        let builds = project.services.iter().filter_map(|service| service.build.as_ref());
        let contexts = builds.map(|build| Path::new(&build.context));
        for directory in BTreeSet::from_iter(mounted.chain(contexts)) {
            find_dotenv_files(directory, DOTENV_DEPTH_MAX, &mut with_variables);
            files.add(&directory.join(".git"), Private::Repository);
        }
        files.add(&project.directory.join(".git"), Private::Repository);
        // A build reports an invalid file.
        let (ignore, _text) = read_ignore(&project.directory.join(IGNORE_FILE)).unwrap_or_default();
        // Python's virtual environments are often directories with the name `.env`.
        for path in with_variables.iter().filter(|path| path.is_file()) {
            let inner = path.strip_prefix(&project.directory).ok().and_then(Path::to_str);
            let is_ignored = inner.is_some_and(|inner| ignore.line(inner).is_some());
            files
                .add(path, if is_ignored { Private::IgnoredVariables } else { Private::Variables });
        }
        files
    }

    /// The files like `.env` in the contexts of a build that has no project.
    pub(crate) fn of_contexts(contexts: impl Iterator<Item = PathBuf>) -> Self {
        let mut found = vec![];
        contexts.for_each(|context| find_dotenv_files(&context, DOTENV_DEPTH_MAX, &mut found));
        let mut files = Self::default();
        for path in found.iter().filter(|path| path.is_file()) {
            files.add(path, Private::Variables);
        }
        files
    }

    /// A file that is missing or out of reach is left out, because no transfer can send it.
    pub(crate) fn add(&mut self, path: &Path, private: Private) {
        // `/dev/null` often stands in for an unused secret.
        let is_sendable = |metadata: &std::fs::Metadata| metadata.is_file() || metadata.is_dir();
        let Some(metadata) = path.metadata().ok().filter(is_sendable) else { return };
        let known = self.0.entry((metadata.dev(), metadata.ino())).or_insert(private.clone());
        // `.env` can also be the file of a secret, which has the stricter rules.
        if private.is_secret() && !known.is_secret() {
            *known = private;
        }
    }

    pub fn ids(&self) -> impl Iterator<Item = (u64, u64)> {
        self.0.keys().copied()
    }

    #[must_use]
    pub fn get(&self, id: (u64, u64)) -> Option<&Private> {
        self.0.get(&id)
    }

    /// Looks up the file to which a path leads.
    #[must_use]
    pub fn at(&self, path: &Path) -> Option<&Private> {
        path.metadata().ok().and_then(|metadata| self.get((metadata.dev(), metadata.ino())))
    }
}

/// The number of levels of a directory in which files like `.env` are searched. The parts of a
/// project are near its top, and each deployment repeats the search.
const DOTENV_DEPTH_MAX: usize = 4;

/// Adds files like `.env` and `.env.local`, but neither their templates nor those of libraries. The
/// transfer reports a directory that cannot be read.
fn find_dotenv_files(directory: &Path, depth: usize, found: &mut Vec<PathBuf>) {
    for entry in std::fs::read_dir(directory).into_iter().flatten().flatten() {
        let file_name = entry.file_name();
        let name = file_name.to_string_lossy();
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            if depth > 1 && !matches!(&*name, ".git" | "node_modules" | "vendor") {
                find_dotenv_files(&entry.path(), depth - 1, found);
            }
        } else if (name == ".env" || name.starts_with(".env."))
            && ![".example", ".sample", ".dist", ".template"].iter().any(|end| name.ends_with(end))
        {
            found.push(entry.path());
        }
    }
}

/// The transfer that would take a file along.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Carrier {
    /// A step of a build names it.
    Build,
    /// It lies in a directory that such a step reads.
    BuiltDirectory,
    /// A mount names it.
    Mount,
    /// It lies in a mounted directory.
    MountedDirectory,
    /// Its content becomes a config, or the variables or labels of a service.
    Spec,
    /// Its content becomes a secret.
    Secret,
}

/// A file or directory that a command is about to send.
#[derive(Clone, Copy, Debug)]
pub struct Outgoing<'a> {
    /// Its path as the user knows it.
    pub name: &'a str,
    pub carrier: Carrier,
    pub private: Option<&'a Private>,
    pub is_outside: bool,
    /// Whether an earlier deployment has sent it. The stack may depend on it then.
    pub is_deployed: bool,
}

/// Each text is a message for the user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    Send,
    /// It is sent with a warning.
    Warn(String),
    /// It is only sent if the user agrees.
    Ask(String),
    /// It stays on this machine.
    Omit(String),
}

#[must_use]
pub fn decide(
    Outgoing { name, carrier, private, is_outside, is_deployed }: Outgoing<'_>,
) -> Verdict {
    let readers = "all users who can read the stack see its content";
    let asks = is_outside && !is_deployed;
    match (carrier, private) {
        (Carrier::Mount | Carrier::Build, _) if asks => {
            Verdict::Ask(format!("{name} is outside the project, and is sent to the node"))
        }
        (Carrier::Spec, _) if asks => {
            Verdict::Ask(format!("{name} is outside the project, and {readers}"))
        }
        (Carrier::Secret, _) if asks => {
            Verdict::Ask(format!("{name} is outside the project, and is sent as a secret"))
        }
        (Carrier::MountedDirectory, Some(private)) => in_mount(name, private, is_deployed),
        (Carrier::BuiltDirectory, Some(private)) => in_build(name, private),
        (Carrier::Mount, Some(Private::Secret(key))) => Verdict::Warn(format!(
            "{name} is the file of secret {key}, and a mount stores it unencrypted on its node: \
             give the service the secret instead"
        )),
        (Carrier::Spec, Some(Private::Secret(key))) => Verdict::Warn(format!(
            "{name} is the file of secret {key}, but {readers}: use it only as a secret"
        )),
        (Carrier::Build, Some(Private::Secret(key) | Private::MountedSecret(key))) => {
            Verdict::Warn(format!(
                "the build reads {name}, the file of secret {key}, so the node stores it \
                 unencrypted: add it to .dockerignore"
            ))
        }
        (Carrier::Spec, _) if is_outside => Verdict::Warn(format!(
            "{name} is outside the project, and {readers}: move it into the project, or its next \
             change needs your consent"
        )),
        _ => Verdict::Send,
    }
}

/// The verdict about a private file that only its mounted directory would take along.
fn in_mount(name: &str, private: &Private, is_deployed: bool) -> Verdict {
    match (private, is_deployed) {
        (Private::Secret(key), false) => {
            Verdict::Omit(format!("Leaving out {name}, the file of secret {key}"))
        }
        (Private::Secret(key), true) => Verdict::Ask(format!(
            "{name} is the file of secret {key}, and its node has received it unencrypted: move it \
             out of the mounted directory, and then change the secret"
        )),
        (Private::Variables, false) => Verdict::Ask(format!(
            "{name} is in a mounted directory, so a web server can publish its variables: add it \
             to .dockerignore, or mount that file by its name if a program needs it"
        )),
        (Private::Variables | Private::IgnoredVariables, true) => Verdict::Warn(format!(
            "{name} is in a mounted directory, so its node stores its variables unencrypted: mount \
             only the paths that the services need"
        )),
        (Private::IgnoredVariables | Private::Repository, false) => {
            Verdict::Omit(format!("Leaving out {name}, which no mount names"))
        }
        (Private::Repository, true) => Verdict::Warn(format!(
            "{name} is in a mounted directory, and leaves its node with the next change of the \
             files: mount it by its name if a program needs it"
        )),
        (Private::MountedSecret(_), _) => Verdict::Send,
    }
}

/// The verdict about a private file that only a step such as `COPY . /app` would take along.
fn in_build(name: &str, private: &Private) -> Verdict {
    match private {
        Private::Secret(key) | Private::MountedSecret(key) => {
            Verdict::Omit(format!("Leaving out {name}, the file of secret {key}"))
        }
        Private::Variables | Private::IgnoredVariables => Verdict::Ask(format!(
            "a build copies {name} with its directory, so the image can contain its variables: add \
             it to .dockerignore, or copy that file by its name if a program needs it"
        )),
        // Builds often derive a version from it.
        Private::Repository => Verdict::Send,
    }
}

/// The name of a path of the project that links lead out of it, to `real`.
#[must_use]
pub fn with_target(name: &str, real: &Path) -> String {
    format!("{name} (through a link: {})", real.display())
}

/// The verdict about the directory or archive from which a build reads. A Compose file often lies in
/// a subdirectory of its sources, so a context may contain the project, or share its Git work tree.
pub(crate) fn decide_about_context(context: &Path, project: &Path) -> Verdict {
    let real = context.canonicalize().unwrap_or_else(|_| context.to_owned());
    // Builds with an inline Dockerfile often name an empty directory, which has nothing to send.
    if real.read_dir().is_ok_and(|mut entries| entries.next().is_none()) {
        return Verdict::Send;
    }
    let directory = project.canonicalize().unwrap_or_else(|_| project.to_owned());
    decide(Outgoing {
        name: &format!("build context {}", real.display()),
        carrier: Carrier::Build,
        private: None,
        is_outside: !real.starts_with(work_tree(&directory)) && !directory.starts_with(&real),
        is_deployed: false,
    })
}

/// The verdict about the file of the secret with this key, if the swarm lacks its content.
#[must_use]
pub fn decide_about_secret(project: &Project, key: &str) -> Verdict {
    let directory = project.directory.canonicalize().unwrap_or_else(|_| project.directory.clone());
    // The last file with the key overrides the others.
    let file =
        project.used_files.iter().rfind(|file| file.role == FileRole::Secret(key.to_owned()));
    let Some(real) = file.and_then(|file| file.local.canonicalize().ok()) else {
        return Verdict::Send;
    };
    decide(Outgoing {
        name: &real.to_string_lossy(),
        carrier: Carrier::Secret,
        private: None,
        is_outside: real.is_file() && !real.starts_with(&directory),
        is_deployed: false,
    })
}

fn work_tree(directory: &Path) -> &Path {
    directory.ancestors().find(|root| root.join(".git").exists()).unwrap_or(directory)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn private_file_only_leaves_by_its_name_or_with_consent() {
        let secret = Private::Secret("db".to_owned());
        let mounted = Private::MountedSecret("db".to_owned());
        // The last column has the verdicts for a new file, and for a deployed one.
        for (carrier, private, is_outside, expected) in [
            (Carrier::MountedDirectory, Some(&secret), false, ["omit", "ask"]),
            (Carrier::MountedDirectory, Some(&Private::Variables), false, ["ask", "warn"]),
            (Carrier::MountedDirectory, Some(&Private::IgnoredVariables), false, ["omit", "warn"]),
            (Carrier::MountedDirectory, Some(&Private::Repository), false, ["omit", "warn"]),
            (Carrier::Mount, Some(&secret), false, ["warn", "warn"]),
            (Carrier::Mount, Some(&mounted), false, ["send", "send"]),
            (Carrier::Mount, Some(&Private::Variables), false, ["send", "send"]),
            (Carrier::Mount, Some(&Private::Repository), false, ["send", "send"]),
            (Carrier::Mount, None, true, ["ask", "send"]),
            (Carrier::Spec, None, true, ["ask", "warn"]),
            (Carrier::Spec, Some(&secret), false, ["warn", "warn"]),
            (Carrier::Spec, Some(&Private::Variables), false, ["send", "send"]),
            (Carrier::Secret, None, true, ["ask", "send"]),
            (Carrier::BuiltDirectory, Some(&secret), false, ["omit", "omit"]),
            (Carrier::BuiltDirectory, Some(&Private::Variables), false, ["ask", "ask"]),
            (Carrier::Build, Some(&secret), false, ["warn", "warn"]),
            (Carrier::Build, Some(&Private::Variables), false, ["send", "send"]),
            (Carrier::Build, None, true, ["ask", "send"]),
            (Carrier::Build, None, false, ["send", "send"]),
        ] {
            let verdicts = [false, true].map(|is_deployed| {
                match decide(Outgoing { name: "file", carrier, private, is_outside, is_deployed }) {
                    Verdict::Send => "send",
                    Verdict::Warn(_) => "warn",
                    Verdict::Ask(_) => "ask",
                    Verdict::Omit(_) => "omit",
                }
            });
            assert_eq!(verdicts, expected, "{carrier:?} {private:?} {is_outside}");
        }
    }

    #[test]
    fn only_contexts_that_are_unrelated_to_the_project_need_consent() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        for name in ["repo/.git", "repo/deploy/web", "repo/api", "other/src", "empty"] {
            std::fs::create_dir_all(at(name)).unwrap();
        }
        std::os::unix::fs::symlink(at("other"), at("repo/deploy/link")).unwrap();
        for (context, asks) in [
            ("repo/deploy/web", false),
            ("repo/api", false),
            ("repo", false),
            (".", false),
            ("empty", false),
            ("other", true),
            ("repo/deploy/link", true),
        ] {
            let verdict = decide_about_context(&at(context), &at("repo/deploy"));
            assert_eq!(verdict != Verdict::Send, asks, "{context}");
        }
    }

    #[test]
    fn files_like_dotenv_are_found_in_all_parts_of_a_project() {
        let dir = tempfile::tempdir().unwrap();
        let private = [".env", ".env.local", "apps/api/.env"];
        for name in private.iter().chain(&[".env.example", ".envrc", "node_modules/a/.env"]) {
            let path = dir.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, "").unwrap();
        }
        let mut found = vec![];
        find_dotenv_files(dir.path(), DOTENV_DEPTH_MAX, &mut found);
        found.sort();
        assert_eq!(found, private.map(|name| dir.path().join(name)));
    }

    #[test]
    fn private_files_are_recognized_under_all_their_names() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        std::fs::write(at("file"), "secret").unwrap();
        std::fs::write(at("other"), "public").unwrap();
        std::fs::hard_link(at("file"), at("hard")).unwrap();
        std::os::unix::fs::symlink("file", at("soft")).unwrap();
        let secret = Private::Secret("db".to_owned());
        let mut files = PrivateFiles::default();
        files.add(&at("file"), Private::Variables);
        files.add(&at("soft"), secret.clone());
        files.add(&at("hard"), Private::Variables);
        for name in ["file", "hard", "soft"] {
            assert_eq!(files.at(&at(name)), Some(&secret), "{name}");
        }
        assert_eq!(files.at(&at("other")), None);
    }
}
