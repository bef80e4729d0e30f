//! The Debian package. It is built with `dpkg-deb` alone, because debhelper needs a source package.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::Result;

use super::tree::{self, FILE_MODE, PROGRAM_MODE};
use super::{NAME, Release, output};
use crate::build;

/// The maintainer scripts and the list of configuration files, which are in `deploy/debian`.
const CONTROL_FILES: [&str; 5] = ["preinst", "postinst", "prerm", "postrm", "conffiles"];

/// Debian requires an address. It is a placeholder, because the project has no mailing list.
const MAINTAINER: &str = "Swarm maintainers <maintainers@swarm.invalid>";

/// Packs the tree `root`. `version` is the one that dpkg compares, and can contain the commit. The
/// file name only has the version of the release, so that it is predictable.
pub(super) fn pack(
    root: &Path,
    output_dir: &Path,
    version: &str,
    release: &Release,
) -> Result<PathBuf> {
    let architecture = release.debian_architecture()?;
    write_documentation(root, version, release)?;
    write_control_files(root, version, architecture)?;
    let package = output_dir.join(format!("{NAME}_{}_{architecture}.deb", release.version));
    let compressor = if release.compression == 0 { "-Znone" } else { "-Zxz" };
    let mut dpkg = Command::new("dpkg-deb");
    dpkg.args(["--root-owner-group", compressor, &format!("-z{}", release.compression)]);
    dpkg.arg("--build").args([root, &package]);
    // The result of xz depends on the number of threads, so only a fixed one is reproducible.
    dpkg.env("SOURCE_DATE_EPOCH", release.time.to_string()).env("DPKG_DEB_THREADS_MAX", "1");
    build::run(dpkg.stdout(Stdio::null()))?;
    Ok(package)
}

fn write_documentation(root: &Path, version: &str, release: &Release) -> Result<()> {
    let docs = root.join("usr/share/doc").join(NAME);
    tree::copy("deploy/debian/copyright", &docs.join("copyright"), FILE_MODE)?;
    let project_changelog = docs.join("CHANGELOG.md");
    tree::copy("CHANGELOG.md", &project_changelog, FILE_MODE)?;
    let rfc_2822_date = release.format_time("-R")?;
    let heading = format!("{NAME} ({version}) unstable; urgency=medium");
    let signature = format!("-- {MAINTAINER}  {rfc_2822_date}");
    let entry = format!("{heading}\n\n  * See CHANGELOG.md.gz.\n\n {signature}\n");
    let debian_changelog = docs.join("changelog");
    tree::create(&debian_changelog, entry.as_bytes(), FILE_MODE)?;
    tree::gzip(&project_changelog)?;
    tree::gzip(&debian_changelog)?;
    let overrides = root.join("usr/share/lintian/overrides").join(NAME);
    tree::copy("deploy/debian/lintian-overrides", &overrides, FILE_MODE)
}

fn write_control_files(root: &Path, version: &str, architecture: &str) -> Result<()> {
    for name in CONTROL_FILES {
        let mode = if name == "conffiles" { FILE_MODE } else { PROGRAM_MODE };
        tree::copy(Path::new("deploy/debian").join(name), &root.join("DEBIAN").join(name), mode)?;
    }
    let template = std::fs::read_to_string(build::root().join("deploy/debian/control"))?;
    let disk_usage = output(Command::new("du").args(["-k", "-s", "--apparent-size"]).arg(root))?;
    let size_kib = disk_usage.split_whitespace().next().unwrap_or("0");
    let control = template
        .replace("@VERSION@", version)
        .replace("@MAINTAINER@", MAINTAINER)
        .replace("@ARCHITECTURE@", architecture)
        .replace("@SIZE@", size_kib);
    tree::create(&root.join("DEBIAN/control"), control.as_bytes(), FILE_MODE)?;
    // The package also lists the checksums of its files, for `dpkg --verify`.
    let script =
        "find etc usr -type f -print0 | LC_ALL=C sort -z | xargs -0 md5sum > DEBIAN/md5sums";
    build::run(Command::new("sh").args(["-ec", script]).current_dir(root))
}
