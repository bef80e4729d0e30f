//! `dist --quick`: gives the unoptimized programs of the demo their own version.
//!
//! `swarmctl upgrade` keeps a node that already has the version of the release, so it would not
//! replace these programs with an optimized build of the same commit. The packed copies therefore
//! report `1.2.3+q1a2b3c4` instead of `1.2.3+1a2b3c4d`. The text is replaced in the files, which
//! needs no compiler, but must keep its length.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};

use super::Release;
use crate::build::output;

pub(super) const WARNING: &str = "\
warning: these programs are not optimized, so they are slow and need more memory. To replace them,
repeat this command with --archive instead of --quick, and run `target/dist/swarmctl upgrade`.";

/// The programs that contain the commit.
const VERSIONED_PROGRAMS: [&str; 2] = ["swarmd", "swarmctl"];

/// Fails for the programs of a tagged release, whose version has no room for the mark.
pub(super) fn check_version(directory: &Path, release: &Release) -> Result<()> {
    marked_version(&read_version(&directory.join("swarmd"), release)?).map(drop)
}

/// Changes the version of the programs in `directory`.
pub(super) fn mark_programs(directory: &Path, release: &Release) -> Result<()> {
    for name in VERSIONED_PROGRAMS {
        let program = directory.join(name);
        let old = read_version(&program, release)?;
        let new = marked_version(&old)?;
        let script = format!("s/{}/{new}/g", old.replace('.', r"\."));
        output(Command::new("sed").env("LC_ALL", "C").args(["-i", &script]).arg(&program))?;
        ensure!(
            read_version(&program, release)? == new,
            "failed to change the version of {name} to {new}"
        );
    }
    Ok(())
}

fn read_version(program: &Path, release: &Release) -> Result<String> {
    let line = output(release.command(program)?.arg("--version"))?;
    Ok(line.split_whitespace().nth(1).context("a program prints its name and version")?.to_owned())
}

fn marked_version(version: &str) -> Result<String> {
    let (number, commit) = version.split_once('+').with_context(|| {
        format!("--quick cannot pack the release {version}: download it, or use --archive")
    })?;
    let mut marked = format!("{number}+q{commit}");
    marked.pop();
    Ok(marked)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::build::BIN_DIR_VAR;
    use crate::temp_dir::TempDir;

    #[test]
    fn marked_version_has_the_same_length() {
        assert_eq!(marked_version("1.2.3+1a2b3c4d").unwrap(), "1.2.3+q1a2b3c4");
        assert!(marked_version("1.2.3").unwrap_err().to_string().contains("use --archive"));
    }

    #[test]
    fn quick_programs_never_have_the_version_of_an_optimized_build() {
        let built = std::env::var_os(BIN_DIR_VAR).expect("`cargo xtask test` runs this test");
        let copies = TempDir::new("quick");
        // A file that this process writes could be open in a child of another test, and so be busy.
        output(Command::new("cp").current_dir(built).args(VERSIONED_PROGRAMS).arg(&copies.path))
            .unwrap();
        let release = Release::new(std::env::consts::ARCH).unwrap();
        let version = read_version(&copies.join("swarmd"), &release).unwrap();
        let result = mark_programs(&copies.path, &release);
        let Ok(expected) = marked_version(&version) else {
            return assert!(result.is_err(), "a tagged release is refused");
        };
        result.unwrap();
        for name in VERSIONED_PROGRAMS {
            assert_eq!(read_version(&copies.join(name), &release).unwrap(), expected);
        }
    }
}
