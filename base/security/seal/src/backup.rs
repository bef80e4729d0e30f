//! Encrypted backup files.
//!
//! A file consists of a header in plaintext and the *content*, which is the state of the swarm.
//! That is encrypted in chunks of 1 MiB with XChaCha20-Poly1305 in the STREAM construction, which
//! detects missing, repeated and reordered chunks. All chunks authenticate the header. Argon2id
//! derives the key from `passphrase`, which can also be the bytes of a key file. Format 1 ends with
//! the content. In format 2, container images follow.
//!
//! | header | bytes |
//! |---|---|
//! | magic `SWARMBAK` | 8 |
//! | format version | 1 |
//! | memory in KiB and number of passes of Argon2id | 4 + 4 |
//! | salt; prefix of the nonces | 16 + 19 |
//! | size of the content | 8 |
//! | length of the cluster ID, and the ID | 1 + n |
//! | digest of a derived key, which detects a wrong passphrase | 16 |
//! | digest of all previous fields, which detects damage | 16 |

mod header;
mod images;

use std::io::Read;

use aead_stream::{DecryptorBE32, EncryptorBE32};
use chacha20poly1305::XChaCha20Poly1305;
use chacha20poly1305::aead::Payload;
use zeroize::Zeroizing;

pub use header::Header;
pub use images::{ImageDecryptor, ImageEncryptor};

/// Size of a chunk before encryption.
const CHUNK_BYTES: usize = 1 << 20;
/// Size of the authentication tag of a chunk.
const TAG_BYTES: usize = 16;
/// Largest content, which must fit into memory.
const CONTENT_BYTES_MAX: u64 = 16 << 30;

