//! Values that specs contain as text.

pub mod cpus;
pub mod duration;
pub mod escape;
pub mod file;
pub mod program_output;
pub mod similar;
pub mod size;

use std::cmp::Ordering;
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A value that specs contain as [`Text`].
pub trait Value: FromStr<Err: Clone> + Clone {
    /// The canonical spelling that is stored for a valid text. Without it, another spelling of the
    /// same value in a request would look like a change, and replace all tasks.
    fn spelling(text: String) -> String {
        text
    }
}

/// A text of the user with its value, which is parsed once.
///
/// The control API rejects an invalid text. The store and messages can contain one nevertheless,
/// for example from another release. It is kept, and only code that needs its value fails.
#[derive(Clone, derive_more::Debug, derive_more::Deref, derive_more::Display)]
#[debug("{text:?}")]
#[display("{text}")]
pub struct Text<T: Value> {
    #[deref(forward)]
    text: String,
    value: Result<T, T::Err>,
}

impl<T: Value> Text<T> {
    /// The value, or the reason why the text is invalid.
    pub fn value(&self) -> Result<&T, &T::Err> {
        self.value.as_ref()
    }

    /// Like [`Self::value`], but `None` for an empty text, which selects a default.
    pub fn optional(&self) -> Result<Option<&T>, &T::Err> {
        if self.is_empty() { Ok(None) } else { self.value().map(Some) }
    }
}

impl<T: Value> From<String> for Text<T> {
    fn from(text: String) -> Self {
        let value = text.parse::<T>();
        let text = match value {
            Ok(_) => T::spelling(text),
            Err(_) => text,
        };
        Self { text, value }
    }
}

impl<T: Value> From<&str> for Text<T> {
    fn from(text: &str) -> Self {
        text.to_owned().into()
    }
}

impl<T: Value> Default for Text<T> {
    fn default() -> Self {
        String::new().into()
    }
}

impl<T: Value> PartialEq for Text<T> {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

impl<T: Value> Eq for Text<T> {}

impl<T: Value> PartialEq<&str> for Text<T> {
    fn eq(&self, other: &&str) -> bool {
        self.text == *other
    }
}

impl<T: Value> Ord for Text<T> {
    fn cmp(&self, other: &Self) -> Ordering {
        self.text.cmp(&other.text)
    }
}

impl<T: Value> PartialOrd for Text<T> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<T: Value> Serialize for Text<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.text.serialize(serializer)
    }
}

impl<'de, T: Value> Deserialize<'de> for Text<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer).map(Self::from)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::container_spec::Signal;

    #[test]
    fn invalid_texts_are_kept() {
        for (text, stored, is_valid) in [
            ("term", "SIGTERM", true),
            ("15", "15", true),
            ("sigNew", "sigNew", false),
            ("", "", false),
        ] {
            let signal = Text::<Signal>::from(text);
            assert_eq!(signal, stored);
            assert_eq!(signal.value().is_ok(), is_valid, "{text}");
            let json = serde_json::to_string(&signal).unwrap();
            assert_eq!(json, format!("{stored:?}"));
            assert_eq!(serde_json::from_str::<Text<Signal>>(&json).unwrap(), signal);
        }
        assert_eq!(Text::<Signal>::default().optional(), Ok(None));
    }
}
