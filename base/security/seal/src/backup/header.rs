//! The header of a backup file, and the keys that belong to it. [`Header::encode`] shows the
//! layout. The header is followed by the content, and optionally by container images.

use std::io::Read;

use argon2::{Algorithm, Argon2, Params, Version};
use sha2::{Digest as _, Sha256};
use subtle::ConstantTimeEq as _;
use zeroize::Zeroizing;

use super::Error;

const MAGIC: &[u8; 8] = b"SWARMBAK";
/// The newest format version, which only files with images get.
const FORMAT_WITH_IMAGES: u8 = 2;
/// The format of other files, which earlier releases can read.
const FORMAT_WITHOUT_IMAGES: u8 = 1;
/// Position of the format version, after the magic.
const FORMAT_AT: usize = MAGIC.len();
const DIGEST_BYTES: usize = 16;
/// Size of magic, format, memory, passes, salt, nonce prefix, content size and length of the ID.
const FIXED_BYTES: usize = 8 + 1 + 4 + 4 + 16 + 19 + 8 + 1;
/// Limits for the cost in a file, which could otherwise exhaust memory and time.
const MEMORY_KIB_MAX: u32 = 1 << 20;
const PASSES_MAX: u32 = 64;

/// Cost of deriving the key, against guessing of passphrases.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Cost {
    pub(crate) memory_kib: u32,
    pub(crate) passes: u32,
}

impl Cost {
    /// The second recommendation of RFC 9106: 64 MiB and 3 passes.
    pub(crate) const DEFAULT: Self = Self { memory_kib: 64 << 10, passes: 3 };
}

/// The unencrypted start of a backup file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Header {
    /// The cluster that was backed up.
    pub cluster_id: String,
    /// Whether images follow the content.
    pub(crate) has_images: bool,
    pub(crate) content_bytes: u64,
    pub(crate) cost: Cost,
    pub(crate) nonce_prefix: [u8; 19],
    salt: [u8; 16],
    /// A digest of derived bytes that are not used for encryption. It detects a wrong passphrase.
    key_digest: [u8; DIGEST_BYTES],
}

/// Keys derived from a passphrase or key file.
pub(crate) struct Keys {
    pub(crate) cipher_key: Zeroizing<[u8; 32]>,
    digest: [u8; DIGEST_BYTES],
}

impl Header {
    /// Creates the header and the keys of a new file.
    pub(crate) fn new(
        cost: Cost,
        content_bytes: u64,
        cluster_id: &str,
        secret: &[u8],
    ) -> Result<(Self, Keys), Error> {
        let mut header = Self {
            // 63 characters have at most 252 bytes, which fits the length byte.
            cluster_id: cluster_id.chars().take(63).collect(),
            has_images: false,
            content_bytes,
            cost,
            nonce_prefix: [0; 19],
            salt: [0; 16],
            key_digest: [0; DIGEST_BYTES],
        };
        let random = getrandom::fill(&mut header.nonce_prefix)
            .and_then(|()| getrandom::fill(&mut header.salt));
        random.map_err(|error| Error::Key(error.to_string()))?;
        let keys = header.derive(secret)?;
        header.key_digest = keys.digest;
        Ok((header, keys))
    }

