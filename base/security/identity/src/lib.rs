//! Certificate authority, node identities, join tokens and the files that store them. No async code
//! and no network.
//!
//! How a node gets its identity:
//!
//! 1. [`RootCa`] is the cluster's certificate authority. Managers use it to sign requests.
//! 2. [`JoinToken`] authenticates the cluster to a new node, and the node to the cluster.
//! 3. [`PrivateKey::csr_pem`] creates a signing request. [`Identity`] combines key, certificate
//!    chain and trusted root CAs.
//! 4. [`NodeFiles`] stores the identity on disk, safe against crashes.

mod base36;
mod bundle;
mod certificate;
mod credential;
mod error;
mod files;
mod identity;
mod issuer;
mod key;
mod key_file;
mod lineage;
mod root;
mod subject;
mod token;
mod unlock_key;
mod verify_issued;

pub use bundle::RootBundle;
pub use certificate::key_digest;
pub use credential::ClientCredential;
pub use error::Error;
pub use files::{FilesError, NodeFiles};
pub use identity::Identity;
pub use issuer::Issuer;
pub use key::PrivateKey;
pub use key_file::{DataKey, KeyFile, KeyFileError};
pub use lineage::LINEAGE_MAX;
pub use root::{
    BACKDATE, NODE_VALIDITY_DEFAULT, NODE_VALIDITY_MIN, ROOT_VALIDITY, ROOT_VALIDITY_LEFT_MIN,
    RootCa, ServerCredential, check_next_root, effective_validity,
};
pub use subject::{
    CA_NAME, ClientIdentity, ClientSubject, NodeIdentity, PeerCertificate, Subject,
    organizational_unit,
};
pub use tls_client::{crypto_provider, server_crypto_provider};
pub use token::{JoinToken, TokenError};
pub use unlock_key::{UnlockKey, UnlockKeyError};
pub use verify_issued::{chain_key_digest, check_issued, csr_key_digest};
