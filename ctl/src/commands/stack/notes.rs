//! Compares the files of a deployment with what the previous one has noted about its own.
//!
//! The managers keep the notes with the stack, so they are the same for every laptop. They tell which
//! warnings a user has already seen, and whether the files come from the same place.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::Stdio;

use compose::{Problem, Project};
use ctl_client::output;
use types::ServiceSpec;
use types::stack::{FileNotes, fingerprint};

use super::failure::list;

pub(super) struct Notes {
    earlier: FileNotes,
    /// For the request. It has all warnings so far, also those that were not repeated.
    pub(super) present: FileNotes,
}

impl Notes {
    /// Prints the new warnings of the project.
    pub(super) async fn of(project: &Project, earlier: FileNotes) -> Self {
        let directory = project.directory.canonicalize().unwrap_or(project.directory.clone());
        let present = FileNotes {
            directory: Some(fingerprint(&directory.to_string_lossy())),
            inode: inode_of(&directory),
            repository: place_in_repository(&directory).await.map(|place| fingerprint(&place)),
            warnings: BTreeSet::new(),
            variables: project.variables.clone(),
            consents: earlier.consents.clone(),
        };
        let mut notes = Self { earlier, present };
        for problem in &project.warnings {
            if notes.add(&identity(problem)) {
                output::note(format!("warning: {problem}"));
            }
        }
        notes
    }

    /// Notes a warning, and returns whether it is new.
    pub(super) fn add(&mut self, warning: &str) -> bool {
        let number = fingerprint(warning);
        self.present.warnings.insert(number);
        !self.earlier.warnings.contains(&number)
    }

    /// Notes a question about a file, and returns whether no earlier deployment has got its consent.
    pub(super) fn add_consent(&mut self, question: &str) -> bool {
        let number = fingerprint(question);
        self.present.consents.insert(number);
        !self.earlier.consents.contains(&number)
    }

    /// False for a new stack, and for one that was stored without notes.
    pub(super) fn has_earlier(&self) -> bool {
        self.earlier.directory.is_some()
    }

    /// The warning if the files seem to be another application than the `deployed` one. Each
    /// checkout of a project has its own directory. Without Git, only the user can tell a copy from a
    /// second installation of the same programs, so a stack with data asks for a name.
    pub(super) fn other_application(
        &self,
        project: &Project,
        deployed: &[ServiceSpec],
    ) -> Option<String> {
        if !self.has_earlier() || self.earlier.directory == self.present.directory {
            return None;
        }
        let is_moved = self.earlier.inode.is_some() && self.earlier.inode == self.present.inode;
        let sign = match self.earlier.repository.zip(self.present.repository) {
            Some((earlier, present)) if earlier == present => return None,
            Some(_) => "of another Git project".to_owned(),
            None if let Some(names) = displaced(project, deployed) => {
                format!("with other services ({})", list(&names))
            }
            None if is_moved || !deployed.iter().any(ServiceSpec::has_data_to_save) => return None,
            None => {
                format!("which may be a copy (then write \"name: {}\" in the file)", project.name)
            }
        };
        Some(format!(
            "stack {} was deployed from another directory, {sign}, and these files would take over \
             its services and data: if they are another application, give them a name of their own \
             with the key \"name\"",
            project.name
        ))
    }
}

/// The text that identifies a warning. It lacks the position, which other edits move.
fn identity(problem: &Problem) -> String {
    let Problem { position, path, message } = problem;
    let place = if path.is_empty() { position.file() } else { path };
    format!("{place} {message}")
}

/// The deployed services that the project lacks, or runs with another program. `None` unless it has
/// others in their place, because a release often adds or removes a service.
fn displaced<'d>(project: &Project, deployed: &'d [ServiceSpec]) -> Option<BTreeSet<&'d str>> {
    let mut names = BTreeSet::from_iter(deployed.iter().map(|spec| spec.name.as_str()));
    let mut has_others = false;
    for key in project.keys("services") {
        let name = project.service_name(key);
        let old = deployed.iter().find(|spec| spec.name == name);
        // A service of a profile that is not enabled stays as it is.
        let is_same = project.services.iter().find(|new| new.name == key).is_none_or(|new| {
            // The name of a built image depends on who deploys it.
            let mut built = project.services.iter().filter(|service| service.build.is_some());
            old.is_some_and(|old| {
                built.any(|service| service.image() == new.image())
                    || program(&old.task.container.image) == program(new.image())
            })
        });
        has_others |= !is_same;
        if is_same {
            names.remove(name.as_str());
        }
    }
    (has_others && !names.is_empty()).then_some(names)
}

/// The last part of an image's name, which stays with another version and another registry.
pub(super) fn program(image: &str) -> Option<&str> {
    image.rsplit('/').next()?.split([':', '@']).next()
}

