//! Checks the tools of a release before its long build. A tiny program takes the way of the real
//! ones, with the same options of cargo: it is compiled, linked, stripped and run.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};

use super::{Release, remove_dir_if_exists, target_directory, tree};
use crate::build::{self, output};
use crate::{cross, packages};

/// With `rust-version`, cargo refuses a compiler that is too old for the real programs.
const MANIFEST: &str = concat!(
    "[workspace]\n[package]\nname = 'probe'\nedition = '2024'\nrust-version = '",
    env!("CARGO_PKG_RUST_VERSION"),
    "'\n"
);

/// It calls the C library for mathematics, which Debian 12 on Arm cannot link for x86-64.
const SOURCE: &str = r#"fn main() { print!("{}", std::hint::black_box(8_f64).log2()); }"#;
const EXPECTED_OUTPUT: &str = "3";

/// Installs all that the build and the packing of a release need, and fails unless it works.
pub(super) fn check(release: &Release) -> Result<()> {
    let architecture = &release.architecture;
    let directory = target_directory()?.join(format!("probe-{architecture}"));
    let result = try_tools(release, &directory, SOURCE);
    remove_dir_if_exists(&directory)?;
    result.with_context(|| format!("this machine cannot build programs for {architecture}"))
}

fn try_tools(release: &Release, directory: &Path, source: &str) -> Result<()> {
    release.tools().try_for_each(packages::require)?;
    let manifest = directory.join("Cargo.toml");
    tree::create(&manifest, MANIFEST.as_bytes(), 0o644)?;
    tree::create(&directory.join("src/main.rs"), source.as_bytes(), 0o644)?;
    let mut cargo = build::cargo_with_progress("build");
    cargo.arg("--manifest-path").arg(manifest).env("CARGO_TARGET_DIR", directory);
    if release.is_foreign() {
        cross::select(&mut cargo)?;
    }
    let built =
        build::executables(&mut cargo).context("failed to compile and link a tiny program")?;
    let stripped = directory.join("stripped");
    let mut strip = Command::new(release.tool("objcopy"));
    output(
        strip
            .arg("--strip-all")
            .arg(build::programs_directory(&built)?.join("probe"))
            .arg(&stripped),
    )?;
    let printed = output(&mut release.command(&stripped)?)?;
    ensure!(
        printed == EXPECTED_OUTPUT,
        "a tiny program has printed {printed:?} instead of {EXPECTED_OUTPUT:?}"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::temp_dir::TempDir;

    #[test]
    fn tiny_program_must_link_and_run() {
        let native = Release::new(std::env::consts::ARCH).unwrap();
        let release = Release { is_archive_only: true, ..native };
        let directory = TempDir::new("probe");
        try_tools(&release, &directory.join("working"), SOURCE).unwrap();
        for (name, source, problem) in [
            ("link", r#"#[link(name = "absent")] unsafe extern "C" {} fn main() {}"#, "and link"),
            ("run", "fn main() {}", "has printed"),
        ] {
            let error = try_tools(&release, &directory.join(name), source).unwrap_err();
            assert!(error.to_string().contains(problem), "{error:#}");
        }
    }

    #[test]
    fn pages_name_the_version_of_rust() {
        let expected = concat!("Rust ", env!("CARGO_PKG_RUST_VERSION"), " or later");
        for page in ["README.md", "docs/howto/first-cluster.md"] {
            let text = std::fs::read_to_string(build::root().join(page)).unwrap();
            assert!(text.contains(expected), "{page} lacks {expected:?}");
        }
    }
}
