//! Linux 5.10, as in Debian 11. A seccomp filter removes `mount_setattr`, which came with 5.12.
#![expect(unsafe_code, reason = "no safe library loads a seccomp filter")]

use std::path::Path;
use std::process::Command;

use runtime::ContentFile;
use runtime::spec::{RuntimeMount, RuntimeSpec};
use rustix::fs::{Mode, OFlags, openat};
use rustix::io::Errno;

use crate::harness::{Host, bind_mount, rerun_with_mounts};

/// Makes `mount_setattr` fail with `ENOSYS` in this thread, and in all that the thread starts.
fn remove_mount_setattr() {
    let instruction = |code: u32, skip_if_false, operand| libc::sock_filter {
        code: code as u16,
        jt: 0,
        jf: skip_if_false,
        k: operand,
    };
    // Loads the number of the system call from offset 0, and skips the error for any other call.
    let mut filter = [
        instruction(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0),
        instruction(libc::BPF_JMP | libc::BPF_JEQ, 1, libc::SYS_mount_setattr as u32),
        instruction(libc::BPF_RET, 0, libc::SECCOMP_RET_ERRNO | libc::ENOSYS as u32),
        instruction(libc::BPF_RET, 0, libc::SECCOMP_RET_ALLOW),
    ];
    let program = libc::sock_fprog { len: filter.len() as u16, filter: filter.as_mut_ptr() };
    let mode = libc::c_ulong::from(libc::SECCOMP_MODE_FILTER);
    // SAFETY: the kernel copies the program, which is valid during the call.
    let result = unsafe { libc::prctl(libc::PR_SET_SECCOMP, mode, &raw const program) };
    assert_eq!(result, 0);
}

#[test]
fn mounts_are_protected_without_mount_setattr() {
    let Some(host) = Host::new() else { return };
    remove_mount_setattr();
    let file = ContentFile { path: "a".into(), uid: 0, gid: 0, mode: 0o600, data: b"secret" };
    let mount = host.runtime.content_mount(&[file]).unwrap();
    let opened = openat(mount, "a", OFlags::WRONLY, Mode::empty());
    assert_eq!(opened.err(), Some(Errno::ROFS));
    // The tests of read-only mounts run again in a child process, which inherits the filter.
    let tests = [
        "isolation::readonly",
        "isolation::tmpfs_and_bind_mounts",
        "isolation::invalid_mounts",
        "isolation::kernel_paths",
        "propagation::",
        "volumes::volumes_provide",
        "files::files_of_exited",
        "old_kernel::read_only",
    ];
    let output = Command::new(std::env::current_exe().unwrap()).args(tests).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
}

/// Sees the old kernel only when the test above starts it.
#[tokio::test]
async fn read_only_bind_keeps_restrictions_and_ignores_covered_mounts() {
    // The tmpfs `visible` covers two others. Its path has a space, which the mount table escapes.
    // `/mnt/file` is a mount point that is not a directory.
    let setup = "mount -t tmpfs a /mnt && mkdir '/mnt/a b' && mount -t tmpfs covered '/mnt/a b' \
        && mkdir '/mnt/a b/c' && mount -t tmpfs covered '/mnt/a b/c' \
        && mount -t tmpfs -o noexec,nosuid visible '/mnt/a b' && touch /mnt/file \
        && mount --bind /mnt/file /mnt/file";
    // The test runs again by its name, with these mounts. The first run ends here.
    let test = "old_kernel::read_only_bind_keeps_restrictions_and_ignores_covered_mounts";
    if !rerun_with_mounts(test, setup) {
        return;
    }
    let Some(host) = Host::new() else { return };
    let mount = RuntimeMount { readonly: true, ..bind_mount(Path::new("/mnt"), "/m") };
    let script = "touch /m/new /m/file '/m/a b/new'; grep ^visible /proc/mounts";
    let run = host.run(&RuntimeSpec { mounts: vec![mount], ..host.sh(script) }).await;
    assert_eq!(run.stderr.matches("Read-only").count(), 3, "one for each file: {run:?}");
    assert!(run.stdout.contains(" ro,nosuid,noexec,"), "{run:?}");
    std::fs::write("/mnt/a b/new", "the host can still write").unwrap();
}
