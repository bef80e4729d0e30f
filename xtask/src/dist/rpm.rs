//! The RPM package, which `rpmbuild` creates from `deploy/rpm/swarmd.spec`.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;

use super::{NAME, Release, output};
use crate::build;

/// Packs the tree `root`. `version` is the one that rpm compares, and can contain the commit. The
/// file name only has the version of the release, so that it is predictable.
pub(super) fn pack(
    root: &Path,
    output_dir: &Path,
    version: &str,
    release: &Release,
) -> Result<PathBuf> {
    let name = format!("{NAME}-{}.{}.rpm", release.version, release.architecture);
    let work_dir = root.with_extension("rpmbuild");
    // In rpm's notation, `w6.xzdio` is xz at level 6, and `w0.gzdio` is gzip without compression.
    let payload = match release.compression {
        0 => "w0.gzdio".to_owned(),
        level => format!("w{level}.xzdio"),
    };
    let mut rpmbuild = Command::new("rpmbuild");
    // Only the binary package is built, and this machine need not manage its packages with rpm.
    rpmbuild.args(["-bb", "--quiet", "--nodeps", "--target"]);
    rpmbuild.arg(format!("{}-linux", release.architecture));
    for definition in [
        format!("package_version {version}"),
        format!("package_files {}", root.display()),
        format!("sources {}", build::root().display()),
        format!("_topdir {}", work_dir.display()),
        format!("_rpmdir {}", output_dir.display()),
        format!("_rpmfilename {name}"),
        format!("_binary_payload {payload}"),
    ] {
        rpmbuild.args(["--define", &definition]);
    }
    rpmbuild.env("SOURCE_DATE_EPOCH", release.time.to_string());
    // Capturing the output keeps rpmbuild quiet unless it fails.
    output(rpmbuild.arg(build::root().join("deploy/rpm/swarmd.spec")))?;
    std::fs::remove_dir_all(work_dir)?;
    Ok(output_dir.join(name))
}
