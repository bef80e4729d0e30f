//! The node's part in a return of a stack's data: a move whose target takes entries of a trash.
//!
//! The target duplicates each entry beside its volume or path, while the tasks still run. A durable
//! *mark* then says that all of them are complete, so a restarted daemon either begins again or
//! keeps them. If the volume has moved, the node with the entry sends a line of JSON with the
//! contents of all entries, and then one pass for each.

use std::collections::BTreeSet;
use std::io::{BufRead, Read as _, Write};
use std::path::PathBuf;

use archive::mirror::{Receiver, Sender};
use files::failed_to;
use tokio_util::sync::CancellationToken;
use types::Timestamp;
use types::backup::SavedPath;
use types::deployment::{ReturnOrder, ReturnedVolume};
use types::id::{OsRandom, RandomSource as _};
use types::volume::restored_name;
use types::volume_move::MovePhase;

use super::Incoming;
use crate::owner_record::OwnerRecord;
use crate::trash::Content;
use crate::trash::copies::{Duplicate, Source};
use crate::volume::{NewVolume, Volume};
use crate::{Error, PathOutcome, VolumeStore};

const CONTENTS_BYTES_MAX: u64 = 1 << 20;

/// Where the files of the entries come from.
enum Input<'a> {
    Trash(Vec<Source>),
    Peer(&'a mut dyn BufRead),
}

impl VolumeStore {
    /// Whether all duplicates of a return are complete and durable. Blocks.
    #[must_use]
    pub fn has_staged_return(&self, id: u64) -> bool {
        self.shared.directory.has_mark(id)
    }

    /// Duplicates the entries of this node, or those that `peer` sends. Whatever the result, the
    /// duplicates stay until the move is settled. Fails when `stop` is canceled. Blocks.
    pub fn stage_return(
        &self,
        id: u64,
        order: &ReturnOrder,
        peer: Option<&mut dyn BufRead>,
        stop: &CancellationToken,
    ) -> Result<(), Error> {
        let (paths, names): (BTreeSet<String>, BTreeSet<String>) = order
            .copies
            .iter()
            .map(|copy| copy.name.clone())
            .partition(|name| name.starts_with('/'));
        // An earlier daemon may have begun.
        self.settle_paths(id, &paths, PathOutcome::Discard)?;
        self.settle_move(id, &names, MovePhase::Canceled)?;
        names.iter().try_for_each(|name| self.check_replaceable(name))?;
        // Even without volumes, a reservation must keep the move from being settled meanwhile.
        let reserved = names.iter().map(String::as_str).chain(["paths"]);
        let incoming =
            self.begin_receive(id, &reserved.map(|name| restored_name(name, id)).collect())?;
        let (contents, mut input) = match peer {
            Some(peer) => (read_contents(peer, order.copies.len())?, Input::Peer(peer)),
            None => {
                let sources = self.open_entries(order)?;
                (sources.iter().map(|source| source.content).collect(), Input::Trash(sources))
            }
        };
        let content_of = |name: &String| {
            let position = order.copies.iter().position(|copy| copy.name == *name);
            position.map_or_else(Content::default, |position| contents[position])
        };
        let sizes = paths.iter().map(|path| SavedPath {
            path: path.clone(),
            bytes: content_of(path).bytes,
            refusal: None,
        });
        let staged = self.stage_paths(id, sizes.collect(), PathOutcome::Replace)?;
        let mut linked = vec![];
        for (index, ReturnedVolume { name, .. }) in order.copies.iter().enumerate() {
            if paths.contains(name) {
                let fill = |dirs| self.fill(&mut input, index, Duplicate::Independent, dirs, stop);
                staged.fill(name, contents[index].is_file, fill)?;
                continue;
            }
            let (kind, former) = match &input {
                // Another stack must share neither its files nor its labels.
                Input::Trash(sources) if order.source.is_some() => {
                    incoming.check_space(sources[index].content.copied_bytes)?;
                    (Duplicate::Independent, None)
                }
                Input::Trash(sources) => {
                    (self.duplicate_for(&sources[index])?, Some(sources[index].volume.clone()))
                }
                Input::Peer(_) => {
                    incoming.check_space(contents[index].bytes)?;
                    (Duplicate::Independent, None)
                }
            };
            let dirs = self.create_duplicate(&incoming, order, name, former)?;
            self.fill(&mut input, index, kind, dirs, stop)?;
            linked.extend((kind == Duplicate::Linked).then(|| name.clone()));
        }
        if let Input::Peer(peer) = input {
            // The peer only ends with this byte if none of its entries was deleted meanwhile.
            peer.read_exact(&mut [0]).map_err(Error::Transfer)?;
        }
        staged.finish()?;
        self.shared.directory.sync_all()?;
        Ok(self.shared.directory.set_mark(id, &linked)?)
    }

