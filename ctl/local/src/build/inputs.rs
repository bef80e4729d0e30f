//! The inputs of a build as one digest, which is the same in every checkout of the same sources.
//!
//! It covers the Dockerfile, the options that affect the image, and the files that the build reads.
//! It leaves out their location, their times and the bit of their modes in which the umasks 002 and
//! 022 differ. Build arguments can be passwords, so they are never recorded by themselves.

use std::collections::BTreeSet;
use std::io::Read as _;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use ctl_client::error::Error;
use dockerfile::ReadPath;
use oci::{Digest, Hasher};
use proto::builds::{ContextFile, Start};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::Build;
use super::answers::{Directories, directories, open};
use super::context::{self, BuildFiles, DIRECTORY, Listed, Source, TYPE_MASK};
use crate::outgoing::PrivateFiles;

const GROUP_WRITE: u32 = 0o020;
const GIT: &str = ".git";

/// The sources in one context that the node has requested.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Reading {
    context: String,
    /// The fields of each [`ReadPath`].
    paths: BTreeSet<(String, Vec<String>, bool)>,
}

impl Reading {
    pub(super) fn new(context: &str, paths: &[ReadPath]) -> Self {
        let fields =
            |read: &ReadPath| (read.path.clone(), read.excluded.clone(), read.is_recursive);
        Self { context: context.to_owned(), paths: paths.iter().map(fields).collect() }
    }
}

/// A listing that a build has received.
pub(super) type Sent = (Reading, Arc<Listed>);

/// The inputs of a build, before its files are read.
#[derive(Clone)]
pub(super) struct Inputs {
    options: Digest,
    directories: Directories,
    private: PrivateFiles,
}

impl Inputs {
    /// `None` unless the Dockerfile is valid, and all contexts are directories or images. `outer` has
    /// the further inputs that only the project knows.
    pub(super) fn of(
        build: &Build,
        files: &BuildFiles,
        private: PrivateFiles,
        outer: &impl Serialize,
    ) -> Option<Self> {
        let mut named = Start::default();
        build.build_context.iter().for_each(|context| context.add_to(&mut named));
        if !matches!(files.source, Source::Directory(_)) || !named.context_urls.is_empty() {
            return None;
        }
        let options = json!([
            dockerfile::without_comments(&files.dockerfile)?,
            build.target,
            build.build_args(),
            BTreeSet::from_iter(&build.label),
            build.platform,
            named.contexts,
            build.network,
            build.add_host,
            outer,
        ]);
        let directories = directories(files, build).ok()?;
        Some(Self { options: Digest::of(options.to_string().as_bytes()), directories, private })
    }

    /// Whether a record with this digest and these paths has the present inputs. A file that cannot
    /// be read counts as changed, so that the build reports it. Blocks.
    pub(super) fn matches(&self, digest: &str, paths: &str) -> bool {
        let readings = serde_json::from_str::<BTreeSet<Reading>>(paths).ok();
        let present = readings.and_then(|readings| self.digest(&readings).ok());
        present.is_some_and(|present| present.to_string() == digest)
    }

    /// The digest and the paths for the record of a build that has got these listings. `None` if a
    /// file has changed since then, because the image may have its earlier content. Blocks.
    pub(super) fn after_build(&self, sent: &[Sent]) -> Option<(Digest, String)> {
        let readings: BTreeSet<Reading> = sent.iter().map(|(reading, _)| reading.clone()).collect();
        let digest = self.digest(&readings).ok()?;
        for (reading, listed) in sent {
            let (_directory, present) = self.list(reading).ok()?;
            if !stamps(listed).eq(stamps(&present)) {
                return None;
            }
        }
        Some((digest, serde_json::to_string(&readings).ok()?))
    }

    fn list(&self, reading: &Reading) -> Result<(&Path, Listed), Error> {
        let unknown = || Error::Failed(format!("the build has no context {:?}", reading.context));
        let (directory, ignore) = self.directories.get(&reading.context).ok_or_else(unknown)?;
        let paths = reading.paths.iter().cloned();
        let read =
            paths.map(|(path, excluded, is_recursive)| ReadPath { path, excluded, is_recursive });
        let sources = Vec::from_iter(read);
        let mut listed = context::list(directory, ignore)?;
        listed.narrow(&sources);
        self.private.sift(directory, &sources, &mut listed);
        Ok((directory, listed))
    }

    fn digest(&self, readings: &BTreeSet<Reading>) -> Result<Digest, Error> {
        let mut hasher = Hasher::default();
        let mut add = |value: serde_json::Value| hasher.update(value.to_string().as_bytes());
        add(json!([self.options, readings]));
        for reading in readings {
            let (directory, listed) = self.list(reading)?;
            // The files of Git differ between all clones, so its commit stands in for them.
            let mut repository: Option<&Path> = None;
            for file in &listed.files {
                let relative = Path::new(&file.path);
                let path = directory.join(relative);
                if repository.is_some_and(|repository| relative.starts_with(repository)) {
                    continue;
                }
                if let Some(head) = relative.ends_with(GIT).then(|| git_head(&path)).flatten() {
                    repository = Some(relative);
                    add(json!([reading.context, file.path, "git", head]));
                } else if !file.link_target.is_empty() {
                    add(json!([reading.context, file.path, "link", file.link_target]));
                } else if is_directory(file) {
                    // A directory inherits the bit set-group-ID from the place of the checkout.
                    add(json!([reading.context, file.path, file.mode & 0o1777 & !GROUP_WRITE]));
                } else {
                    let content =
                        content_digest(&path).map_err(|source| Error::File { path, source })?;
                    add(json!([reading.context, file.path, file.mode & !GROUP_WRITE, content]));
                }
            }
        }
        Ok(hasher.finish().0)
    }
}

