//! Linux 5.10, imitated by a seccomp filter that removes the system call `mount_setattr`.
#![expect(unsafe_code, reason = "no safe library loads a seccomp filter")]

use std::process::Command;

use runtime::ContentFile;
use runtime::spec::{RuntimeMount, RuntimeSpec};
use rustix::fs::{Mode, OFlags, openat};
use rustix::io::Errno;

use crate::harness::{Host, private_bind, rerun_with_mounts};

/// Makes `mount_setattr` fail with `ENOSYS` in this thread, and in all that the thread starts.
fn remove_mount_setattr() {
    let instruction = |code: u32, jf, k| libc::sock_filter { code: code as u16, jt: 0, jf, k };
    // Loads the number of the system call, and skips the error (`jf` = 1) for any other call.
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
    let secrets = host.runtime.content_mount(&[file]).unwrap();
    let opened = openat(secrets, "a", OFlags::WRONLY, Mode::empty());
    assert_eq!(opened.err(), Some(Errno::ROFS));
    // The tests of read-only mounts run again in a child process, which inherits the filter.
    let tests = [
        "isolation::readonly",
        "isolation::tmpfs_and_bind_mounts",
        "isolation::kernel_paths",
        "propagation::",
        "volumes::volumes_provide",
        "files::files_of_exited",
        "old_kernel::read_only",
    ];
    let output = Command::new(std::env::current_exe().unwrap()).args(tests).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
}

#[tokio::test]
async fn read_only_bind_keeps_restrictions_and_ignores_covered_mounts() {
    let test = "old_kernel::read_only_bind_keeps_restrictions_and_ignores_covered_mounts";
    // The tmpfs `visible` covers two others. Its path has a space, which the mount table escapes.
    let setup = "mount -t tmpfs a /mnt && mkdir '/mnt/a b' && mount -t tmpfs covered '/mnt/a b' \
        && mkdir '/mnt/a b/c' && mount -t tmpfs covered '/mnt/a b/c' \
        && mount -t tmpfs -o noexec,nosuid visible '/mnt/a b' && touch /mnt/file \
        && mount --bind /mnt/file /mnt/file";
    if !rerun_with_mounts(test, setup) {
        return;
    }
    let Some(host) = Host::new() else { return };
    let source = private_bind("/mnt".into());
    let script = "touch /m/new /m/file '/m/a b/new'; grep ^visible /proc/mounts";
    let spec = RuntimeSpec {
        mounts: vec![RuntimeMount { target: "/m".into(), source, readonly: true }],
        ..host.sh(script)
    };
    let run = host.run(&spec).await;
    assert_eq!(run.stderr.matches("Read-only").count(), 3, "{run:?}");
    assert!(run.stdout.contains(" ro,nosuid,noexec,"), "{run:?}");
    std::fs::write("/mnt/a b/new", "the host can still write").unwrap();
}
