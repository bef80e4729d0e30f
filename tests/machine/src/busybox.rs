//! A root file system with a shell and tools.

use std::path::Path;

use anyhow::Result;

/// The statically linked program of the Debian package `busybox-static`.
pub const PROGRAM: &str = "/bin/busybox";

/// The names under which containers can run BusyBox.
const APPLETS: [&str; 36] = [
    "cat", "chmod", "cp", "dd", "df", "echo", "env", "false", "find", "grep", "head", "hostname",
    "id", "ip", "kill", "ln", "ls", "mkdir", "mknod", "mount", "nc", "nproc", "ps", "pwd",
    "readlink", "rm", "sed", "seq", "sh", "sleep", "sort", "stat", "tail", "touch", "tr", "true",
];

/// The user `web` has different user and group IDs, and the supplementary group `www`.
const PASSWD: &str = "root:x:0:0:root:/root:/bin/sh\nweb:x:1000:1001:Web:/srv:/bin/sh\n";
const GROUP: &str = "root:x:0:\nweb:x:1001:\nwww:x:33:web\n";

/// The user and group ID of additional files. It differs from those of all users in [`PASSWD`].
const EXTRA_FILES_OWNER: u64 = 999;

/// Creates a tar archive of the file system. `files` are additional pairs of path and content, with
/// the owner 999 and the mode 0o750. A path that ends with `/` is a directory.
pub fn archive(files: &[(&str, &str)]) -> Result<Vec<u8>> {
    let mut builder = tar::Builder::new(Vec::new());
    builder.append_path_with_name(PROGRAM, "bin/busybox")?;
    for applet in APPLETS {
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(tar::EntryType::Symlink);
        header.set_mode(0o777);
        header.set_size(0);
        builder.append_link(&mut header, format!("bin/{applet}"), "busybox")?;
    }
    let mut append = |path: &str, text: &str, owner: u64, mode: u32| {
        let mut header = tar::Header::new_gnu();
        if path.ends_with('/') {
            header.set_entry_type(tar::EntryType::Directory);
        }
        header.set_uid(owner);
        header.set_gid(owner);
        header.set_mode(mode);
        header.set_size(text.len() as u64);
        builder.append_data(&mut header, path, text.as_bytes())
    };
    let root_uid = 0;
    append("etc/passwd", PASSWD, root_uid, 0o644)?;
    append("etc/group", GROUP, root_uid, 0o644)?;
    for &(path, text) in files {
        append(path, text, EXTRA_FILES_OWNER, 0o750)?;
    }
    Ok(builder.into_inner()?)
}

/// Creates the file system in a directory.
pub fn unpack(root: &Path) -> Result<()> {
    let bytes = archive(&[])?;
    Ok(tar::Archive::new(bytes.as_slice()).unpack(root)?)
}
