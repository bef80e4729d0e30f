//! Variables that are not set. Published files have optional ones, so that is usually a warning.
//!
//! It is an error if the last deployment had a value for the variable, as in a checkout that lacks
//! `.env`, if a password would be empty, and if the `$` is within a word, as in `ab$cd`.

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
        } else if is_password(&origin.path, text, name) {
            let message = format!(
                "variable {name} is not set, so a password would be empty: set it, as in .env, or \
                 write ${{{name}:-}} if it may be empty"
            );
            self.report_changed_value(&origin.position, &origin.path, &message);
        } else {
            let message = format!("variable {name} is not set: it is replaced by an empty text");
            self.warning_at(&origin, message);
            self.note_unset(origin, name);
        }
    }
}

/// Whether a variable in the value `text` of the key at `path` protects a program. That of a mail
/// server only lets a program in, and one in the default of another variable is optional.
fn is_password(path: &str, text: &str, name: &str) -> bool {
    let key = path.rsplit('.').next().unwrap_or_default();
    let is_reference = |before: &&str| before.ends_with('$') || before.ends_with("${");
    let mut prefixes = text.match_indices(name).map(|(start, _)| &text[..start]);
    let before = prefixes.find(is_reference).unwrap_or_default();
    let option = before.split_whitespace().rfind(|word| word.contains(char::is_alphanumeric));
    let names = format!("{key} {} {name}", option.unwrap_or_default()).to_ascii_uppercase();
    let mut words = names.split(|character: char| !character.is_ascii_alphanumeric());
    let is_in_url = text.contains(&format!(":${{{name}}}@"));
    let is_given_to_program =
        [".environment.", ".command", ".entrypoint"].iter().any(|part| path.contains(part));
    is_given_to_program
        && !(before.ends_with("-${") || names.contains("MAIL") || names.contains("SMTP"))
        && (is_in_url
            || key.ends_with("_PWD")
            || words.any(|word| {
                word.contains("PASSW") || matches!(word, "PASS" | "REQUIREPASS" | "SECRET")
            }))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_passwords_that_protect_a_program_are_required() {
        for (key, text, name, expected) in [
            ("environment.POSTGRES_PASSWORD", "${PW}", "PW", true),
            ("environment.0", "MYSQL_ROOT_PASSWORD=$ROOT", "ROOT", true),
            ("environment.URL", "postgres://app:${DB_PASS}@db", "DB_PASS", true),
            ("environment.URL", "postgres://app:${X}@db", "X", true),
            ("environment.MYSQL_PWD", "${X}", "X", true),
            ("command", "redis-server --requirepass \"${KEY}\"", "KEY", true),
            ("environment.JWT_SECRET", "${JWT}", "JWT", true),
            ("command", "serve --password x --name ${NAME}", "NAME", false),
            ("environment.SMTP_PASSWORD", "${SMTP_PASSWORD}", "SMTP_PASSWORD", false),
            ("environment.PASSWORD", "${OWN:-${DB_PASSWORD}}", "DB_PASSWORD", false),
            ("environment.BYPASS", "${BYPASS}", "BYPASS", false),
            ("labels.hint", "${PASSWORD}", "PASSWORD", false),
        ] {
            assert_eq!(is_password(&format!("services.db.{key}"), text, name), expected, "{text}");
        }
    }
}
