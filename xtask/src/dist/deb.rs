//! The Debian package. It is built with `dpkg-deb` only, because debhelper expects a source package.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;

use super::{NAME, Release, output, tree};
use crate::build;

/// The maintainer scripts and the list of configuration files, which are in `deploy/debian`.
const CONTROL_FILES: [&str; 5] = ["preinst", "postinst", "prerm", "postrm", "conffiles"];

/// Debian requires an address. It is a placeholder, because the project has no mailing list.
const MAINTAINER: &str = "Swarm maintainers <maintainers@swarm.invalid>";

/// Packs the tree `files` into a package in `directory`. `version` is the one that dpkg compares.
pub(super) fn build(
    files: &Path,
    directory: &Path,
    version: &str,
    release: &Release,
) -> Result<PathBuf> {
    let architecture = release.debian_architecture()?;
    let docs = files.join("usr/share/doc").join(NAME);
    tree::copy("deploy/debian/copyright", &docs.join("copyright"), 0o644)?;
    let project_changelog = docs.join("CHANGELOG.md");
    tree::copy("CHANGELOG.md", &project_changelog, 0o644)?;
    let time = format!("@{}", release.time);
    let date = output(Command::new("date").args(["-u", "-R", "-d", &time]))?;
    let entry = format!(
        "{NAME} ({version}) unstable; urgency=medium\n\n  * See CHANGELOG.md.gz.\n\n -- {MAINTAINER}  {date}"
    );
    let debian_changelog = docs.join("changelog");
    tree::create(&debian_changelog, entry.as_bytes(), 0o644)?;
    build::run(Command::new("gzip").arg("-n9").args([project_changelog, debian_changelog]))?;
    let overrides = files.join("usr/share/lintian/overrides").join(NAME);
    tree::copy("deploy/debian/lintian-overrides", &overrides, 0o644)?;

    for name in CONTROL_FILES {
        let mode = if name == "conffiles" { 0o644 } else { 0o755 };
        let to = files.join("DEBIAN").join(name);
        tree::copy(Path::new("deploy/debian").join(name), &to, mode)?;
    }
    let control = std::fs::read_to_string(build::root().join("deploy/debian/control"))?;
    let size = output(Command::new("du").args(["-k", "-s", "--apparent-size"]).arg(files))?;
    let size = size.split_whitespace().next().unwrap_or("0");
    let control = control
        .replace("@VERSION@", version)
        .replace("@MAINTAINER@", MAINTAINER)
        .replace("@ARCHITECTURE@", architecture)
        .replace("@SIZE@", size);
    tree::create(&files.join("DEBIAN/control"), control.as_bytes(), 0o644)?;
    // The package also lists the checksums of its files, for `dpkg --verify`.
    let sums = "find etc usr -type f -print0 | LC_ALL=C sort -z | xargs -0 md5sum > DEBIAN/md5sums";
    build::run(Command::new("sh").args(["-ec", sums]).current_dir(files))?;

    let package = directory.join(format!("{NAME}_{}_{architecture}.deb", release.version));
    let mut dpkg = Command::new("dpkg-deb");
    dpkg.arg("--root-owner-group")
        .args(match release.compression {
            0 => ["-Znone".to_owned(), "-z0".to_owned()],
            level => ["-Zxz".to_owned(), format!("-z{level}")],
        })
        .arg("--build")
        .args([files, &package])
        .env("SOURCE_DATE_EPOCH", release.time.to_string())
        // The result of xz depends on the number of threads.
        .env("DPKG_DEB_THREADS_MAX", "1");
    build::run(dpkg.stdout(std::process::Stdio::null()))?;
    Ok(package)
}
