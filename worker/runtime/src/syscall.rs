//! System calls that `std` and `rustix` lack, and small wrappers that several modules share.
#![allow(unsafe_code, reason = "raw system calls are kept in this module")]

use std::ffi::{CStr, CString};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketFlags, SocketType, socket_with, socketpair};
use rustix::process::{Pid, Signal, WaitOptions, WaitStatus, waitpid};

/// Mount attributes to change, as `struct mount_attr`.
#[derive(Debug, Default, Clone, Copy)]
#[repr(C)]
pub(crate) struct MountAttributes {
    pub(crate) set: u64,
    pub(crate) clear: u64,
    pub(crate) propagation: u64,
    /// Descriptor of the user namespace for `MOUNT_ATTR_IDMAP`.
    pub(crate) user_namespace: u64,
}

/// The mounts that a change of attributes applies to.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scope {
    Mount,
    /// The mount and all mounts below it.
    Tree,
}

/// An instruction of a classic BPF program, as `struct sock_filter`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(C)]
pub(crate) struct FilterInstruction {
    pub(crate) code: u16,
    pub(crate) jump_true: u8,
    pub(crate) jump_false: u8,
    pub(crate) operand: u32,
}

/// From linux/sched.h. The constant in `libc` has a type that is too narrow for this value.
const CLONE_INTO_CGROUP: u64 = 0x2_0000_0000;
/// Flags for [`clone3`] without new namespaces.
pub(crate) const NO_FLAGS: i32 = 0;
/// The first descriptor that is no standard stream.
pub(crate) const AFTER_STANDARD_STREAMS: i32 = 3;
/// The exit code for a process that has none.
pub(crate) const UNKNOWN_EXIT_CODE: i32 = 255;

pub(crate) enum Forked {
    Child,
    /// The parent, with the PID of the child.
    Parent(i32),
}

/// Converts the result -1 of a C function to the error in `errno`.
fn check(result: libc::c_long) -> rustix::io::Result<libc::c_long> {
    if result == -1 { Err(errno_of(&std::io::Error::last_os_error())) } else { Ok(result) }
}

/// The number of an error; `EIO` if it has none.
pub(crate) fn errno_of(error: &std::io::Error) -> Errno {
    Errno::from_io_error(error).unwrap_or(Errno::IO)
}

/// Converts the result of a system call that forks.
fn forked(result: libc::c_long) -> rustix::io::Result<Forked> {
    match i32::try_from(check(result)?).map_err(|_| Errno::RANGE)? {
        0 => Ok(Forked::Child),
        pid => Ok(Forked::Parent(pid)),
    }
}

/// Waits for the exit of a child. An error means that it has already been reaped.
pub(crate) fn reap(pid: i32) {
    let _ = waitpid(Pid::from_raw(pid), WaitOptions::empty());
}

/// The exit code as a shell reports it: 128 + the signal number for a killed process.
pub(crate) fn exit_code(status: WaitStatus) -> i32 {
    let after_signal = status.terminating_signal().map(|signal| 128 + signal);
    status.exit_status().or(after_signal).unwrap_or(UNKNOWN_EXIT_CODE)
}

/// Duplicates a descriptor, never as a standard stream.
pub(crate) fn duplicate(fd: impl AsFd) -> rustix::io::Result<OwnedFd> {
    rustix::io::fcntl_dupfd_cloexec(fd, AFTER_STANDARD_STREAMS)
}

pub(crate) fn set_nonblocking(fd: impl AsFd) -> rustix::io::Result<()> {
    rustix::io::ioctl_fionbio(fd, true)
}

/// Creates a pair of sockets with message boundaries.
pub(crate) fn message_channel() -> rustix::io::Result<(OwnedFd, OwnedFd)> {
    socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None)
}

/// Whether a read would not block. False after an error, so that the caller checks again later.
pub(crate) fn is_readable(fd: &OwnedFd) -> bool {
    poll(&mut [PollFd::new(fd, PollFlags::IN)], Some(&timespec_of_ms(0))) == Ok(1)
}

