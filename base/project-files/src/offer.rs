//! The documents that a client and a node exchange about one volume.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind, Read, Write};

use oci::Digest;
use serde::{Deserialize, Serialize};

use crate::listing::{Content, ENTRIES_MAX};
use crate::owners::Owners;
use crate::{Error, FilePath, Listing};

const OFFER_BYTES_MAX: u64 = 64 << 20;
/// Limit for the entries in all different listings of an offer's services.
const SELECTED_MAX: usize = 5 * ENTRIES_MAX;

/// The treatment of a file that has changed both in the project and on the node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum IfChanged {
    #[default]
    Refuse,
    Overwrite,
}

/// The files that a deployment has for a volume. It is sent as a length of 8 bytes and JSON.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Offer {
    pub listing: Listing,
    /// The paths that each service mounts. Those that the project lacks are not in the listing.
    pub mounts: BTreeMap<String, BTreeSet<FilePath>>,
    pub if_changed: IfChanged,
    // previous release: without this flag, its nodes ignore the umask of the client.
    #[serde(default)]
    pub adapts_modes: bool,
    #[serde(default)]
    pub(crate) owners: Owners,
    /// The contents that follow the offer, in this order.
    pub(crate) attached: BTreeSet<Content>,
}

impl Offer {
    /// The digest of the listing of each service that mounts a listed path.
    #[must_use]
    pub fn digests(&self) -> BTreeMap<String, Digest> {
        let mut digests = BTreeMap::new();
        for (json, services) in self.listings() {
            let digest = Digest::of(&json);
            digests.extend(services.into_iter().map(|service| (service.clone(), digest)));
        }
        digests
    }

    /// The JSON of each listing, with the services that share it.
    pub(crate) fn listings(&self) -> impl Iterator<Item = (Vec<u8>, Vec<&String>)> {
        let mut by_mounts = BTreeMap::<_, Vec<_>>::new();
        for (service, mounts) in &self.mounts {
            by_mounts.entry(mounts).or_default().push(service);
        }
        by_mounts.into_iter().filter_map(|(mounts, services)| {
            let listing = self.listing.select(mounts);
            (!listing.0.is_empty()).then(|| (listing.to_json(), services))
        })
    }

    /// Whether each path of a service is missing or an empty directory.
    #[must_use]
    pub fn is_empty_for(&self, service: &str) -> bool {
        self.mounts.get(service).into_iter().flatten().all(|mount| {
            mount
                .subtree(&self.listing.0)
                .all(|(path, entry)| path == mount && entry.is_directory())
        })
    }

    /// Leaves out what the node does not take, keeps the modes that only a umask would change, and
    /// attaches the contents that the node lacks. Call it once.
    pub fn adapt(&mut self, comparison: &Comparison) {
        self.listing.change_umask(&comparison.other_umask);
        self.listing.remove(&comparison.withheld);
        let is_missing = |content: &Content| comparison.missing.contains(content);
        self.attached = self.listing.contents().filter(is_missing).collect();
    }

    #[must_use]
    pub fn attached_bytes(&self) -> u64 {
        self.attached.iter().map(|content| content.size).fold(0, u64::saturating_add)
    }

    /// The size of all files that have an attached content.
    #[must_use]
    pub fn new_file_bytes(&self) -> u64 {
        let new = self.listing.contents().filter(|content| self.attached.contains(content));
        new.map(|content| content.size).fold(0, u64::saturating_add)
    }

    /// Whether the content of a file at or in this path is attached.
    #[must_use]
    pub fn attaches_from(&self, path: &FilePath) -> bool {
        let mut contents = path.subtree(&self.listing.0).filter_map(|(_, entry)| entry.content());
        contents.any(|content| self.attached.contains(&content))
    }

    pub(crate) fn write(&self, output: &mut dyn Write) -> io::Result<()> {
        let json = serde_json::to_vec(self)?;
        output.write_all(&(json.len() as u64).to_le_bytes())?;
        output.write_all(&json)
    }

    /// Reads and checks an offer. The attached contents remain in `input`.
    pub fn read(input: &mut dyn Read) -> Result<Self, Error> {
        let mut prefix = [0; 8];
        input.read_exact(&mut prefix).map_err(Error::Transfer)?;
        let length = u64::from_le_bytes(prefix);
        if length > OFFER_BYTES_MAX {
            return Err(Error::Invalid(format!(
                "the list of files has {length} bytes, but at most {OFFER_BYTES_MAX} are allowed"
            )));
        }
        let mut json = vec![];
        Read::take(input, length).read_to_end(&mut json).map_err(Error::Transfer)?;
        if json.len() as u64 != length {
            return Err(Error::Transfer(ErrorKind::UnexpectedEof.into()));
        }
        let offer: Self = serde_json::from_slice(&json).map_err(|error| {
            let reason = oci::printable(error.to_string().as_bytes());
            Error::Invalid(format!("invalid list of files: {reason}"))
        })?;
        offer.listing.check()?;
        offer.check_mounts()?;
        Ok(offer)
    }

    fn check_mounts(&self) -> Result<(), Error> {
        let different: BTreeSet<_> = self.mounts.values().collect();
        let mounts = different.into_iter().flatten();
        if mounts.flat_map(|mount| mount.subtree(&self.listing.0)).nth(SELECTED_MAX).is_some() {
            let problem = format!("the services mount more than {SELECTED_MAX} files in total");
            return Err(Error::Invalid(problem));
        }
        Ok(())
    }
}

/// The effect of a deployment on a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Change {
    Add,
    Update,
    Remove,
    /// Both sides have changed it, so it needs [`IfChanged::Overwrite`].
    Conflict,
    /// Other files of the node are in the way, which no deployment removes.
    Blocked,
}

/// The answer of a node to an offer.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Comparison {
    pub changes: BTreeMap<FilePath, Change>,
    /// The directories that only containers have filled, and to which the offer would add files.
    pub filled: BTreeSet<FilePath>,
    /// The entries that are left out for this reason.
    pub(crate) withheld: BTreeSet<FilePath>,
    /// The outermost paths that the project has removed, and that stay among the data of containers.
    pub kept: BTreeSet<FilePath>,
    pub(crate) missing: BTreeSet<Content>,
    /// The unchanged entries that the node has got from a checkout with another umask. The rest of
    /// the comparison assumes that they keep that mode, so that their listings keep their digests.
    #[serde(default)]
    pub(crate) other_umask: BTreeSet<FilePath>,
    /// Services that have already started with the offered listing, and yet have other files.
    pub outdated: BTreeSet<String>,
    /// Whether the node has everything, so that the offer need not be staged.
    pub is_staged: bool,
}

impl Comparison {
    /// Whether the node has something else than the offer at or in a path, apart from what it lacks.
    #[must_use]
    pub fn differs_at(&self, path: &FilePath) -> bool {
        path.subtree(&self.changes).any(|(_, change)| *change != Change::Add)
            || self.kept.iter().any(|kept| kept.ancestors().any(|dir| dir == *path))
    }

    #[must_use]
    pub fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("paths are texts, so they are valid keys")
    }

    pub fn from_json(json: &[u8]) -> Result<Self, Error> {
        serde_json::from_slice(json).map_err(|error| Error::Transfer(error.into()))
    }
}
