//! Selects the crates that are compiled incrementally.
//!
//! Incremental compilation makes the build after an edit several times faster, but adds a quarter
//! to the first build of a crate. A user who runs the demo and the tests once would only pay for it.
//! Cargo's own setting cannot change later without a rebuild of the whole workspace. So the script
//! `incremental.sh` runs between cargo and the compiler, and adds the option for each crate that
//! is compiled again.

use std::process::Command;

use crate::build;

/// Names a program through which cargo runs the compiler. A change of it rebuilds nothing.
const WRAPPER_VAR: &str = "RUSTC_WRAPPER";

#[derive(Clone, Copy, Debug)]
pub(crate) enum Incremental {
    /// A crate is compiled incrementally from its second build on.
    Rebuilds,
    /// The first build is incremental too, because an edit is likely to follow.
    Always,
}

impl Incremental {
    /// Configures a cargo command, unless it runs in CI or the user has made an own choice.
    pub(crate) fn apply(self, cargo: &mut Command) {
        let is_set = |name| std::env::var_os(name).is_some();
        if !build::is_ci() && !is_set("CARGO_INCREMENTAL") && !is_set(WRAPPER_VAR) {
            self.set_wrapper(cargo);
        }
    }

    fn set_wrapper(self, cargo: &mut Command) {
        let mode = match self {
            Self::Rebuilds => "rebuilds",
            Self::Always => "always",
        };
        cargo.env(WRAPPER_VAR, build::root().join("xtask/src/incremental.sh"));
        cargo.env("SWARM_INCREMENTAL", mode);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lints::CLIPPY;
    use crate::temp_dir::TempDir;

    /// Builds the package in `directory`, and returns whether it has an incremental cache.
    fn build_leaves_cache(directory: &TempDir, mode: Incremental) -> bool {
        let mut cargo = build::cargo("build");
        cargo.arg("--offline").current_dir(&directory.path).env(build::WRAPPER_VAR, CLIPPY);
        cargo.env("CARGO_TARGET_DIR", directory.join("target")).env("CARGO_INCREMENTAL", "0");
        mode.set_wrapper(&mut cargo);
        build::output(&mut cargo).unwrap();
        std::fs::read_dir(directory.join("target/debug/incremental")).unwrap().next().is_some()
    }

    #[test]
    fn compiler_gets_variables_with_hyphens() {
        let mut wrapper = Command::new(build::root().join("xtask/src/incremental.sh"));
        wrapper.args(["printenv", "CARGO_BIN_EXE_a-b"]).env("CARGO_BIN_EXE_a-b", "path");
        assert_eq!(wrapper.output().unwrap().stdout, b"path\n");
    }

    #[test]
    fn only_edited_or_selected_crates_are_compiled_incrementally() {
        let directory = TempDir::new("incremental builds");
        let manifest = "[package]\nname = \"a-b\"\nedition = \"2024\"\n\
                        [lib]\npath = \"a.rs\"\n[workspace]\n";
        std::fs::write(directory.join("Cargo.toml"), manifest).unwrap();
        std::fs::write(directory.join("a.rs"), "").unwrap();
        assert!(!build_leaves_cache(&directory, Incremental::Rebuilds));
        assert!(!build_leaves_cache(&directory, Incremental::Always), "nothing is compiled again");

        std::fs::write(directory.join("a.rs"), "pub fn edited() {}").unwrap();
        assert!(build_leaves_cache(&directory, Incremental::Rebuilds));

        std::fs::remove_dir_all(directory.join("target")).unwrap();
        assert!(build_leaves_cache(&directory, Incremental::Always));
    }
}
