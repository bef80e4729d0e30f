//! The format version in a stored file, which lets later releases change the format.

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

/// A field with the format version of a file. It is written as `CURRENT`, and reading a higher
/// version fails. Files without this field have version 1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FormatVersion<const CURRENT: u32>;

impl<const CURRENT: u32> Serialize for FormatVersion<CURRENT> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_u32(CURRENT)
    }
}

impl<'de, const CURRENT: u32> Deserialize<'de> for FormatVersion<CURRENT> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let found = u32::deserialize(deserializer)?;
        if found <= CURRENT {
            return Ok(Self);
        }
        Err(de::Error::custom(format_args!(
            "it has format {found}, but this version supports up to {CURRENT}: install a newer version"
        )))
    }
}
