//! Flags whose values are the names of the variants of a setting.

use std::ffi::OsStr;

use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};
use clap::{Arg, Command, Error};

/// Parses a name into its value. The help lists the names in this order.
#[derive(Clone)]
pub(super) struct Choices<T: 'static>(pub(super) &'static [(&'static str, T)]);

impl<T: Copy + Send + Sync + 'static> TypedValueParser for Choices<T> {
    type Value = T;

    fn parse_ref(&self, command: &Command, flag: Option<&Arg>, text: &OsStr) -> Result<T, Error> {
        let names = PossibleValuesParser::new(self.0.iter().map(|(name, _)| *name));
        // The error lists the names even if the text is not valid UTF-8.
        let name = names.parse(command, flag, text.to_string_lossy().into_owned().into())?;
        let found = self.0.iter().find(|(known, _)| known.eq_ignore_ascii_case(&name));
        Ok(found.expect("clap only accepts these names").1)
    }

    fn possible_values(&self) -> Option<Box<dyn Iterator<Item = PossibleValue> + '_>> {
        Some(Box::new(self.0.iter().map(|(name, _)| PossibleValue::new(*name))))
    }
}
