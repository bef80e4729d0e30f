//! Reads and validates the log at startup. A large entry is stored in several records, its *parts*.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use files::failed_to;
use prost::Message;
use proto::raft as pb;

use super::encryption::Sealer;
use super::record::{self, Assembler, FIRST_PART};
use super::{Backend, Durability, Op};
use crate::Error;

/// Version of the record format.
const FORMAT: u32 = 1;

/// The content of the log at startup.
#[derive(Debug, Default)]
pub(crate) struct Recovered {
    pub(crate) member_id: u64,
    pub(crate) vote: Option<pb::Vote>,
    pub(crate) committed: Option<pb::LogId>,
    /// The last entry that a snapshot has replaced. Such entries are deleted gradually.
    pub(crate) purged: Option<pb::LogId>,
    /// All entries after `purged`, without gaps.
    pub(crate) entries: Vec<pb::Entry>,
    /// The number of parts of each entry on disk, by index. Includes entries up to `purged`.
    pub(crate) part_counts: BTreeMap<u64, u16>,
}

/// Reads the log, or initializes an empty one for `member_id`.
///
/// # Errors
/// [`Error::WrongKey`], [`Error::Corrupt`], [`Error::Newer`] or [`Error::File`]. An existing log is
/// never changed.
pub(crate) fn recover(
    backend: &mut dyn Backend,
    sealer: &Sealer,
    dir: &Path,
    member_id: u64,
) -> Result<Recovered, Error> {
    let mut metadata = BTreeMap::new();
    let mut collect = |name: &[u8], sealed: &[u8]| {
        metadata.insert(name.to_vec(), sealed.to_vec());
        Ok(())
    };
    backend.scan(record::METADATA, &mut collect).map_err(failed_to("read log in", dir))?;
    let reader = Reader { sealer, dir, metadata };

    // The identity is read first, so that a wrong key is not reported as a damaged entry.
    let stored_id = reader.identity()?;
    let StoredEntries { by_index, part_counts } = reader.entries(backend)?;
    let member_id = match stored_id {
        Some(found) => found,
        None if reader.metadata.is_empty() && part_counts.is_empty() => {
            write_identity(backend, sealer, member_id).map_err(failed_to("write log in", dir))?;
            member_id
        }
        None => return Err(reader.corrupt(record::IDENTITY, "missing")),
    };
    let purged: Option<pb::LogId> = reader.value(record::PURGED)?;
    let entries = reader.entries_after_purge(by_index, purged.as_ref())?;
    Ok(Recovered {
        member_id,
        vote: reader.value(record::VOTE)?,
        committed: reader.value(record::COMMITTED)?,
        purged,
        entries,
        part_counts,
    })
}

fn write_identity(backend: &mut dyn Backend, sealer: &Sealer, member_id: u64) -> io::Result<()> {
    let identity = pb::LogIdentity { member_id, format: FORMAT };
    let sealed = sealer.seal(record::IDENTITY, &identity.encode_to_vec())?;
    backend.commit(vec![Op::Put(record::IDENTITY.to_vec(), sealed)], Durability::Now)
}

#[derive(Default)]
struct StoredEntries {
    by_index: BTreeMap<u64, pb::Entry>,
    part_counts: BTreeMap<u64, u16>,
}

struct Reader<'a> {
    sealer: &'a Sealer,
    dir: &'a Path,
    /// The encrypted `m/…` records, by name.
    metadata: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl Reader<'_> {
    fn corrupt(&self, name: &[u8], reason: impl Into<String>) -> Error {
        let record = match record::parse_entry_name(name) {
            Some((index, part)) => format!("entry {index} part {part}"),
            None => String::from_utf8_lossy(name).into_owned(),
        };
        Error::Corrupt { dir: self.dir.to_owned(), record, reason: reason.into() }
    }

    /// Decrypts and decodes the metadata record `name`, if it exists.
    fn value<M: Message + Default>(&self, name: &[u8]) -> Result<Option<M>, Error> {
        let Some(sealed) = self.metadata.get(name) else { return Ok(None) };
        let corrupt = |reason: String| self.corrupt(name, reason);
        let plain = self.sealer.open(name, sealed).map_err(|error| corrupt(error.to_string()))?;
        M::decode(plain.as_slice()).map(Some).map_err(|error| corrupt(error.to_string()))
    }

    /// Returns the stored member ID. If its record is unreadable, the key is wrong when no other
    /// metadata decrypts either, and the record is corrupted otherwise.
    fn identity(&self) -> Result<Option<u64>, Error> {
        match self.value::<pb::LogIdentity>(record::IDENTITY) {
            Ok(None) => Ok(None),
            Ok(Some(identity)) if identity.format == FORMAT => Ok(Some(identity.member_id)),
            Ok(Some(identity)) if identity.format > FORMAT => Err(Error::Newer {
                dir: self.dir.to_owned(),
                record: "Raft log",
                found: identity.format,
                known: FORMAT,
            }),
            Ok(Some(identity)) => {
                let reason = format!("format {} is not known", identity.format);
                Err(self.corrupt(record::IDENTITY, reason))
            }
            Err(error) => {
                let decrypts =
                    |(name, sealed): (&Vec<u8>, &Vec<u8>)| self.sealer.open(name, sealed).is_ok();
                if self.metadata.iter().any(decrypts) {
                    return Err(error);
                }
                Err(Error::WrongKey { dir: self.dir.to_owned() })
            }
        }
    }

    fn entries(&self, backend: &dyn Backend) -> Result<StoredEntries, Error> {
        let mut stored = StoredEntries::default();
        let mut assembler = Assembler::default();
        let mut read_record = |name: &[u8], sealed: &[u8]| -> Result<(), &'static str> {
            let (index, part) =
                record::parse_entry_name(name).ok_or("the name is not one of an entry")?;
            let plain = self.sealer.open(name, sealed).map_err(|_| "decryption failed")?;
            let Some(whole) = assembler.add(index, part, plain)? else { return Ok(()) };
            let entry = pb::Entry::decode(whole.bytes.as_slice())
                .map_err(|_| "the entry does not decode")?;
            if entry.log_id.is_none_or(|id| id.index != index) {
                return Err("the entry belongs elsewhere");
            }
            stored.by_index.insert(index, entry);
            stored.part_counts.insert(index, whole.part_count);
            Ok(())
        };
        // The scan can only return an `io::Error`, so the precise error is kept here.
        let mut damaged = None;
        let scanned = backend.scan(record::ENTRIES, &mut |name, sealed| {
            read_record(name, sealed).map_err(|reason| {
                damaged = Some(self.corrupt(name, reason));
                io::Error::other("damaged")
            })
        });
        if let Some(error) = damaged {
            return Err(error);
        }
        scanned.map_err(failed_to("read log in", self.dir))?;
        if let Some(index) = assembler.unfinished() {
            let name = record::entry_name(index, FIRST_PART);
            return Err(self.corrupt(&name, "its last parts are missing"));
        }
        Ok(stored)
    }

    /// Returns the entries that follow `purged`. Fails if there is a gap.
    fn entries_after_purge(
        &self,
        mut entries: BTreeMap<u64, pb::Entry>,
        purged: Option<&pb::LogId>,
    ) -> Result<Vec<pb::Entry>, Error> {
        let first = purged.map_or(0, |log_id| log_id.index + 1);
        let live = entries.split_off(&first);
        for (expected, found) in (first..).zip(live.keys()) {
            if expected != *found {
                return Err(self.corrupt(&record::entry_name(expected, FIRST_PART), "missing"));
            }
        }
        Ok(live.into_values().collect())
    }
}
