//! WireGuard keys of this node: generated here, kept on a tmpfs, and rotated without packet loss.
//!
//! The public keys reach other nodes through the managers. A node only prefers a new key after the
//! others have had time to receive it. [`WireguardKeys::advance`] takes one step at a time:
//!
//! ```text
//! event                                    current   next   previous
//! start                                    A
//! `period` has passed: B is generated      A         B
//! the managers confirm that they know B    A         B
//! `settle` has passed since then           B                A
//! `period` has passed: C replaces A        B         C
//! ```
//!
//! Without the confirmation, the rotation waits, and the current key stays in use.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tunnel::{PrivateKey, PublicKey};
use types::Timestamp;
use zeroize::{Zeroize as _, Zeroizing};

/// The pace of the key rotation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyTiming {
    /// Time between two rotations.
    pub period: Duration,
    /// Time for other nodes to receive a key: from the managers' confirmation to its first use.
    pub settle: Duration,
}

impl KeyTiming {
    /// Twice a day suffices: WireGuard itself replaces its session keys every few minutes, which
    /// protects recorded traffic. This limits how long a stolen key can impersonate the node.
    pub const PERIOD_DEFAULT: Duration = Duration::from_secs(12 * 3600);

    /// Creates the timing for a period. The delay is a minute, or a tenth of a shorter period.
    #[must_use]
    pub fn every(period: Duration) -> Self {
        Self { period, settle: Duration::from_secs(60).min(period / 10) }
    }
}

impl Default for KeyTiming {
    fn default() -> Self {
        Self::every(Self::PERIOD_DEFAULT)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Key {
    secret: PrivateKey,
    /// When the key became the current one. For the next key, when it was generated.
    since: Timestamp,
}

/// A new key first accepts packets and is published, then it is used for sending. The previous
/// key accepts packets until the next rotation, so each peer always knows a key that works.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct WireguardKeys {
    current: Key,
    next: Option<Key>,
    previous: Option<Key>,
    /// Time since which the managers know the next key.
    known_since: Option<Timestamp>,
}

impl WireguardKeys {
    pub(crate) fn new(first: PrivateKey, now: Timestamp) -> Self {
        let current = Key { secret: first, since: now };
        Self { current, next: None, previous: None, known_since: None }
    }

    /// All keys, the preferred one first.
    pub(crate) fn secrets(&self) -> Vec<PrivateKey> {
        let others = self.next.iter().chain(&self.previous);
        std::iter::once(&self.current).chain(others).map(|key| key.secret.clone()).collect()
    }

    /// The public keys in the same order.
    pub(crate) fn public(&self) -> Vec<PublicKey> {
        self.secrets().iter().map(PrivateKey::public).collect()
    }

    /// Performs the step that is due. `known` are the public keys that the managers have, and
    /// `generate` generates a key. Returns whether the keys have changed.
    pub(crate) fn advance(
        &mut self,
        now: Timestamp,
        known: &[[u8; 32]],
        timing: KeyTiming,
        generate: impl FnOnce() -> PrivateKey,
    ) -> bool {
        // After the clock was set back, the waits begin again.
        self.current.since = self.current.since.min(now);
        self.known_since = self.known_since.map(|since| since.min(now));
        let Some(next) = &self.next else {
            if now.since(self.current.since) < timing.period {
                return false;
            }
            self.next = Some(Key { secret: generate(), since: now });
            self.previous = None;
            return true;
        };
        if !known.contains(&next.secret.public().0) {
            self.known_since = None;
            return false;
        }
        let known_since = *self.known_since.get_or_insert(now);
        if now.since(known_since) < timing.settle {
            return false;
        }
        let promoted = Key { secret: next.secret.clone(), since: now };
        self.previous = Some(std::mem::replace(&mut self.current, promoted));
        self.next = None;
        self.known_since = None;
        true
    }

    /// Time of the next step; `None` while the rotation waits for the managers.
    pub(crate) fn due_at(&self, timing: KeyTiming) -> Option<Timestamp> {
        match &self.next {
            None => Some(self.current.since.plus(timing.period)),
            Some(_) => self.known_since.map(|since| since.plus(timing.settle)),
        }
    }
}

/// Path of the key file, which has mode 0600 and is on a tmpfs: a reboot makes the keys obsolete.
#[derive(Clone, Debug)]
pub(crate) struct WireguardKeyFile(PathBuf);

#[derive(Serialize, Deserialize)]
struct StoredKey {
    secret: [u8; 32],
    since: u64, // The value of a `Timestamp`.
}

#[derive(Serialize, Deserialize)]
struct StoredKeys {
    current: StoredKey,
    next: Option<StoredKey>,
    previous: Option<StoredKey>,
}

impl Drop for StoredKey {
    fn drop(&mut self) {
        self.secret.zeroize();
    }
}

impl WireguardKeyFile {
    /// The key file in an existing directory.
    pub(crate) fn in_dir(dir: &Path) -> Self {
        Self(dir.join("wireguard.keys"))
    }

