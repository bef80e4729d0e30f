//! Answers offers, and stores their files until tasks need them. No mounted file changes here.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind, Read, Write as _};
use std::path::{Path, PathBuf};

use files::{RemoveOnDrop, failed_to};
use oci::Digest;

use super::dir::Dir;
use super::plan::{self, Action};
use super::write::kept_name;
use super::{FileStore, State};
use crate::listing::Content;
use crate::{Comparison, Error, FilePath, IfChanged, Offer};

/// An offer whose contents have all arrived. Dropping it removes them.
pub struct Delivery {
    offer: Offer,
    dir: RemoveOnDrop,
}

impl Delivery {
    /// Reads the attached contents into the new directory `dir`, on the file system of the volume.
    pub fn receive(offer: Offer, input: &mut dyn Read, dir: PathBuf) -> Result<Self, Error> {
        let dir = RemoveOnDrop::new(dir);
        receive_objects(&offer, input, dir.path()).map_err(Error::Transfer)?;
        Ok(Self { offer, dir })
    }
}

fn receive_objects(offer: &Offer, input: &mut dyn Read, path: &Path) -> io::Result<()> {
    files::create_private_dir(path)?;
    let dir = Dir::open(path)?;
    for content in &offer.attached {
        let mut file = dir.create(content.digest.hex().as_bytes())?;
        if Content::copy(&mut Read::take(&mut *input, content.size), &mut file)? != *content {
            let problem = "a file is incomplete, or differs from its digest";
            return Err(io::Error::new(ErrorKind::InvalidData, problem));
        }
    }
    if input.read(&mut [0])? != 0 {
        return Err(io::Error::new(ErrorKind::InvalidData, "data follows the last file"));
    }
    for (json, _services) in offer.listings() {
        let name = Digest::of(&json).hex().into_bytes();
        // Services with different mounts can have the same listing.
        if dir.metadata(&name)?.is_none() {
            dir.create(&name)?.write_all(&json)?;
        }
    }
    dir.sync_file_system()
}

impl FileStore {
    /// Tells what the files of an offer would change.
    pub fn compare(&self, offer: Offer) -> Result<Comparison, Error> {
        Ok(self.comparison(offer).map_err(failed_to("compare the files in", &self.volume))?)
    }

    fn comparison(&self, mut offer: Offer) -> io::Result<Comparison> {
        let top = self.top()?;
        let state = self.state()?;
        let record = &mut state.as_ref().map(|state| state.record.clone()).unwrap_or_default();
        let mut comparison = match &top {
            Some(top) => {
                self.adopt(top, record, &offer)?;
                plan::withhold(&offer, record, &plan::filled(top, record, &offer)?)
            }
            None => Comparison::default(),
        };
        offer.listing.remove(&comparison.withheld);
        if let Some(state) = &state {
            comparison.other_umask = state.with_other_umask(&offer)?;
            offer.listing.change_umask(&comparison.other_umask);
        }
        for step in plan::steps(top.as_ref(), record, &offer.listing)? {
            let is_named = step.path.ancestors().any(|dir| comparison.kept.contains(&dir));
            if step.action == Action::Keep && !is_named {
                comparison.kept.insert(step.path.clone());
            }
            comparison.changes.extend(step.change(record).map(|change| (step.path, change)));
        }
        let Some(state) = &state else {
            return Ok(Comparison { missing: offer.listing.contents().collect(), ..comparison });
        };
        comparison.missing = state.missing(&offer)?;
        let digests = offer.digests();
        for (service, digest) in &digests {
            let started = record.current(service).and_then(|current| current.version);
            let mut mounts = offer.mounts.get(service).into_iter().flatten();
            if started.is_some_and(|version| version.listing == *digest)
                && mounts.any(|mount| mount.subtree(&comparison.changes).next().is_some())
            {
                comparison.outdated.insert(service.clone());
            }
        }
        comparison.is_staged = comparison.changes.is_empty()
            && comparison.missing.is_empty()
            && digests.iter().all(|(service, digest)| {
                let history = record.services.get(service);
                history.and_then(|history| history.staged.0.first()) == Some(digest)
            });
        for digest in digests.into_values().collect::<BTreeSet<_>>() {
            comparison.is_staged &= state.listing(digest)?.is_some();
        }
        Ok(comparison)
    }