    /// Reads the header at the start of a file.
    ///
    /// # Errors
    /// If the file is not a backup, too short, damaged, or of a newer format.
    pub fn read(file: &mut impl Read) -> Result<Self, Error> {
        let mut bytes = Vec::new();
        file.by_ref().take(FIXED_BYTES as u64).read_to_end(&mut bytes)?;
        if !bytes.starts_with(MAGIC) {
            return Err(Error::NotBackup);
        }
        if let Some(found) =
            bytes.get(FORMAT_AT).copied().filter(|found| *found > FORMAT_WITH_IMAGES)
        {
            return Err(Error::NewerFormat { found, known: FORMAT_WITH_IMAGES });
        }
        // The last fixed byte is the length of the ID. The key's and the header's digests follow.
        let id_bytes = bytes.get(FIXED_BYTES - 1).map_or(0, |length| (*length).into());
        let expected = FIXED_BYTES + id_bytes + 2 * DIGEST_BYTES;
        let rest = expected - bytes.len().min(FIXED_BYTES);
        file.by_ref().take(rest as u64).read_to_end(&mut bytes)?;
        if bytes.len() < expected {
            return Err(Error::Truncated { found: bytes.len() as u64, expected: expected as u64 });
        }
        let (fields, header_digest) = bytes.split_at(expected - DIGEST_BYTES);
        if digest(fields) != header_digest {
            return Err(Error::Damaged("its header has changed"));
        }
        let mut fields = Fields { unread: &fields[FORMAT_AT + 1..] };
        let header = Self {
            has_images: bytes[FORMAT_AT] > FORMAT_WITHOUT_IMAGES,
            cost: Cost {
                memory_kib: u32::from_be_bytes(fields.next()),
                passes: u32::from_be_bytes(fields.next()),
            },
            salt: fields.next(),
            nonce_prefix: fields.next(),
            content_bytes: u64::from_be_bytes(fields.next()),
            cluster_id: {
                let _id_length: [u8; 1] = fields.next();
                let (id, rest) = fields.unread.split_at(id_bytes);
                fields.unread = rest;
                String::from_utf8_lossy(id).into_owned()
            },
            key_digest: fields.next(),
        };
        let Cost { memory_kib, passes } = header.cost;
        if memory_kib > MEMORY_KIB_MAX || passes > PASSES_MAX {
            return Err(Error::Damaged("the cost of its key is out of range"));
        }
        Ok(header)
    }

    /// Derives the keys of an existing file. Fails if the passphrase or key file is wrong.
    pub(crate) fn keys(&self, secret: &[u8]) -> Result<Keys, Error> {
        let keys = self.derive(secret)?;
        if keys.digest.ct_eq(&self.key_digest).into() { Ok(keys) } else { Err(Error::WrongKey) }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let id = self.cluster_id.as_bytes();
        let mut bytes = Vec::with_capacity(FIXED_BYTES + id.len() + 2 * DIGEST_BYTES);
        bytes.extend_from_slice(MAGIC);
        bytes.push(if self.has_images { FORMAT_WITH_IMAGES } else { FORMAT_WITHOUT_IMAGES });
        bytes.extend_from_slice(&self.cost.memory_kib.to_be_bytes());
        bytes.extend_from_slice(&self.cost.passes.to_be_bytes());
        bytes.extend_from_slice(&self.salt);
        bytes.extend_from_slice(&self.nonce_prefix);
        bytes.extend_from_slice(&self.content_bytes.to_be_bytes());
        bytes.push(u8::try_from(id.len()).expect("the ID has at most 63 characters of 4 bytes"));
        bytes.extend_from_slice(id);
        bytes.extend_from_slice(&self.key_digest);
        let digest = digest(&bytes);
        bytes.extend_from_slice(&digest);
        bytes
    }

    fn derive(&self, secret: &[u8]) -> Result<Keys, Error> {
        let failed = |error: argon2::Error| Error::Key(error.to_string());
        let Cost { memory_kib, passes } = self.cost;
        // One lane, and 64 bytes: half for the cipher, half to recognize a wrong passphrase.
        let params = Params::new(memory_kib, passes, 1, Some(64)).map_err(failed)?;
        let mut derived = Zeroizing::new([0; 64]);
        Argon2::new(Algorithm::Argon2id, Version::V0x13, params)
            .hash_password_into(secret, &self.salt, &mut *derived)
            .map_err(failed)?;
        let (cipher, check) = derived.split_at(32);
        let mut keys = Keys { cipher_key: Zeroizing::new([0; 32]), digest: digest(check) };
        keys.cipher_key.copy_from_slice(cipher);
        Ok(keys)
    }
}

/// Fields that were not read yet. Their total length was checked.
struct Fields<'a> {
    unread: &'a [u8],
}

impl Fields<'_> {
    fn next<const N: usize>(&mut self) -> [u8; N] {
        let (field, rest) = self.unread.split_first_chunk().expect("the length was checked");
        self.unread = rest;
        *field
    }
}

fn digest(bytes: &[u8]) -> [u8; DIGEST_BYTES] {
    let digest = Sha256::digest(bytes);
    *digest.first_chunk().expect("SHA-256 has 32 bytes")
}
