//! Decides what leaves the user's machine, for builds, mounts, configs and files with variables.
//!
//! The managers encrypt a secret, but its file lies in the project, and so does `.env`. A foreign
//! Compose file can also name any file of the user. Each transfer therefore describes such files to
//! [`decide`], which has all the rules.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use compose::{FileRole, Project};

/// The reason why a file should stay on this machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Private {
    /// It has the secret with this name.
    Secret(String),
    /// It has a secret that only reaches its services as a mount.
    MountedSecret(String),
    Dotenv,
}

/// Private files and directories by their device and inode, so that no link hides one.
#[derive(Clone, Debug, Default)]
pub struct PrivateFiles(BTreeMap<(u64, u64), Private>);

impl PrivateFiles {
    #[must_use]
    pub fn of(project: &Project) -> Self {
        let mut files = Self::default();
        for file in &project.used_files {
            let private = match &file.role {
                FileRole::Secret(key) => Private::Secret(key.clone()),
                FileRole::MountedSecret(key) => Private::MountedSecret(key.clone()),
                FileRole::Dotenv => Private::Dotenv,
                FileRole::Config(_)
                | FileRole::Variables(_)
                | FileRole::IncludedValues(_)
                | FileRole::Labels(_) => continue,
            };
            files.add(&file.local, private);
        }
        files
    }

    /// A file that is missing or out of reach is left out, because no transfer can send it.
    pub(crate) fn add(&mut self, path: &Path, private: Private) {
        // `/dev/null` often stands in for an unused secret.
        let is_sendable = |metadata: &std::fs::Metadata| metadata.is_file() || metadata.is_dir();
        let Some(metadata) = path.metadata().ok().filter(is_sendable) else { return };
        let known = self.0.entry((metadata.dev(), metadata.ino())).or_insert(Private::Dotenv);
        // `.env` can also be the file of a secret, which has the stricter rules.
        if *known == Private::Dotenv {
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

/// The transfer that would take a file along.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Carrier {
    /// A step of a build reads it.
    Build,
    /// A mount names it.
    Mount,
    /// It lies in a mounted directory.
    MountedDirectory,
    /// Its content becomes a config, or the variables or labels of a service.
    Spec,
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
    match (carrier, private) {
        (Carrier::Mount, _) if is_outside && !is_deployed => {
            Verdict::Ask(format!("{name} is outside the project, and is sent to the node"))
        }
        (Carrier::Spec, _) if is_outside && !is_deployed => {
            Verdict::Ask(format!("{name} is outside the project, and {readers}"))
        }
        (Carrier::MountedDirectory, Some(Private::Secret(key))) if !is_deployed => {
            Verdict::Omit(format!("Leaving out {name}, the file of secret {key}"))
        }
        (Carrier::MountedDirectory, Some(Private::Secret(key))) => Verdict::Warn(format!(
            "{name} is the file of secret {key}, and its node has it unencrypted and receives each \
             new content too: move it out of the mounted directory, and then change the secret"
        )),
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
        (Carrier::Build, Some(Private::Dotenv)) => Verdict::Warn(format!(
            "the build reads {name}, so the node stores its variables unencrypted: add it to \
             .dockerignore"
        )),
        (Carrier::Build, None) if is_outside => Verdict::Warn(format!(
            "build context {name} is outside the project, and the node receives what the build \
             reads there: move it into the project or its Git work tree"
        )),
        (Carrier::MountedDirectory, Some(Private::Dotenv)) => Verdict::Warn(format!(
            "{name} is in a mounted directory, so its node stores its variables unencrypted: mount \
             only the paths that the services need"
        )),
        (Carrier::Spec, _) if is_outside => Verdict::Warn(format!(
            "{name} is outside the project, and {readers}: move it into the project, or its next \
             change needs your consent"
        )),
        (Carrier::Build | Carrier::Mount | Carrier::MountedDirectory | Carrier::Spec, _) => {
            Verdict::Send
        }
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
    let directory = project.canonicalize().unwrap_or_else(|_| project.to_owned());
    let work_tree = directory.ancestors().find(|root| root.join(".git").exists());
    decide(Outgoing {
        name: &real.to_string_lossy(),
        carrier: Carrier::Build,
        private: None,
        is_outside: !real.starts_with(work_tree.unwrap_or(&directory))
            && !directory.starts_with(&real),
        is_deployed: false,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_stack_already_sends_is_neither_omitted_nor_refused() {
        let secret = Private::Secret("db".to_owned());
        let mounted = Private::MountedSecret("db".to_owned());
        // The last column has the verdicts for a new file, and for a deployed one.
        for (carrier, private, is_outside, expected) in [
            (Carrier::MountedDirectory, Some(&secret), false, ["omit", "warn"]),
            (Carrier::MountedDirectory, Some(&Private::Dotenv), false, ["warn", "warn"]),
            (Carrier::Mount, Some(&secret), false, ["warn", "warn"]),
            (Carrier::Mount, Some(&mounted), false, ["send", "send"]),
            (Carrier::Mount, Some(&Private::Dotenv), false, ["send", "send"]),
            (Carrier::Mount, None, true, ["ask", "send"]),
            (Carrier::Spec, None, true, ["ask", "warn"]),
            (Carrier::Spec, Some(&secret), false, ["warn", "warn"]),
            (Carrier::Spec, Some(&Private::Dotenv), false, ["send", "send"]),
            (Carrier::Build, Some(&secret), false, ["warn", "warn"]),
            (Carrier::Build, Some(&Private::Dotenv), false, ["warn", "warn"]),
            (Carrier::Build, None, true, ["warn", "warn"]),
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
    fn only_contexts_that_are_unrelated_to_the_project_cause_a_warning() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        for name in ["repo/.git", "repo/deploy/web", "repo/api", "other"] {
            std::fs::create_dir_all(at(name)).unwrap();
        }
        std::os::unix::fs::symlink(at("other"), at("repo/deploy/link")).unwrap();
        for (context, warns) in [
            ("repo/deploy/web", false),
            ("repo/api", false),
            ("repo", false),
            (".", false),
            ("other", true),
            ("repo/deploy/link", true),
        ] {
            let verdict = decide_about_context(&at(context), &at("repo/deploy"));
            assert_eq!(verdict != Verdict::Send, warns, "{context}");
        }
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
        files.add(&at("file"), Private::Dotenv);
        files.add(&at("soft"), secret.clone());
        files.add(&at("hard"), Private::Dotenv);
        for name in ["file", "hard", "soft"] {
            assert_eq!(files.at(&at(name)), Some(&secret), "{name}");
        }
        assert_eq!(files.at(&at("other")), None);
    }
}
