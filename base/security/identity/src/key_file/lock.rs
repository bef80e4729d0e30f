//! Encryption of key files with the unlock key (`kek` in names). The private key gets PBES2, the
//! password encryption of PKCS #8, so OpenSSL can read it. The data keys of the Raft log (`dek`)
//! are in PEM headers, and get authenticated encryption (AEAD).

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use chacha20poly1305::aead::{Aead as _, Payload};
use chacha20poly1305::{KeyInit as _, XChaCha20Poly1305};
use pkcs8::pkcs5::pbes2;
use pkcs8::{EncryptedPrivateKeyInfoRef, PrivateKeyInfoRef};
use sha2::{Digest as _, Sha256};
use zeroize::Zeroizing;

use super::{KeyFile, KeyFileError, RAFT_DEK, RAFT_DEK_PENDING};
use crate::UnlockKey;
use crate::key::{ENCRYPTED_KEY_TAG, PLAIN_KEY_TAG};

/// Headers that contain keys. The others remain readable, because they are needed before unlocking.
const SECRET_HEADERS: [&str; 2] = [RAFT_DEK, RAFT_DEK_PENDING];
/// The header whose AEAD tag detects a wrong unlock key or a changed private key, as PBES2 cannot.
const SEAL_HEADER: &str = "kek-seal";
/// The unlock key consists of 256 random bits, so more iterations would not improve security.
const PBKDF2_ROUNDS: u32 = 2048;
const NONCE_BYTES: usize = 24;

impl KeyFile {
    /// True if the key is encrypted. The file can only be used after [`KeyFile::unlock`].
    pub fn is_locked(&self) -> bool {
        self.tag == ENCRYPTED_KEY_TAG
    }

    /// Encrypts the file with the unlock key.
    pub fn lock(&self, key: &UnlockKey) -> Result<Self, KeyFileError> {
        if self.is_locked() {
            return Err(KeyFileError::Locked);
        }
        let mut random = [0; 32];
        getrandom::fill(&mut random).map_err(KeyFileError::Random)?;
        let (salt, iv) = random.split_at(16);
        let iv = iv.try_into().expect("half of 32 bytes");
        let parameters =
            pbes2::Parameters::generate_pbkdf2_sha256_aes256cbc(PBKDF2_ROUNDS, salt, iv)
                .map_err(|error| KeyFileError::Encrypt(error.to_string()))?;
        let der = PrivateKeyInfoRef::try_from(self.der.as_slice())
            .and_then(|info| info.encrypt_with_params(parameters, key.reveal().as_bytes()))
            .map_err(|error| KeyFileError::Encrypt(error.to_string()))?;
        let mut locked = Self {
            tag: ENCRYPTED_KEY_TAG.to_owned(),
            der: Zeroizing::new(der.as_bytes().to_vec()),
            headers: self.headers.clone(),
        };
        let version = self.kek_version()?;
        let cipher = cipher(key);
        for name in SECRET_HEADERS {
            if let Some(value) = self.headers.get(name) {
                let sealed = seal(&cipher, &associated_data(name, version, &[]), value.as_bytes())?;
                locked.headers.insert(name.to_owned(), sealed);
            }
        }
        let proof = seal(&cipher, &associated_data(SEAL_HEADER, version, &locked.der), &[])?;
        locked.headers.insert(SEAL_HEADER.to_owned(), proof);
        Ok(locked)
    }

    pub fn unlock(&self, key: &UnlockKey) -> Result<Self, KeyFileError> {
        if !self.is_locked() {
            return Err(KeyFileError::NotLocked);
        }
        let version = self.kek_version()?;
        let wrong_key = || KeyFileError::WrongKey { version };
        let cipher = cipher(key);
        let proof = self.header(SEAL_HEADER).ok_or_else(wrong_key)?;
        open(&cipher, &associated_data(SEAL_HEADER, version, &self.der), proof)
            .ok_or_else(wrong_key)?;
        let der = EncryptedPrivateKeyInfoRef::try_from(self.der.as_slice())
            .and_then(|info| info.decrypt(key.reveal().as_bytes()))
            .map_err(|_| wrong_key())?;
        let mut plain = Self {
            tag: PLAIN_KEY_TAG.to_owned(),
            der: Zeroizing::new(der.as_bytes().to_vec()),
            headers: self.headers.clone(),
        };
        plain.headers.remove(SEAL_HEADER);
        for name in SECRET_HEADERS {
            if let Some(value) = self.headers.get(name) {
                let opened = open(&cipher, &associated_data(name, version, &[]), value)
                    .and_then(|bytes| String::from_utf8(bytes.to_vec()).ok())
                    .map(Zeroizing::new)
                    .ok_or_else(wrong_key)?;
                plain.headers.insert(name.to_owned(), opened);
            }
        }
        Ok(plain)
    }
}

/// Cipher for the headers. Uses a derived key, because the unlock key itself already encrypts the
/// private key.
fn cipher(key: &UnlockKey) -> XChaCha20Poly1305 {
    let mut hash = Sha256::new();
    hash.update(b"swarm key file headers\0");
    hash.update(key.bytes());
    let derived = Zeroizing::new(<[u8; 32]>::from(hash.finalize()));
    XChaCha20Poly1305::new((&*derived).into())
}

