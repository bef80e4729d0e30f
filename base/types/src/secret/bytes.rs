//! Sensitive bytes: keys, and the content of secrets and configs.

use std::sync::Arc;

use zeroize::Zeroizing;

/// Bytes that are wiped on drop. Their `Debug` output contains only the length.
#[derive(Clone, Default, PartialEq, Eq, derive_more::Debug)]
#[debug("<{} bytes>", self.len())]
pub struct SecretBytes(Arc<Zeroizing<Vec<u8>>>);

impl SecretBytes {
    /// Takes ownership of the bytes, so that no copy remains.
    #[must_use]
    pub fn new(bytes: Vec<u8>) -> Self {
        Self(Arc::new(Zeroizing::new(bytes)))
    }

    pub fn bytes(&self) -> &[u8] {
        &self.0
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::SecretBytes;

    #[test]
    fn debug_output_omits_content() {
        let payload = SecretBytes::new(b"hunter2".to_vec());
        assert_eq!(format!("{payload:?}"), "<7 bytes>");
    }
}