fn is_directory(file: &ContextFile) -> bool {
    file.mode & TYPE_MASK == DIRECTORY
}

/// The entries with their times. Those of directories and of Git also change without an edit.
fn stamps(listed: &Listed) -> impl Iterator<Item = (&str, u32, Option<&ContextFile>)> {
    let is_source = |file: &&ContextFile| file.path.split('/').all(|name| name != GIT);
    let sources = listed.files.iter().filter(is_source);
    sources.map(|file| (file.path.as_str(), file.mode, (!is_directory(file)).then_some(file)))
}

fn content_digest(path: &Path) -> std::io::Result<Digest> {
    let mut file = open(path)?;
    let mut hasher = Hasher::default();
    let mut buffer = [0; 64 << 10];
    loop {
        match file.read(&mut buffer)? {
            0 => return Ok(hasher.finish().0),
            length => hasher.update(&buffer[..length]),
        }
    }
}

/// The commit of a repository with its tags, from which builds often derive a version.
fn git_head(repository: &Path) -> Option<Vec<String>> {
    let mut git = Command::new("git");
    git.arg("--git-dir").arg(repository).args(["show-ref", "--head", "--tags", "--dereference"]);
    let output = git.output().ok().filter(|output| output.status.success())?;
    let text = String::from_utf8_lossy(&output.stdout);
    let head = text.lines().next()?.strip_suffix(" HEAD")?;
    Some(text.lines().filter(|line| line.starts_with(head)).map(str::to_owned).collect())
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt as _;

    use clap::Parser as _;
    use tempfile::TempDir;

    use super::*;
    use crate::build::project::Flags;

    fn checkout(umask: u32) -> TempDir {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("src")).unwrap();
        set_mode(&dir, "src", 0o777 & !umask);
        for name in ["Dockerfile", "README", "src/main"] {
            fs::write(dir.path().join(name), "FROM scratch").unwrap();
            set_mode(&dir, name, 0o666 & !umask);
        }
        dir
    }

    fn set_mode(dir: &TempDir, name: &str, mode: u32) {
        fs::set_permissions(dir.path().join(name), Permissions::from_mode(mode)).unwrap();
    }

    fn inputs(dir: &TempDir, flags: &str) -> Option<Inputs> {
        let arguments = flags.split_whitespace().chain(dir.path().to_str());
        let build = Flags::try_parse_from(arguments).unwrap().build;
        Inputs::of(&build, &build.files().unwrap(), PrivateFiles::default(), &"web")
    }

    fn send(inputs: &Inputs, path: &str) -> [Sent; 1] {
        let reading = Reading::new("", &[ReadPath::of_mount(path)]);
        let listed = inputs.list(&reading).unwrap().1;
        [(reading, Arc::new(listed))]
    }

    /// Returns a function that tells whether a checkout has the inputs of this build.
    fn built(dir: &TempDir, flags: &str, path: &str) -> impl Fn(&TempDir, &str) -> bool + use<> {
        let first = inputs(dir, flags).unwrap();
        let (digest, paths) = first.after_build(&send(&first, path)).unwrap();
        assert!(!paths.contains("hunter2"), "{paths}");
        move |dir, flags| inputs(dir, flags).unwrap().matches(&digest.to_string(), &paths)
    }

    #[test]
    fn only_what_affects_the_image_is_an_input() {
        let flags = "--build-arg PASSWORD=hunter2";
        let is_same = built(&checkout(0o022), flags, "src");
        let other = checkout(0o002);
        fs::write(other.path().join("README"), "no step reads this").unwrap();
        fs::write(other.path().join("Dockerfile"), "# A comment.\nFROM scratch\n").unwrap();
        assert!(is_same(&other, &format!("{flags} --shm-size 1g --cache-from web")));
        for added in ["--build-arg A=1", "--platform linux/arm64", "--target a", "--label a=1"] {
            assert!(!is_same(&other, &format!("{flags} {added}")), "{added}");
        }
        assert!(!is_same(&other, "--build-arg PASSWORD=other"));
        let edits: [fn(&TempDir); 6] = [
            |dir| fs::write(dir.path().join("src/main"), "FROM Scratch").unwrap(),
            |dir| fs::write(dir.path().join("src/new"), "").unwrap(),
            |dir| fs::write(dir.path().join("Dockerfile"), "FROM other").unwrap(),
            |dir| fs::write(dir.path().join(".dockerignore"), "src/main").unwrap(),
            |dir| set_mode(dir, "src/main", 0o755),
            |dir| set_mode(dir, "src/main", 0o600),
        ];
        for (index, edit) in edits.into_iter().enumerate() {
            let edited = checkout(0o022);
            edit(&edited);
            assert!(!is_same(&edited, flags), "edit {index}");
        }
    }

    #[test]
    fn urls_and_files_that_change_during_a_build_leave_no_record() {
        let dir = checkout(0o022);
        assert!(inputs(&dir, "--build-context a=https://example.com/a.git").is_none());
        let local = inputs(&dir, "").unwrap();
        let sent = send(&local, "src");
        fs::write(dir.path().join("src/main"), "edited").unwrap();
        assert!(local.after_build(&sent).is_none());
    }
}
