//! Gives tasks the files that their specs name.
//!
//! Services can share a path, and are updated one after the other. A listing is therefore only
//! applied when a service *changes* its version. If `web` already has the new files, and the old
//! `worker` restarts, the new files stay. If `web` rolls back, the old ones return.

use std::fs::{File, Metadata};
use std::io::{self, ErrorKind, Read as _, Seek as _};
use std::path::PathBuf;

use files::{failed_to, optional};
use oci::Digest;
use types::TaskId;

use super::dir::{DIRECTORY_MODE, Dir};
use super::plan::{self, Action};
use super::record::Replacement;
use super::write::{Writer, kept_name};
use super::{FILES, FileStore, Mounter, State};
use crate::listing::{Content, Entry};
use crate::owners::Owners;
use crate::path::INCOMING;
use crate::{Error, FilePath, Listing, Owner};

impl FileStore {
    /// Prepares the existing volume for a task that mounts `paths`, and returns the directory that
    /// contains them. `is_active` tells whether an earlier task may still run.
    pub fn start(
        &self,
        mounter: &Mounter,
        paths: &[FilePath],
        is_active: &dyn Fn(TaskId) -> bool,
    ) -> Result<PathBuf, Error> {
        let failed = || failed_to("write the files of the project to", &self.volume);
        let mut state = self.ensure_state().map_err(failed())?;
        let is_current = state.is_current(mounter);
        let listing = if is_current { None } else { state.listing_of(mounter).map_err(failed())? };
        if mounter.version.is_some() && !is_current && listing.is_none() {
            // A volume from a backup or an import can be older than the spec. Its files then serve
            // until the next deployment, because a failover must not need the user's machine.
            if !self.has_files(&state, paths).map_err(failed())? {
                return Err(Error::NotReceived);
            }
            let volume = self.volume.display();
            tracing::warn!(%volume, "a task starts with other files than those of its deployment");
        }
        state.record.tasks.retain(|other| other.task != mounter.task && is_active(other.task));
        state.record.tasks.push(mounter.clone());
        // An accepted overwrite brings the project's content, and not an earlier inode.
        for (path, entry) in &state.record.overwrites {
            state.objects.remove_tree(&kept_name(path, entry.as_ref())).map_err(failed())?;
        }
        let top = self.switch(&mut state, mounter, listing.as_ref()).map_err(failed())?;
        let record = &mut state.record;
        record.starts = record.starts.saturating_add(1);
        record.writers.retain(|other, _| is_active(*other));
        record.writers.extend((!mounter.is_read_only).then_some((mounter.task, record.starts)));
        for path in paths {
            // A file or a link at the path is left to the runtime, which mounts or refuses it.
            if let Err(error) = top.ensure_path(path, mounter.owner)
                && error.kind() != ErrorKind::NotADirectory
            {
                return Err(failed()(error).into());
            }
        }
        match state.save() {
            // A full disk must not keep a program from restarting with the files that it has.
            Err(error) if listing.is_none() => {
                tracing::warn!(%error, "failed to record a volume's task")
            }
            saved => saved.map_err(failed())?,
        }
        Ok(self.volume.join(FILES))
    }

    /// Notes the end of a task. If it was the last one with its version, and its service still runs
    /// with another, those files return: the rollback of a `start-first` update starts no task.
    pub fn end(&self, task: TaskId, is_active: &dyn Fn(TaskId) -> bool) -> Result<(), Error> {
        let end = || -> io::Result<()> {
            let Some(mut state) = self.state()? else { return Ok(()) };
            let found = state.record.tasks.extract_if(.., |other| other.task == task).next();
            let Some(ended) = found else { return Ok(()) };
            if let Some(top) = self.top()? {
                state.note_late_writes(&top, &ended)?;
            }
            let mut others = state.record.tasks.clone();
            others.retain(|other| other.service == ended.service && is_active(other.task));
            if let Some(latest) = others.last()
                && !others.iter().any(|other| state.is_current(other))
            {
                let listing = state.listing_of(latest)?;
                let accepted = state.record.overwrites.clone();
                // `latest` still writes to its single files, so they replace those of the ended task.
                for path in listing.iter().flat_map(Listing::roots) {
                    let entry = listing.as_ref().and_then(|listing| listing.0.get(path));
                    if state.objects.metadata(&kept_name(path, entry))?.is_some() {
                        state.record.overwrites.insert(path.clone(), entry.cloned());
                    }
                }
                self.switch(&mut state, latest, listing.as_ref())?;
                state.record.overwrites = accepted;
            }
            state.save()
        };
        Ok(end().map_err(failed_to("return the earlier files to", &self.volume))?)
    }

    /// Whether the paths have received or imported files, and none could be a missing file.
    fn has_files(&self, state: &State, paths: &[FilePath]) -> io::Result<bool> {
        let Some(top) = self.top()? else { return Ok(false) };
        let is_file = |_: &FilePath, metadata: &Metadata| !metadata.is_dir();
        let mut has_files = false;
        for path in paths {
            let Some(metadata) = top.find(path)? else { return Ok(false) };
            has_files |= !metadata.is_dir()
                || state.record.received.contains_key(path)
                || top.contains(path, &is_file)?;
        }
        Ok(has_files)
    }