pub(crate) fn timespec_of_ms(ms: u64) -> Timespec {
    let duration = std::time::Duration::from_millis(ms);
    Timespec::try_from(duration).expect("the seconds of any milliseconds fit into an i64")
}

/// Wall clock in nanoseconds since the epoch.
pub(crate) fn now_ns() -> u64 {
    let now = rustix::time::clock_gettime(rustix::time::ClockId::Realtime);
    let seconds = u64::try_from(now.tv_sec).unwrap_or(0);
    let nanoseconds = u64::try_from(now.tv_nsec).unwrap_or(0);
    seconds.saturating_mul(1_000_000_000).saturating_add(nanoseconds)
}

/// Monotonic clock in milliseconds.
pub(crate) fn monotonic_ms() -> u64 {
    clock_ms(rustix::time::ClockId::Monotonic)
}

/// The time since the boot. Unlike the monotonic time, it includes a suspension of the machine.
#[must_use]
pub fn boot_time_ms() -> u64 {
    clock_ms(rustix::time::ClockId::Boottime)
}

fn clock_ms(clock: rustix::time::ClockId) -> u64 {
    let now = rustix::time::clock_gettime(clock);
    let seconds = u64::try_from(now.tv_sec).unwrap_or(0);
    let nanoseconds = u64::try_from(now.tv_nsec).unwrap_or(0);
    seconds.saturating_mul(1000).saturating_add(nanoseconds / 1_000_000)
}

/// A Unix time in the time zone of this machine. All fields are zero if it is out of range.
pub(crate) fn local_time(seconds: u64) -> libc::tm {
    let time = libc::time_t::try_from(seconds).unwrap_or(0);
    // SAFETY: both pointers are valid, and an all-zero structure is a valid one. The C library
    // reads the environment, which this crate never changes.
    unsafe {
        let mut local: libc::tm = std::mem::zeroed();
        libc::localtime_r(&raw const time, &raw mut local);
        local
    }
}

/// Calls `clone3` like `fork`: the child continues in a copy of the memory. With `cgroup`, it is
/// created in that version 2 cgroup.
///
/// Must only be called by a process with a single thread, such as the shim. Then the child may do
/// everything that the parent may.
pub(crate) fn clone3(flags: i32, cgroup: Option<BorrowedFd<'_>>) -> rustix::io::Result<Forked> {
    // SAFETY: an all-zero clone_args is a valid one.
    let mut args: libc::clone_args = unsafe { std::mem::zeroed() };
    args.flags = u64::try_from(flags).map_err(|_| Errno::INVAL)?;
    args.exit_signal = libc::SIGCHLD as u64;
    if let Some(cgroup) = cgroup {
        args.flags |= CLONE_INTO_CGROUP;
        args.cgroup = cgroup.as_raw_fd() as u64;
    }
    // SAFETY: no CLONE_VM, hence the child has its own copy of memory and stack; a process with one
    // thread holds no lock that another thread would have to release in the child.
    forked(unsafe { libc::syscall(libc::SYS_clone3, &raw const args, size_of_val(&args)) })
}

/// Calls `fork`, which also works without `clone3`. The process must have a single thread.
pub(crate) fn fork() -> rustix::io::Result<Forked> {
    // SAFETY: a process with one thread holds no lock that another would have to release.
    forked(unsafe { libc::fork() }.into())
}

/// Like [`fork`], but the child becomes a child of this process's parent. Works under the default
/// system call filter, which refuses `clone3`.
pub(crate) fn fork_sibling() -> rustix::io::Result<Forked> {
    let flags = libc::c_long::from(libc::CLONE_PARENT);
    // The stack, the two pointers for thread IDs and the thread-local storage are not used.
    let null: libc::c_long = 0;
    // SAFETY: without CLONE_VM and a stack of its own the child has copies of both; a process with
    // one thread holds no lock that another would have to release.
    forked(unsafe { libc::syscall(libc::SYS_clone, flags, null, null, null, null) })
}