/// The time of creation tells a directory from a later one that has got the same number.
fn inode_of(directory: &Path) -> Option<u32> {
    let metadata = directory.metadata().ok()?;
    Some(fingerprint(&format!("{} {:?}", metadata.ino(), metadata.created().ok())))
}

/// The name of the Git repository from which a directory was cloned, with its path in there.
async fn place_in_repository(directory: &Path) -> Option<String> {
    let root = directory.ancestors().find(|root| root.join(".git").exists())?;
    let mut git = tokio::process::Command::new("git");
    git.args(["config", "--get", "remote.origin.url"]).current_dir(root).stdin(Stdio::null());
    let url = String::from_utf8(git.output().await.ok()?.stdout).ok()?;
    Some(format!("{}/{}", repository_name(&url)?, directory.strip_prefix(root).ok()?.display()))
}

/// The part of a URL that all its spellings, forks and mirrors share. A clone of a local directory
/// has none.
fn repository_name(url: &str) -> Option<String> {
    let (_, path) = url.trim().split_once(':').filter(|(scheme, _)| *scheme != "file")?;
    let name = path.rsplit('/').find(|part| !part.is_empty() && *part != ".git")?;
    Some(name.trim_end_matches(".git").to_lowercase())
}

#[cfg(test)]
mod tests {
    use compose::{Input, Target};
    use ctl_local::compose::files::Machine;
    use types::stack::Rules;

    use super::*;

    fn project(services: &str) -> Project {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("compose.yaml"), format!("services: {{{services}}}"))
            .unwrap();
        let input = Input {
            directory: dir.path().to_owned(),
            name: Some("s".to_owned()),
            target: Target::Stack(Rules::Compose),
            ..Input::default()
        };
        Machine::default().load(&input).unwrap()
    }

    #[test]
    fn only_files_from_elsewhere_that_displace_services_are_another_application() {
        let deployed = project("wiki: {image: wiki}, db: {image: 'pg:1'}").stack().services;
        let place =
            |directory, repository| FileNotes { directory, repository, ..Default::default() };
        for (services, displaces) in [
            ("wiki: {image: 'hub.test:5/team/wiki:2'}, db: {image: 'pg:2'}", false),
            ("wiki: {image: wiki}, db: {image: pg}, cache: {image: x}", false),
            ("wiki: {image: wiki}", false),
            ("wiki: {build: .}, db: {image: pg}", false),
            ("wiki: {image: wiki, profiles: [p]}, db: {image: pg}, cache: {image: x}", false),
            ("chat: {image: wiki}, db: {image: pg}", true),
            ("wiki: {image: wiki}, db: {image: mongo}", true),
        ] {
            let new = project(services);
            for (earlier, present, expected) in [
                (place(Some(1), None), place(Some(2), None), displaces),
                (place(Some(1), Some(7)), place(Some(2), None), displaces),
                (place(Some(1), Some(7)), place(Some(2), Some(8)), true),
                (place(Some(1), Some(7)), place(Some(2), Some(7)), false),
                (place(Some(1), Some(7)), place(Some(1), Some(8)), false),
                (place(None, None), place(Some(2), None), false),
            ] {
                let case = format!("{services} {earlier:?} {present:?}");
                let warning = Notes { earlier, present }.other_application(&new, &deployed);
                assert_eq!(warning.is_some(), expected, "{case}");
            }
        }
    }

    #[test]
    fn like_files_from_elsewhere_only_get_data_if_git_or_the_inode_connects_them() {
        let new = project("db: {image: pg, volumes: ['/srv/db:/data']}");
        let deployed = new.stack().services;
        let place = |directory, inode, repository| FileNotes {
            directory: Some(directory),
            inode: Some(inode),
            repository,
            ..Default::default()
        };
        for (earlier, present, expected) in [
            (place(1, 1, None), place(2, 2, None), true),
            (place(1, 1, Some(7)), place(2, 2, None), true),
            (place(1, 1, Some(7)), place(2, 2, Some(7)), false),
            (place(1, 1, None), place(2, 1, None), false),
            (place(1, 1, None), place(1, 2, None), false),
        ] {
            let case = format!("{earlier:?} {present:?}");
            let warning = Notes { earlier, present }.other_application(&new, &deployed);
            assert_eq!(warning.is_some(), expected, "{case}");
        }
    }

    #[test]
    fn all_spellings_of_a_repository_have_one_name() {
        for url in [
            "git@git.test:team/shop.git\n",
            "git.test:shop",
            "https://ci:token@git.test/anna/Shop/",
            "ssh://git.test:22/srv/shop/.git",
        ] {
            assert_eq!(repository_name(url).as_deref(), Some("shop"), "{url}");
        }
        for url in ["", "/home/anna/copy", "file:///home/anna/copy"] {
            assert_eq!(repository_name(url), None, "{url}");
        }
    }
}