/// Reasons why a backup cannot be written or read.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("it is not a backup of a swarm")]
    NotBackup,
    /// A later release created the file.
    #[error(
        "it has format {found}, and this release reads formats up to {known}: use the release that \
         created it, or a later one"
    )]
    NewerFormat {
        /// Format of the file.
        found: u8,
        /// Newest format that this release reads.
        known: u8,
    },
    /// The key does not decrypt the file.
    #[error("wrong passphrase or key file")]
    WrongKey,
    /// The end of the file is missing.
    #[error("it is truncated: {found} of {expected} bytes exist")]
    Truncated {
        /// Size of the file.
        found: u64,
        expected: u64,
    },
    /// The file has changed since it was written.
    #[error("it is damaged: {0}")]
    Damaged(&'static str),
    #[error("failed to read it")]
    Read(#[from] std::io::Error),
    /// Encryption cannot be set up or continued: no random numbers, no memory, or too many chunks.
    #[error("failed to derive the key: {0}")]
    Key(String),
}

/// Encrypts `content`, which belongs to the cluster with this ID, and returns the file.
pub fn encrypt(content: &[u8], cluster_id: &str, passphrase: &[u8]) -> Result<Vec<u8>, Error> {
    encrypt_with_cost(header::Cost::DEFAULT, content, cluster_id, passphrase)
}

/// Like [`encrypt`], but returns the start of a file, and the encryptor for the images that follow.
pub fn encrypt_before_images(
    content: &[u8],
    cluster_id: &str,
    passphrase: &[u8],
) -> Result<(Vec<u8>, ImageEncryptor), Error> {
    encrypt_start_with_cost(header::Cost::DEFAULT, content, cluster_id, passphrase)
}

fn encrypt_start_with_cost(
    cost: header::Cost,
    content: &[u8],
    cluster_id: &str,
    passphrase: &[u8],
) -> Result<(Vec<u8>, ImageEncryptor), Error> {
    let (mut header, keys) = Header::new(cost, content.len() as u64, cluster_id, passphrase)?;
    header.has_images = true;
    let start = encrypt_content(&header, &keys, content)?;
    Ok((start, ImageEncryptor::new(&header, &keys)))
}

fn encrypt_with_cost(
    cost: header::Cost,
    content: &[u8],
    cluster_id: &str,
    passphrase: &[u8],
) -> Result<Vec<u8>, Error> {
    let (header, keys) = Header::new(cost, content.len() as u64, cluster_id, passphrase)?;
    encrypt_content(&header, &keys, content)
}

fn encrypt_content(header: &Header, keys: &header::Keys, content: &[u8]) -> Result<Vec<u8>, Error> {
    let encoded_header = header.encode();
    let mut cipher = EncryptorBE32::<XChaCha20Poly1305>::new(
        (&*keys.cipher_key).into(),
        &header.nonce_prefix.into(),
    );
    let chunk_count = count_chunks(content.len());
    let mut file =
        Vec::with_capacity(encoded_header.len() + content.len() + chunk_count * TAG_BYTES);
    file.extend_from_slice(&encoded_header);
    let payload = |msg| Payload { msg, aad: &encoded_header };
    let too_large = |_| Error::Key("the content is too large".to_owned());
    let (full_chunks, last) = content.split_at((chunk_count - 1) * CHUNK_BYTES);
    for chunk in full_chunks.chunks(CHUNK_BYTES) {
        file.extend(cipher.encrypt_next(payload(chunk)).map_err(too_large)?);
    }
    file.extend(cipher.encrypt_last(payload(last)).map_err(too_large)?);
    Ok(file)
}

/// Empty content has one chunk too, because the last chunk authenticates the end.
fn count_chunks(content_bytes: usize) -> usize {
    content_bytes.div_ceil(CHUNK_BYTES).max(1)
}

/// A file whose content has been decrypted.
pub struct Opened<R> {
    pub header: Header,
    pub content: Zeroizing<Vec<u8>>,
    /// The images, which have not been read yet; `None` if the file has none.
    pub images: Option<ImageDecryptor<R>>,
}

/// Reads and decrypts a complete file. Its images are only checked.
///
/// # Errors
/// [`Error`] describes the first problem. No unauthenticated data is returned.
pub fn decrypt(file: impl Read, passphrase: &[u8]) -> Result<(Header, Zeroizing<Vec<u8>>), Error> {
    let opened = open(file, passphrase)?;
    if let Some(images) = opened.images {
        images.verify()?;
    }
    Ok((opened.header, opened.content))
}

/// Like [`decrypt`], but stops before the images.
pub fn open<R: Read>(mut file: R, passphrase: &[u8]) -> Result<Opened<R>, Error> {
    let header = Header::read(&mut file)?;
    let keys = header.verified_keys(passphrase)?;
    let encoded_header = header.encode();
    let too_large = || Error::Damaged("its size is invalid");
    if header.content_bytes > CONTENT_BYTES_MAX {
        return Err(too_large());
    }
    let size = usize::try_from(header.content_bytes).map_err(|_| too_large())?;
    let chunk_count = count_chunks(size);
    let encrypted_bytes = size + chunk_count * TAG_BYTES;
    let mut encrypted = Vec::new();
    // Without images, the file must end here. Reading one more byte detects trailing data.
    let limit = if header.has_images { encrypted_bytes } else { encrypted_bytes + 1 };
    file.by_ref().take(limit as u64).read_to_end(&mut encrypted)?;
    if encrypted.len() < encrypted_bytes {
        return Err(Error::Truncated {
            found: (encoded_header.len() + encrypted.len()) as u64,
            expected: (encoded_header.len() + encrypted_bytes) as u64,
        });
    }
    if encrypted.len() > encrypted_bytes {
        return Err(Error::Damaged("it is longer than expected"));
    }
    let mut cipher = DecryptorBE32::<XChaCha20Poly1305>::new(
        (&*keys.cipher_key).into(),
        &header.nonce_prefix.into(),
    );
    let payload = |msg| Payload { msg, aad: &encoded_header };
    let damaged = |_| Error::Damaged("decryption failed");
    let mut content = Zeroizing::new(Vec::with_capacity(size));
    let (full_chunks, last) = encrypted.split_at((chunk_count - 1) * (CHUNK_BYTES + TAG_BYTES));
    for chunk in full_chunks.chunks(CHUNK_BYTES + TAG_BYTES) {
        let plain = Zeroizing::new(cipher.decrypt_next(payload(chunk)).map_err(damaged)?);
        content.extend_from_slice(&plain);
    }
    let last = cipher.decrypt_last(payload(last)).map_err(damaged)?;
    content.extend_from_slice(&Zeroizing::new(last));
    let images = header.has_images.then(|| ImageDecryptor::new(file, &header, &keys));
    Ok(Opened { header, content, images })
}

#[cfg(test)]
mod tests {
    use super::header::Cost;
    use super::*;

    /// Position of the format version, after the magic.
    const FORMAT_AT: usize = 8;
    const FAST: Cost = Cost { memory_kib: 8, passes: 1 };

    fn encrypted(content: &[u8]) -> Vec<u8> {
        encrypt_with_cost(FAST, content, "cluster", b"secret").unwrap()
    }

    /// Bytes that repeat with a prime period, so that consecutive chunks differ.
    fn pattern(size: usize) -> Vec<u8> {
        (0..251).cycle().take(size).collect()
    }

    #[test]
    fn contents_of_all_sizes_roundtrip() {
        for size in [0, 1, CHUNK_BYTES - 1, CHUNK_BYTES, CHUNK_BYTES + 1, 3 * CHUNK_BYTES] {
            let content = pattern(size);
            let file = encrypted(&content);
            if let Some(start) = content.get(..20) {
                assert!(!file.windows(start.len()).any(|window| window == start), "no plaintext");
            }
            let (header, decrypted) = decrypt(&*file, b"secret").unwrap();
            assert_eq!(*decrypted, content, "{size}");
            assert_eq!(header.cluster_id, "cluster");
            assert_eq!(Header::read(&mut &*file).unwrap(), header);
        }
    }

    #[test]
    fn backups_of_earlier_versions_are_decrypted() {
        // `stored::copies` yields the file as each older release wrote it, with this passphrase.
        for (version, dir) in stored::copies(&["swarm.backup"]) {
            let file = std::fs::read(dir.path().join("swarm.backup")).unwrap();
            let (header, content) = decrypt(&*file, b"testtest").expect(&version);
            assert!(file.starts_with(&header.encode()), "{version}: {header:?}");
            assert_eq!(content.len() as u64, header.content_bytes, "{version}");
        }
    }

    #[test]
    fn default_cost_protects_passphrases() {
        let file = encrypt(b"content", "cluster", b"secret").unwrap();
        let (header, _) = decrypt(&*file, b"secret").unwrap();
        // RFC 9106 recommends 64 MiB and 3 passes.
        assert!(header.cost.memory_kib >= 64 << 10 && header.cost.passes >= 3);
    }

    #[test]
    fn every_damage_is_detected() {
        let content = vec![7; CHUNK_BYTES + 10];
        let file = encrypted(&content);
        let header_bytes = Header::read(&mut &*file).unwrap().encode().len();
        let wrong = decrypt(&*file, b"other").unwrap_err();
        assert!(matches!(wrong, Error::WrongKey), "{wrong}");

        let chunk_end = header_bytes + CHUNK_BYTES + TAG_BYTES;
        let positions =
            (0..header_bytes).chain([header_bytes, chunk_end - 1, chunk_end, file.len() - 1]);
        for position in positions {
            let mut damaged = file.clone();
            damaged[position] ^= 1;
            let error = decrypt(&*damaged, b"secret").unwrap_err();
            let is_expected = match position {
                0..FORMAT_AT => matches!(error, Error::NotBackup),
                FORMAT_AT => matches!(error, Error::NewerFormat { .. } | Error::Damaged(_)),
                _ => matches!(error, Error::Damaged(_)),
            };
            assert!(is_expected, "byte {position}: {error}");
        }
        for length in [0, FORMAT_AT - 1] {
            let error = decrypt(&file[..length], b"secret").unwrap_err();
            assert!(matches!(error, Error::NotBackup), "{length}: {error}");
        }
        let in_header = 50;
        let in_chunk = header_bytes + 5;
        for length in [FORMAT_AT, in_header, header_bytes, in_chunk, chunk_end, file.len() - 1] {
            let error = decrypt(&file[..length], b"secret").unwrap_err();
            assert!(matches!(error, Error::Truncated { .. }), "{length}: {error}");
        }
        let longer = [&*file, b"x"].concat();
        let error = decrypt(&*longer, b"secret").unwrap_err();
        assert!(matches!(error, Error::Damaged(_)), "{error}");
    }

    fn with_images(images: &[u8]) -> Vec<u8> {
        let started = encrypt_start_with_cost(FAST, b"content", "cluster", b"secret");
        let (mut file, mut encryptor) = started.unwrap();
        // The parts do not align with the chunks.
        for part in images.chunks(700_000) {
            file.extend(encryptor.push(part).unwrap());
        }
        file.extend(encryptor.finish().unwrap());
        file
    }

    #[test]
    fn images_of_all_sizes_roundtrip() {
        for size in [0, 1, CHUNK_BYTES, 2 * CHUNK_BYTES + 1] {
            let images = pattern(size);
            let file = with_images(&images);
            let opened = open(&*file, b"secret").unwrap();
            assert_eq!(*opened.content, b"content");
            let mut decryptor = opened.images.unwrap();
            let mut read = Vec::new();
            while let Some(chunk) = decryptor.next_chunk().unwrap() {
                read.extend(chunk);
            }
            // `assert_eq!` would print megabytes.
            assert!(read == images, "{size}");
        }
    }

    #[test]
    fn damaged_images_are_detected() {
        let last_chunk_bytes = 10;
        let file = with_images(&vec![7; CHUNK_BYTES + last_chunk_bytes]);
        decrypt(&*file, b"secret").unwrap();
        let last_chunk_at = file.len() - last_chunk_bytes - TAG_BYTES;
        let mut changed = file.clone();
        changed[last_chunk_at - 1] ^= 1;
        let longer = [&*file, b"x"].concat();
        let first_chunk_at = last_chunk_at - CHUNK_BYTES - TAG_BYTES;
        let truncated =
            [first_chunk_at, last_chunk_at, file.len() - 1].map(|length| file[..length].to_vec());
        for damaged in truncated.into_iter().chain([changed, longer]) {
            let error = decrypt(&*damaged, b"secret").unwrap_err();
            assert!(error.to_string().contains("its images"), "{error}");
        }
    }

    #[test]
    fn files_without_images_keep_the_first_format() {
        assert_eq!(encrypted(b"content")[FORMAT_AT], 1);
        assert_eq!(with_images(b"")[FORMAT_AT], 2);
    }

    #[test]
    fn newer_format_is_reported() {
        let mut file = encrypted(b"content");
        file[FORMAT_AT] = 9;
        let error = decrypt(&*file, b"secret").unwrap_err();
        assert!(error.to_string().contains("format 9"), "{error}");
    }
}