/// The data that a header's tag covers: its name, the version of the unlock key, and `der`, which
/// is the encrypted private key for [`SEAL_HEADER`] and otherwise empty.
fn associated_data(name: &str, version: u64, der: &[u8]) -> Vec<u8> {
    let mut data = format!("{name}\0{version}\0").into_bytes();
    data.extend_from_slice(der);
    data
}

/// Encrypts the value of a header. Returns the nonce and the ciphertext in base64.
fn seal(
    cipher: &XChaCha20Poly1305,
    aad: &[u8],
    plain: &[u8],
) -> Result<Zeroizing<String>, KeyFileError> {
    let mut nonce = [0; NONCE_BYTES];
    getrandom::fill(&mut nonce).map_err(KeyFileError::Random)?;
    let payload = Payload { msg: plain, aad };
    let ciphertext = cipher
        .encrypt(&nonce.into(), payload)
        .map_err(|error| KeyFileError::Encrypt(error.to_string()))?;
    Ok(Zeroizing::new(STANDARD.encode([&nonce[..], &ciphertext].concat())))
}

fn open(cipher: &XChaCha20Poly1305, aad: &[u8], text: &str) -> Option<Zeroizing<Vec<u8>>> {
    let sealed = STANDARD.decode(text).ok()?;
    let (nonce, msg) = sealed.split_first_chunk::<NONCE_BYTES>()?;
    cipher.decrypt(nonce.into(), Payload { msg, aad }).ok().map(Zeroizing::new)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{DataKey, PrivateKey};

    fn unlocked_file() -> KeyFile {
        let mut file = KeyFile::parse(&PrivateKey::generate().unwrap().to_pem()).unwrap();
        file.set_raft_dek(Some(&DataKey::new([1; 32])));
        file.set_raft_dek_pending(Some(&DataKey::new([2; 32])));
        file.set_kek_version(7);
        file.set_data_key_epoch(4);
        file
    }

    #[test]
    fn locked_file_exposes_only_counters() {
        let file = unlocked_file();
        let key = UnlockKey::generate().unwrap();
        let locked = file.lock(&key).unwrap();
        let text = locked.to_text();
        let parsed = KeyFile::parse(&text).unwrap();
        assert!(parsed.is_locked() && !file.is_locked());
        assert_eq!(parsed.kek_version().unwrap(), 7);
        assert_eq!(parsed.data_key_epoch().unwrap(), 4);
        for secret in SECRET_HEADERS {
            let value = file.header(secret).unwrap();
            assert!(!text.contains(value), "{secret} is encrypted");
        }
        assert!(text.contains("BEGIN ENCRYPTED PRIVATE KEY"));
        assert!(PrivateKey::from_pem(&parsed.key_pem()).is_err());
        assert_eq!(parsed.unlock(&key).unwrap(), file);
        assert_ne!(file.lock(&key).unwrap().to_text(), text, "each lock has new nonces");
        assert!(matches!(locked.lock(&key), Err(KeyFileError::Locked)));
        assert!(matches!(file.unlock(&key), Err(KeyFileError::NotLocked)));
    }

    #[test]
    fn wrong_key_and_modified_file_are_detected() {
        let file = unlocked_file();
        let key = UnlockKey::generate().unwrap();
        let locked = file.lock(&key).unwrap();
        let assert_refused = |file: &KeyFile, key: &UnlockKey| {
            let error = file.unlock(key).unwrap_err();
            assert!(matches!(error, KeyFileError::WrongKey { .. }), "{error:?}");
        };
        assert_refused(&locked, &UnlockKey::generate().unwrap());
        for header in [RAFT_DEK, RAFT_DEK_PENDING, SEAL_HEADER] {
            let mut overwritten = locked.clone();
            overwritten.headers.insert(header.to_owned(), Zeroizing::new("7".to_owned()));
            assert_refused(&overwritten, &key);
        }
        let mut with_foreign_headers = locked.clone();
        with_foreign_headers.headers = unlocked_file().lock(&key).unwrap().headers.clone();
        assert_refused(&with_foreign_headers, &key);
        let mut older = locked.clone();
        older.set_kek_version(6);
        assert_refused(&older, &key);
        let mut without_seal = locked.clone();
        without_seal.headers.remove(SEAL_HEADER);
        assert_refused(&without_seal, &key);
    }

    #[test]
    fn openssl_decrypts_the_key() {
        let file = unlocked_file();
        let key = UnlockKey::generate().unwrap();
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("key");
        std::fs::write(&path, file.lock(&key).unwrap().key_pem().as_bytes()).unwrap();
        let password = format!("pass:{}", *key.reveal());
        let run = std::process::Command::new("openssl")
            .args(["pkey", "-noout", "-passin", &password, "-in"])
            .arg(&path)
            .output();
        match run {
            Ok(output) => assert!(output.status.success(), "{output:?}"),
            Err(error) => test_machine::missing(&format!("needs openssl: {error}")),
        }
    }
}
