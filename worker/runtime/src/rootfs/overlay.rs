//! Mounts the image layers with a writable layer.

use std::collections::BTreeSet;
use std::ffi::CString;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, Mode, OFlags, openat};
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, MountFlags, MoveMountFlags, fsconfig_create,
    fsconfig_set_flag, fsconfig_set_string, fsmount, fsopen, mount as mount_with_data, move_mount,
};

use super::mount::{attach, clone_mount};
use crate::error::{ErrorContext, Result, RuntimeError, Step};
use crate::selinux::NO_LABEL;
use crate::spec::RuntimeSpec;
use crate::state::{ROOTFS_DIR, UPPER_DIR, WORK_DIR};
use crate::user_namespace::UserNamespace;

/// Maximum number of overlayfs layers, from `fs/overlayfs/params.h`.
const LAYERS_MAX: usize = 500;
/// Longest value for `fsconfig` in bytes, without its terminator.
const VALUE_BYTES_MAX: usize = 255;
/// Longest option string for `mount` in bytes, without its terminator: the smallest page.
const DATA_BYTES_MAX: usize = 4095;
/// Options of [`UpperLayer::ForImage`], which turn off references to files of the lower layers.
const FULL_COPY_UP: [(&str, &str); 2] = [("redirect_dir", "off"), ("metacopy", "off")];

/// The writable layer of a mount.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum UpperLayer {
    /// The mount has no writable layer.
    ReadOnly,
    /// The layer is useless after a crash of the machine, so it is never synced.
    Volatile,
    /// The layer is synced as usual, so it survives a crash of the machine.
    Durable,
    /// Like [`Self::Volatile`], for a layer that becomes part of an image. It holds complete copies
    /// of changed files and renamed directories, instead of references to the lower layers.
    ForImage,
}

impl UpperLayer {
    /// The options of overlayfs. Those without a value are flags.
    fn options(self) -> Vec<(&'static str, &'static str)> {
        let mut options = Vec::new();
        if matches!(self, Self::Volatile | Self::ForImage) {
            options.push(("volatile", ""));
        }
        if this_process::is_in_user_namespace() {
            // Only root of the host can set `trusted.*` attributes, so overlayfs must use `user.*`.
            // This option also turns off `redirect_dir` and `metacopy`.
            options.push(("userxattr", ""));
        } else if self == Self::ForImage {
            options.extend(FULL_COPY_UP);
        }
        if self != Self::ReadOnly {
            options.extend([("upperdir", UPPER_DIR), ("workdir", WORK_DIR)]);
        }
        options
    }

    pub(super) fn of(spec: &RuntimeSpec) -> Self {
        if spec.makes_layer {
            Self::ForImage
        } else if spec.keeps_files {
            Self::Durable
        } else {
            Self::Volatile
        }
    }
}

/// Mounts the layers, topmost first, on [`ROOTFS_DIR`] in the working directory. Unless `upper` is
/// read-only, [`UPPER_DIR`] is the writable layer. All files get the SELinux `label`, if any.
pub(super) fn mount(layers: &[PathBuf], upper: UpperLayer, label: Option<&str>) -> Result<()> {
    if layers.is_empty() || layers.len() > LAYERS_MAX {
        let reason = format!("{} layers: use 1 to {LAYERS_MAX}", layers.len());
        return Err(RuntimeError::refuse(Step::Overlay, ROOTFS_DIR, reason));
    }
    if let Some(relative) = layers.iter().find(|layer| !layer.is_absolute()) {
        let reason = "the layer is not an absolute path";
        return Err(RuntimeError::refuse(Step::Overlay, relative.display(), reason));
    }
    // Older kernels log a warning for each unknown option, so `lowerdir+` is not tried there.
    let uname = rustix::system::uname();
    if !supports_lowerdir_append(&uname.release().to_string_lossy()) {
        return mount_at_once(layers, upper, label);
    }
    match mount_one_by_one(layers, upper, label) {
        // Falls back to the older interface if the kernel rejects an option of the newer one.
        Err(error) if error.errno == Some(libc::EINVAL) => mount_at_once(layers, upper, label),
        result => result,
    }
}

/// Mounts layers without a writable one on [`ROOTFS_DIR`]. Overlayfs then requires at least two.
pub(super) fn mount_read_only(layers: &[PathBuf]) -> Result<()> {
    mount(layers, UpperLayer::ReadOnly, NO_LABEL)
}