    /// Reads the keys; `None` if the file is missing or invalid.
    pub(crate) fn read(&self) -> Option<WireguardKeys> {
        let read = files::optional(std::fs::read(&self.0).map(Zeroizing::new)).transpose()?;
        let stored = read
            .and_then(|json| Ok(serde_json::from_slice::<StoredKeys>(&json)?))
            .inspect_err(|error| {
                let path = self.0.display();
                tracing::warn!(%path, %error, "failed to read WireGuard keys, generating new keys");
            })
            .ok()?;
        let restore = |key: &StoredKey| Key {
            secret: PrivateKey::from_bytes(&key.secret),
            since: Timestamp(key.since),
        };
        Some(WireguardKeys {
            current: restore(&stored.current),
            next: stored.next.as_ref().map(restore),
            previous: stored.previous.as_ref().map(restore),
            known_since: None,
        })
    }

    /// Saves the keys, so that a restarted daemon keeps them.
    pub(crate) fn write(&self, keys: &WireguardKeys) -> io::Result<()> {
        let stored = |key: &Key| StoredKey { secret: *key.secret.to_bytes(), since: key.since.0 };
        let json = Zeroizing::new(serde_json::to_vec(&StoredKeys {
            current: stored(&keys.current),
            next: keys.next.as_ref().map(stored),
            previous: keys.previous.as_ref().map(stored),
        })?);
        files::replace_volatile(&self.0, &json)
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    const TIMING: KeyTiming =
        KeyTiming { period: Duration::from_secs(100), settle: Duration::from_secs(10) };

    fn key(number: u8) -> PrivateKey {
        PrivateKey::from_bytes(&[number; 32])
    }

    fn at(secs: u64) -> Timestamp {
        Timestamp::from_secs(1000 + secs)
    }

    fn public_keys(numbers: &[u8]) -> Vec<[u8; 32]> {
        numbers.iter().map(|number| key(*number).public().0).collect()
    }

    fn keys_in_order(keys: &WireguardKeys) -> Vec<[u8; 32]> {
        keys.public().iter().map(|key| key.0).collect()
    }

    #[test]
    fn key_is_published_before_it_is_used() {
        let mut keys = WireguardKeys::new(key(1), at(0));
        // Time, keys known to the managers, whether the keys change, and their order afterwards.
        let steps: [(u64, &[u8], bool, &[u8]); 10] = [
            (0, &[], false, &[1]),
            (99, &[1], false, &[1]),
            (100, &[1], true, &[1, 2]),
            // Without a confirmation from the managers a new key is never used.
            (5000, &[1], false, &[1, 2]),
            (5001, &[1, 2], false, &[1, 2]),
            (5010, &[1, 2], false, &[1, 2]),
            (5011, &[1, 2], true, &[2, 1]),
            // Nodes that have not received the new key continue with the previous one.
            (5110, &[2, 1], false, &[2, 1]),
            (5111, &[2, 1], true, &[2, 3]),
            (5112, &[2, 1], false, &[2, 3]),
        ];
        let mut last_key_number = 1;
        for (secs, known, changes, expected) in steps {
            let generate = || {
                last_key_number += 1;
                key(last_key_number)
            };
            let has_changed = keys.advance(at(secs), &public_keys(known), TIMING, generate);
            assert_eq!(has_changed, changes, "at {secs}");
            assert_eq!(keys_in_order(&keys), public_keys(expected), "at {secs}");
        }
    }

    #[test]
    fn next_rotation_time_is_known() {
        let mut keys = WireguardKeys::new(key(1), at(0));
        assert_eq!(keys.due_at(TIMING), Some(at(100)));
        assert!(keys.advance(at(100), &[], TIMING, || key(2)));
        assert_eq!(keys.due_at(TIMING), None, "the new key must be published first");
        assert!(!keys.advance(at(120), &public_keys(&[2]), TIMING, || key(3)));
        assert_eq!(keys.due_at(TIMING), Some(at(130)));
        // If the managers lose the next key, the rotation waits for a new confirmation.
        assert!(!keys.advance(at(131), &public_keys(&[1]), TIMING, || key(3)));
        assert_eq!(keys.due_at(TIMING), None);
    }

    #[test]
    fn keys_are_saved_for_this_user_only() {
        let dir = tempfile::tempdir().unwrap();
        let file = WireguardKeyFile::in_dir(dir.path());
        assert_eq!(file.read(), None);
        let mut keys = WireguardKeys::new(key(1), at(0));
        file.write(&keys).unwrap();
        assert_eq!(file.read(), Some(WireguardKeys::new(key(1), at(0))));
        keys.advance(at(100), &[], TIMING, || key(2));
        file.write(&keys).unwrap();
        assert_eq!(file.read().as_ref(), Some(&keys));
        let mode = std::fs::metadata(&file.0).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        std::fs::write(&file.0, "not JSON").unwrap();
        assert_eq!(file.read(), None);
    }

    #[test]
    fn settle_time_is_at_most_a_tenth_of_the_period() {
        let settle = |secs| KeyTiming::every(Duration::from_secs(secs)).settle.as_secs();
        assert_eq!([43_200, 100].map(settle), [60, 10]);
    }
}
