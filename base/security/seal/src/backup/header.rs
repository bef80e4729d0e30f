//! The header of a backup file, and the keys that belong to it. [`Header::encode`] shows the
//! layout. The header is followed by the content, and optionally by container images.

use std::io::Read;

use argon2::{Algorithm, Argon2, Params, Version};
use sha2::{Digest as _, Sha256};
use subtle::ConstantTimeEq as _;
use zeroize::Zeroizing;

use super::Error;
use crate::KEY_LEN;

const MAGIC: &[u8; 8] = b"SWARMBAK";
/// The newest format version. Only backups with images have it.
const FORMAT_WITH_IMAGES: u8 = 2;
/// The format of backups without images.
const FORMAT_WITHOUT_IMAGES: u8 = 1;
/// Position of the format version, after the magic.
const FORMAT_AT: usize = MAGIC.len();
const DIGEST_BYTES: usize = 16;
const SALT_BYTES: usize = 16;
/// A nonce has 24 bytes. The last 5 are the number of its chunk, and a flag for the last chunk.
pub(super) const NONCE_PREFIX_BYTES: usize = 19;
/// This many characters have at most 252 bytes, so their length fits into one byte.
const CLUSTER_ID_CHARS_MAX: usize = 63;
/// Size of magic, format, memory, passes, salt, nonce prefix, content size and length of the ID.
const FIXED_BYTES: usize = MAGIC.len() + 1 + 4 + 4 + SALT_BYTES + NONCE_PREFIX_BYTES + 8 + 1;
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
    pub(crate) nonce_prefix: [u8; NONCE_PREFIX_BYTES],
    salt: [u8; SALT_BYTES],
    /// A digest of derived bytes that are not used for encryption. It detects a wrong passphrase.
    key_digest: [u8; DIGEST_BYTES],
}

/// Keys derived from a passphrase or key file.
pub(crate) struct Keys {
    pub(crate) cipher_key: Zeroizing<[u8; KEY_LEN]>,
    digest: [u8; DIGEST_BYTES],
}

impl Header {
    /// Creates the header and the keys of a new file.
    pub(crate) fn new(
        cost: Cost,
        content_bytes: u64,
        cluster_id: &str,
        passphrase: &[u8],
    ) -> Result<(Self, Keys), Error> {
        let mut header = Self {
            cluster_id: cluster_id.chars().take(CLUSTER_ID_CHARS_MAX).collect(),
            has_images: false,
            content_bytes,
            cost,
            nonce_prefix: [0; NONCE_PREFIX_BYTES],
            salt: [0; SALT_BYTES],
            key_digest: [0; DIGEST_BYTES],
        };
        let failed = |error: getrandom::Error| Error::Key(error.to_string());
        getrandom::fill(&mut header.nonce_prefix).map_err(failed)?;
        getrandom::fill(&mut header.salt).map_err(failed)?;
        let keys = header.derive_keys(passphrase)?;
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
        let id_length = bytes.get(FIXED_BYTES - 1).map_or(0, |length| (*length).into());
        let expected = FIXED_BYTES + id_length + 2 * DIGEST_BYTES;
        let missing_bytes = expected - bytes.len();
        file.by_ref().take(missing_bytes as u64).read_to_end(&mut bytes)?;
        if bytes.len() < expected {
            return Err(Error::Truncated { found: bytes.len() as u64, expected: expected as u64 });
        }
        let (digested, header_digest) = bytes.split_at(expected - DIGEST_BYTES);
        if digest(digested) != header_digest {
            return Err(Error::Damaged("its header has changed"));
        }
        let mut fields = Fields { unread: &digested[FORMAT_AT + 1..] };
        // The fields are initialized in the order in which they are stored.
        let header = Self {
            has_images: bytes[FORMAT_AT] > FORMAT_WITHOUT_IMAGES,
            cost: Cost {
                memory_kib: u32::from_be_bytes(fields.next()),
                passes: u32::from_be_bytes(fields.next()),
            },
            salt: fields.next(),
            nonce_prefix: fields.next(),
            content_bytes: u64::from_be_bytes(fields.next()),
            cluster_id: fields.next_text(),
            key_digest: fields.next(),
        };
        let Cost { memory_kib, passes } = header.cost;
        if memory_kib > MEMORY_KIB_MAX || passes > PASSES_MAX {
            return Err(Error::Damaged("the cost of its key is out of range"));
        }
        Ok(header)
    }

    /// Derives the keys of an existing file. Fails if the passphrase or key file is wrong.
    pub(crate) fn verified_keys(&self, passphrase: &[u8]) -> Result<Keys, Error> {
        let keys = self.derive_keys(passphrase)?;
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

    fn derive_keys(&self, passphrase: &[u8]) -> Result<Keys, Error> {
        let failed = |error: argon2::Error| Error::Key(error.to_string());
        let Cost { memory_kib, passes } = self.cost;
        // One lane, and two keys: one for the cipher, and one to recognize a wrong passphrase.
        let params = Params::new(memory_kib, passes, 1, Some(2 * KEY_LEN)).map_err(failed)?;
        let mut derived = Zeroizing::new([0; 2 * KEY_LEN]);
        Argon2::new(Algorithm::Argon2id, Version::V0x13, params)
            .hash_password_into(passphrase, &self.salt, &mut *derived)
            .map_err(failed)?;
        let (cipher, check) = derived.split_at(KEY_LEN);
        let mut keys = Keys { cipher_key: Zeroizing::new([0; KEY_LEN]), digest: digest(check) };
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

    /// Reads a length byte, and a text of that length.
    fn next_text(&mut self) -> String {
        let length = u8::from_be_bytes(self.next());
        let (text, rest) = self.unread.split_at(length.into());
        self.unread = rest;
        String::from_utf8_lossy(text).into_owned()
    }
}

fn digest(bytes: &[u8]) -> [u8; DIGEST_BYTES] {
    let digest = Sha256::digest(bytes);
    *digest.first_chunk().expect("SHA-256 has 32 bytes")
}
