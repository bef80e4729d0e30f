//! Variables that are not set. Published files have optional ones, so that is usually a warning.
//!
//! It is an error if the last deployment had a value for the variable, as in a checkout that lacks
//! `.env`, and if the `$` is within a word, as in the password `ab$cd`.

use std::collections::BTreeSet;

use types::stack::fingerprint;

use crate::context::Context;
use crate::problem::Origin;

/// The variables that the files have needed so far.
#[derive(Default)]
pub(crate) struct VariableUses {
    /// The fingerprints of the names of those that have a value.
    with_value: BTreeSet<u32>,
    /// The uses of those that have lost their value since the last deployment.
    lost: Vec<(Origin, String)>,
}

impl Context<'_> {
    pub(crate) fn note_value(&self, name: &str, value: &str) {
        if !value.is_empty() {
            self.values.borrow_mut().with_value.insert(fingerprint(name));
        }
    }

    pub(crate) fn note_unset(&self, origin: Origin, name: &str) {
        if self.input.deployed.variables.contains(&fingerprint(name)) {
            self.values.borrow_mut().lost.push((origin, name.to_owned()));
        }
    }

    /// Reports a variable in the value `text` that is neither set nor has a default.
    pub(crate) fn report_unset(&self, origin: Origin, text: &str, name: &str) {
        let follows_word = |(index, _)| text[..index].ends_with(char::is_alphanumeric);
        if text.match_indices(&format!("${name}")).any(follows_word) {
            // The name stays out of the message, because it can be the rest of a password.
            let message = "the value would lose a \"$\" and the word after it, because no such \
                           variable is set: write $$ for a plain $, or ${NAME:-} for a variable \
                           that may be missing";
            self.report_changed_value(&origin.position, &origin.path, message);
        } else {
            let message = format!("variable {name} is not set: it is replaced by an empty text");
            self.warning_at(&origin, message);
            self.note_unset(origin, name);
        }
    }
}

/// Reports the variables that have lost their values, and returns the fingerprints of those with one.
/// `disabled` has the keys of the services whose profiles are not enabled.
pub(crate) fn check(context: &Context, disabled: &[&str]) -> BTreeSet<u32> {
    let VariableUses { mut with_value, lost } = context.values.take();
    for (origin, name) in lost {
        // A service of another profile stays as it is, so its next deployment needs the value.
        if disabled.iter().any(|key| origin.path.starts_with(&format!("services.{key}."))) {
            with_value.insert(fingerprint(&name));
        } else {
            let message = format!(
                "variable {name} is not set, but had a value in the last deployment: set it again, \
                 as in .env, or write ${{{name}:-}} if it may be empty"
            );
            context.error_at(&origin, message);
        }
    }
    with_value
}