/// Mounts an idmapped clone over each layer, so that its files belong to the container's users.
pub(super) fn map_owners<'a>(
    namespace: &UserNamespace,
    layers: impl Iterator<Item = &'a PathBuf>,
) -> Result<()> {
    // An image can be both the root file system and a volume, so duplicate layers are removed.
    for layer in layers.collect::<BTreeSet<_>>() {
        let mount_clone = || -> rustix::io::Result<()> {
            let clone = clone_mount(CWD, layer)?;
            namespace.map_owners(&clone)?;
            attach(clone, open_layer(layer)?)
        };
        mount_clone().during(Step::Overlay, format!("owners of {}", layer.display()))?;
    }
    Ok(())
}

/// Whether a kernel release has the option `lowerdir+`, which Linux 6.7 introduced.
fn supports_lowerdir_append(release: &str) -> bool {
    let mut parts = release.split(|character: char| !character.is_ascii_digit());
    let major = parts.next().and_then(|part| part.parse::<u32>().ok());
    let minor = parts.next().and_then(|part| part.parse::<u32>().ok());
    (major, minor) >= (Some(6), Some(7))
}

/// Mounts with `fsconfig`, which takes each layer in a call of its own.
fn mount_one_by_one(layers: &[PathBuf], upper: UpperLayer, label: Option<&str>) -> Result<()> {
    let builder =
        fsopen("overlay", FsOpenFlags::FSOPEN_CLOEXEC).during(Step::Overlay, "overlay")?;
    // Descriptors for paths that are too long; open until the mount exists.
    let mut open_dirs = Vec::new();
    for layer in layers {
        let is_too_long = layer.as_os_str().len() > VALUE_BYTES_MAX;
        let path =
            if is_too_long { descriptor_path(layer, &mut open_dirs)? } else { layer.clone() };
        fsconfig_set_string(&builder, "lowerdir+", path).during(Step::Overlay, layer.display())?;
    }
    let create_and_attach = || -> rustix::io::Result<()> {
        fsconfig_set_string(&builder, "source", "overlay")?;
        for option in upper.options() {
            match option {
                (flag, "") => fsconfig_set_flag(&builder, flag)?,
                (name, value) => fsconfig_set_string(&builder, name, value)?,
            }
        }
        if let Some(label) = label {
            fsconfig_set_string(&builder, "context", label)?;
        }
        fsconfig_create(&builder)?;
        let flags = FsMountFlags::FSMOUNT_CLOEXEC;
        let detached = fsmount(&builder, flags, MountAttrFlags::empty())?;
        move_mount(detached, "", CWD, ROOTFS_DIR, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH)
    };
    create_and_attach().during(Step::Overlay, describe(layers))
}

/// Mounts with the older `mount`, which takes all layers in one string of options.
fn mount_at_once(layers: &[PathBuf], upper: UpperLayer, label: Option<&str>) -> Result<()> {
    let mut open_dirs = Vec::new();
    let mut data = option_string(layers, upper, label);
    if data.len() > DATA_BYTES_MAX {
        let short_paths = layers.iter().map(|layer| descriptor_path(layer, &mut open_dirs));
        data = option_string(&short_paths.collect::<Result<Vec<_>>>()?, upper, label);
    }
    let data = CString::new(data).map_err(|_| {
        RuntimeError::refuse(Step::Overlay, describe(layers), "a path contains a NUL byte")
    })?;
    mount_with_data("overlay", ROOTFS_DIR, "overlay", MountFlags::empty(), data.as_c_str())
        .during(Step::Overlay, describe(layers))
}

fn option_string(layers: &[PathBuf], upper: UpperLayer, label: Option<&str>) -> Vec<u8> {
    let mut data = Vec::new();
    if let Some(label) = label {
        // The label is quoted, because it can contain commas.
        data.extend_from_slice(format!("context=\"{label}\",").as_bytes());
    }
    for (name, value) in upper.options() {
        let separator = if value.is_empty() { "" } else { "=" };
        data.extend_from_slice(format!("{name}{separator}{value},").as_bytes());
    }
    data.extend_from_slice(b"lowerdir=");
    let escaped: Vec<_> = layers.iter().map(|layer| escape(layer)).collect();
    data.extend_from_slice(&escaped.join(&b':'));
    data
}

/// Escapes the separators of layers and options.
fn escape(path: &Path) -> Vec<u8> {
    let mut escaped = Vec::new();
    for byte in path.as_os_str().as_bytes() {
        if b"\\:,".contains(byte) {
            escaped.push(b'\\');
        }
        escaped.push(*byte);
    }
    escaped
}

fn open_layer(layer: &Path) -> rustix::io::Result<OwnedFd> {
    openat(CWD, layer, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())
}