    /// Makes the version of a task that of its service, and returns the mounted directory. The
    /// caller saves the record.
    fn switch(
        &self,
        state: &mut State,
        mounter: &Mounter,
        listing: Option<&Listing>,
    ) -> io::Result<Dir> {
        let mode = listing.and_then(|listing| listing.0.get(&FilePath::default())?.mode());
        let owner = state.owners(mounter.keeps_owners).get(&FilePath::default(), mounter.owner);
        let top = self.ensure_top(&state.dir, owner, mode.unwrap_or(DIRECTORY_MODE))?;
        // The files of an interrupted change would otherwise look like those of a container.
        if let Some((digest, owner)) = state.record.applying.take()
            && let Some(interrupted) = state.listing(digest)?
        {
            let earlier = state.record.copied_back.clone();
            let keeps_owners = state.record.applying_keeps_owners;
            if let Err(error) = state.apply(&top, digest, &interrupted, owner, keeps_owners) {
                // A lasting cause must not stop all tasks. A deployment reports the conflicts.
                tracing::warn!(%error, "failed to finish an interrupted change of a volume's files");
            }
            state.record.copied_back.retain(|path| earlier.contains(path));
        }
        if let (Some(version), Some(listing)) = (mounter.version, listing) {
            // If this is interrupted, the next task applies its listing, even the earlier one.
            state.record.services.entry(mounter.service_name.clone()).or_default().current = None;
            state.apply(&top, version.listing, listing, mounter.owner, mounter.keeps_owners)?;
        }
        // Each one-off job has another name, and needs no history.
        if mounter.version.is_none() && !state.record.services.contains_key(&mounter.service_name) {
            return Ok(top);
        }
        let history = state.record.services.entry(mounter.service_name.clone()).or_default();
        history.current = Some(mounter.clone());
        if let Some(version) = mounter.version {
            history.applied.add(version.listing);
        }
        Ok(top)
    }
}

impl State {
    fn is_current(&self, mounter: &Mounter) -> bool {
        self.record.current(&mounter.service_name).is_some_and(|other| other.expects_same(mounter))
    }

    fn listing_of(&self, mounter: &Mounter) -> io::Result<Option<Listing>> {
        mounter.version.map_or(Ok(None), |version| self.listing(version.listing))
    }

    fn owners(&self, keeps_owners: bool) -> Owners {
        if keeps_owners { self.record.owners.clone() } else { Owners::default() }
    }

    /// Handles the files that an ended task has written to after they were replaced. The result is
    /// that of an earlier write: a conflict, or an overwrite by its successor.
    fn note_late_writes(&mut self, top: &Dir, ended: &Mounter) -> io::Result<()> {
        let Some(number) = self.record.writers.remove(&ended.task) else { return Ok(()) };
        let listing = self.listing_of(ended)?.unwrap_or_default();
        for (path, replacement) in self.record.replacements.clone() {
            let Replacement { previous: entry, is_accepted, starts } = replacement;
            let own = listing.0.get(&path);
            // A one-off job has no listing, and can mount any path.
            let is_mounted = own.is_some() || ended.version.is_none();
            // A rollback can return the file with which this task has started.
            let is_returned = !is_accepted && self.record.received.get(&path) == own;
            if number > starts || !is_mounted || is_returned {
                continue;
            }
            let written_inode = self.written_inode(&path, &entry)?.filter(|_| !is_accepted);
            let is_changed = !plan::is_as_received(top, &self.record, &path);
            // Only a mounted directory leads the task to the new file.
            let is_in_dir = path.parent().is_some_and(|dir| listing.0.contains_key(&dir));
            let has_changed = is_changed && is_in_dir && (!is_accepted || self.is_current(ended));
            if !has_changed && written_inode.is_none() {
                continue;
            }
            self.record.replacements.remove(&path);
            let wanted = self.record.received.insert(path.clone(), entry);
            let is_file = wanted.as_ref().and_then(Entry::content).is_some();
            self.record.overwrites.extend(is_accepted.then(|| (path.clone(), wanted)));
            if let Some(mut kept) = written_inode.filter(|_| is_file && !is_changed) {
                self.save()?;
                // New tasks have mounted the new inode already, so the content has to be copied.
                let parent = top.parent_of(&path)?;
                let mut file = parent.file_with(path.name(), File::options().write(true))?;
                let length = io::copy(&mut kept, &mut file)?;
                file.set_len(length).and_then(|()| file.sync_all())?;
            }
        }
        Ok(())
    }

    /// The kept inode of a replaced file, if its content is no longer that of its entry.
    fn written_inode(&self, path: &FilePath, entry: &Entry) -> io::Result<Option<File>> {
        let kept = optional(self.objects.file(&kept_name(path, Some(entry))))?;
        let Some((mut kept, content)) = kept.zip(entry.content()) else { return Ok(None) };
        let found = Content::copy(&mut (&kept).take(content.size + 1), &mut io::sink())?;
        kept.rewind()?;
        Ok((found != content).then_some(kept))
    }

    fn apply(
        &mut self,
        top: &Dir,
        digest: Digest,
        listing: &Listing,
        owner: Owner,
        keeps_owners: bool,
    ) -> io::Result<()> {
        top.remove_tree(INCOMING)?;
        let mut steps = plan::steps(Some(top), &self.record, listing)?;
        if steps.is_empty() {
            return Ok(());
        }
        for step in steps.iter_mut().filter(|step| step.action == Action::Conflict) {
            if self.record.overwrites.get(&step.path).map(Option::as_ref) == Some(step.wanted) {
                step.action = Action::Write;
            }
        }
        let objects = Dir(self.objects.0.try_clone()?);
        let owners = self.owners(keeps_owners);
        let writer = Writer { top, objects: &objects, owners, user: owner, steps: &steps };
        let written = writer.prepare(&self.record).and_then(|incoming| {
            self.record.applying = Some((digest, owner));
            self.record.applying_keeps_owners = keeps_owners;
            self.save()?;
            writer.commit(&incoming, &mut self.record)
        });
        self.record.applying = None;
        written.and(top.remove_tree(INCOMING))
    }
}