    /// Keeps the files of a delivery for tasks, and removes those that no rollback can reach.
    pub fn stage(&self, delivery: &Delivery) -> Result<(), Error> {
        Ok(self.keep(delivery).map_err(failed_to("store the files for", &self.volume))?)
    }

    fn keep(&self, Delivery { offer, dir }: &Delivery) -> io::Result<()> {
        let mut state = self.ensure_state()?;
        let record = &mut state.record;
        record.overwrites.clear();
        record.owners.clone_from(&offer.owners);
        if let Some(top) = self.top()? {
            self.adopt(&top, record, offer)?;
            let filled = plan::filled(&top, record, offer)?;
            record.filled.extend(filled);
            for step in plan::steps(Some(&top), record, &offer.listing)? {
                match (step.action, offer.if_changed) {
                    (Action::Conflict, IfChanged::Overwrite) => {
                        record.overwrites.insert(step.path, step.wanted.cloned());
                    }
                    // The user may have taken a long time to confirm the comparison.
                    (Action::Conflict | Action::Blocked, _) => {
                        let problem = format!("{} has changed on the node: try again", step.path);
                        return Err(io::Error::other(problem));
                    }
                    (Action::Keep | Action::Note | Action::SetMode | Action::Write, _) => {}
                }
            }
        }
        if !state.missing(offer)?.is_subset(&offer.attached) {
            return Err(io::Error::other("the volume has changed in the meantime: try again"));
        }
        let arrived = Dir::open(dir.path())?;
        for name in arrived.names()?.collect::<io::Result<Vec<_>>>()? {
            arrived.rename(&name, &state.objects, &name)?;
        }
        state.objects.0.sync_all()?;
        for (service, digest) in offer.digests() {
            state.record.services.entry(service).or_default().staged.add(digest);
        }
        state.save()?;
        state.remove_unused()
    }
}

impl State {
    /// The paths of an offer that only differ by a umask from what the volume has received, or
    /// from what waits for a task that has not started yet.
    fn with_other_umask(&self, offer: &Offer) -> io::Result<BTreeSet<FilePath>> {
        let histories = offer.mounts.keys().filter_map(|name| self.record.services.get(name));
        let digests: BTreeSet<_> =
            histories.filter_map(|history| history.staged.0.first()).collect();
        let mut staged = vec![];
        for digest in digests {
            staged.extend(self.listing(*digest)?);
        }
        let differing = offer.listing.0.iter().filter(|(path, entry)| {
            let waiting = staged.iter().filter_map(|listing| listing.0.get(*path));
            let mut known = self.record.received.get(*path).into_iter().chain(waiting);
            known.find(|old| old.is_like(entry)).is_some_and(|old| old.differs_by_umask(entry))
        });
        Ok(differing.map(|(path, _)| path.clone()).collect())
    }

    fn missing(&self, offer: &Offer) -> io::Result<BTreeSet<Content>> {
        let mut missing = BTreeSet::new();
        for content in offer.listing.contents() {
            let stored = self.objects.metadata(content.digest.hex().as_bytes())?;
            if stored.is_none_or(|metadata| metadata.len() != content.size) {
                missing.insert(content);
            }
        }
        Ok(missing)
    }

    fn remove_unused(&self) -> io::Result<()> {
        let mut used = BTreeSet::new();
        for digest in self.record.listings() {
            let Some(listing) = self.listing(digest)? else { continue };
            let contents = listing.contents().map(|content| content.digest);
            used.extend(contents.chain([digest]).map(|digest| digest.hex().into_bytes()));
            let mut running = self.record.tasks.iter().filter_map(|task| task.version);
            if running.any(|version| version.listing == digest) {
                used.extend(listing.0.iter().map(|(path, entry)| kept_name(path, Some(entry))));
            }
        }
        for name in self.objects.names()?.collect::<io::Result<Vec<_>>>()? {
            if !used.contains(&name) {
                self.objects.remove_tree(&name)?;
            }
        }
        Ok(())
    }
}