/// Unshares namespaces. The process must have one thread, and `flags` must not contain `FILES`.
pub(crate) fn unshare(flags: rustix::thread::UnshareFlags) -> rustix::io::Result<()> {
    let flags = i32::try_from(flags.bits()).map_err(|_| Errno::INVAL)?;
    // SAFETY: the caller guarantees that no file descriptors are unshared.
    check(unsafe { libc::unshare(flags) }.into()).map(drop)
}

/// Waits for one of these blocked signals and returns its number. Retries after `EINTR`.
pub(crate) fn next_signal(signals: &[i32]) -> i32 {
    let set = signal_set(signals);
    loop {
        // SAFETY: the set is valid, and a null pointer omits the details of the signal.
        let signal = unsafe { libc::sigwaitinfo(&raw const set, std::ptr::null_mut()) };
        if signal > 0 {
            return signal;
        }
    }
}

/// Changes the attributes of a mount, or of a tree of mounts.
pub(crate) fn mount_setattr(
    mount: impl AsFd,
    attributes: MountAttributes,
    scope: Scope,
) -> rustix::io::Result<()> {
    let mut flags = libc::AT_EMPTY_PATH;
    if scope == Scope::Tree {
        flags |= libc::AT_RECURSIVE;
    }
    // SAFETY: the path is a C string, and the attributes are read for exactly their size.
    check(unsafe {
        libc::syscall(
            libc::SYS_mount_setattr,
            mount.as_fd().as_raw_fd(),
            c"".as_ptr(),
            flags,
            &raw const attributes,
            size_of::<MountAttributes>(),
        )
    })
    .map(drop)
}

/// Registers a descriptor with the async runtime.
pub(crate) fn register_async(fd: OwnedFd) -> std::io::Result<tokio::io::unix::AsyncFd<OwnedFd>> {
    // SAFETY: an OwnedFd keeps its descriptor open and the same for as long as it lives.
    unsafe { tokio::io::unix::AsyncFd::register(fd) }.map_err(Into::into)
}

/// Calls `lseek` on an invalid descriptor and returns the error, for tests of seccomp filters.
#[cfg(test)]
pub(crate) fn seek_nowhere(offset: i64) -> Errno {
    // SAFETY: takes plain numbers, and the descriptor does not exist.
    let result = check(unsafe { libc::syscall(libc::SYS_lseek, -1, offset, 0) });
    result.expect_err("the descriptor does not exist")
}

/// Unshares the mount namespace and working directory of this thread, which must end afterwards.
pub(crate) fn unshare_thread_mounts() -> rustix::io::Result<()> {
    // SAFETY: unshares neither memory nor descriptors, and other threads keep what they have.
    check(unsafe { libc::unshare(libc::CLONE_NEWNS | libc::CLONE_FS) }.into()).map(drop)
}

