//! The command line of `dist`.

use anyhow::{Result, bail};

use super::{ARCHITECTURES, Release};
use crate::build::BIN_DIR_VAR;

const NATIVE: &str = std::env::consts::ARCH;

#[derive(Default)]
pub(super) struct Options<'a> {
    /// That of this machine comes first, because the other one takes its help from those programs.
    pub(super) architectures: Vec<&'a str>,
    pub(super) output: Option<&'a str>,
    pub(super) is_quick: bool,
    is_archive_only: bool,
}

impl<'a> Options<'a> {
    pub(super) fn parse(words: &[&'a str]) -> Result<Self> {
        let mut options = Self::default();
        for &word in words {
            match word {
                _ if word.starts_with("--output=") => {
                    options.output = word.strip_prefix("--output=")
                }
                "--archive" => options.is_archive_only = true,
                "--quick" => options.is_quick = true,
                _ if ARCHITECTURES.contains(&word) => options.architectures.push(word),
                _ => bail!(
                    "unknown option {word:?}: valid are x86_64, aarch64, --archive, --quick and --output=DIRECTORY"
                ),
            }
        }
        if options.architectures.is_empty() {
            options.architectures.push(NATIVE);
        }
        options.architectures.sort_by_key(|architecture| *architecture != NATIVE);
        options.architectures.dedup();
        Ok(options)
    }

    /// The settings of the build for one of the architectures.
    pub(super) fn release(&self, architecture: &str) -> Result<Release> {
        let mut release = Release::new(architecture)?;
        release.is_quick = self.is_quick;
        release.is_archive_only = self.is_archive_only || self.is_quick;
        // A trial runs the demo on this machine, so it is not worth a second build.
        release.has_demo = !(self.is_quick && release.is_foreign());
        // The variable usually names the large programs of the tests.
        if self.is_quick || std::env::var_os(BIN_DIR_VAR).is_some() {
            release.compression = 1;
        }
        Ok(release)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_architecture_is_built_once_and_that_of_this_machine_first() {
        assert_eq!(Options::parse(&["--quick"]).unwrap().architectures, [NATIVE]);
        let options = Options::parse(&["aarch64", "--quick", "x86_64", "aarch64"]).unwrap();
        let [first, second] = options.architectures[..] else { panic!("there are two") };
        assert_eq!(first, NATIVE);
        assert!(options.release(first).unwrap().has_demo);
        let foreign = options.release(second).unwrap();
        assert!(foreign.is_archive_only && !foreign.has_demo);
        assert!(Options::parse(&["arm64"]).is_err());
    }
}
