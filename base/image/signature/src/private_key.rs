//! Private keys, in the files of cosign and OpenSSL.

use std::str::FromStr;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use oci::Digest;
use pkcs8::EncryptedPrivateKeyInfoRef;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair, KeyPair as _};
use types::image::Reference;
use types::trust::Signature;
use zeroize::Zeroizing;

use crate::{KeyError, PublicKey, cosign_key, message, pem_block};

/// A private key that may be encrypted. It is parsed from PEM.
pub struct KeyFile {
    format: Format,
    content: Zeroizing<Vec<u8>>,
}

#[derive(PartialEq, Eq)]
enum Format {
    Pkcs8,
    EncryptedPkcs8,
    Cosign,
}

impl FromStr for KeyFile {
    type Err = KeyError;

    fn from_str(text: &str) -> Result<Self, KeyError> {
        let label_for_errors = "PRIVATE KEY";
        let block = pem_block(text, label_for_errors)?;
        let format = match block.tag() {
            "PRIVATE KEY" => Format::Pkcs8,
            "ENCRYPTED PRIVATE KEY" => Format::EncryptedPkcs8,
            "ENCRYPTED SIGSTORE PRIVATE KEY" | "ENCRYPTED COSIGN PRIVATE KEY" => Format::Cosign,
            found => {
                return Err(KeyError::WrongKind {
                    expected: "private key of `cosign generate-key-pair` or `openssl genpkey`",
                    found: oci::printable(found.as_bytes()),
                });
            }
        };
        let content = Zeroizing::new(block.into_contents());
        Ok(Self { format, content })
    }
}

impl KeyFile {
    #[must_use]
    pub fn is_encrypted(&self) -> bool {
        self.format != Format::Pkcs8
    }

    /// Reads the key. The password is ignored unless the key is encrypted.
    pub fn open(&self, password: &str) -> Result<PrivateKey, KeyError> {
        match self.format {
            Format::Pkcs8 => PrivateKey::from_pkcs8(&self.content),
            Format::EncryptedPkcs8 => {
                let info = EncryptedPrivateKeyInfoRef::try_from(&self.content[..])
                    .map_err(|_| KeyError::Unsupported)?;
                let plain = info.decrypt(password).map_err(|_| KeyError::WrongPassword)?;
                PrivateKey::from_pkcs8(plain.as_bytes())
            }
            Format::Cosign => PrivateKey::from_pkcs8(&cosign_key::open(&self.content, password)?),
        }
    }
}

/// A key that signs images.
pub struct PrivateKey(EcdsaKeyPair);

impl PrivateKey {
    fn from_pkcs8(der: &[u8]) -> Result<Self, KeyError> {
        EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_ASN1_SIGNING, der, &SystemRandom::new())
            .map(Self)
            .map_err(|_| KeyError::Unsupported)
    }

    #[must_use]
    pub fn public_key(&self) -> PublicKey {
        let uncompressed_point = self.0.public_key().as_ref();
        PublicKey { point: uncompressed_point.to_vec() }
    }

    /// Signs the manifest or index with this digest, in the format of cosign 2.
    #[must_use]
    pub fn sign(&self, repository: &Reference, digest: Digest) -> Signature {
        self.sign_message(message::simple_signing(repository, digest))
    }

    /// Signs the manifest or index with this digest, as an in-toto statement like cosign 3.
    #[must_use]
    pub fn sign_statement(&self, digest: Digest) -> Signature {
        self.sign_message(message::approving_statement(digest))
    }

    pub(crate) fn sign_message(&self, message: String) -> Signature {
        let random = SystemRandom::new();
        let signed = self.0.sign(&random, message.as_bytes()).expect("the kernel has randomness");
        Signature { message, value: BASE64_STANDARD.encode(signed) }
    }
}