/// Closes all descriptors of this process except `keep`.
///
/// Only for a forked child that ends by executing a program or by [`exit_now`]: the owners of the
/// closed descriptors are never dropped, and must not be used again.
pub(crate) fn close_all_but(keep: &[BorrowedFd<'_>]) -> rustix::io::Result<()> {
    let mut keep: Vec<_> = keep.iter().map(|fd| fd.as_raw_fd().cast_unsigned()).collect();
    keep.sort_unstable();
    let mut first = 0;
    for fd in keep {
        if fd > first {
            // SAFETY: the caller guarantees that no owner uses these descriptors again.
            check(unsafe { libc::syscall(libc::SYS_close_range, first, fd - 1, 0) })?;
        }
        first = fd + 1;
    }
    close_from(first)
}

/// Closes all descriptors from `first` on. No owner may use or drop them afterwards.
pub(crate) fn close_from(first: u32) -> rustix::io::Result<()> {
    // SAFETY: the caller guarantees that no owner uses these descriptors again.
    check(unsafe { libc::syscall(libc::SYS_close_range, first, u32::MAX, 0) }).map(drop)
}

/// Takes ownership of standard input, which in a shim is its socket to the daemon.
pub(crate) fn take_stdin() -> OwnedFd {
    // SAFETY: called once, at the start of a process that never uses std::io::stdin.
    unsafe { OwnedFd::from_raw_fd(0) }
}

/// Loads a seccomp filter for this thread.
pub(crate) fn load_seccomp(program: &[FilterInstruction]) -> rustix::io::Result<()> {
    let program = libc::sock_fprog {
        len: u16::try_from(program.len()).map_err(|_| Errno::INVAL)?,
        filter: program.as_ptr().cast_mut().cast(),
    };
    // SAFETY: FilterInstruction has the layout of sock_filter, and the kernel copies the program.
    check(unsafe {
        libc::syscall(libc::SYS_seccomp, libc::SECCOMP_SET_MODE_FILTER, 0, &raw const program)
    })
    .map(drop)
}

/// Replaces the session keyring that was inherited from the daemon with a new one.
pub(crate) fn new_session_keyring() -> rustix::io::Result<()> {
    const KEYCTL_JOIN_SESSION_KEYRING: libc::c_long = 1;
    let anonymous = std::ptr::null::<libc::c_char>();
    // SAFETY: a null name requests an anonymous keyring.
    match check(unsafe { libc::syscall(libc::SYS_keyctl, KEYCTL_JOIN_SESSION_KEYRING, anonymous) })
    {
        // Kernels without keyrings have nothing to leak.
        Ok(_) | Err(Errno::NOSYS) => Ok(()),
        Err(errno) => Err(errno),
    }
}

/// Resets all signals to their default action and clears the signal mask, as programs expect.
pub(crate) fn reset_signals() -> rustix::io::Result<()> {
    // The kernel's structure: handler, flags, restorer, mask. Zero is the default for all of them.
    let default = [0u64; 4];
    for signal in 1..=types::container_spec::Signal::MAX {
        if matches!(signal, libc::SIGKILL | libc::SIGSTOP) {
            continue;
        }
        // The C library's call would leave out the signals it uses itself, which an ancestor may
        // have ignored. The last argument is the size of the kernel's signal set.
        // SAFETY: installs no handler.
        check(unsafe {
            libc::syscall(
                libc::SYS_rt_sigaction,
                signal,
                default.as_ptr(),
                std::ptr::null_mut::<u64>(),
                size_of::<u64>(),
            )
        })?;
    }
    set_signal_mask(libc::SIG_SETMASK, &[])
}

/// Blocks these signals, so that they only arrive through a [`signal_descriptor`].
pub(crate) fn block_signals(signals: &[i32]) -> rustix::io::Result<()> {
    set_signal_mask(libc::SIG_BLOCK, signals)
}

fn set_signal_mask(how: i32, signals: &[i32]) -> rustix::io::Result<()> {
    let set = signal_set(signals);
    // SAFETY: both pointers refer to a valid set, or are null to omit the old set.
    check(unsafe { libc::sigprocmask(how, &raw const set, std::ptr::null_mut()) }.into()).map(drop)
}

fn signal_set(signals: &[i32]) -> libc::sigset_t {
    // SAFETY: sigemptyset makes the zeroed set a valid one; sigaddset only writes to it.
    unsafe {
        let mut set: libc::sigset_t = std::mem::zeroed();
        libc::sigemptyset(&raw mut set);
        for signal in signals {
            libc::sigaddset(&raw mut set, *signal);
        }
        set
    }
}

/// Creates a descriptor that becomes readable when one of these blocked signals arrives.
pub(crate) fn signal_descriptor(signals: &[i32]) -> rustix::io::Result<OwnedFd> {
    let set = signal_set(signals);
    let flags = libc::SFD_CLOEXEC | libc::SFD_NONBLOCK;
    // SAFETY: the set is valid, and the new descriptor has no other owner.
    unsafe {
        let descriptor = check(libc::signalfd(-1, &raw const set, flags).into())?;
        let descriptor = i32::try_from(descriptor).map_err(|_| Errno::RANGE)?;
        Ok(OwnedFd::from_raw_fd(descriptor))
    }
}

/// Activates the loopback interface of the current network namespace.
pub(crate) fn loopback_up() -> rustix::io::Result<()> {
    let socket = socket_with(AddressFamily::INET, SocketType::DGRAM, SocketFlags::CLOEXEC, None)?;
    // SAFETY: an all-zero ifreq is a valid one; the kernel reads and writes only within it.
    unsafe {
        let mut request: libc::ifreq = std::mem::zeroed();
        // The name is `lo`. `c_char` is signed on x86 and unsigned on ARM.
        request.ifr_name[0] = libc::c_char::from_ne_bytes(*b"l");
        request.ifr_name[1] = libc::c_char::from_ne_bytes(*b"o");
        check(libc::ioctl(socket.as_raw_fd(), libc::SIOCGIFFLAGS, &raw mut request).into())?;
        request.ifr_ifru.ifru_flags |= libc::IFF_UP as i16;
        check(libc::ioctl(socket.as_raw_fd(), libc::SIOCSIFFLAGS, &raw const request).into())?;
    }
    Ok(())
}

/// Unlocks a pseudoterminal and opens its device through the master side, without a path.
pub(crate) fn open_terminal_device(master: &OwnedFd) -> rustix::io::Result<OwnedFd> {
    // From asm-generic/ioctls.h.
    const TIOCSPTLCK: libc::c_ulong = 0x4004_5431;
    const TIOCGPTPEER: libc::c_ulong = 0x5441;
    let unlocked: libc::c_int = 0;
    let flags = libc::O_RDWR | libc::O_NOCTTY | libc::O_CLOEXEC;
    // SAFETY: the first call reads an integer, the second takes one, and the new descriptor has no
    // other owner.
    unsafe {
        let master = master.as_raw_fd();
        check(libc::ioctl(master, TIOCSPTLCK, &raw const unlocked).into())?;
        let device = check(libc::ioctl(master, TIOCGPTPEER, flags).into())?;
        let device = i32::try_from(device).map_err(|_| Errno::RANGE)?;
        Ok(OwnedFd::from_raw_fd(device))
    }
}

/// Sets the supplementary groups of this thread, the only one of its process.
pub(crate) fn set_groups(groups: &[u32]) -> rustix::io::Result<()> {
    // SAFETY: the kernel reads exactly that many ids.
    check(unsafe { libc::syscall(libc::SYS_setgroups, groups.len(), groups.as_ptr()) }).map(drop)
}

/// Sets the real, effective and saved IDs of this thread, the only one of its process.
pub(crate) fn set_ids(uid: u32, gid: u32) -> rustix::io::Result<()> {
    // SAFETY: these take plain numbers. The raw calls are used because the C library's would signal
    // other threads, of which there are none.
    unsafe {
        check(libc::syscall(libc::SYS_setresgid, gid, gid, gid))?;
        check(libc::syscall(libc::SYS_setresuid, uid, uid, uid))?;
    }
    Ok(())
}

/// Sets the user and group to which new files of this thread belong.
pub(crate) fn set_file_ids(uid: u32, gid: u32) {
    // SAFETY: these take plain numbers. They return the previous ID and never fail for root.
    unsafe {
        libc::syscall(libc::SYS_setfsgid, gid);
        libc::syscall(libc::SYS_setfsuid, uid);
    }
}

/// Sets the effective and permitted capabilities of this thread from a 64-bit mask. The inheritable
/// ones are always cleared (CVE-2022-24769, CVE-2022-29162).
pub(crate) fn set_capabilities(mask: u64) -> rustix::io::Result<()> {
    #[repr(C)]
    struct Header {
        version: u32,
        pid: i32,
    }
    const VERSION_3: u32 = 0x2008_0522;
    let header = Header { version: VERSION_3, pid: 0 };
    let low = (mask & u64::from(u32::MAX)) as u32;
    let high = (mask >> 32) as u32;
    let inheritable = 0;
    let sets = [low, low, inheritable, high, high, inheritable];
    // SAFETY: version 3 reads the header and two triples of 32-bit masks.
    check(unsafe { libc::syscall(libc::SYS_capset, &raw const header, sets.as_ptr()) }).map(drop)
}

/// Removes a capability from the bounding set of this thread.
pub(crate) fn drop_from_bounding_set(capability: u32) -> rustix::io::Result<()> {
    let number = libc::c_ulong::from(capability);
    // SAFETY: takes plain numbers.
    check(unsafe { libc::prctl(libc::PR_CAPBSET_DROP, number, 0, 0, 0) }.into()).map(drop)
}

/// Whether a capability is in the bounding set; `EINVAL` if the kernel does not know it.
pub(crate) fn is_in_bounding_set(capability: u32) -> rustix::io::Result<bool> {
    let number = libc::c_ulong::from(capability);
    // SAFETY: takes plain numbers.
    let is_set = check(unsafe { libc::prctl(libc::PR_CAPBSET_READ, number, 0, 0, 0) }.into())?;
    Ok(is_set == 1)
}

/// Sends a signal by number, including signals without a name.
pub(crate) fn kill(pid: i32, signal: i32) -> rustix::io::Result<()> {
    // SAFETY: takes plain numbers.
    check(unsafe { libc::kill(pid, signal) }.into()).map(drop)
}

/// Requests SIGKILL when the parent process exits.
pub(crate) fn die_with_parent() -> rustix::io::Result<()> {
    rustix::process::set_parent_process_death_signal(Some(Signal::KILL))
}

/// Makes this process the parent of orphaned descendants.
pub(crate) fn become_subreaper() -> rustix::io::Result<()> {
    // Any PID means "yes".
    rustix::process::set_child_subreaper(Some(Pid::INIT))
}

/// Executes a program. Returns only on errors.
pub(crate) fn execve(path: &CStr, args: &[CString], env: &[CString]) -> Errno {
    let pointers = |strings: &[CString]| -> Vec<*const libc::c_char> {
        strings.iter().map(|text| text.as_ptr()).chain([std::ptr::null()]).collect()
    };
    let args = pointers(args);
    let env = pointers(env);
    // SAFETY: path is a C string, args and env are null-terminated arrays of C strings that live
    // until the call returns, if it does.
    unsafe { libc::execve(path.as_ptr(), args.as_ptr(), env.as_ptr()) };
    errno_of(&std::io::Error::last_os_error())
}

/// Exits immediately, without running the parent's exit handlers.
pub(crate) fn exit_now(code: i32) -> ! {
    // SAFETY: does not return and touches no memory.
    unsafe { libc::_exit(code) }
}

/// Returns unused memory of the heap and the stack to the system. Only for the main thread.
#[inline(never)]
pub(crate) fn release_unused_memory() {
    const STACK_BYTES: usize = 128 << 10;
    const FRAME_MARGIN_BYTES: usize = 1024;
    this_process::trim_heap();
    let page_size = rustix::param::page_size();
    // Releases the stack below this frame, which the address of `page_size` marks. The margin is
    // for the rest of the frame and the `madvise` call. A failure only leaves the pages in use.
    let end = ((&raw const page_size).addr() - FRAME_MARGIN_BYTES) & !(page_size - 1);
    let start = std::ptr::without_provenance_mut(end - STACK_BYTES);
    // SAFETY: no frame uses these pages. The kernel maps nothing directly below the main stack.
    unsafe { libc::madvise(start, STACK_BYTES, libc::MADV_DONTNEED) };
}
