//! A root file system with a shell and tools.

use std::path::Path;

use anyhow::Result;

/// The statically linked program of the Debian package `busybox-static`.
pub const PROGRAM: &str = "/bin/busybox";

/// The names under which containers can run it.
const APPLETS: [&str; 36] = [
    "cat", "chmod", "cp", "dd", "df", "echo", "env", "false", "find", "grep", "head", "hostname",
    "id", "ip", "kill", "ln", "ls", "mkdir", "mknod", "mount", "nc", "nproc", "ps", "pwd",
    "readlink", "rm", "sed", "seq", "sh", "sleep", "sort", "stat", "tail", "touch", "tr", "true",
];

const PASSWD: &str = "root:x:0:0:root:/root:/bin/sh\nweb:x:1000:1001:Web:/srv:/bin/sh\n";
const GROUP: &str = "root:x:0:\nweb:x:1001:\nwww:x:33:web\n";

/// Creates a tar archive of the file system. `files` are additional pairs of path and content,
/// which belong to user 999. A path that ends with `/` is a directory.
pub fn archive(files: &[(&str, &str)]) -> Result<Vec<u8>> {
    let mut archive = tar::Builder::new(Vec::new());
    archive.append_path_with_name(PROGRAM, "bin/busybox")?;
    for applet in APPLETS {
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(tar::EntryType::Symlink);
        header.set_mode(0o777);
        header.set_size(0);
        archive.append_link(&mut header, format!("bin/{applet}"), "busybox")?;
    }
    let system_files =
        [("etc/passwd", PASSWD), ("etc/group", GROUP)].map(|(path, text)| (path, text, 0, 0o644));
    let extra_files = files.iter().map(|(path, text)| (*path, *text, 999, 0o750));
    for (path, text, owner, mode) in system_files.into_iter().chain(extra_files) {
        let mut header = tar::Header::new_gnu();
        if path.ends_with('/') {
            header.set_entry_type(tar::EntryType::Directory);
        }
        header.set_uid(owner);
        header.set_gid(owner);
        header.set_mode(mode);
        header.set_size(text.len() as u64);
        archive.append_data(&mut header, path, text.as_bytes())?;
    }
    Ok(archive.into_inner()?)
}

/// Creates the file system in a directory.
pub fn unpack(root: &Path) -> Result<()> {
    Ok(tar::Archive::new(&*archive(&[])?).unpack(root)?)
}