    /// Writes what [`Self::stage_return`] reads on another node. Blocks.
    pub fn send_entries(&self, order: &ReturnOrder, mut out: impl Write) -> Result<(), Error> {
        let sources = self.open_entries(order)?;
        let contents = Vec::from_iter(sources.iter().map(|source| source.content));
        let line = serde_json::to_string(&contents).map_err(std::io::Error::from);
        line.and_then(|line| writeln!(out, "{line}")).map_err(Error::Transfer)?;
        for source in &sources {
            let sent = Sender::new(&OsRandom.bytes())
                .and_then(|mut sender| sender.pass(&source.data, None, &mut out));
            sent.map_err(failed_to("send", &source.data))?;
            self.check_kept(source)?;
        }
        out.write_all(&[0]).and_then(|()| out.flush()).map_err(Error::Transfer)
    }

    /// A deployer names the entries, so each must be a copy of its volume from its stack.
    fn open_entries(&self, order: &ReturnOrder) -> Result<Vec<Source>, Error> {
        let open = |copy: &ReturnedVolume| {
            let source = self.open_entry(&copy.source)?;
            let stack = order.source.as_ref().unwrap_or(&order.stack);
            let is_own = order.deployer.is_none() || source.entry.stack.as_ref() == Some(stack);
            if source.entry.volume == *copy.saved_name() && source.entry.saved.is_some() && is_own {
                return Ok(source);
            }
            Err(Error::NoEntry(copy.source.clone()))
        };
        order.copies.iter().map(open).collect()
    }

    /// Creates the empty volume that replaces `name` at the switch, and keeps its properties.
    fn create_duplicate(
        &self,
        incoming: &Incoming,
        order: &ReturnOrder,
        name: &str,
        former: Option<Volume>,
    ) -> Result<(PathBuf, PathBuf), Error> {
        let present = self.shared.lock().volumes.get(name).cloned();
        let mut volume = present.or(former).unwrap_or_else(|| Volume::new(NewVolume::default()));
        volume.labels.extend(order.source_label());
        let staged_name = restored_name(name, incoming.id);
        let path = incoming.create_fenced(Volume {
            name: staged_name.clone(),
            imported_at: Some(Timestamp::now().0),
            owners: OwnerRecord::default(),
            ..volume
        })?;
        Ok((path, self.shared.directory.create_replaced(&staged_name)?))
    }

    fn fill(
        &self,
        input: &mut Input<'_>,
        index: usize,
        kind: Duplicate,
        dirs: (PathBuf, PathBuf),
        stop: &CancellationToken,
    ) -> Result<(), Error> {
        match input {
            Input::Trash(sources) => self.duplicate(&sources[index], kind, dirs, stop),
            Input::Peer(peer) => {
                let mut receiver = Receiver::new(&dirs.0, &dirs.1, "the saved copy")?;
                receiver.pass(peer)?;
                Ok(receiver.finish()?)
            }
        }
    }
}

fn read_contents(peer: &mut dyn BufRead, count: usize) -> Result<Vec<Content>, Error> {
    let mut read = || {
        let mut line = String::new();
        (&mut *peer).take(CONTENTS_BYTES_MAX).read_line(&mut line)?;
        let contents: Vec<Content> = serde_json::from_str(&line)?;
        if contents.len() == count {
            Ok(contents)
        } else {
            Err(std::io::ErrorKind::InvalidData.into())
        }
    };
    read().map_err(Error::Transfer)
}
