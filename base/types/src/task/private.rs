//! The errors of tasks as the daemon's log and bug reports have them: without the texts of the user,
//! which can be passwords.

use super::TaskSpec;
use crate::program_output;

/// Stands for a value that can be a password.
pub const HIDDEN: &str = "(hidden)";

/// A shorter value, such as `1` or `-c`, is part of most sentences.
const VALUE_BYTES_MIN: usize = 4;

impl TaskSpec {
    /// An error of a task with this spec, without the output of its programs, and with [`HIDDEN`]
    /// where it quotes a variable, an argument, a label or an option of a driver.
    #[must_use]
    pub fn public_error(&self, error: &str) -> String {
        let labels = self.container.labels.values().map(String::as_str);
        replace_values(program_output::without(error), self.private_values().chain(labels))
    }

    /// A text with [`HIDDEN`] where it quotes a variable, an argument or an option of a driver.
    pub(crate) fn without_values(&self, text: &str) -> String {
        replace_values(text, self.private_values())
    }

    fn private_values(&self) -> impl Iterator<Item = &str> {
        let container = &self.container;
        let variables = container.env.iter().filter_map(|pair| Some(pair.split_once('=')?.1));
        // The first word names the program, unless the user has written a whole command into it.
        let words = container.command.iter().chain(&container.args).enumerate();
        let arguments = words.filter(|(index, word)| *index > 0 || word.contains(' '));
        let checks = container.healthcheck.iter().flat_map(|check| check.test.iter().skip(1));
        let options = (container.mounts.iter().map(|mount| &mount.volume.driver_config.options))
            .chain(self.log_driver.iter().map(|driver| &driver.options))
            .flat_map(|options| options.values());
        // An error can quote one part of mount options such as `username=a,password=b`.
        let option_values = options
            .flat_map(|list| list.split(','))
            .map(|option| option.split_once('=').map_or(option, |(_, value)| value));
        let texts = arguments.map(|(_, word)| word).chain(checks);
        texts.map(String::as_str).chain(variables).chain(option_values)
    }
}

fn replace_values<'v>(text: &str, values: impl Iterator<Item = &'v str>) -> String {
    if text.is_empty() {
        return String::new();
    }
    // Values can overlap, so all are found before any is replaced.
    let mut is_private = vec![false; text.len()];
    for value in values.filter(|value| value.len() >= VALUE_BYTES_MIN) {
        let quoted = format!("{value:?}");
        for form in [value, &quoted[1..quoted.len() - 1]] {
            for (start, _) in text.match_indices(form) {
                is_private[start..start + form.len()].fill(true);
            }
        }
    }
    let mut public = String::new();
    for (index, character) in text.char_indices() {
        if !is_private[index] {
            public.push(character);
        } else if index == 0 || !is_private[index - 1] {
            public.push_str(HIDDEN);
        }
    }
    public
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::container_spec::Mount;

    #[test]
    fn error_loses_output_and_the_values_of_its_spec() {
        let mut spec = TaskSpec::default();
        spec.container.env = ["A=hunter2", "B=ter2é\"x", "C=1", "D"].map(String::from).into();
        spec.container.args = ["redis", "--pass", "swordfish"].map(String::from).into();
        let mut mount = Mount::default();
        mount.volume.driver_config.options.insert("o".into(), "ro,password=letmein".into());
        spec.container.mounts.push(mount);
        for (error, expected) in [
            ("", ""),
            ("unhealthy container: exit code 1: anything", "unhealthy container: exit code 1"),
            ("redis: invalid \"swordfish\"", "redis: invalid \"(hidden)\""),
            ("hunter2é\"x, \"ter2é\\\"x\"", "(hidden), \"(hidden)\""),
            ("cannot set password=letmein", "cannot set password=(hidden)"),
        ] {
            assert_eq!(spec.public_error(error), expected);
        }
        spec.container.args = vec!["redis --pass swordfish".to_owned()];
        assert_eq!(spec.public_error("no redis --pass swordfish"), "no (hidden)");
    }
}