/// Returns a short path to a layer, which is valid while `open_dirs` keeps its descriptor.
fn descriptor_path(layer: &Path, open_dirs: &mut Vec<OwnedFd>) -> Result<PathBuf> {
    let fd = open_layer(layer).during(Step::Overlay, layer.display())?;
    let path = PathBuf::from(format!("/proc/self/fd/{}", fd.as_raw_fd()));
    open_dirs.push(fd);
    Ok(path)
}

/// Describes the layers for an error, and names a missing one.
fn describe(layers: &[PathBuf]) -> String {
    match layers.iter().find(|layer| !layer.is_dir()) {
        Some(missing) => format!("layer {} (not a directory)", missing.display()),
        None => format!("{} layers on {}", layers.len(), layers[0].display()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lowerdir_append_needs_linux_6_7() {
        for (release, expected) in [
            ("6.7.0", true),
            ("6.12.43+deb13-cloud-amd64", true),
            ("7.0-rc1", true),
            ("6.6.99", false),
            ("6.1.0-50-cloud-amd64", false),
            ("5.15.0-1", false),
            ("", false),
        ] {
            assert_eq!(supports_lowerdir_append(release), expected, "{release}");
        }
    }

    #[test]
    fn options_are_joined_and_separators_escaped() {
        assert_eq!(escape(Path::new(r"/a:b,c\d")), br"/a\:b\,c\\d");
        let data = |upper, label| option_string(&["/a".into(), "/b".into()], upper, label);
        assert_eq!(
            data(UpperLayer::Volatile, None),
            b"volatile,upperdir=upper,workdir=work,lowerdir=/a:/b"
        );
        assert_eq!(data(UpperLayer::Durable, None), b"upperdir=upper,workdir=work,lowerdir=/a:/b");
        assert_eq!(data(UpperLayer::ReadOnly, None), b"lowerdir=/a:/b");
        let labeled = b"context=\"u:r:t:s0:c1,c2\",lowerdir=/a:/b";
        assert_eq!(data(UpperLayer::ReadOnly, Some("u:r:t:s0:c1,c2")), labeled);
    }

    /// Mounts the layers in a thread with its own mount namespace, and returns the content of the
    /// file `which`; `None` without root.
    fn read_through_mount(
        layers: Vec<PathBuf>,
        mount_layers: fn(&[PathBuf], UpperLayer, Option<&str>) -> Result<()>,
        upper: UpperLayer,
    ) -> Option<String> {
        if !rustix::process::geteuid().is_root() {
            test_machine::skip("needs root to mount");
            return None;
        }
        let thread = std::thread::spawn(move || {
            let dir = tempfile::tempdir().unwrap();
            crate::syscall::unshare_thread_mounts().unwrap();
            crate::rootfs::make_private().unwrap();
            rustix::process::chdir(dir.path()).unwrap();
            for name in [UPPER_DIR, WORK_DIR, ROOTFS_DIR] {
                std::fs::create_dir(name).unwrap();
            }
            mount_layers(&layers, upper, NO_LABEL).unwrap();
            std::fs::read_to_string("rootfs/which").unwrap()
        });
        Some(thread.join().unwrap())
    }

    /// Creates layers, each with a file `which` that contains its index. The topmost layer has 0.
    fn create_layers(dir: &Path, count: usize, name: &str) -> Vec<PathBuf> {
        (0..count)
            .map(|number| {
                let layer = dir.join(format!("{name}{number}"));
                std::fs::create_dir_all(&layer).unwrap();
                std::fs::write(layer.join("which"), number.to_string()).unwrap();
                layer
            })
            .collect()
    }

    #[test]
    fn layers_are_stacked_in_order() {
        let dir = tempfile::tempdir().unwrap();
        // This path exceeds `VALUE_BYTES_MAX`, and 40 of them exceed `DATA_BYTES_MAX`.
        let long_name = format!("{}/l", ["y".repeat(200), "z".repeat(200)].join("/"));
        for (count, name, upper) in [
            (1, "a", UpperLayer::Volatile),
            (3, "with:colon,comma", UpperLayer::Durable),
            (3, "b", UpperLayer::ReadOnly),
            (2, "c", UpperLayer::ForImage),
            (40, long_name.as_str(), UpperLayer::Volatile),
        ] {
            for mount_layers in [mount_one_by_one, mount_at_once] {
                let layers = create_layers(dir.path(), count, name);
                if let Some(visible_layer) = read_through_mount(layers, mount_layers, upper) {
                    assert_eq!(visible_layer, "0", "{count} layers called {name}");
                }
            }
        }
    }
}
