//! Decides whether lints stop a build.
//!
//! Each release of Rust adds lints, and some of them are errors by default. The code is only known
//! to pass those of the workspace's `rust-version`, which the workflows pin.

use std::process::Command;

pub(crate) const CLIPPY: &str = "clippy-driver";

/// The version of Rust whose lints the code passes, such as `1.100`.
pub(crate) const RUST_VERSION: &str = env!("CARGO_PKG_RUST_VERSION");

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lints {
    /// A warning fails `cargo xtask test`.
    Enforced,
    /// All lints are warnings, and stop nothing.
    Shown,
}

impl Lints {
    /// The treatment for the installed clippy, or `None` if there is none.
    pub(crate) fn of_installed_clippy() -> Option<Self> {
        let output = Command::new(CLIPPY).arg("--version").output().ok()?;
        output.status.success().then(|| Self::of(&String::from_utf8_lossy(&output.stdout)))
    }

    /// For Rust 1.100, `clippy_version` is like `clippy 0.1.100 (20ddd0171 2026-11-25)`.
    fn of(clippy_version: &str) -> Self {
        let number = clippy_version.split_whitespace().nth(1);
        if number == Some(&format!("0.{RUST_VERSION}")) { Self::Enforced } else { Self::Shown }
    }

    /// Configures a command that runs clippy. `RUSTFLAGS` would replace the workspace's own flags.
    pub(crate) fn apply(self, command: &mut Command) {
        if self == Self::Shown {
            command.env("CLIPPY_ARGS", "--cap-lints=warn");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::temp_dir::TempDir;

    #[test]
    fn only_lints_of_the_pinned_compiler_are_enforced() {
        assert_eq!(Lints::of(&format!("clippy 0.{RUST_VERSION} (a b)\n")), Lints::Enforced);
        assert_eq!(Lints::of(&format!("clippy 0.{RUST_VERSION}0 (a b)\n")), Lints::Shown);
        let action = include_str!("../../.github/actions/tools/action.yml");
        for command in ["toolchain install", "default"] {
            assert!(action.contains(&format!("rustup {command} {RUST_VERSION}.")), "{command}");
        }
    }

    #[test]
    fn lint_that_is_an_error_by_default_does_not_stop_a_newer_compiler() {
        let directory = TempDir::new("lints");
        std::fs::write(directory.join("a.rs"), "pub fn f(a: u8) -> bool { a == a }").unwrap();
        for lints in [Lints::Enforced, Lints::Shown] {
            let mut clippy = Command::new(CLIPPY);
            clippy.args(["--crate-type=lib", "--emit=metadata", "a.rs"]);
            lints.apply(clippy.current_dir(&directory.path));
            let output = clippy.output().unwrap();
            let errors = String::from_utf8_lossy(&output.stderr);
            assert!(errors.contains("eq_op"), "{errors}");
            assert_eq!(output.status.success(), lints == Lints::Shown, "{errors}");
        }
    }
}
