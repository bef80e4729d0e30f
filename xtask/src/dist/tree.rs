//! The installed files and their paths, below `/usr/local` or in a package.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};

use super::{PROGRAMS, Release, help, output};
use crate::build;

/// Directories that depend on how the files are installed.
pub(super) struct Layout {
    /// Directory of `bin` and `share`.
    prefix: &'static str,
    /// Directory for `systemd`, `sysctl.d` and `modules-load.d`.
    system: &'static str,
    /// Directory for the completions of zsh.
    zsh: &'static str,
}

impl Layout {
    /// Installed by `deploy/install.sh`.
    pub(super) const LOCAL: Self =
        Self { prefix: "usr/local", system: "etc", zsh: "usr/local/share/zsh/site-functions" };

    /// Installed by the Debian package.
    pub(super) const DEBIAN: Self =
        Self { prefix: "usr", system: "usr/lib", zsh: "usr/share/zsh/vendor-completions" };

    /// Installed by the RPM package.
    pub(super) const RPM: Self = Self { zsh: "usr/share/zsh/site-functions", ..Self::DEBIAN };
}

/// Writes all files that a machine needs to run the daemon below `root`.
pub(super) fn write(
    root: &Path,
    programs: &Path,
    layout: &Layout,
    release: &Release,
) -> Result<()> {
    let Layout { prefix, system, .. } = layout;
    for name in PROGRAMS {
        copy(programs.join(name), &root.join(prefix).join("bin").join(name), 0o755)?;
    }
    let share = root.join(prefix).join("share");
    let date =
        output(Command::new("date").args(["-u", "+%F", "-d", &format!("@{}", release.time)]))?;
    for (program, man_section) in [("swarmd", 8), ("swarmctl", 1)] {
        let pages = help::man_pages(release, &programs.join(program), man_section, date.trim())?;
        for (name, page) in pages {
            let path = share.join(format!("man/man{man_section}")).join(name);
            create(&path, page.as_bytes(), 0o644)?;
            build::run(Command::new("gzip").arg("-n9").arg(&path))?;
        }
    }
    let options = help::daemon_options(release, &programs.join("swarmd"))?;
    create(&root.join("etc/default/swarmd"), options.as_bytes(), 0o644)?;

    let service = std::fs::read_to_string(build::root().join("deploy/systemd/swarmd.service"))?
        .replace("/usr/local/", &format!("/{prefix}/"));
    let units = root.join(system).join("systemd/system");
    create(&units.join("swarmd.service"), service.as_bytes(), 0o644)?;
    copy_deployment_files(root, layout)
}

/// Copies the files of `deploy` that are installed unchanged.
fn copy_deployment_files(root: &Path, layout: &Layout) -> Result<()> {
    let Layout { prefix, system, zsh } = layout;
    for (from, to, mode) in [
        ("cleanup.sh", format!("{prefix}/lib/swarmd/cleanup"), 0o755),
        (
            "systemd/swarmd-containers.service",
            format!("{system}/systemd/system/swarmd-containers.service"),
            0o644,
        ),
        ("apparmor/swarmd-container", "etc/apparmor.d/swarmd-container".to_owned(), 0o644),
        ("needrestart/swarmd.conf", "etc/needrestart/conf.d/swarmd.conf".to_owned(), 0o644),
        ("sysctl.d/swarmd.conf", format!("{system}/sysctl.d/60-swarmd.conf"), 0o644),
        ("modules-load.d/swarmd.conf", format!("{system}/modules-load.d/swarmd.conf"), 0o644),
        (
            "completions/swarmctl.bash",
            format!("{prefix}/share/bash-completion/completions/swarmctl"),
            0o644,
        ),
        ("completions/swarmctl.zsh", format!("{zsh}/_swarmctl"), 0o644),
        (
            "completions/swarmctl.fish",
            format!("{prefix}/share/fish/vendor_completions.d/swarmctl.fish"),
            0o644,
        ),
    ] {
        copy(Path::new("deploy").join(from), &root.join(to), mode)?;
    }
    Ok(())
}

/// Copies a file. Relative sources start at the root of the workspace.
pub(super) fn copy(from: impl AsRef<Path>, to: &Path, mode: u32) -> Result<()> {
    let from = build::root().join(from);
    let content = std::fs::read(&from).with_context(|| from.display().to_string())?;
    create(to, &content, mode)
}

/// Creates a file and its directories.
pub(crate) fn create(path: &Path, content: &[u8], mode: u32) -> Result<()> {
    let write = || {
        std::fs::create_dir_all(path.parent().unwrap_or(Path::new("/")))?;
        std::fs::write(path, content)?;
        std::fs::set_permissions(path, Permissions::from_mode(mode))
    };
    write().with_context(|| path.display().to_string())
}
