//! Changes the files of a volume. All new files are complete on the disk before the first one gets
//! its name, so a full disk leaves the earlier version, and no program reads half a file.

use std::fs::Permissions;
use std::io::{self, ErrorKind, Read as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};

use files::optional;

use super::dir::Dir;
use super::plan::{Action, Step};
use super::record::Record;
use crate::listing::{Content, Entry, PERMISSIONS};
use crate::owners::Owners;
use crate::path::INCOMING;
use crate::{FilePath, Owner};

pub(super) struct Writer<'a> {
    pub(super) top: &'a Dir,
    pub(super) objects: &'a Dir,
    /// The owners of new paths. A replaced file keeps its owner.
    pub(super) owners: Owners,
    /// The user of the container, who gets the other new paths.
    pub(super) user: Owner,
    pub(super) steps: &'a [Step<'a>],
}

/// The object that keeps the inode of a replaced file. A task that mounts this single file can
/// still write to that inode, so a rollback must return it, and not a copy.
pub(super) fn kept_name(path: &FilePath, entry: Option<&Entry>) -> Vec<u8> {
    let json = serde_json::to_vec(&(path, entry)).expect("paths and entries are valid JSON");
    oci::Digest::of(&json).hex().into_bytes()
}

impl Writer<'_> {
    /// Writes the new files and links to [`INCOMING`], under the numbers of their steps. That
    /// directory is among the mounted files, so that they inherit their label for SELinux.
    pub(super) fn prepare(&self, record: &Record) -> io::Result<Dir> {
        let incoming = self.top.ensure_child(INCOMING)?;
        for (number, step) in self.steps.iter().enumerate() {
            let (Action::Write, Some(wanted)) = (step.action, step.wanted) else { continue };
            let name = number.to_string().into_bytes();
            let replaced = self.top.find(&step.path)?.filter(|metadata| metadata.is_file());
            let owner =
                replaced.as_ref().map_or_else(|| self.owners.get(&step.path, self.user), Owner::of);
            if replaced.is_some() {
                let kept = kept_name(&step.path, record.received.get(&step.path));
                self.top.parent_of(&step.path)?.link(step.path.name(), self.objects, &kept)?;
            }
            let kept = kept_name(&step.path, step.wanted);
            let is_kept = self.objects.metadata(&kept)?.is_some_and(|found| found.is_file());
            match wanted {
                Entry::Directory { .. } => {}
                Entry::Link { target } => incoming.create_link(&name, &target.0, owner)?,
                Entry::File { .. } if is_kept => self.objects.link(&kept, &incoming, &name)?,
                Entry::File { mode, content } => {
                    let object = content.digest.hex().into_bytes();
                    let mut input = self.objects.file(&object)?.take(content.size);
                    let mut file = incoming.create(&name)?;
                    if Content::copy(&mut input, &mut file)? != *content {
                        // The next deployment sends a content that the node lacks.
                        self.objects.remove(&object)?;
                        let problem = format!("the copy of {} is damaged: deploy again", step.path);
                        return Err(io::Error::other(problem));
                    }
                    // A mode that a container has set stays until the project changes the mode.
                    let earlier = record.received.get(&step.path).and_then(Entry::mode);
                    let kept = replaced.filter(|_| earlier == Some(*mode));
                    owner.take(&file, kept.map_or(*mode, |old| old.mode()) & PERMISSIONS)?;
                }
            }
        }
        incoming.sync_file_system()?;
        Ok(incoming)
    }

    /// Carries out the steps, and notes them in the record.
    pub(super) fn commit(&self, incoming: &Dir, record: &mut Record) -> io::Result<()> {
        let numbered = || self.steps.iter().enumerate();
        // A directory is removed after its files, and created before them.
        let removals = numbered().rev().filter(|(_, step)| step.wanted.is_none());
        for (number, step) in removals.chain(numbered().filter(|(_, step)| step.wanted.is_some())) {
            match self.carry_out(step, incoming, number) {
                Ok(true) if step.action == Action::Write => {
                    record.note_written(&step.path, step.wanted);
                    self.objects.remove_tree(&kept_name(&step.path, step.wanted))?;
                }
                Ok(true) => record.note_found(&step.path, step.wanted),
                Err(error) if error.kind() != ErrorKind::NotADirectory => return Err(error),
                // The next deployment reports the conflict to its user.
                Ok(false) | Err(_) => {
                    tracing::debug!(path = %step.path, "kept a file that a container has changed");
                }
            }
        }
        self.top.sync_file_system()
    }

    /// Returns false if the node's own files prevent the step.
    fn carry_out(&self, step: &Step<'_>, incoming: &Dir, number: usize) -> io::Result<bool> {
        let name = step.path.name();
        match (step.action, step.wanted) {
            (Action::Conflict | Action::Blocked | Action::Keep, _) => return Ok(false),
            (Action::Note, _) => {}
            (Action::SetMode, wanted) => {
                if let Some(mode) = wanted.and_then(Entry::mode) {
                    let file = self.top.parent_of(&step.path)?.file(name)?;
                    file.set_permissions(Permissions::from_mode(mode))?;
                }
            }
            // A directory stays if it still has files, and then belongs to the node.
            (Action::Write, None) => {
                optional(self.top.parent_of(&step.path).and_then(|dir| dir.remove(name)))?;
            }
            (Action::Write, Some(wanted)) => {
                let parent = step.path.parent().unwrap_or_default();
                let dir = self.top.ensure_path(&parent, self.user)?;
                let is_dir = dir.metadata(name)?.is_some_and(|metadata| metadata.is_dir());
                if is_dir != wanted.is_directory() && !dir.remove(name)? {
                    return Ok(false);
                }
                match wanted {
                    Entry::Directory { mode } => self
                        .owners
                        .get(&step.path, self.user)
                        .take(&dir.ensure_child(name)?.0, *mode)?,
                    Entry::File { .. } | Entry::Link { .. } => {
                        incoming.rename(number.to_string().as_bytes(), &dir, name)?;
                    }
                }
            }
        }
        Ok(true)
    }
}
