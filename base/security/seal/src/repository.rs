//! The passwords of the repositories of scheduled backups.

use hmac::{Hmac, KeyInit as _, Mac as _};
use sha2::Sha256;

/// The hexadecimal HMAC-SHA256 of a repository's name. A node that knows the password of one
/// service learns nothing about the others, and users derive it with `openssl dgst`.
#[must_use]
pub fn repository_password(key: &[u8], name: &str) -> String {
    let mac = Hmac::<Sha256>::new_from_slice(key).expect("HMAC takes keys of any length");
    hex::encode(mac.chain_update(name).finalize().into_bytes())
}

#[cfg(test)]
mod tests {
    /// Test case 2 of RFC 4231.
    #[test]
    fn password_is_the_hmac_of_the_name() {
        assert_eq!(
            super::repository_password(b"Jefe", "what do ya want for nothing?"),
            "5bdcc146bf60754e6a042426089575c75a003f089d2739839dec58b964ec3843"
        );
    }
}
