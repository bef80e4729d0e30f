//! The installed files and their paths, below `/usr/local` or in a package.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};

use super::{PROGRAMS, Release, help};
use crate::build;

pub(super) const PROGRAM_MODE: u32 = 0o755;
pub(super) const FILE_MODE: u32 = 0o644;

/// Directories that depend on how the files are installed.
pub(super) struct Layout {
    /// Directory of `bin` and `share`.
    prefix: &'static str,
    /// Directory for `systemd`, `sysctl.d` and `modules-load.d`.
    system_dir: &'static str,
    zsh_completions: &'static str,
}

impl Layout {
    /// Installed by `deploy/install.sh`.
    pub(super) const LOCAL: Self = Self {
        prefix: "usr/local",
        system_dir: "etc",
        zsh_completions: "usr/local/share/zsh/site-functions",
    };

    /// Installed by the Debian package.
    pub(super) const DEBIAN: Self = Self {
        prefix: "usr",
        system_dir: "usr/lib",
        zsh_completions: "usr/share/zsh/vendor-completions",
    };

    /// Installed by the RPM package.
    pub(super) const RPM: Self =
        Self { zsh_completions: "usr/share/zsh/site-functions", ..Self::DEBIAN };
}

/// Writes below `root` all files that a machine needs to run the daemon.
///
/// One of them is the *skeleton*: the archive of the release without its programs. With it, every
/// installation can create that archive again, for another machine or for a rollback.
pub(super) fn write(
    root: &Path,
    programs: &Path,
    layout: &Layout,
    release: &Release,
) -> Result<()> {
    let prefix = root.join(layout.prefix);
    for name in PROGRAMS {
        copy(programs.join(name), &prefix.join("bin").join(name), PROGRAM_MODE)?;
    }
    write_other_files(root, programs, layout, release)?;
    let skeleton = prefix.join("lib/swarmd/skeleton");
    write_other_files(&skeleton.join("root"), programs, &Layout::LOCAL, release)?;
    add_installer(&skeleton, release)?;
    super::compress(&skeleton, release)?;
    Ok(std::fs::remove_dir_all(skeleton)?)
}

/// Adds the files that only the archive has. The packages are for distributions with systemd, so
/// that includes the support for OpenRC.
pub(super) fn add_installer(archive_dir: &Path, release: &Release) -> Result<()> {
    let etc = archive_dir.join("root/etc");
    copy("deploy/openrc/swarmd", &etc.join("init.d/swarmd"), PROGRAM_MODE)?;
    copy("deploy/openrc/swarmd.logrotate", &etc.join("logrotate.d/swarmd"), FILE_MODE)?;
    create(&archive_dir.join("install.sh"), release.installer.as_bytes(), PROGRAM_MODE)
}

/// Writes the files besides the programs, some of which come from their help.
fn write_other_files(
    root: &Path,
    programs: &Path,
    layout: &Layout,
    release: &Release,
) -> Result<()> {
    let Layout { prefix, system_dir, .. } = layout;
    let share = root.join(prefix).join("share");
    let date = release.format_time("+%Y-%m-%d")?;
    for (program, man_section) in [("swarmd", 8), ("swarmctl", 1)] {
        let pages = help::man_pages(release, &programs.join(program), man_section, &date)?;
        for (name, page) in pages {
            let path = share.join(format!("man/man{man_section}")).join(name);
            create(&path, page.as_bytes(), FILE_MODE)?;
            gzip(&path)?;
        }
    }
    let defaults_file = help::daemon_options(release, &programs.join("swarmd"))?;
    create(&root.join("etc/default/swarmd"), defaults_file.as_bytes(), FILE_MODE)?;

    let units = root.join(system_dir).join("systemd/system");
    for name in ["swarmd.service", "swarmd-containers.service"] {
        let unit = std::fs::read_to_string(build::root().join("deploy/systemd").join(name))?
            .replace("/usr/local/", &format!("/{prefix}/"));
        create(&units.join(name), unit.as_bytes(), FILE_MODE)?;
    }
    copy_deployment_files(root, layout)
}

/// Copies the files of `deploy` that are installed unchanged.
fn copy_deployment_files(root: &Path, layout: &Layout) -> Result<()> {
    let Layout { prefix, system_dir, zsh_completions } = layout;
    let deploy = |from: &str, to: &str, mode| copy(format!("deploy/{from}"), &root.join(to), mode);
    let file = |from: &str, to: &str| deploy(from, to, FILE_MODE);
    deploy("cleanup.sh", &format!("{prefix}/lib/swarmd/cleanup"), PROGRAM_MODE)?;
    deploy("upgrade.sh", &format!("{prefix}/lib/swarmd/upgrade"), PROGRAM_MODE)?;
    file("apparmor/swarmd-container", "etc/apparmor.d/swarmd-container")?;
    file("needrestart/swarmd.conf", "etc/needrestart/conf.d/swarmd.conf")?;
    file("sysctl.d/swarmd.conf", &format!("{system_dir}/sysctl.d/60-swarmd.conf"))?;
    file("modules-load.d/swarmd.conf", &format!("{system_dir}/modules-load.d/swarmd.conf"))?;
    let share = format!("{prefix}/share");
    file("completions/swarmctl.bash", &format!("{share}/bash-completion/completions/swarmctl"))?;
    file("completions/swarmctl.zsh", &format!("{zsh_completions}/_swarmctl"))?;
    file("completions/swarmctl.fish", &format!("{share}/fish/vendor_completions.d/swarmctl.fish"))
}

/// Compresses a file at the highest level, and reproducibly: `-n` omits its name and time.
pub(super) fn gzip(path: &Path) -> Result<()> {
    build::run(Command::new("gzip").args(["-n", "-9"]).arg(path))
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
